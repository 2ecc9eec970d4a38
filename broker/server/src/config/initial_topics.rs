//! `create.topics`: topics that a broker creates when it starts serving. The format is common in container images:
//! `name:partitions:replicas` or `name:partitions:replicas:cleanup.policy`, separated by commas or newlines.

use anyhow::Context as _;

/// A topic to create.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InitialTopic {
    pub(crate) name: String,
    pub(crate) partitions: i32,
    pub(crate) replicas: i16,
    pub(crate) cleanup_policy: Option<String>,
}

pub(super) fn parse(text: &str) -> anyhow::Result<Vec<InitialTopic>> {
    let entries = text.split([',', '\n']).map(str::trim).filter(|entry| !entry.is_empty());
    let malformed = |entry: &str| format!("create.topics: {entry} is not name:partitions:replicas");
    entries.map(|entry| topic(entry).with_context(|| malformed(entry))).collect()
}

fn topic(entry: &str) -> Option<InitialTopic> {
    let mut parts = entry.split(':').map(str::trim);
    let name = parts.next().filter(|name| !name.is_empty())?.to_owned();
    let partitions = parts.next().unwrap_or("1").parse().ok()?;
    let replicas = parts.next().unwrap_or("1").parse().ok()?;
    let cleanup_policy = parts.next().filter(|policy| !policy.is_empty()).map(ToOwned::to_owned);
    parts.next().is_none().then_some(InitialTopic { name, partitions, replicas, cleanup_policy })
}
