//! Every dynamic broker key has the same effect after a restart as before it.

use std::collections::BTreeMap;
use std::fs;

use milena_client::security::{Tls, TlsSettings};
use milena_client::{Connection, Options, Security};
use milena_core::config::effect::{self, Effect};
use milena_core::config::{Type, Update, broker};
use milena_protocol::messages::{ProduceRequest, SaslHandshakeRequest};
use milena_protocol::records::{BatchBuilder, Compression, NewRecord, batches};
use milena_protocol::{ProducerEpoch, ProducerId, Timestamp};
use milena_tests::ca::{Format, TestCa};
use milena_tests::ports::free_port;
use milena_tests::{Flavor, TestBroker, eventually, frame, request};
use tempfile::TempDir;

use crate::TIMEOUT;

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";

/// The values of the keys for which the default plus one, or its negation, is not valid or has no visible effect.
const VALUES: &[(&str, &str)] = &[
    ("compression.gzip.level", "5"),
    ("compression.type", "gzip"),
    ("errors.deadletterqueue.topic.name.prefix", "dead."),
    ("log.cleaner.io.buffer.load.factor", "0.5"),
    ("log.cleaner.io.max.bytes.per.second", "1000000"),
    ("log.cleaner.min.cleanable.ratio", "0.25"),
    ("log.cleanup.policy", "compact"),
    ("log.local.retention.bytes", "100000000"),
    ("log.local.retention.ms", "100000000"),
    ("log.message.timestamp.type", "LogAppendTime"),
    ("log.retention.bytes", "200000000"),
    ("max.connections.per.ip.overrides", "127.0.0.9:1"),
    ("max.decompressed.message.bytes", "5000"),
    ("message.max.bytes", "1000"),
    ("listener.name.login.sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256"),
    ("listener.name.safe.ssl.cipher.suites", "TLS_AES_256_GCM_SHA384"),
    ("listener.name.safe.ssl.client.auth", "required"),
    ("listener.name.safe.ssl.enabled.protocols", "TLSv1.3"),
    ("listener.name.safe.ssl.endpoint.identification.algorithm", "HTTPS"),
    ("listener.name.safe.ssl.keystore.type", "PEM"),
    ("listener.name.safe.ssl.truststore.type", "PEM"),
];
/// Keys that cannot be changed, and alternatives to the PEM files of this test.
const OMITTED: [&str; 10] = [
    "config.providers",
    "listeners",
    "listener.security.protocol.map",
    "sasl.mechanism.inter.broker.protocol",
    "ssl.key.password",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.keystore.password",
    "ssl.truststore.certificates",
    "ssl.truststore.password",
];

/// Returns a value for every dynamic key that has an effect, with the name of its resource.
fn all_values(given: &[(&str, &str)]) -> Vec<(&'static str, String, String)> {
    let keys =
        broker::keys().filter(|key| key.is_dynamic() && effect::for_broker_key(key) == Effect::Supported);
    let keys = keys.chain(broker::throttles::KEYS.iter().copied()).filter(|key| !OMITTED.contains(&key.name));
    let rows = keys.map(|key| {
        let resource = if key.update == Update::ClusterWide { "" } else { "1" };
        let is_key =
            |name: &str| name == key.name || broker::listener_key(name).is_some_and(|it| it.2 == key);
        if let Some((name, value)) = given.iter().chain(VALUES).find(|(name, _)| is_key(name)) {
            return (resource, (*name).to_owned(), (*value).to_owned());
        }
        let value = match (key.value_type, key.default.unwrap_or("200000000")) {
            (Type::Boolean, default) => (default == "false").to_string(),
            (_, default) => (default.parse::<i64>().expect(key.name).min(2_000_000_000) + 1).to_string(),
        };
        (resource, key.name.to_owned(), value)
    });
    rows.collect()
}

/// Returns what clients can see at once, by the key that it depends on.
async fn observe(
    broker: &TestBroker,
    [login, safe]: &[String; 2],
    dir: &TempDir,
    round: i64,
) -> BTreeMap<&'static str, String> {
    let (mut seen, stream) = (BTreeMap::new(), &mut frame::connect(&broker.bootstrap()).unwrap());
    let mut produce = |mut batch: BatchBuilder, key: Option<&[u8]>, bytes: usize| {
        batch.push(NewRecord { timestamp: Timestamp(-1), key, value: Some(&vec![0; bytes]), headers: &[] });
        let request = ProduceRequest {
            transactional_id: Some("a".into()),
            ..request::produce(("t", 0), 1, batch.build().into_bytes())
        };
        frame::exchange(stream, 9, &request).unwrap().responses.remove(0).partition_responses.remove(0)
    };
    let (plain, key) = (BatchBuilder::default, Some(&b"k"[..]));
    let transactional = plain().producer(ProducerId(round), ProducerEpoch(0), 0).transactional();
    let results = [
        ("message.max.bytes", produce(plain(), key, 2_000)),
        ("log.cleanup.policy", produce(plain(), None, 1)),
        ("max.decompressed.message.bytes", produce(plain().compression(Compression::Gzip), key, 6_000)),
        ("transaction.partition.verification.enable", produce(transactional, key, 1)),
    ];
    seen.extend(results.map(|(name, result)| (name, result.error_code.to_string())));
    let fetch = request::fetch(("t", 0), produce(plain(), key, 1).base_offset, 1);
    let batch = eventually("the committed batch", TIMEOUT, || {
        let records =
            frame::exchange(stream, 11, &fetch).unwrap().responses.remove(0).partitions.remove(0).records;
        batches(records?.into_bytes().unwrap()).next()?.ok()
    });
    seen.insert("compression.type", format!("{:?}", batch.header().attributes.compression()));
    seen.insert("log.message.timestamp.type", batch.header().attributes.is_log_append_time().to_string());
    seen.insert(
        "sasl.jaas.config",
        format!("{:?}", ["old", "new"].map(|it| frame::connect_as(login, "a", it).is_ok())),
    );
    let offered =
        frame::exchange(&mut frame::connect(login).unwrap(), 1, &SaslHandshakeRequest::default()).unwrap();
    seen.insert("sasl.enabled.mechanisms", format!("{:?}", offered.mechanisms));
    let path = |name: &str| dir.path().join(name).display().to_string();
    for (name, trusted, identity) in [
        ("ssl.keystore.location", "new.crt", Some("new")),
        ("ssl.client.auth", "both.crt", None),
        ("ssl.truststore.location", "both.crt", Some("old")),
    ] {
        let settings = TlsSettings::read(&|key| match key {
            "ssl.truststore.location" => Some(path(trusted)),
            "ssl.keystore.location" => identity.map(path),
            _ => None,
        });
        let security = Security { tls: Some(Tls::new(&settings.unwrap()).unwrap()), login: None };
        seen.insert(
            name,
            Connection::dial(safe, Options { security, ..Options::default() }).await.is_ok().to_string(),
        );
    }
    for (name, kind, resource) in [("configs of the broker", 4, "1"), ("configs of a topic", 2, "t")] {
        let configs = frame::exchange(stream, 4, &request::describe_config(kind, resource, None))
            .unwrap()
            .results
            .remove(0)
            .configs;
        let values = configs
            .iter()
            .filter(|it| !it.name.starts_with("milena."))
            .map(|it| format!("{}={:?} ", it.name, it.value));
        seen.insert(name, values.collect());
    }
    seen
}

#[tokio::test]
async fn restart_keeps_the_effect_of_every_dynamic_key() {
    let dir = TempDir::new().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let certificates = ["old", "new"].map(|name| {
        let ca = TestCa::new(name).unwrap();
        ca.issue("broker", &["127.0.0.1"]).unwrap().key_store(dir.path(), name, Format::Pem).unwrap();
        fs::write(path(&format!("{name}.crt")), &ca.certificate).unwrap();
        ca.certificate
    });
    fs::write(path("both.crt"), certificates.concat()).unwrap();
    let addresses = [(); 2].map(|()| format!("127.0.0.1:{}", free_port().unwrap()));
    let advertised = format!("PLAINTEXT://{{client}},LOGIN://{},SAFE://{}", addresses[0], addresses[1]);
    let settings = [
        ("listeners", &*format!("{advertised},CONTROLLER://{{controller}}")),
        ("advertised.listeners", &advertised),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LOGIN:SASL_PLAINTEXT,SAFE:SSL",
        ),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("listener.name.login.plain.sasl.jaas.config", &format!("{PLAIN} user_a=\"old\";")),
        ("ssl.keystore.location", &path("old")),
        ("ssl.truststore.location", &path("old.crt")),
    ];
    let mut broker = TestBroker::start_with(Flavor::Milena, &settings).unwrap();
    let stream = &mut frame::connect(&broker.bootstrap()).unwrap();
    frame::exchange(stream, 7, &request::create_topics([request::topic("t", 1, 1, &[])], 30_000)).unwrap();
    let unchanged = observe(&broker, &addresses, &dir, 0).await;
    let values = all_values(&[
        ("cordoned.log.dirs", &broker.data().display().to_string()),
        ("listener.name.login.plain.sasl.jaas.config", &format!("{PLAIN} user_a=\"new\";")),
        ("listener.name.safe.ssl.keystore.location", &path("new")),
        ("listener.name.safe.ssl.truststore.location", &path("new.crt")),
    ]);
    for resource in ["", "1"] {
        let values: Vec<_> =
            values.iter().filter(|it| it.0 == resource).map(|it| (&*it.1, Some(&*it.2))).collect();
        let result = frame::exchange(stream, 1, &request::alter_configs((4, resource), 0, &values))
            .unwrap()
            .responses
            .remove(0);
        assert_eq!(result.error_code, 0, "{:?}", result.error_message);
    }
    broker.process().line_with("reloaded keys and certificates", TIMEOUT);
    let changed = observe(&broker, &addresses, &dir, 1).await;
    changed.iter().for_each(|(name, seen)| assert_ne!(*seen, unchanged[name], "{name}"));
    for (round, end) in [(2, TestBroker::kill as fn(&mut TestBroker)), (3, TestBroker::stop)] {
        end(&mut broker);
        broker.restart().unwrap();
        for (name, seen) in observe(&broker, &addresses, &dir, round).await {
            assert_eq!(seen, changed[name], "{name}");
        }
        assert!(!broker.process().lines().iter().any(|line| line.contains("ignoring a dynamic config")));
    }
}
