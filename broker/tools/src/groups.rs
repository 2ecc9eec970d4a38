//! `kafka-groups`: lists the groups of all types.

use std::io::Write as _;

use milena_client::admin::GroupListing;

use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::options::{self, Options, Spec, Takes};

const ABOUT: &str = "List groups of all types.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    options::CLUSTER[1],
    ("list", Takes::Nothing, "list the groups"),
    ("group-type", Takes::Value, "only classic, consumer, share or streams groups"),
    ("protocol", Takes::Value, "only groups of this protocol type"),
    ("consumer", Takes::Nothing, "only groups of consumers, of any type"),
    ("share", Takes::Nothing, "only share groups"),
    ("streams", Takes::Nothing, "only streams groups"),
];
/// Group types and their display names.
const TYPES: [(&str, &str); 4] =
    [("classic", "Classic"), ("consumer", "Consumer"), ("share", "Share"), ("streams", "Streams")];

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let options = Options::parse(arguments, ABOUT, SPECS)?;
    let cluster = Cluster::from_options(&options, "kafka-groups")?;
    options.one_of(&["list"])?;
    let is_type = |kind: &str| TYPES.iter().any(|(name, _)| name.eq_ignore_ascii_case(kind));
    if options.value("group-type").is_some_and(|kind| !is_type(kind)) {
        return Err(Failure::Usage("--group-type must be a valid group type.".to_owned()));
    }
    for filter in ["consumer", "share", "streams"] {
        options.exclude(filter, &["group-type", "protocol", "consumer", "share", "streams"])?;
    }
    let groups = match cluster.retry(async || cluster.admin.list_groups().await).await.map_err(Failure::from)
    {
        Err(failure) => {
            writeln!(out, "Error while executing groups command : {}", failure.message())?;
            return Err(Failure::Reported);
        }
        Ok(groups) => groups,
    };
    let row = |group: &GroupListing| {
        let kind = TYPES.iter().find(|(name, _)| name.eq_ignore_ascii_case(&group.kind));
        [group.id.clone(), kind.map_or("", |(_, written)| written).to_owned(), group.protocol_type.clone()]
    };
    let rows: Vec<_> = groups.iter().filter(|group| matches_filters(&options, group)).map(row).collect();
    let width = rows.iter().flatten().map(|cell| cell.chars().count()).max().unwrap_or(0).max(20);
    writeln!(out, "{:<width$} {:<width$} {:<width$}", "GROUP", "TYPE", "PROTOCOL")?;
    for [group, kind, protocol] in rows {
        writeln!(out, "{group:<width$} {kind:<width$} {protocol:<width$} ")?;
    }
    Ok(())
}

fn matches_filters(options: &Options, group: &GroupListing) -> bool {
    let is = |kind: &str| group.kind.eq_ignore_ascii_case(kind);
    let protocol = options.value("protocol").is_none_or(|protocol| group.protocol_type == protocol);
    match options.value("group-type") {
        Some(kind) => is(kind) && protocol,
        None if options.has("consumer") => {
            ["consumer", ""].contains(&&*group.protocol_type) || is("consumer")
        }
        None if options.has("share") => is("share"),
        None if options.has("streams") => is("streams"),
        None => protocol,
    }
}
