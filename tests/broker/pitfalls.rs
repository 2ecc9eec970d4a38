//! Behavior that clients depend on before their first record: versions, topics, configs and connections. See `docs/development/pitfalls.md`.

use std::net::TcpStream;
use std::ops::RangeInclusive;
use std::{fs, io::Read as _};

use milena_protocol::messages::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use milena_protocol::messages::describe_configs::DescribeConfigsResult;
use milena_protocol::messages::metadata::{MetadataRequest, MetadataResponseTopic};
use milena_protocol::messages::{ApiVersionsRequest, ProduceRequest};
use milena_protocol::{ErrorCode, Uuid};
use milena_tests::{Exchange as _, Flavor, TestBroker, eventually, frame, request};

use crate::TIMEOUT;

const TOPIC: &str = "truck_gps";
/// Cloud load balancers drop an idle connection after this many seconds.
const LOAD_BALANCER_IDLE_TIMEOUT_S: u64 = 350;

/// The highest version of each API that kafkajs uses. It ignores the broker's minimum version.
const KAFKAJS_MAX: [(i16, i16); 19] = [
    (0, 7),
    (1, 11),
    (2, 3),
    (3, 6),
    (8, 5),
    (9, 4),
    (10, 2),
    (11, 5),
    (12, 3),
    (13, 3),
    (14, 3),
    (15, 2),
    (16, 3),
    (18, 2),
    (19, 3),
    (20, 1),
    (22, 1),
    (32, 2),
    (37, 0),
];
/// The minimum versions that the newest clients need. They cannot connect if any of these APIs is older.
const FLOOR: [(i16, i16); 12] =
    [(0, 9), (1, 15), (2, 8), (3, 12), (8, 9), (9, 8), (10, 4), (11, 9), (12, 4), (13, 5), (14, 5), (18, 3)];

fn advertised(client: &mut TcpStream) -> Vec<(i16, RangeInclusive<i16>)> {
    let keys = client.call(4, &hello()).api_keys;
    keys.iter().map(|api| (api.api_key, api.min_version..=api.max_version)).collect()
}

fn metadata(client: &mut TcpStream, version: i16, name: &str, may_create: bool) -> MetadataResponseTopic {
    client.call(version, &request::metadata(name, may_create)).topics.remove(0)
}

fn describe(client: &mut TcpStream, resource_type: i8, name: &str) -> DescribeConfigsResult {
    let mut request = request::describe_config(resource_type, name, None);
    (request.include_synonyms, request.include_documentation) = (true, true);
    client.call(4, &request).results.remove(0)
}

/// Applies an incremental config operation to `key` on the topic.
fn alter(client: &mut TcpStream, key: &str, operation: i8, value: Option<&str>) -> ErrorCode {
    let request = request::alter_configs((2, TOPIC), operation, &[(key, value)]);
    ErrorCode::from(client.call(1, &request).responses[0].error_code)
}

fn await_policy(client: &mut TcpStream, expected: &str) {
    eventually(expected, TIMEOUT, || {
        let described = describe(client, 2, TOPIC);
        let policy = described.configs.iter().find(|config| config.name == "cleanup.policy").unwrap();
        (policy.value.as_deref() == Some(expected)).then_some(())
    });
}

/// Pitfalls 3, 4 and 5: the advertised ranges include the highest versions of old clients and the lowest versions of new clients.
#[test]
fn advertised_versions_serve_old_and_new_clients() {
    let broker = TestBroker::start().unwrap();
    let mut client = frame::connect(&broker.bootstrap()).unwrap();
    let advertised = advertised(&mut client);
    let range = |key| &advertised.iter().find(|(api, _)| *api == key).unwrap().1;
    for key in [0, 10, 11] {
        assert_eq!(*range(key).start(), 0, "key {key}: librdkafka turns features off above 0");
    }
    for (key, max) in KAFKAJS_MAX {
        assert!(range(key).contains(&max), "key {key}: kafkajs speaks {max}, not {:?}", range(key));
    }
    for (key, floor) in FLOOR {
        assert!(*range(key).end() >= floor, "key {key}: new clients need {floor}, not {:?}", range(key));
    }
    // Produce versions 0 to 2 are advertised only for librdkafka. Using them closes the connection.
    for version in 0..3 {
        let mut stream = frame::connect(&broker.bootstrap()).unwrap();
        let mut bytes =
            frame::request_bytes(1, 3, &ProduceRequest { acks: 1, ..Default::default() }).to_vec();
        bytes[6..8].copy_from_slice(&i16::to_be_bytes(version));
        std::io::Write::write_all(&mut stream, &bytes).unwrap();
        let mut rest = Vec::new();
        stream.read_to_end(&mut rest).unwrap();
        assert!(rest.is_empty(), "version {version}");
    }
}

/// Pitfall 2: the ApiVersions response header has no tagged fields in any version. Other response headers have them in flexible
/// versions. `tests/golden/headers.rs` checks this for every API.
#[test]
fn api_versions_response_header_has_no_tagged_fields() {
    let broker = TestBroker::start().unwrap();
    let mut client = frame::connect(&broker.bootstrap()).unwrap();
    for version in 0..=4 {
        let request = frame::request_bytes(0x0506_0708, version, &hello());
        std::io::Write::write_all(&mut client, &request).unwrap();
        let response = frame::read_frame(&mut client).unwrap();
        assert_eq!(response[..6], [5, 6, 7, 8, 0, 0], "correlation id, then the error of version {version}");
        let count = if version < 3 { response[9] } else { response[6] - 1 };
        assert_eq!(usize::from(count), advertised(&mut client).len());
    }
    for version in 8..=13 {
        let request = MetadataRequest { topics: Some(vec![]), ..MetadataRequest::default() };
        let request = frame::request_bytes(0x0506_0708, version, &request);
        std::io::Write::write_all(&mut client, &request).unwrap();
        let response = frame::read_frame(&mut client).unwrap();
        assert_eq!(response[..4], [5, 6, 7, 8]);
        // Then the tags of the header, the throttle time, and the number of brokers.
        let rest: &[u8] = if version < 9 { &[0, 0, 0, 0, 0, 0, 0, 1] } else { &[0, 0, 0, 0, 0, 2] };
        assert!(response[4..].starts_with(rest), "version {version}: {:?}", &response[..16]);
    }
}

/// Pitfall 6: a broker that advertises Fetch 13, Produce 13 or OffsetCommit 10 must also return topic ids.
#[test]
fn metadata_returns_the_topic_ids_that_newer_versions_need() {
    let broker = TestBroker::start().unwrap();
    let mut client = frame::connect(&broker.bootstrap()).unwrap();
    client.create_topic(TOPIC, 1, &[]);
    let advertised = advertised(&mut client);
    assert!([(0, 13), (1, 13), (8, 10), (9, 10)].iter().all(|(key, version)| {
        advertised.iter().any(|(api, range)| api == key && range.contains(version))
    }));
    for version in 10..=13 {
        let topic = eventually("the topic", TIMEOUT, || {
            Some(metadata(&mut client, version, TOPIC, false)).filter(|topic| topic.error_code == 0)
        });
        assert_ne!(topic.topic_id, Uuid::nil(), "version {version}");
    }
}

/// Pitfall 8: after the response, a new topic or partition is visible on every connection and stays visible. Apache Kafka
/// responds when its controller has the change, which may be before its broker has it.
#[test]
fn created_topics_and_partitions_are_there_at_once() {
    let broker = TestBroker::start().unwrap();
    let [mut creator, mut other] = [(); 2].map(|()| frame::connect(&broker.bootstrap()).unwrap());
    let mut shows = |name: &str, count: usize| {
        let mut state = || {
            let topic = metadata(&mut other, 12, name, false);
            let led = topic.partitions.iter().filter(|p| p.leader_id == 1 && p.error_code == 0).count();
            (ErrorCode::from(topic.error_code), led)
        };
        if broker.flavor() == Flavor::Kafka {
            eventually("the topic", TIMEOUT, || (state() == (ErrorCode::None, count)).then_some(()));
        }
        assert_eq!(state(), (ErrorCode::None, count), "{name}");
    };
    for index in 0..20 {
        let name = format!("topic-{index}");
        creator.create_topic(&name, 2, &[]);
        shows(&name, 2);
        let topic = CreatePartitionsTopic { name: name.as_str().into(), count: 5, assignments: None };
        let request =
            CreatePartitionsRequest { topics: vec![topic], timeout_ms: 30_000, validate_only: false };
        assert_eq!(creator.call(3, &request).results[0].error_code, 0);
        shows(&name, 5);
    }
}

/// Pitfall 39: every key has its source and synonyms. Lists support append and subtract. The broker keeps serving after a
/// rejected request.
#[test]
fn configs_have_a_source_and_support_list_operations() {
    const DYNAMIC_TOPIC: i8 = 1;
    const STATIC_BROKER: i8 = 4;
    const DEFAULT: i8 = 5;
    let broker = TestBroker::start_with(Flavor::from_env(), &[("log.retention.ms", "7000000")]).unwrap();
    let mut client = frame::connect(&broker.bootstrap()).unwrap();
    client.create_topic(TOPIC, 1, &[]);
    let described = eventually("the topic", TIMEOUT, || {
        Some(describe(&mut client, 2, TOPIC)).filter(|described| described.error_code == 0)
    });
    let config = |name: &str| described.configs.iter().find(|config| config.name == name).unwrap();
    assert!(described.configs.len() >= 30, "{} keys", described.configs.len());
    assert_eq!(config("segment.bytes").config_source, DEFAULT);
    assert_eq!(config("retention.ms").config_source, STATIC_BROKER);
    assert_eq!(config("retention.ms").value.as_deref(), Some("7000000"));
    let synonyms: Vec<_> =
        config("retention.ms").synonyms.iter().map(|s| (s.name.as_ref(), s.source)).collect();
    assert_eq!(synonyms[0], ("log.retention.ms", STATIC_BROKER), "{synonyms:?}");
    assert!(described.configs.iter().all(|config| config.documentation.is_some() && config.config_type > 0));
    let node = describe(&mut client, 4, "1");
    assert!(node.configs.len() > 200, "{} keys", node.configs.len());
    let [set, delete, append, subtract] = [0, 1, 2, 3];
    let ok = ErrorCode::None;
    assert_eq!(alter(&mut client, "cleanup.policy", append, Some("compact")), ok);
    await_policy(&mut client, "delete,compact");
    assert_eq!(alter(&mut client, "cleanup.policy", subtract, Some("delete")), ok);
    await_policy(&mut client, "compact");
    let described = describe(&mut client, 2, TOPIC);
    let policy = described.configs.iter().find(|config| config.name == "cleanup.policy").unwrap();
    assert_eq!(policy.config_source, DYNAMIC_TOPIC);
    assert_eq!(alter(&mut client, "retention.ms", append, Some("1")), ErrorCode::InvalidConfig);
    assert_eq!(alter(&mut client, "cleanup.policy", append, None), ErrorCode::InvalidRequest);
    assert_eq!(alter(&mut client, "cleanup.policy", set, None), ErrorCode::InvalidRequest);
    if broker.flavor() == Flavor::Milena {
        // Apache Kafka fails with UNKNOWN_SERVER_ERROR.
        assert_eq!(alter(&mut client, "cleanup.policy", 7, Some("compact")), ErrorCode::InvalidRequest);
    }
    assert_eq!(alter(&mut client, "no.such.key", set, Some("1")), ErrorCode::InvalidConfig);
    assert_eq!(alter(&mut client, "cleanup.policy", subtract, Some("absent")), ok);
    assert_eq!(alter(&mut client, "cleanup.policy", delete, None), ok);
    await_policy(&mut client, "delete");
}

/// Pitfall 40: Metadata auto-creates a topic only if both the client and the broker allow it.
#[test]
fn metadata_creates_a_topic_only_if_allowed() {
    let mut broker = TestBroker::start().unwrap();
    let mut client = frame::connect(&broker.bootstrap()).unwrap();
    let unknown = ErrorCode::UnknownTopicOrPartition.code();
    for version in 4..=13 {
        let name = format!("asked-{version}");
        for _ in 0..3 {
            assert_eq!(metadata(&mut client, version, &name, false).error_code, unknown, "version {version}");
        }
        let mut codes = Vec::new();
        eventually("the topic", TIMEOUT, || {
            let topic = metadata(&mut client, version, &name, true);
            codes.push(ErrorCode::from(topic.error_code));
            (topic.error_code == 0 && topic.partitions[0].error_code == 0).then_some(())
        });
        let retriable = [ErrorCode::None, ErrorCode::LeaderNotAvailable, ErrorCode::UnknownTopicOrPartition];
        assert!(codes.iter().all(|code| retriable.contains(code)), "{codes:?}");
    }
    assert_eq!(
        metadata(&mut client, 12, "not/a/name", true).error_code,
        ErrorCode::InvalidTopicException.code()
    );
    broker.restart_with(&[("auto.create.topics.enable", "false")]).unwrap();
    let mut client = frame::connect(&broker.bootstrap()).unwrap();
    for version in [0, 3, 4, 13] {
        for _ in 0..3 {
            assert_eq!(
                metadata(&mut client, version, "unwanted", true).error_code,
                unknown,
                "version {version}"
            );
        }
    }
}

/// Pitfall 43: the broker closes idle connections, and sends TCP keepalives before a load balancer would drop the connection. The
/// test reads the socket's keepalive timer from the kernel.
#[test]
fn silent_connections_are_probed_and_idle_ones_ended() {
    let broker = TestBroker::start_with(Flavor::from_env(), &[("connections.max.idle.ms", "15000")]).unwrap();
    let mut client = frame::connect(&broker.bootstrap()).unwrap();
    advertised(&mut client);
    let seconds = keepalive_timer(&client);
    if broker.flavor() == Flavor::Milena {
        assert!(seconds < LOAD_BALANCER_IDLE_TIMEOUT_S, "probed after {seconds} s");
    }
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut rest = Vec::new();
    client.read_to_end(&mut rest).unwrap();
    assert!(rest.is_empty(), "the broker must close without sending data");
}

fn hello() -> ApiVersionsRequest {
    ApiVersionsRequest {
        client_software_name: "harness".into(),
        client_software_version: "1".into(),
        ..Default::default()
    }
}

/// Returns the seconds until the broker's socket sends a keepalive probe, from the kernel's socket table.
fn keepalive_timer(client: &TcpStream) -> u64 {
    const KEEPALIVE: &str = "02";
    const TICKS_PER_SECOND: u64 = 100;
    let (here, there) = (client.local_addr().unwrap().port(), client.peer_addr().unwrap().port());
    let tables =
        ["tcp", "tcp6"].map(|table| fs::read_to_string(format!("/proc/net/{table}")).unwrap_or_default());
    let lines = tables.iter().flat_map(|table| table.lines());
    let mut timers = lines.filter_map(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let ends = fields.get(1)?.ends_with(&format!(":{there:04X}"))
            && fields.get(2)?.ends_with(&format!(":{here:04X}"));
        ends.then(|| fields[5].to_owned())
    });
    let timer = timers.next().unwrap();
    let (kind, ticks) = timer.split_once(':').unwrap();
    assert_eq!(kind, KEEPALIVE, "a keepalive timer runs");
    u64::from_str_radix(ticks, 16).unwrap() / TICKS_PER_SECOND
}
