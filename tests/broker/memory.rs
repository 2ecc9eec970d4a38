//! One client cannot use up the memory or the threads of a broker.

use std::io::Write as _;
use std::net::TcpStream;

use milena_protocol::messages::*;
use milena_protocol::records::{BatchBuilder, Compression, NewRecord};
use milena_protocol::{ErrorCode, ProducerEpoch, ProducerId, Timestamp, Uuid};
use milena_tests::{Flavor, TestBroker, eventually, frame, listener, request, transactional};

use crate::TIMEOUT;

mod slow;

const USERS: [(&str, &str); 2] = [
    ("sasl.enabled.mechanisms", "PLAIN"),
    (
        "listener.name.login.plain.sasl.jaas.config",
        "org.apache.kafka.common.security.plain.PlainLoginModule required user_good=\"a\" user_greedy=\"a\" user_busy=\"a\";",
    ),
];
const SMALL: (&str, &str) = ("memory.limit.bytes", "134217728");

/// Starts a broker with the topic `t`. Returns the address of its SASL listener too.
fn start(settings: &[(&str, &str)]) -> (TestBroker, String) {
    let settings = [&USERS[..], &[("transaction.state.log.num.partitions", "2")], settings].concat();
    let (broker, address) =
        listener::start_broker(Flavor::Milena, ("LOGIN", "SASL_PLAINTEXT"), &settings).unwrap();
    let mut stream = login(&address, "good");
    create(&mut stream, "t", 1, &[]);
    create_coordinators(&mut stream);
    (broker, address)
}

fn login(address: &str, user: &str) -> TcpStream {
    frame::connect_as(address, user, "a").unwrap()
}

fn create(stream: &mut TcpStream, name: &str, partitions: i32, configs: &[(&str, &str)]) {
    let request = request::create_topics([request::topic(name, partitions, 1, configs)], 30_000);
    assert_eq!(frame::exchange(stream, 7, &request).unwrap().topics[0].error_code, 0);
}

fn create_coordinators(stream: &mut TcpStream) {
    for kind in [0, 1] {
        frame::exchange(stream, 3, &request::find_coordinator(kind, "a")).unwrap();
    }
}

fn metric(page: &str, series: &str) -> u64 {
    page.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok()).unwrap_or_default()
}

fn idempotent(partition: (&str, i32), producer: i64, sequence: i32) -> ProduceRequest {
    let mut batch = BatchBuilder::default().producer(ProducerId(producer), ProducerEpoch(0), sequence);
    batch.push(NewRecord {
        timestamp: Timestamp(-1),
        value: Some(&sequence.to_be_bytes()),
        ..NewRecord::default()
    });
    request::produce(partition, -1, batch.build().into_bytes())
}

fn produce(stream: &mut TcpStream, request: &ProduceRequest) -> produce::PartitionProduceResponse {
    frame::exchange(stream, 9, request).unwrap().responses.remove(0).partition_responses.remove(0)
}

/// Creates or updates the state with a number, and returns the error code.
type Write = fn(&mut TcpStream, i64) -> i16;

const WRITES: [Write; 4] = [
    |stream, id| produce(stream, &idempotent(("t", 0), id, 0)).error_code,
    |stream, id| {
        frame::exchange(stream, 4, &transactional::init(&format!("{id:9999}"), 60_000)).unwrap().error_code
    },
    |stream, id| {
        let commit = request::commit(&format!("{id:9999}"), ("t", 0), id, "");
        frame::exchange(stream, 8, &commit).unwrap().topics[0].partitions[0].error_code
    },
    |stream, id| {
        let join = request::join_consumer_group(&format!("{id:999}"), "m", "t");
        frame::exchange(stream, 1, &join).unwrap().error_code
    },
];

fn settled(write: Write, stream: &mut TcpStream, id: i64) -> ErrorCode {
    let is_loading =
        |code: &ErrorCode| matches!(code, ErrorCode::CoordinatorLoadInProgress | ErrorCode::NotCoordinator);
    eventually("a coordinator", TIMEOUT, || Some(write(stream, id).into()).filter(|code| !is_loading(code)))
}

#[test]
fn state_of_one_user_is_limited_and_leaves_room_for_others() {
    for write in WRITES {
        let (mut broker, address) = start(&[SMALL]);
        let mut greedy = login(&address, "greedy");
        let rejection = (0..10_000).map(|id| settled(write, &mut greedy, id)).find(|code| !code.is_none());
        assert_eq!(rejection, Some(ErrorCode::PolicyViolation));
        broker.process().line_with("has used its share of the broker's memory budget", TIMEOUT);
        assert_eq!(settled(write, &mut greedy, 0), ErrorCode::None, "existing state is still usable");
        assert_eq!(settled(write, &mut login(&address, "good"), 20_000), ErrorCode::None);
    }
}

#[test]
fn stored_state_above_the_budget_loads_and_is_counted() {
    let (mut broker, address) = start(&[]);
    let (mut stream, metadata) = (login(&address, "greedy"), "m".repeat(4_000));
    assert_eq!(settled(WRITES[2], &mut stream, 0), ErrorCode::None);
    create(&mut stream, "wide", 100, &[]);
    for group in 0..15 {
        let mut commit = request::commit(&group.to_string(), ("wide", 0), 7, &metadata);
        let partitions = &mut commit.topics[0].partitions;
        *partitions = vec![partitions[0].clone(); 100];
        partitions.iter_mut().zip(0..).for_each(|(partition, index)| partition.partition_index = index);
        let committed = || {
            frame::exchange(&mut stream, 8, &commit)
                .ok()
                .filter(|it| it.topics[0].partitions[0].error_code == 0)
        };
        eventually("the commit", TIMEOUT, committed);
    }
    broker.restart_with(&[SMALL]).unwrap();
    let mut stream = login(&address, "greedy");
    for group in 0..15 {
        let request = request::fetch_offset(&group.to_string(), "wide", Uuid::nil());
        let found = eventually("the offset", TIMEOUT, || {
            frame::exchange(&mut stream, 7, &request).unwrap().topics.pop()
        });
        assert_eq!(found.partitions[0].committed_offset, 7);
    }
    assert!(
        metric(&broker.metrics().unwrap(), r#"milena_memory_used_bytes{purpose="coordinators"}"#) > 6_000_000
    );
    assert_eq!(settled(WRITES[2], &mut stream, 1), ErrorCode::None);
}

#[test]
fn connections_before_their_login_hold_no_request_memory() {
    let (broker, address) = start(&[]);
    let unfinished = [&524_288_i32.to_be_bytes()[..], &[0; 500_000]].concat();
    let hold =
        |_| frame::connect(&address).inspect(|mut stream| stream.write_all(&unfinished).unwrap()).unwrap();
    let _held: Vec<_> = (0..10).map(hold).collect();
    let series = ["milena_requests_in_flight_bytes", r#"milena_memory_used_bytes{purpose="logins"}"#];
    let used = eventually("the frames", TIMEOUT, || {
        let page = broker.metrics().unwrap();
        Some(series.map(|series| metric(&page, series))).filter(|used| used[0] + used[1] > 4_000_000)
    });
    assert_eq!(used[0], 0);
}

#[test]
fn failed_login_with_a_long_name_writes_a_short_line() {
    let (mut broker, address) = start(&[]);
    let mechanism = "n".repeat(30_000).into();
    frame::exchange(&mut frame::connect(&address).unwrap(), 1, &SaslHandshakeRequest { mechanism }).unwrap();
    assert!(broker.process().line_with("nnnn", TIMEOUT).len() < 2_000);
}

#[test]
fn slow_pattern_is_rejected() {
    let (_broker, address) = start(&[]);
    let mut stream = login(&address, "greedy");
    assert_eq!(settled(WRITES[1], &mut stream, 1), ErrorCode::None);
    let mut list = |pattern: &str| {
        let request =
            ListTransactionsRequest { transactional_id_pattern: Some(pattern.into()), ..Default::default() };
        let response = frame::exchange(&mut stream, 2, &request).unwrap();
        (ErrorCode::from(response.error_code), response.transaction_states.len())
    };
    eventually("all coordinators", TIMEOUT, || (list(".*1") == (ErrorCode::None, 1)).then_some(()));
    assert_eq!(list(".*2"), (ErrorCode::None, 0));
    assert_eq!(list(&".*".repeat(1_000)), (ErrorCode::InvalidRegularExpression, 0));
}

#[test]
fn slow_pattern_of_a_subscription_is_abandoned() {
    let (mut broker, address) = start(&[]);
    let mut stream = login(&address, "greedy");
    // Irregular names keep the matcher from reusing its states.
    let names = (0..500_u128).map(|it| format!("{:0228b}", it.wrapping_mul(u128::MAX / 1_000_003)));
    let topics = request::create_topics(names.map(|name| request::topic(&name, 1, 1, &[])), 30_000);
    frame::exchange(&mut stream, 7, &topics).unwrap();
    let join: Write = |stream, _| {
        let mut join = request::join_consumer_group("g", "m", "t");
        join.subscribed_topic_regex = Some(format!("{}1[01]{{200}}x", "[01]*".repeat(2_000)).into());
        frame::exchange(stream, 1, &join).unwrap().error_code
    };
    assert_eq!(settled(join, &mut stream, 0), ErrorCode::None);
    broker.process().line_with("the regular expression of a subscription is too slow", TIMEOUT);
}

#[test]
fn batch_is_limited_by_its_size_after_decompression() {
    let (_broker, address) = start(&[SMALL]);
    let mut stream = login(&address, "greedy");
    for (mib, expected) in [(1, ErrorCode::None), (7, ErrorCode::None), (9, ErrorCode::MessageTooLarge)] {
        let mut batch = BatchBuilder::default().compression(Compression::Zstd);
        batch.push(NewRecord {
            timestamp: Timestamp(-1),
            value: Some(&vec![0; mib << 20]),
            ..NewRecord::default()
        });
        let response = produce(&mut stream, &request::produce(("t", 0), -1, batch.build().into_bytes()));
        assert_eq!(ErrorCode::from(response.error_code), expected, "{mib} MiB");
    }
}

#[test]
fn search_by_timestamp_decodes_no_headers() {
    let (mut broker, address) = start(&[SMALL]);
    let mut stream = login(&address, "greedy");
    let mut batch = BatchBuilder::default().compression(Compression::Zstd);
    batch.push(NewRecord {
        timestamp: Timestamp(5),
        headers: &vec![("", None); 1 << 20],
        ..NewRecord::default()
    });
    assert_eq!(
        produce(&mut stream, &request::produce(("t", 0), -1, batch.build().into_bytes())).error_code,
        0
    );
    let before = broker.process().peak_resident_bytes();
    let found = frame::exchange(&mut stream, 7, &request::list_offsets(("t", 0), 1)).unwrap();
    assert_eq!(found.topics[0].partitions[0].timestamp, 5);
    assert!(broker.process().peak_resident_bytes() < before + (32 << 20));
}

#[test]
fn matches_of_repeated_acl_filters_are_limited() {
    let (_broker, address) = start(&[
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("allow.everyone.if.no.acl.found", "true"),
    ]);
    let mut stream = login(&address, "greedy");
    let creations = (0..200).map(|id| request::allow(&format!("User:{id}"), 3, (2, "t"))).collect();
    frame::exchange(&mut stream, 3, &CreateAclsRequest { creations }).unwrap();
    let any = delete_acls::DeleteAclsFilter {
        resource_type_filter: 1,
        resource_name_filter: None,
        pattern_type_filter: 1,
        principal_filter: None,
        host_filter: None,
        operation: 1,
        permission_type: 1,
    };
    for (count, expected) in [(200, (ErrorCode::InvalidRequest, 0)), (2, (ErrorCode::None, 200))] {
        let request = DeleteAclsRequest { filters: vec![any.clone(); count] };
        let result = frame::exchange(&mut stream, 3, &request).unwrap().filter_results.remove(0);
        assert_eq!((result.error_code.into(), result.matching_acls.len()), expected);
    }
}

#[test]
fn existing_group_without_room_gets_a_retriable_error() {
    let (_broker, address) = start(&[SMALL]);
    let mut stream = login(&address, "greedy");
    assert!((0..10_000).any(|id| settled(WRITES[3], &mut stream, id) == ErrorCode::PolicyViolation));
    let join = |member| {
        let join = request::join_consumer_group(&format!("{:999}", 0), &format!("m{member}"), "t");
        ErrorCode::from(frame::exchange(&mut stream, 1, &join).unwrap().error_code)
    };
    assert_eq!((0..1_000).map(join).find(|code| !code.is_none()), Some(ErrorCode::CoordinatorNotAvailable));
}

#[test]
fn lasting_lack_of_descriptors_writes_few_lines() {
    let (mut broker, address) = start(&[]);
    let mut stream = login(&address, "good");
    create(&mut stream, "wide", 300, &[]);
    let limit = ["--nofile=3:".to_owned(), format!("--pid={}", broker.process().id())];
    assert!(std::process::Command::new("prlimit").args(limit).status().unwrap().success());
    for partition in 0..300 {
        assert_ne!(produce(&mut stream, &idempotent(("wide", partition), 1, 0)).error_code, 0);
    }
    let cause = "Too many open files";
    broker.process().line_with(cause, TIMEOUT);
    let lines: Vec<_> = broker.process().lines().into_iter().filter(|line| line.contains(cause)).collect();
    assert!(lines.len() < 100, "{lines:#?}");
}
