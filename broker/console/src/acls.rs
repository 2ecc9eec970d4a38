//! The page that lists, adds and deletes ACLs. The console has no roles; ACLs decide all permissions.

use maud::{Markup, html};
use milena_client::admin::AclBinding;
use milena_core::acl::text::{KINDS, OPERATIONS, PATTERNS, PERMISSIONS, name_for_code};
use milena_core::acl::{CLUSTER, Kind, Operation};
use serde::Serialize;

use crate::failure::{Failure, check_results};
use crate::fields::{Fields, link};
use crate::form::{Forms, panel};
use crate::page::{Page, Pagination, table};
use crate::route::Done;
use crate::user::ConsoleUser;

/// The values that an ACL may have. The first value of each list is the default. Kafka also defines values that are meant only
/// for filters. They are excluded, because a deletion with a filter value would match many ACLs.
const ACL_PERMISSIONS: &[&str] = &["Allow", "Deny"];
const ACL_OPERATIONS: &[&str] = OPERATIONS.split_at(1).1;
const ACL_RESOURCE_TYPES: &[&str] = KINDS.split_at(1).1;
const ACL_PATTERN_TYPES: &[&str] = PATTERNS.split_at(2).1;

#[derive(Debug, Serialize)]
pub(crate) struct AclsPage {
    has_authorizer: bool,
    #[serde(flatten)]
    part: Pagination,
    rules: Vec<Row>,
}

#[derive(Debug, Serialize)]
struct Row {
    principal: String,
    permission: &'static str,
    operation: &'static str,
    resource: &'static str,
    pattern: &'static str,
    name: String,
    host: String,
}

pub(crate) async fn show(user: ConsoleUser) -> Result<AclsPage, Failure> {
    user.require_cluster(Operation::Describe)?;
    let matches_search = user.fields.search();
    let mut found: Vec<_> = user
        .image
        .acl_records()
        .filter(|it| matches_search(&it.principal) || matches_search(&it.resource_name))
        .collect();
    found.sort_by_key(|it| (&it.principal, it.resource_type, &it.resource_name, it.operation));
    let (part, displayed) = Pagination::paginate(&user.fields, found)?;
    let rows = displayed.into_iter().map(|it| Row {
        principal: it.principal.to_string(),
        permission: name_for_code(&PERMISSIONS, it.permission_type),
        operation: name_for_code(&OPERATIONS, it.operation),
        resource: name_for_code(&KINDS, it.resource_type),
        pattern: name_for_code(&PATTERNS, it.pattern_type),
        name: it.resource_name.to_string(),
        host: it.host.to_string(),
    });
    Ok(AclsPage { has_authorizer: user.console.view.has_authorizer(), part, rules: rows.collect() })
}

pub(crate) async fn add(user: ConsoleUser) -> Result<Done, Failure> {
    user.require_cluster(Operation::Alter)?;
    let acl = parse_acl(&user.fields, Fields::text)?;
    let see = link("rules", &[("search", &acl.principal)]);
    check_results(user.admin().create_acls(&[acl]).await?)?;
    Ok(Done::new(see))
}

pub(crate) async fn delete(user: ConsoleUser) -> Result<Done, Failure> {
    user.require_cluster(Operation::Alter)?;
    check_results(user.admin().delete_acls(&[parse_acl(&user.fields, Fields::exact)?]).await?)?;
    Ok(Done::new(link("rules", &[])))
}

/// Builds an ACL from the form fields. `text` reads the text fields, so that the caller decides whether to trim them. User input
/// is trimmed, but the names in a stored ACL must keep their whitespace.
fn parse_acl<'a>(fields: &'a Fields, text: fn(&'a Fields, &str) -> &'a str) -> Result<AclBinding, Failure> {
    fields.reject_unknown(&[
        "principal",
        "permission",
        "operation",
        "resource",
        "pattern",
        "name",
        "host",
    ])?;
    let number = |field, choices, table: &[&str]| {
        let chosen = fields.choice(field, choices)?;
        Ok::<i8, Failure>((1..).zip(table).find(|(_, name)| **name == chosen).map_or(0, |(number, _)| number))
    };
    // Require the operation, because an empty field would default to `All`.
    fields.required::<String>("operation")?;
    let resource = number("resource", ACL_RESOURCE_TYPES, &KINDS)?;
    let [name, host] = ["name", "host"].map(|field| text(fields, field));
    Ok(AclBinding {
        principal: text(fields, "principal").into(),
        resource,
        pattern: number("pattern", ACL_PATTERN_TYPES, &PATTERNS)?,
        name: if name.is_empty() && resource == Kind::Cluster as i8 { CLUSTER } else { name.into() },
        host: if host.is_empty() { "*" } else { host }.into(),
        operation: number("operation", ACL_OPERATIONS, &OPERATIONS)?,
        permission: number("permission", ACL_PERMISSIONS, &PERMISSIONS)?,
    })
}

impl Page for AclsPage {
    fn title(&self) -> String {
        "ACLs".to_owned()
    }

    fn body(&self, forms: &Forms) -> Markup {
        let rows = html! {
            @for it in &self.rules {
                @let cells: [(&str, &dyn std::fmt::Display); 7] = [
                    ("principal", &it.principal), ("permission", &it.permission), ("operation", &it.operation),
                    ("resource", &it.resource), ("pattern", &it.pattern), ("name", &it.name), ("host", &it.host),
                ];
                tr { @for (_, cell) in cells { td { (cell.to_string()) } } td { (forms.remove(&link("delete-rule", &cells))) } }
            }
        };
        let controls = html! {
            (forms.input("Principal", "principal", "User:alice"))
            (forms.select("Permission", "permission", ACL_PERMISSIONS))
            (forms.select("Operation", "operation", ACL_OPERATIONS))
            (forms.select("Resource", "resource", ACL_RESOURCE_TYPES))
            (forms.select("Pattern", "pattern", ACL_PATTERN_TYPES))
            (forms.input("Name", "name", ""))
            (forms.input("Host", "host", "*"))
        };
        let columns =
            ["Principal", "Permission", "Operation", "Resource", "Pattern", "Name", "Host", "Change"];
        html! {
            @if !self.has_authorizer { p class="notice" { "All operations are allowed: authorizer.class.name is not set." } }
            (forms.search("Part of a principal or name", &[]))
            (table("Permissions by principal", &columns, &rows))
            (self.part.links(forms))
            @if self.has_authorizer {
                (panel("Add an ACL", "Deny takes precedence over Allow.", &forms.post("rules", "Add ACL", &controls)))
            }
        }
    }
}
