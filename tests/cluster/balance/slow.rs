//! These tests print the figures of the manual. `MILENA_BROKER` selects an optimised broker.

use std::net::TcpStream;

use milena_core::balance::messages::{ReplicaLoad, ReportLoadRequest};
use milena_core::config::min_isr::FILE_FEATURE;
use milena_core::metadata::features::SUPPORTED;
use milena_protocol::Uuid;
use milena_protocol::messages::broker_registration::{BrokerRegistrationRequest, Feature, Listener};
use milena_protocol::messages::{BrokerHeartbeatRequest, DescribeClusterRequest};
use milena_tests::{Exchange as _, Random, frame};

use super::*;

fn p99(mut latencies: Vec<Duration>) -> Duration {
    latencies.sort();
    latencies[latencies.len() * 99 / 100]
}

#[test]
fn move_ends_although_the_producer_is_faster_than_its_rate() {
    let mut cluster = TestCluster::prepare_growing(3, &FOUR, &[]).unwrap();
    start(&mut cluster, 1..=3);
    assert_eq!(create(cluster.node(1), "orders", 4, 3), ErrorCode::None);
    start(&mut cluster, 4..=4);
    let writer =
        |cluster: &TestCluster| Writer::start(cluster, "orders", 4, 10_000, Duration::from_millis(4));
    let before = writer(&cluster);
    eventually("12 MB of records", TIMEOUT * 2, || (stored_bytes(&cluster, 1) > 12_000_000).then_some(()));
    let (before, during, started_at) = (before.stop(), writer(&cluster), Instant::now());
    run(&cluster, "milena balance rate 400Ki; milena balance start --wait");
    let (during, seconds) = (during.stop(), started_at.elapsed().as_secs_f64());
    assert_eq!(counts(&cluster, "orders"), [(3, 1); 4]);
    let rate = during.len() as f64 * 10.0 / seconds;
    eprintln!(
        "moves at 400 KiB/s under {rate:.0} kB/s: {seconds:.0} s; p99 {:?} before, {:?} during",
        p99(before),
        p99(during)
    );

    run(&cluster, "milena balance rate 1Ki; milena balance drain 4");
    eventually("a running move", TIMEOUT, || {
        run(&cluster, "milena balance plan").contains("true").then_some(())
    });
    let is_drained = || {
        counts(&cluster, "orders")[..3].iter().all(|(replicas, _)| *replicas == 4)
            && stored_bytes(&cluster, 4) == 0
    };
    assert!(!is_drained(), "the drain has ignored its rate");
    let changed_at = Instant::now();
    run(&cluster, "milena balance rate 1Gi");
    eventually("the new rate", TIMEOUT, || is_drained().then_some(()));
    eprintln!("the drain ended {:?} after the rate changed from 1 KiB/s", changed_at.elapsed());
}

/// `MILENA_BALANCE_MIB` is the size of the records.
#[test]
fn tiered_topics_spread_their_traffic_with_few_copies() {
    let mib: usize = std::env::var("MILENA_BALANCE_MIB").map_or(512, |it| it.parse().unwrap());
    let storage = ObjectStorage::directory().unwrap();
    let roles = [[Role::Combined; 3], [Role::Broker; 3]].concat();
    let mut cluster = TestCluster::prepare_growing(3, &roles, &storage.settings()).unwrap();
    start(&mut cluster, 1..=3);
    let configs = [
        ("remote.storage.enable", "true"),
        ("retention.ms", "-1"),
        ("local.retention.ms", "999999999999"),
        ("segment.bytes", "2097152"),
    ];
    let topics = ["hot", "cold"].map(|name| request::topic(name, 12, 3, &configs));
    cluster.node(1).send(7, &request::create_topics(topics, 30_000)).unwrap();
    for number in 0..mib as i32 * 2 {
        let topic = if number / 12 % 10 < 7 { "hot" } else { "cold" };
        cluster.append((topic, number % 12), &["x".repeat(1 << 19)]);
    }
    run(&cluster, "milena balance start");
    let writer = |topic, bytes| Writer::start(&cluster, topic, 12, bytes, Duration::from_millis(10));
    let writers = [writer("hot", 7_000), writer("cold", 3_000)];
    let uploaded = || run(&cluster, &format!("du -smL {} | cut -f1", storage.path().display()));
    eventually("the uploads", TIMEOUT * 4, || {
        (uploaded().trim().parse::<usize>().unwrap() + 40 >= mib).then_some(())
    });

    let started_at = Instant::now();
    start(&mut cluster, 4..=6);
    let is_even = |topic| counts(&cluster, topic) == [(6, 2); 6];
    eventually("even topics", TIMEOUT, || (is_even("hot") && is_even("cold")).then_some(()));
    let (took, copied) =
        (started_at.elapsed(), (4..=6).map(|id| stored_bytes(&cluster, id)).sum::<i64>() >> 20);
    let skew =
        || report(&cluster).skew().into_iter().find(|(name, percent)| *name == "traffic" && *percent <= 15);
    let (_, percent) = eventually("even traffic", TIMEOUT, skew);
    eprintln!(
        "{mib} MiB: even after {took:?}, traffic +{percent}% after {:?}, {copied} MiB copied",
        started_at.elapsed()
    );
    writers.into_iter().for_each(|writer| drop(writer.stop()));
    assert!((copied as usize) < (mib / 20).max(150), "{copied} MiB were copied");
}

/// Registers a broker that has no process. Returns its heartbeat.
fn register(stream: &mut TcpStream, broker_id: i32) -> BrokerHeartbeatRequest {
    let feature = |name: &str| Feature { name: name.into(), max_supported_version: 99, ..Default::default() };
    let request = BrokerRegistrationRequest {
        broker_id,
        cluster_id: stream
            .call(1, &DescribeClusterRequest { endpoint_type: 2, ..Default::default() })
            .cluster_id,
        listeners: vec![Listener {
            name: "PLAINTEXT".into(),
            host: "127.0.0.1".into(),
            port: 9,
            security_protocol: 0,
        }],
        features: SUPPORTED
            .iter()
            .map(|it| it.name)
            .chain([FILE_FEATURE, "kraft.version"])
            .map(feature)
            .collect(),
        rack: Some((broker_id % 3).to_string().into()),
        log_dirs: vec![Uuid::from_u128(1_000 + broker_id as u128)],
        ..Default::default()
    };
    let broker_epoch = eventually("a registration", TIMEOUT, || {
        Some(stream.call(4, &request).broker_epoch).filter(|it| *it >= 0)
    });
    let heartbeat = BrokerHeartbeatRequest {
        broker_id,
        broker_epoch,
        current_metadata_offset: i64::MAX,
        ..Default::default()
    };
    assert!(!stream.call(1, &heartbeat).is_fenced);
    heartbeat
}

/// The controller is real. The brokers only send heartbeats and reports.
#[test]
fn plan_for_100000_partitions_delays_no_heartbeat() {
    for (brokers, added) in [(3, 3), (4, 1), (30, 30)] {
        let settings = [("broker.session.timeout.ms", "3600000")];
        let mut cluster = TestCluster::prepare(&[(Role::Controller, Flavor::Milena)], &settings).unwrap();
        cluster.launch(1).unwrap();
        let connect = || frame::connect(&cluster.node(1).controller_address());
        let (mut stream, mut random) =
            (eventually("the controller", TIMEOUT, || connect().ok()), Random::new(1, 0));
        let mut heartbeats = Vec::from_iter((0..brokers).map(|id| register(&mut stream, 10 + id)));
        let mut replicas = Vec::new();
        for first in (0..1_000).step_by(10) {
            let topics = (first..first + 10).map(|number| request::topic(&format!("t{number}"), 100, 3, &[]));
            for topic in stream.call(7, &request::create_topics(topics, 30_000)).topics {
                replicas.extend((0..topic.num_partitions).map(|index| {
                    let (rate, partition) = (64_i64 << random.below(10), PartitionIndex(index));
                    ReplicaLoad {
                        topic_id: topic.topic_id,
                        partition,
                        size_bytes: rate * 1_000,
                        skipped_bytes: 0,
                        produced: rate,
                        consumed: rate,
                    }
                }));
            }
        }
        heartbeats.extend((brokers..brokers + added).map(|id| register(&mut stream, 10 + id)));
        for BrokerHeartbeatRequest { broker_id, broker_epoch, .. } in heartbeats.iter().cloned() {
            let replicas = std::mem::take(&mut replicas);
            stream.call(0, &ReportLoadRequest { broker_id, broker_epoch, replicas, ..Default::default() });
        }
        let (mut planner, mut slowest) = (connect().unwrap(), Duration::ZERO);
        let mut plan = move || {
            let asked_at = Instant::now();
            let moves = planner.call(0, &BalanceRequest::default()).moves_left;
            (asked_at.elapsed(), moves)
        };
        let planning = std::thread::spawn(move || Vec::from_iter((0..5).map(|_| plan())));
        while !planning.is_finished() {
            let sent_at = Instant::now();
            assert!(!stream.call(1, &heartbeats[0]).is_fenced);
            slowest = slowest.max(sent_at.elapsed());
            // This only sets the rate of the heartbeats.
            std::thread::sleep(Duration::from_millis(5));
        }
        let mut plans = planning.join().unwrap();
        plans.sort();
        let (median, moves) = plans[2];
        eprintln!("{brokers} + {added} brokers: {moves} moves in {median:?}, slowest heartbeat {slowest:?}");
        assert!(moves >= 25_000);
    }
}
