//! Parsing of mirror settings.

use super::*;
use crate::config::Properties;

const SECRET: &str = "hunter2";

/// Returns the keys of a mirror with an address and these settings.
fn values(name: &str, settings: &[(&str, &str)]) -> Values {
    let mut values = Values::new();
    for (key, value) in [("bootstrap.servers", "a.example:1, [::1]:2")].iter().chain(settings) {
        values.insert(keys::setting(name, key).into(), (*value).into());
    }
    values
}

fn parse(settings: &[(&str, &str)]) -> Result<MirrorSettings, ConfigError> {
    MirrorSettings::parse("m", &values("m", settings))
}

#[test]
fn defaults_include_everything_except_internal_topics() {
    let mirror = parse(&[]).unwrap();
    assert_eq!(mirror.bootstrap_servers, ["a.example:1", "[::1]:2"]);
    assert_eq!((mirror.acls, mirror.rate_bytes, mirror.client.len()), (false, None, 0));
    assert!(mirror.includes_topic("_schemas") && mirror.includes_group("__group"));
    assert!(!mirror.includes_topic("__consumer_offsets"));
}

#[test]
fn patterns_match_whole_names() {
    let mirror = parse(&[("topics", "a|b"), ("groups", "g.")]).unwrap();
    assert_eq!(["a", "ab"].map(|name| mirror.includes_topic(name)), [true, false]);
    assert_eq!(["g1", "g12"].map(|id| mirror.includes_group(id)), [true, false]);
    assert_ne!(mirror, parse(&[]).unwrap());
}

#[test]
fn credentials_reach_the_client_but_not_debug_output() {
    let mirror = parse(&[("acls", " TRUE"), ("rate.bytes", "7"), ("ssl.keystore.key", SECRET)]).unwrap();
    assert_eq!((mirror.acls, mirror.rate_bytes, mirror.client.len()), (true, Some(7), 1));
    assert_eq!(mirror.client["ssl.keystore.key"], SECRET);
    assert!(!format!("{mirror:?}").contains(SECRET));
}

#[test]
fn errors_name_the_setting_and_omit_credentials() {
    let many = ["a:1"; BOOTSTRAP_SERVERS_MAX + 1].join(",");
    let addresses = ["", "a", ":1", "a:0", "a:65536", "::1:2", "user:hunter2@a:1", many.as_str()];
    let others = [
        ("topics", "*"),
        ("groups", "("),
        ("acls", "yes"),
        ("rate.bytes", "0"),
        ("sasl.mechanism", "OAUTHBEARER"),
        ("sasl.oauthbearer.token.endpoint.url", "file:token"),
        ("ssl.keystore.location", "node.pem"),
        ("ssl.truststore.location", "ca.pem"),
        ("sasl.password", SECRET),
    ];
    for (key, value) in addresses.map(|it| ("bootstrap.servers", it)).into_iter().chain(others) {
        let error = parse(&[(key, value)]).unwrap_err().0;
        assert!(error.contains(key) && !error.contains(SECRET), "{error}");
    }
}

#[test]
fn sasl_needs_its_own_credentials() {
    let sasl = [("security.protocol", "sasl_ssl"), ("sasl.mechanism", "PLAIN"), ("sasl.jaas.config", SECRET)];
    assert_eq!(parse(&sasl[..2]).unwrap_err().0, "Mirror m: sasl.jaas.config is required");
    parse(&sasl).unwrap();
}

#[test]
fn client_keys_cannot_override_the_file() {
    let file = ("source.config", "old.properties");
    assert_eq!(parse(&[file]).unwrap().source_config.as_deref(), Some("old.properties"));
    let error = parse(&[file, ("security.protocol", "PLAINTEXT")]).unwrap_err().0;
    assert!(error.contains("security.protocol belongs in the file"), "{error}");
}

#[test]
fn invalid_name_affects_only_its_mirror() {
    let long = "n".repeat(NAME_BYTES_MAX + 1);
    for name in ["", "a b", "é", long.as_str()] {
        let all = mirrors(&values(name, &[]).union(values("a-B_1", &[])));
        assert!(all[name].is_err() && all["a-B_1"].is_ok(), "{name}");
    }
}

#[test]
fn mirror_keys_are_not_broker_properties() {
    let effective = Properties::default().with_dynamic_values(Some(&values("m", &[])), None);
    assert_eq!((effective.properties, effective.ignored), (Properties::default(), Vec::new()));
}

#[test]
fn broker_keys_of_kip_1279_are_no_settings() {
    for name in [
        "coordinator.threads",
        "failed.retry.max.attempts",
        "metadata.refresh.interval.ms",
        "num.replica.fetchers",
        "state.topic.num.partitions",
    ] {
        let name = format!("mirror.{name}");
        assert_eq!((keys::broker_key(&name), keys::topic_key(&name)), (None, None));
    }
}
