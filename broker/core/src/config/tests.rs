//! Table-driven tests of the registry and of the error messages that match Kafka's.

use bytestring::ByteString;

use super::broker::server;
use super::effective::{CompressionType, ConfigEntry, Layers, Source, TopicConfig, Values};
use super::{Properties, broker, client_metrics, constraints, group, topic};

#[test]
fn every_default_is_valid_and_every_name_is_declared_once() {
    let all = broker::keys().chain(topic::KEYS.iter().copied()).chain(group::KEYS.iter().copied());
    for key in all.chain(client_metrics::KEYS.iter().copied()) {
        if let Some(default) = key.default {
            key.parse(default).unwrap_or_else(|error| panic!("default of {}: {error}", key.name));
        }
    }
    let mut names: Vec<_> = broker::keys().map(|key| key.name).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!((names.len(), broker::keys().count()), (401, 401));
    assert_eq!(names.iter().filter(|name| broker::tier::is_own_key(name)).count(), 22);
    assert_eq!((topic::KEYS.len(), group::KEYS.len(), client_metrics::KEYS.len()), (38, 27, 3));
}

#[test]
fn error_messages_match_kafka() {
    let rejected = |name: &str, value: &str| {
        let key = topic::key(name).or_else(|| broker::key(name)).expect("known key");
        key.parse(value).expect_err("rejected").0
    };
    let table = [
        (
            "retention.ms",
            "abc",
            "Invalid value abc for configuration retention.ms: Not a number of type LONG",
        ),
        ("retention.ms", "-5", "Invalid value -5 for configuration retention.ms: Value must be at least -1"),
        (
            "segment.bytes",
            "3",
            "Invalid value 3 for configuration segment.bytes: Value must be at least 1048576",
        ),
        (
            "segment.bytes",
            "99999999999",
            "Invalid value 99999999999 for configuration segment.bytes: Not a number of type INT",
        ),
        (
            "preallocate",
            "yes",
            "Invalid value yes for configuration preallocate: Expected value to be either true or false",
        ),
        (
            "cleanup.policy",
            "foo",
            "Invalid value foo for configuration cleanup.policy: String must be one of: compact, delete",
        ),
        (
            "min.cleanable.dirty.ratio",
            "2",
            "Invalid value 2.0 for configuration min.cleanable.dirty.ratio: Value must be no more than 1",
        ),
        (
            "compression.gzip.level",
            "0",
            "Invalid value 0 for configuration compression.gzip.level: Value must be between 1 and 9 or equal to -1",
        ),
        (
            "log.dirs",
            "/data,",
            "Invalid value /data, for configuration log.dirs: An entry is empty, remove the comma before or after it",
        ),
        (
            "log.retention.ms",
            "0",
            "Invalid value 0 for configuration log.retention.ms: Value must be at least 1, or -1 for no limit",
        ),
        (
            "process.roles",
            "",
            "Configuration 'process.roles' must not be empty. Valid values include: [broker, controller]",
        ),
    ];
    for (name, value, message) in table {
        assert_eq!(rejected(name, value), message);
    }
}

#[test]
fn topic_values_are_checked_as_a_set() {
    let rejected = |values: &[(&str, &str)]| topic::validate(values.iter().copied()).expect_err("rejected").0;
    assert_eq!(rejected(&[("segment.ms", "5"), ("foo", "x")]), "Unknown topic config name: foo");
    assert_eq!(
        rejected(&[("min.compaction.lag.ms", "5"), ("max.compaction.lag.ms", "3")]),
        "conflict topic config setting min.compaction.lag.ms (5) > max.compaction.lag.ms (3)"
    );
    assert!(topic::validate([("retention.ms", "5"), ("cleanup.policy", "")].into_iter()).is_ok());
}

#[test]
fn a_topic_follows_its_own_value_then_the_broker_then_the_default() {
    let mut file = Properties::default();
    file.set("log.retention.hours", "2").unwrap();
    file.set("compression.type", "zstd").unwrap();
    let cluster = Values::unit("log.retention.ms".into(), "7000".into());
    let own = Values::unit("retention.ms".into(), "5".into());
    let layers = Layers { own: None, broker: None, cluster: None, file: &file };
    let retention = |layers: Layers<'_>| {
        let found = layers.topic(&topic::RETENTION_MS).remove(0);
        (found.name.to_string(), found.value.unwrap(), found.source)
    };
    assert_eq!(retention(layers), ("log.retention.hours".to_owned(), "7200000".into(), Source::StaticBroker));
    let layers = Layers { cluster: Some(&cluster), ..layers };
    assert_eq!(
        retention(layers),
        ("log.retention.ms".to_owned(), "7000".into(), Source::DynamicDefaultBroker)
    );
    let layers = Layers { own: Some(&own), ..layers };
    assert_eq!(retention(layers), ("retention.ms".to_owned(), "5".into(), Source::Topic));

    let resolved = TopicConfig::resolve(&layers);
    assert_eq!(resolved.retention_ms, 5);
    assert_eq!(resolved.compression_type, CompressionType::Zstd(3));
    assert_eq!((resolved.segment_bytes, resolved.segment_ms), (1 << 30, 7 * 24 * 60 * 60 * 1000));
    assert!(resolved.cleanup_delete && !resolved.cleanup_compact);
}

/// The expected values match the responses of Apache Kafka 4.3.1.
#[test]
fn retention_shows_its_synonyms_unless_only_a_weaker_name_is_set() {
    let described = |set: &[(&str, &str)]| {
        let mut file = Properties::default();
        set.iter().for_each(|(name, value)| file.set(name, value).unwrap());
        let layers = Layers { own: None, broker: None, cluster: None, file: &file };
        let keys = ["log.retention.ms", "log.retention.minutes"].map(|name| broker::key(name).unwrap());
        let texts = |found: Vec<ConfigEntry>| {
            let text = |found: ConfigEntry| {
                let value = found.value.unwrap_or_default();
                let mark = if found.listed { "" } else { "=" };
                format!("{mark}{}:{value}:{}", found.name.rsplit('.').next().unwrap(), found.source as i8)
            };
            found.into_iter().map(text).collect::<Vec<_>>().join(" ")
        };
        [layers.describe_topic(&topic::RETENTION_MS), layers.broker(keys[0]), layers.broker(keys[1])]
            .map(texts)
    };
    let (hours, minutes, ms) =
        (("log.retention.hours", "1"), ("log.retention.minutes", "5"), ("log.retention.ms", "7"));
    assert_eq!(described(&[hours]), ["=hours:3600000:5", "=ms::5", "=minutes::5"]);
    assert_eq!(described(&[minutes]), ["=minutes:300000:5", "=ms::5", "minutes:5:4 hours:168:5"]);
    let all = "ms:7:4 hours:1:4 hours:168:5";
    assert_eq!(described(&[hours, ms]), [format!("=ms:7:4 {all}"), all.to_owned(), "=minutes::5".to_owned()]);
}

#[test]
fn pools_of_threads_at_most_double_or_halve() {
    let key = &server::NUM_IO_THREADS;
    assert!(broker::is_pool(key) && !broker::is_pool(&server::MAX_CONNECTIONS));
    for next in [4, 8, 16] {
        assert_eq!(broker::check_resize(key, 8, next), Ok(()), "{next}");
    }
    for (next, bound) in [
        (0, "at least 1"),
        (3, "at least half the current value 8"),
        (17, "not greater than double the current value 8"),
    ] {
        let message = format!(
            "Dynamic thread count update validation failed for num.io.threads={next}, value should be {bound}"
        );
        assert_eq!(broker::check_resize(key, 8, next).map_err(|error| error.0), Err(message));
    }
}

#[test]
fn per_broker_values_override_cluster_values_and_the_file() {
    let values = |pairs: &[(&str, &str)]| -> Values {
        pairs.iter().map(|(name, value)| (ByteString::from(*name), ByteString::from(*value))).collect()
    };
    let mut file = Properties::default();
    file.set("max.connections", "10").unwrap();
    file.set("listener.name.EXTERNAL.max.connections", "3").unwrap();
    assert!(file.set("listener.name.external.max.connections", "x").is_err());
    let cluster = values(&[
        ("max.connections", "20"),
        ("max.connections.per.ip", "2"),
        ("listeners", "A://:1"),
        ("num.partitions", "7"),
        ("background.threads", "none"),
        ("gone", "1"),
    ]);
    let broker = values(&[("max.connections", "30"), ("listener.name.external.max.connections", "4")]);
    let both = file.with_dynamic_values(Some(&cluster), Some(&broker)).properties;
    let ints = |properties: &Properties| {
        [&server::MAX_CONNECTIONS, &server::MAX_CONNECTIONS_PER_IP, &server::NUM_PARTITIONS]
            .map(|key| properties.int(key))
    };
    assert_eq!(ints(&both), [30, 2, 1]);
    assert_eq!(both.explicit(&server::LISTENERS), None);
    assert_eq!(both.int(&server::BACKGROUND_THREADS), 10);
    assert_eq!(both.listener_int("External", &server::MAX_CONNECTIONS), Some(4));
    let cluster_alone = file.with_dynamic_values(Some(&cluster), None);
    let ignored: Vec<&str> = cluster_alone.ignored.iter().map(|ignored| &*ignored.name).collect();
    assert_eq!(ignored, ["background.threads", "gone", "listeners", "num.partitions"]);
    let cluster_alone = cluster_alone.properties;
    assert_eq!(ints(&cluster_alone), [20, 2, 1]);
    assert_eq!(cluster_alone.listener_int("EXTERNAL", &server::MAX_CONNECTIONS), Some(3));
    assert_eq!(file.with_dynamic_values(None, None).properties, file);
}

/// Apache Kafka also rejects each of these.
#[test]
fn conflicting_values_are_rejected_with_both_keys() {
    let table: [(&[(&str, &str)], &str); 8] = [
        (
            &[("log.retention.hours", "0")],
            "0 for configuration log.retention.hours: Value must be at least 1, or -1",
        ),
        (
            &[("replica.fetch.wait.max.ms", "60000")],
            "60000 for configuration replica.fetch.wait.max.ms: Value must be no more than 30000, because of \
             replica.socket.timeout.ms",
        ),
        (
            &[("replica.lag.time.max.ms", "100")],
            "100 for configuration replica.lag.time.max.ms: Value must be at least 500, because of \
             replica.fetch.wait.max.ms",
        ),
        (
            &[("group.share.heartbeat.interval.ms", "16000")],
            "group.share.heartbeat.interval.ms: Value must be no more than 15000",
        ),
        (
            &[("log.cleaner.threads", "128")],
            "128 for configuration log.cleaner.threads: Value must be no more than 127",
        ),
        (&[("queued.max.request.bytes", "5")], "queued.max.request.bytes: Value must be at least 104857600"),
        (&[("max.connections.per.ip", "0")], "0 for configuration max.connections.per.ip"),
        (
            &[("log.dirs", "/a,/b"), ("cordoned.log.dirs", "/c")],
            "/c for configuration cordoned.log.dirs: Value must be * or a subset of the log directories /a,/b",
        ),
    ];
    for (values, message) in table {
        let mut properties = Properties::default();
        values.iter().for_each(|(name, value)| properties.set(name, value).unwrap());
        let rejected = constraints::check(&properties).expect_err("rejected").0;
        assert!(rejected.contains(message), "{rejected}");
    }
    let mut properties = Properties::default();
    properties.set("log.retention.hours", "0").unwrap();
    properties.set("log.retention.ms", "5").unwrap();
    assert_eq!(constraints::check(&properties), Ok(()), "log.retention.ms takes precedence");
}

#[test]
fn tiered_storage_needs_a_url_and_a_local_retention_within_the_total() {
    let mut properties = Properties::default();
    let mut check_with = |name: &str, value: &str| {
        properties.set(name, value).unwrap();
        constraints::check(&properties).map_err(|error| error.0)
    };
    assert_eq!(check_with("log.local.retention.ms", "-1"), Ok(()));
    assert!(
        check_with("remote.log.storage.system.enable", "true").unwrap_err().contains("object.storage.url")
    );
    assert!(
        check_with("object.storage.url", "file:///objects").unwrap_err().contains("log.local.retention.ms")
    );
    assert_eq!(check_with("log.local.retention.ms", "5"), Ok(()));
}

#[test]
fn stored_values_that_are_no_longer_valid_are_left_out_and_named() {
    let values = |pairs: &[(&str, &str)]| -> Values {
        pairs.iter().map(|(name, value)| (ByteString::from(*name), ByteString::from(*value))).collect()
    };
    let stored = [
        ("log.retention.ms", "0"),
        ("log.roll.ms", "0"),
        ("max.connections", "0"),
        ("max.connections.per.ip", "0"),
        ("num.io.threads", "4"),
    ];
    let (file, cluster) = (Properties::default(), values(&stored));
    let overlaid = file.with_dynamic_values(Some(&cluster), None);
    let mut ignored: Vec<&str> = overlaid.ignored.iter().map(|ignored| &*ignored.name).collect();
    ignored.sort_unstable();
    assert_eq!(ignored, ["log.retention.ms", "log.roll.ms", "max.connections", "max.connections.per.ip"]);
    assert_eq!(overlaid.properties.int(&server::NUM_IO_THREADS), 4);
    assert_eq!(overlaid.properties.int(&server::MAX_CONNECTIONS), i32::MAX);
    assert_eq!(overlaid.properties.int(&server::MAX_CONNECTIONS_PER_IP), i32::MAX);
    let layers = Layers { own: None, broker: None, cluster: Some(&cluster), file: &file };
    let resolved = TopicConfig::resolve(&layers);
    assert_eq!((resolved.retention_ms, resolved.segment_ms), (604_800_000, 604_800_000));
    let described = layers.broker(broker::key("log.retention.ms").unwrap()).remove(0);
    assert_eq!(
        described.value.as_deref(),
        Some("0"),
        "the invalid value is still listed, so it can be deleted"
    );
}

#[test]
fn dead_letter_topic_cannot_have_the_prefix_of_internal_topics() {
    for (topic, is_valid) in [("", true), ("_a", true), ("__a", false), (" __consumer_offsets", false)] {
        let values = [("errors.deadletterqueue.topic.name", topic)];
        assert_eq!(group::validate(values.into_iter(), &Properties::default()).is_ok(), is_valid, "{topic}");
    }
}

#[test]
fn streams_group_inherits_the_short_name_of_the_assignor() {
    let class = "org.apache.kafka.coordinator.group.streams.assignor.StickyTaskAssignor";
    let mut file = Properties::default();
    file.set("group.streams.assignors", class).unwrap();
    let found =
        Layers { own: None, broker: None, cluster: None, file: &file }.group(&group::STREAMS_ASSIGNOR_NAME);
    assert_eq!(
        found.iter().map(|it| (it.value.as_deref().unwrap(), it.source, it.listed)).collect::<Vec<_>>(),
        [
            ("sticky", Source::StaticBroker, false),
            (class, Source::StaticBroker, true),
            ("sticky", Source::Default, true)
        ]
    );
}
