//! The page that lists, sets and deletes the SCRAM credentials of users.

use maud::{Markup, html};
use milena_client::admin::PasswordChange;
use milena_client::security::Mechanism;
use milena_client::security::scram::{Hash, ITERATIONS_MIN, SaltedPassword};
use milena_core::acl::Operation;
use serde::Serialize;

use crate::failure::{Failure, check_results};
use crate::fields::link;
use crate::form::{Forms, panel};
use crate::page::{Page, Pagination, number, table};
use crate::quantity::grouped;
use crate::route::Done;
use crate::user::ConsoleUser;

const MECHANISMS: [&str; 2] = ["SCRAM-SHA-512", "SCRAM-SHA-256"];

#[derive(Debug, Serialize)]
pub(crate) struct Users {
    #[serde(flatten)]
    part: Pagination,
    users: Vec<Row>,
}

#[derive(Debug, Serialize)]
struct Row {
    name: String,
    mechanism: &'static str,
    iterations: i32,
}

pub(crate) async fn show(user: ConsoleUser) -> Result<Users, Failure> {
    user.require_cluster(Operation::Describe)?;
    let matches_search = user.fields.search();
    let (part, displayed) =
        Pagination::paginate(&user.fields, user.image.credentials().filter(|it| matches_search(&it.name)))?;
    let rows = displayed.into_iter().map(|it| Row {
        name: it.name.to_string(),
        mechanism: Hash::from_repr(it.mechanism).map_or("unknown", |hash| Mechanism::Scram(hash).name()),
        iterations: it.iterations,
    });
    Ok(Users { part, users: rows.collect() })
}

pub(crate) async fn set(user: ConsoleUser) -> Result<Done, Failure> {
    user.fields.reject_unknown(&["name", "password", "mechanism"])?;
    user.fields.required::<String>("password")?;
    user.require_cluster(Operation::Alter)?;
    let salted = SaltedPassword::new(chosen_hash(&user)?, user.fields.exact("password"), ITERATIONS_MIN);
    change(&user, user.fields.required("name")?, PasswordChange::Set(salted)).await?;
    Ok(Done::new(link("users", &[])))
}

/// Deletes the password for one mechanism, or all passwords of the user if the request names no mechanism.
pub(crate) async fn delete(user: ConsoleUser) -> Result<Done, Failure> {
    user.fields.reject_unknown(&["name", "mechanism"])?;
    user.require_cluster(Operation::Alter)?;
    let name = user.fields.exact("name");
    let mut hashes: Vec<Hash> = user
        .image
        .credentials()
        .filter(|it| *it.name == *name)
        .filter_map(|it| Hash::from_repr(it.mechanism))
        .collect();
    if hashes.is_empty() || !user.fields.text("mechanism").is_empty() {
        hashes = vec![chosen_hash(&user)?];
    }
    for hash in hashes {
        change(&user, name.to_owned(), PasswordChange::Delete(hash)).await?;
    }
    Ok(Done::new(link("users", &[])))
}

fn chosen_hash(user: &ConsoleUser) -> Result<Hash, Failure> {
    Ok(if user.fields.choice("mechanism", &MECHANISMS)? == MECHANISMS[0] {
        Hash::Sha512
    } else {
        Hash::Sha256
    })
}

async fn change(user: &ConsoleUser, name: String, change: PasswordChange) -> Result<(), Failure> {
    check_results(user.admin().alter_passwords(&[(name, change)].into()).await?.into_values())
}

impl Page for Users {
    fn title(&self) -> String {
        "Users".to_owned()
    }

    fn body(&self, forms: &Forms) -> Markup {
        let rows = html! {
            @for it in &self.users {
                tr {
                    td { (it.name) }
                    td { (it.mechanism) }
                    (number(Some(grouped(it.iterations))))
                    td { a href=(link("rules", &[("search", &format!("User:{}", it.name))])) { "ACLs" } }
                    td { (forms.remove(&link("delete-user", &[("name", &it.name), ("mechanism", &it.mechanism)]))) }
                }
            }
        };
        let controls = html! {
            (forms.input("User", "name", ""))
            label { "Password" input name="password" type="password" autocomplete="new-password" required; }
            (forms.select("Mechanism", "mechanism", &MECHANISMS))
        };
        html! {
            (forms.search("Part of the name", &[]))
            (table("Stored passwords", &["Name", "Mechanism", "#Iterations", "Permissions", "Change"], &rows))
            (self.part.links(forms))
            @let set = forms.post("users", "Set the password", &controls);
            @let effect = "Applies only to the mechanism that you choose. A password for the other mechanism stays valid.";
            (panel("Add a user or change a password", effect, &set))
        }
    }
}
