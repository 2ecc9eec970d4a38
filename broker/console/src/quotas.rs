//! The page that lists and sets quotas for users, client ids and IP addresses.

use std::collections::BTreeMap;

use maud::{Markup, html};
use milena_core::acl::Operation;
use milena_core::quota::Kind;
use milena_core::quota::limits::{CLIENT_ID, IP, USER};
use serde::Serialize;

use crate::failure::{Failure, check_results};
use crate::fields::link;
use crate::form::{Forms, panel};
use crate::page::{Page, Pagination, table};
use crate::quantity::{grouped, setting};
use crate::route::Done;
use crate::user::ConsoleUser;

const ENTITY_TYPES: [&str; 3] = [USER, CLIENT_ID, IP];
const KEYS: [&str; 5] = [
    Kind::Produced.key(),
    Kind::Fetched.key(),
    Kind::Time.key(),
    Kind::Mutations.key(),
    Kind::Connections.key(),
];
/// The default entity, which applies to all names without a specific quota. Kafka's tools use the same notation.
const DEFAULT: &str = "<default>";

#[derive(Debug, Serialize)]
pub(crate) struct Quotas {
    #[serde(flatten)]
    part: Pagination,
    quotas: Vec<Row>,
}

#[derive(Debug, Serialize)]
struct Row {
    #[serde(flatten)]
    entity: BTreeMap<String, String>,
    key: String,
    limit: f64,
}

pub(crate) async fn show(user: ConsoleUser) -> Result<Quotas, Failure> {
    user.require_cluster(Operation::DescribeConfigs)?;
    let matches_search = user.fields.search();
    let all = user.image.quotas().iter();
    let found = all
        .filter(|(entity, _)| entity.values().any(|name| matches_search(name.as_deref().unwrap_or(DEFAULT))));
    let limits =
        found.flat_map(|(entity, values)| values.iter().map(move |(key, limit)| (entity, key, *limit)));
    let (part, displayed) = Pagination::paginate(&user.fields, limits)?;
    let rows = displayed.into_iter().map(|(entity, key, limit)| {
        let entity = entity
            .iter()
            .map(|(kind, name)| (kind.to_string(), name.as_deref().unwrap_or(DEFAULT).to_owned()));
        Row { entity: entity.collect(), key: key.to_string(), limit }
    });
    Ok(Quotas { part, quotas: rows.collect() })
}

/// Sets a quota, or removes it if the `limit` field is empty.
pub(crate) async fn set(user: ConsoleUser) -> Result<Done, Failure> {
    user.fields.reject_unknown(&[USER, CLIENT_ID, IP, "key", "limit"])?;
    user.require_cluster(Operation::AlterConfigs)?;
    let fields = &user.fields;
    let limit: Option<f64> = fields.optional("limit")?;
    let name = |kind: &str| match if limit.is_some() { fields.text(kind) } else { fields.exact(kind) } {
        "" => None,
        name => Some((kind.to_owned(), (name != DEFAULT).then(|| name.to_owned()))),
    };
    let change = (
        ENTITY_TYPES.into_iter().filter_map(name).collect(),
        [(fields.choice("key", &KEYS)?.to_owned(), limit)].into(),
    );
    check_results(user.admin().alter_client_quotas(&[change], false).await?.into_values())?;
    Ok(Done::new(link("quotas", &[])))
}

impl Page for Quotas {
    fn title(&self) -> String {
        "Quotas".to_owned()
    }

    fn body(&self, forms: &Forms) -> Markup {
        let rows = html! {
            @for it in &self.quotas {
                @let [user, client, ip] = ENTITY_TYPES.map(|kind| it.entity.get(kind).map_or("", String::as_str));
                tr {
                    td { (user) } td { (client) } td { (ip) } td class="long" { (it.key) }
                    td class="number" title=(it.limit) {
                        (setting(&it.key, &it.limit.to_string()).unwrap_or_else(|| grouped(it.limit)))
                    }
                    td { (forms.remove(&link("quotas", &[(USER, &user), (CLIENT_ID, &client), (IP, &ip), ("key", &it.key)]))) }
                }
            }
        };
        let controls = html! {
            @for (label, kind) in ["User", "Client id", "Address"].into_iter().zip(ENTITY_TYPES) {
                (forms.input(label, kind, "a name, or <default>"))
            }
            (forms.select("Quota", "key", &KEYS))
            (forms.input("Limit", "limit", ""))
        };
        html! {
            (forms.search("Part of a name", &[]))
            (table("Limits on each broker", &["User", "Client id", "Address", "Quota", "#Limit", "Change"], &rows))
            (self.part.links(forms))
            @let set = forms.post("quotas", "Set the quota", &controls);
            (panel("Set a quota", "Name a user, a client id, both, or an address. Byte rates are in bytes per second.", &set))
        }
    }
}
