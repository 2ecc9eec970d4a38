//! Generates the Markdown reference page of all keys. `make docs` writes the page, and `tests/reference` checks that it is up to
//! date.

use std::fmt::Write as _;

use super::effect::{self, Effect};
use super::role::Role;
use super::{Importance, Key, Update, Valid, broker, client_metrics, group, mirror, topic};

const INTRODUCTION: &str = "\
# Configuration

This page lists every key of Apache Kafka 4.4 and its effect in Milena. `make docs` generates it from the broker's key table.

Broker keys are set in `server.properties`, by environment (`KAFKA_LOG_RETENTION_MS`: `_` is `.`, `__` is `_`, `___` is
`-`; or `KAFKA_CFG_LOG_RETENTION_MS`) or with `--override key=value`, which has the highest precedence. Milena rejects the
values that Apache Kafka rejects. A key that is not on this page, such as `zookeeper.connect` or the key of a plug-in, is
ignored with a warning. The file may be saved as plain text or as Unicode with a byte-order mark.

Keys marked *cluster-wide* or *per broker* can also be changed while brokers run, with
`kafka-configs.sh --entity-type brokers`: for one broker (`--entity-name 1`) or for all (`--entity-default`). The order of
precedence is: per-broker value, cluster-wide value, file, default. `max.connections`,
`max.connection.creation.rate`, `num.network.threads` and the keys of TLS can be set for one listener, too:
`listener.name.external.max.connections`.

The column *status* shows the effect of setting a key in Milena:

| status | meaning |
|---|---|
| supported | The key works as described. |
| supported on brokers, on controllers | Only nodes with that role read the key. Others warn of a value that is not the default. |
| no effect yet | The value is stored and displayed. The feature is not implemented yet. |
| not needed | The value is stored and displayed. The part of Apache Kafka that it tunes does not exist in Milena. |
| rejected | A non-default value is rejected, because ignoring it would be worse. |
";

/// One table of the page: its title, introduction and keys.
type Section = (&'static str, &'static str, &'static [&'static Key]);

/// Returns the complete page.
pub fn markdown() -> String {
    let mut page = INTRODUCTION.to_owned();
    let areas: [Section; 6] = [
        ("Broker: node and metadata quorum", "", broker::quorum::KEYS),
        ("Broker: server", "", broker::server::KEYS),
        ("Broker: log", "Most are the defaults of topic keys.", broker::log::KEYS),
        ("Broker: coordinators", "", broker::coordinators::KEYS),
        (
            "Broker: security",
            "TLS keys can be set per listener, and can then be changed while brokers run: \
                      `listener.name.external.ssl.keystore.location`. [TLS and authentication](../operations/tls-and-authentication.md) has examples.",
            broker::security::KEYS,
        ),
        (
            "Broker: tiered storage",
            "Apache Kafka does not have the `object.storage.*`, `backup.*` and `restore.*` keys. \
             See [Tiered storage](../operations/tiered-storage.md).",
            broker::tier::KEYS,
        ),
    ];
    for (title, about, keys) in areas {
        table(&mut page, title, about, keys, update, effect::for_broker_key);
    }
    let topics = "Set with `kafka-topics.sh --create --config` or `kafka-configs.sh --entity-type topics`. An unset key \
                  takes its value from the broker key in the column *default from*.";
    table(&mut page, "Topic", topics, topic::KEYS, from_broker, effect::for_topic_key);
    let groups = "Set with `kafka-configs.sh --entity-type groups`.";
    table(&mut page, "Group", groups, group::KEYS, from_group, effect::for_group_key);
    let metrics = "Set with `kafka-client-metrics.sh`.";
    table(
        &mut page,
        "Client metrics",
        metrics,
        client_metrics::KEYS,
        |_| String::new(),
        |_| Effect::Unimplemented,
    );
    mirror_tables(&mut page);
    page
}

fn mirror_tables(page: &mut String) {
    let about = "Apache Kafka does not have these keys. Each has the prefix `mirror.NAME.`, where `NAME` has 1 to 63 ASCII \
                 letters, digits, `_` or `-`. They can be set only for all brokers (`--entity-default`), and not in a file. \
                 A request that changes the addresses or a TLS or SASL key must set `sasl.jaas.config` again, if it is set.";
    let keys = [mirror::cluster::KEYS, mirror::client::KEYS].concat();
    table(page, "Broker: mirrors", about, &keys, update, |_| Effect::Supported);
    let about = "A mirror stores the state of each topic in these keys, which Apache Kafka does not have. A change needs \
                 ALTER_CONFIGS on both the topic and the cluster.";
    table(page, "Mirrored topic", about, mirror::topic::KEYS, |_| String::new(), |_| Effect::Supported);
}

/// Appends one table to the page. `extra` fills the column that differs between tables.
fn table(
    page: &mut String,
    title: &str,
    about: &str,
    keys: &[&'static Key],
    extra: fn(&Key) -> String,
    effect: fn(&Key) -> Effect,
) {
    let heading = if title.starts_with("Broker") { "while running" } else { "default from" };
    write!(page, "\n## {title}\n\n").ok();
    if !about.is_empty() {
        write!(page, "{about}\n\n").ok();
    }
    writeln!(page, "| key | type | default | valid | {heading} | importance | status | |").ok();
    writeln!(page, "|---|---|---|---|---|---|---|---|").ok();
    let mut keys: Vec<&Key> = keys.to_vec();
    keys.sort_by_key(|key| key.name);
    for key in keys {
        let role = Role::reading(key)
            .filter(|_| broker::key(key.name) == Some(key) && effect(key) == Effect::Supported);
        let role = role.map(|role| format!(" on {}s", role.name()));
        let cells = [
            format!("`{}`", key.name),
            key.value_type.name().to_lowercase(),
            default(key),
            valid(key),
            extra(key),
            importance(key).to_owned(),
            format!("{}{}", effect(key).label(), role.unwrap_or_default()),
            key.documentation.to_owned(),
        ];
        let cells = cells.map(|cell| cell.replace('|', "\\|"));
        writeln!(page, "| {} |", cells.join(" | ")).ok();
    }
}

fn default(key: &Key) -> String {
    match key.default {
        None => String::new(),
        Some("") => "empty".to_owned(),
        Some(value) => format!("`{}`", value.replace(',', ", ")),
    }
}

fn valid(key: &Key) -> String {
    let words = |words: &[&str]| words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ");
    match key.valid {
        Valid::Any => String::new(),
        Valid::AtLeast(min) => format!("at least {min}"),
        Valid::Between(min, max) => format!("{min} to {max}"),
        Valid::Ratio(min, max) => format!("{min} to {max}"),
        Valid::GzipLevel => "1 to 9, or -1".to_owned(),
        Valid::AtLeastOneOrNoLimit => "at least 1, or -1".to_owned(),
        Valid::OneOf(all) => words(all),
        Valid::OneOfIgnoringCase(all) => format!("{}, case-insensitive", words(all)),
        Valid::Entries(all) => format!("any of {}", words(all)),
        Valid::SomeEntries(all) => format!("at least one of {}", words(all)),
        Valid::SomeEntry => "at least one entry".to_owned(),
        Valid::DistinctEntries => "no duplicates".to_owned(),
        Valid::NonEmpty => "not empty".to_owned(),
        Valid::ThrottledReplicas => "`*`, or `partition:broker` entries".to_owned(),
        Valid::OffsetReset => "`latest`, `earliest`, `by_duration:` and a duration".to_owned(),
    }
}

fn importance(key: &Key) -> &'static str {
    match key.importance {
        Importance::High => "high",
        Importance::Medium => "medium",
        Importance::Low => "low",
    }
}

fn update(key: &Key) -> String {
    match key.update {
        Update::ReadOnly => String::new(),
        Update::PerBroker => "per broker".to_owned(),
        Update::ClusterWide => "cluster-wide".to_owned(),
    }
}

fn from_broker(key: &Key) -> String {
    let names = topic::synonyms(key).into_iter().map(|synonym| format!("`{}`", synonym.key.name));
    names.collect::<Vec<_>>().join(", ")
}

fn from_group(key: &Key) -> String {
    group::synonym(key).map(|key| format!("`{}`", key.name)).unwrap_or_default()
}
