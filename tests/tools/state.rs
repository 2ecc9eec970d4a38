//! Describes the state of a cluster as text: topics with their configurations and offsets, groups with their offsets, and quotas.

use std::fmt::Write as _;

use milena_client::admin::{ConfigResource, ConfigSource, OffsetSpec, QuotaMatch};
use milena_client::{Admin, Options};
use milena_tests::TestBroker;

/// Returns the state of a broker's cluster as text.
pub(crate) fn for_broker(broker: &TestBroker) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(describe(&Admin::new([broker.bootstrap()], Options::default())))
}

async fn describe(admin: &Admin) -> String {
    let mut text = String::new();
    let topics = admin.list_topics().await.unwrap();
    // Skip internal topics, because the offsets topic exists only after the first request for a group.
    let names: Vec<_> =
        topics.keys().filter(|name| !name.starts_with("__")).map(ConfigResource::topic).collect();
    for (resource, entries) in admin.describe_configs(&names).await.unwrap() {
        let own = entries.unwrap().into_iter().filter(|(_, entry)| entry.source == ConfigSource::Topic);
        let own: Vec<_> =
            own.map(|(name, entry)| format!("{name}={}", entry.value.unwrap_or_default())).collect();
        writeln!(text, "{} {}", resource.name, own.join(" ")).unwrap();
    }
    let partitions = topics.into_values().flat_map(|topic| {
        let topic = topic.unwrap();
        topic.partitions.into_iter().map(move |partition| (topic.name.clone(), partition.index))
    });
    // Skip internal topics, because the size of the offsets topic depends on how often clients commit.
    let partitions: Vec<_> = partitions.filter(|(topic, _)| !topic.starts_with("__")).collect();
    for spec in [OffsetSpec::Earliest, OffsetSpec::Latest] {
        let specs = partitions.iter().map(|partition| (partition.clone(), spec)).collect();
        for ((topic, index), found) in admin.list_offsets(&specs, false).await.unwrap() {
            writeln!(text, "{topic}-{index} {spec:?} {}", found.unwrap().offset).unwrap();
        }
    }
    for group in admin.list_groups().await.unwrap() {
        let offsets = admin.group_offsets(&group.id).await.unwrap();
        // Apache Kafka's console consumer creates its own group and leaves it empty.
        if group.id.starts_with("console-consumer-") || group.id.starts_with("perf-consumer-") {
            continue;
        }
        let offsets =
            offsets.into_iter().map(|((topic, index), at)| format!("{topic}-{index}@{}", at.offset));
        writeln!(text, "group {} {}", group.id, offsets.collect::<Vec<_>>().join(" ")).unwrap();
    }
    for types in [&["user"][..], &["client-id"], &["user", "client-id"], &["ip"]] {
        let filter = types.iter().map(|kind| ((*kind).to_owned(), QuotaMatch::Any)).collect();
        for (entity, values) in admin.describe_client_quotas(&filter).await.unwrap() {
            writeln!(text, "quotas {entity:?} {values:?}").unwrap();
        }
    }
    text
}
