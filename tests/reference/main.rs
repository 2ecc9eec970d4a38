//! Checks that the configuration reference matches the key registry, and that the registry matches the source code.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs;
use std::path::{Path, PathBuf};

use milena_core::config::effect::{self, Effect};
use milena_core::config::{Key, Update, broker, client_metrics, group, reference, topic};
use milena_tests::paths;

mod changes;
mod crds;
mod verdicts;

#[test]
fn the_reference_page_is_up_to_date() {
    let page = fs::read_to_string(paths::repository().join("docs/reference/configuration.md")).unwrap();
    let is_current = page == reference::markdown();
    assert!(is_current, "docs/reference/configuration.md differs from the registry: run make docs");
}

/// Compares the name, type, default and update mode of each key.
#[test]
fn every_key_is_described_as_kafka_describes_it() {
    let mut theirs: Vec<[String; 5]> = Vec::new();
    for key_verdicts in
        verdicts::read().iter().filter(|key_verdicts| !["together", "throttle"].contains(&key_verdicts.kind))
    {
        let described = [
            key_verdicts.kind,
            key_verdicts.name,
            key_verdicts.value_type,
            // A deliberate difference.
            if key_verdicts.name == "follower.fetch.last.tiered.offset.enable" {
                "true"
            } else {
                key_verdicts.default
            },
            key_verdicts.update,
        ];
        theirs.push(described.map(str::to_owned));
    }
    let update = |key: &Key| match key.update {
        Update::ReadOnly => "read-only",
        Update::PerBroker => "per-broker",
        Update::ClusterWide => "cluster-wide",
    };
    let kafka_keys = broker::keys().filter(|key| !broker::tier::is_own_key(key.name));
    let broker_keys = kafka_keys.map(|key| ("broker", key, update(key)));
    let others = [("topic", topic::KEYS), ("group", group::KEYS), ("client-metrics", client_metrics::KEYS)];
    let others = others.iter().flat_map(|(kind, keys)| keys.iter().map(|key| (*kind, *key, "resource")));
    let mut ours: Vec<[String; 5]> = Vec::new();
    for (kind, key, update) in broker_keys.chain(others) {
        let described = [kind, key.name, key.value_type.name(), key.default.unwrap_or_default(), update];
        ours.push(described.map(str::to_owned));
    }
    theirs.sort();
    ours.sort();
    let differences: Vec<_> = theirs.iter().zip(&ours).filter(|(theirs, ours)| theirs != ours).collect();
    assert!(theirs.len() == ours.len() && differences.is_empty(), "{differences:#?}");
}

#[test]
fn only_supported_keys_are_read_by_the_source() {
    let source = source();
    let is_word = |name: &str| {
        let bounded = |at: usize| {
            let outside = |c: Option<char>| c.is_none_or(|c| !c.is_alphanumeric() && c != '_');
            outside(source[..at].chars().next_back()) && outside(source[at + name.len()..].chars().next())
        };
        source.match_indices(name).any(|(at, _)| bounded(at))
    };
    let is_topic_synonym =
        |key: &Key| topic::KEYS.iter().any(|t| topic::synonyms(t).iter().any(|s| s.key == key));
    let mut wrong = Vec::new();
    for key in broker::keys().filter(|key| {
        !is_topic_synonym(key) && !effect::is_group_default_or_bound(key) && !EXEMPT_KEYS.contains(&key.name)
    }) {
        // Listener security keys are read by their string name, because clients share these keys.
        let is_read = is_word(&key.name.replace('.', "_").to_uppercase())
            || broker::listener_key(&format!("listener.name.a.{}", key.name)).is_some()
                && source.contains(&format!("{:?}", key.name));
        if is_read != (effect::for_broker_key(key) == Effect::Supported) {
            wrong.push(key.name);
        }
    }
    for key in topic::KEYS.iter().filter(|key| !EXEMPT_KEYS.contains(&key.name)) {
        let is_read = source.contains(&format!(".{}", key.name.replace('.', "_")));
        if is_read != (effect::for_topic_key(key) == Effect::Supported) {
            wrong.push(key.name);
        }
    }
    assert!(wrong.is_empty(), "broker/core/src/config/effect.rs is wrong about {wrong:?}");
}

/// Keys that the source search gets wrong: they take effect without being named, or are named without taking effect.
const EXEMPT_KEYS: &[&str] = &[
    // Only validated.
    "early.start.listeners",
    // Read within the registry.
    "listener.security.protocol.map",
    "log.dir",
    "log.dirs",
    // Only clients read these keys, but brokers define the same names.
    "sasl.oauthbearer.assertion.claim.iss",
    "sasl.oauthbearer.assertion.file",
    "sasl.oauthbearer.client.credentials.client.id",
    "sasl.oauthbearer.client.credentials.client.secret",
    "sasl.oauthbearer.scope",
    "sasl.oauthbearer.token.endpoint.url",
    // Read as parts of other fields.
    "cleanup.policy",
    "compression.gzip.level",
    "compression.lz4.level",
    "compression.zstd.level",
    "internal.segment.bytes",
    "message.timestamp.type",
    // Read from the metadata image by the leader of another topic.
    "errors.deadletterqueue.group.enable",
    // Read by the controller, which resolves the topic value and its defaults together.
    "remote.log.delete.on.disable",
    "unclean.leader.election.enable",
];

/// Returns the source code that reads config keys: the server, the core and the client's security module.
fn source() -> String {
    let root = paths::repository();
    let mut text = fs::read_to_string(root.join("broker/core/src/config/budget.rs")).unwrap();
    for dir in ["broker/server/src", "broker/core/src", "broker/client/src/security"] {
        collect(&root.join(dir), &mut text);
    }
    text
}

fn collect(dir: &Path, text: &mut String) {
    let mut paths: Vec<PathBuf> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    for path in paths {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        // Skip the registry, which names every key, and the checks for unsupported features, which name keys without effect.
        let is_registry = path.ends_with("broker/core/src/config");
        if name == "tests" || name == "tests.rs" || name == "unsupported.rs" || is_registry {
            continue;
        }
        if path.is_dir() {
            collect(&path, text);
        } else {
            let contents = fs::read_to_string(&path).unwrap();
            let code = contents.lines().filter(|line| !line.trim_start().starts_with("//"));
            code.for_each(|line| text.extend([line, "\n"]));
        }
    }
}
