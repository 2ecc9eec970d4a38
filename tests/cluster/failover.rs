//! Nodes stop and restart. The other nodes must detect this and take over the leaderships.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::Duration;

use milena_protocol::messages::MetadataRequest;
use milena_protocol::{ErrorCode, Timestamp};
use milena_tests::{Exchange as _, Flavor, Node, Role, TestCluster, eventually, frame, request};

use crate::TIMEOUT;
use crate::requests::create;

/// Sessions never expire, so the cluster must detect a dead process in another way.
const ENDLESS_SESSIONS: &[(&str, &str)] = &[("broker.session.timeout.ms", "600000")];

/// Returns the leader and ISR of each partition of a topic, as reported by broker `at`.
fn leaders(cluster: &TestCluster, at: i32, topic: &str) -> BTreeMap<i32, (i32, Vec<i32>)> {
    let metadata = cluster.node(at).metadata(&[topic]).unwrap();
    let partitions = metadata.topics.into_iter().flat_map(|topic| topic.partitions);
    partitions.map(|one| (one.partition_index, (one.leader_id, one.isr_nodes))).collect()
}

/// Waits until broker `at` reports that all replicas of the topic `led` are in sync.
fn await_in_sync(cluster: &TestCluster, at: i32) {
    eventually("all replicas in sync", TIMEOUT, || {
        let led = leaders(cluster, at, "led");
        let is_in_sync = led.values().all(|(leader, isr)| *leader > 0 && isr.len() == 3);
        (led.len() == 9 && is_in_sync).then_some(())
    });
}

fn await_gone(cluster: &TestCluster, at: i32, gone: i32) {
    eventually(&format!("broker {at} to stop listing broker {gone}"), TIMEOUT, || {
        let brokers = cluster.node(at).brokers().ok()?;
        (!brokers.contains(&gone)).then_some(())
    });
}

#[test]
fn three_processes_form_a_cluster_whatever_their_order() {
    let mut cluster = TestCluster::prepare(&[(Role::Combined, Flavor::Milena); 3], &[]).unwrap();
    cluster.launch(3).unwrap();
    cluster.launch(1).unwrap();
    cluster.await_brokers(1, &[1, 3]);
    cluster.launch(2).unwrap();
    cluster.await_all();
    let active = cluster.controller(&[]);
    assert!((1..=3).contains(&active));
    for node in cluster.nodes() {
        eventually("readiness", TIMEOUT, || (node.page("/readyz").ok()?.0 == 200).then_some(()));
    }
}

#[test]
fn voters_may_be_kept_in_the_log_of_the_quorum() {
    let mut cluster = TestCluster::prepare_dynamic(&[Role::Combined; 3], &[]).unwrap();
    cluster.start_all().unwrap();
    let active = cluster.controller(&[]);
    cluster.kill(active);
    let other = active % 3 + 1;
    eventually("another active controller", TIMEOUT, || {
        let code = create(cluster.node(other), "after", 1, 2);
        matches!(code, ErrorCode::None | ErrorCode::TopicAlreadyExists).then_some(())
    });
    cluster.restart(active).unwrap();
    cluster.await_all();
}

#[test]
fn metadata_always_lists_brokers_while_all_nodes_stop() {
    let mut cluster = TestCluster::start(3, &[]).unwrap();
    assert_eq!(create(cluster.node(1), "led", 9, 3), ErrorCode::None);
    await_in_sync(&cluster, 2);
    let mut streams: Vec<_> =
        cluster.nodes().iter().map(|node| frame::connect(&node.bootstrap()).unwrap()).collect();
    let stop = |node: &Node| node.process().unwrap().signal("TERM");
    cluster.nodes().iter().for_each(stop);
    let mut responses = 0;
    while !streams.is_empty() {
        streams.retain_mut(|stream| {
            let Ok(response) = frame::exchange(stream, 12, &MetadataRequest::default()) else { return false };
            responses += 1;
            assert!(
                !response.brokers.is_empty(),
                "response {responses} has no brokers, so clients would lose all addresses"
            );
            true
        });
    }
    assert!(responses > 0);
    cluster.stop_all();
}

#[test]
fn a_broker_leaves_without_waiting_for_the_heartbeats_of_others() {
    let rare = [("broker.heartbeat.interval.ms", "300000"), ENDLESS_SESSIONS[0]];
    let mut cluster = TestCluster::start(3, &rare).unwrap();
    assert_eq!(create(cluster.node(1), "led", 9, 3), ErrorCode::None);
    await_in_sync(&cluster, 2);
    cluster.node(1).process().unwrap().signal("TERM");
    // Without a response from the controller, a controlled shutdown gives up after 30 seconds.
    eventually("broker 1 to exit", Duration::from_secs(25), || cluster.has_ended(1).then_some(()));
}

#[test]
fn a_node_transfers_its_leaderships_before_it_stops() {
    let mut cluster = TestCluster::start(3, &[]).unwrap();
    assert_eq!(create(cluster.node(1), "led", 9, 3), ErrorCode::None);
    for gone in 1..=3 {
        let other = gone % 3 + 1;
        await_in_sync(&cluster, other);
        cluster.stop(gone);
        // Leadership has already moved, without any failure detection.
        let led = leaders(&cluster, other, "led");
        assert!(
            led.values().all(|(leader, isr)| *leader > 0 && *leader != gone && !isr.contains(&gone)),
            "{led:?}"
        );
        cluster.restart(gone).unwrap();
        cluster.await_all();
    }
}

#[test]
fn a_node_that_is_killed_is_replaced_and_comes_back() {
    let mut cluster = TestCluster::start(3, ENDLESS_SESSIONS).unwrap();
    assert_eq!(create(cluster.node(1), "led", 9, 3), ErrorCode::None);
    for round in 0..3 {
        // Kill the active controller in at least one round.
        let gone = if round == 0 { cluster.controller(&[]) } else { round };
        let others: Vec<i32> = (1..=3).filter(|id| *id != gone).collect();
        await_in_sync(&cluster, others[0]);
        cluster.kill(gone);
        for other in &others {
            await_gone(&cluster, *other, gone);
        }
        assert_ne!(cluster.controller(&[gone]), gone);
        let name = format!("made-without-{gone}-{round}");
        for other in &others {
            eventually("topic creation by the other nodes", TIMEOUT, || {
                let code = create(cluster.node(*other), &name, 1, 2);
                matches!(code, ErrorCode::None | ErrorCode::TopicAlreadyExists).then_some(())
            });
        }
        eventually("leaders among the others", TIMEOUT, || {
            let led = leaders(&cluster, others[0], "led");
            led.values().all(|(leader, _)| *leader > 0 && *leader != gone).then_some(())
        });
        cluster.restart(gone).unwrap();
        cluster.await_all();
    }
}

#[test]
fn frozen_node_is_replaced_without_a_timeout_and_comes_back() {
    let mut cluster = TestCluster::start(3, &[]).unwrap();
    assert_eq!(create(cluster.node(1), "led", 9, 3), ErrorCode::None);
    for is_controller in [false, true] {
        await_in_sync(&cluster, 1);
        let active = cluster.controller(&[]);
        let frozen = if is_controller { active } else { active % 3 + 1 };
        let others = Vec::from_iter((1..=3).filter(|id| *id != frozen));
        let count = |cluster: &TestCluster, part: &str| {
            let lines = others.iter().flat_map(|id| cluster.node(*id).process().unwrap().lines());
            lines.filter(|line| line.contains(part) && line.contains(&format!("broker={frozen}"))).count()
        };
        let parts = ["broker is silent; fencing it", "making clients refresh their metadata"];
        let before = parts.map(|part| count(&cluster, part));
        let leads = leaders(&cluster, others[0], "led").values().any(|(leader, _)| *leader == frozen);
        cluster.node(frozen).process().unwrap().signal("STOP");
        eventually("leaders among the others", TIMEOUT, || {
            let led = leaders(&cluster, others[0], "led");
            led.values().all(|(leader, isr)| others.contains(leader) && *isr != [frozen]).then_some(())
        });
        eventually("the reaction to silence", TIMEOUT, || {
            let after = parts.map(|part| count(&cluster, part));
            (after[0] > before[0] && (!leads || after[1] > before[1])).then_some(())
        });
        cluster.node(frozen).process().unwrap().signal("CONT");
        cluster.await_all();
    }
    await_in_sync(&cluster, 1);
}

#[test]
fn paused_leader_keeps_its_records_with_acks_0_and_1() {
    for acks in [0, 1] {
        let cluster = TestCluster::start(5, &[]).unwrap();
        assert_eq!(create(cluster.node(1), "led", 10, 3), ErrorCode::None);
        let active = cluster.controller(&[]);
        let (index, (leader, _)) = eventually("a leader", TIMEOUT, || {
            leaders(&cluster, active, "led").into_iter().find(|(_, it)| it.0 > 0 && it.0 != active)
        });
        let record = |acks| request::produce(("led", index), acks, request::batch(Timestamp(0), b"a"));
        let mut stream = frame::connect(&cluster.node(leader).bootstrap()).unwrap();
        let first = stream.produce_when_leader(9, &record(-1)).base_offset;
        // Returns the offset of a record that follows the one with fewer acks.
        let mut append = |after_sending: &dyn Fn()| {
            stream.write_all(&frame::request_bytes(0, 9, &record(acks))).unwrap();
            after_sending();
            if acks == 1 {
                frame::read_frame(&mut stream).unwrap();
            }
            stream.produce(9, &record(-1)).base_offset
        };
        assert_eq!(append(&|| ()), first + 2);
        // The fencing of a broker that was paused later shows that the controller has spared the leader.
        let other = (1..=5).find(|id| ![leader, active].contains(id)).unwrap();
        let signal =
            |name| [leader, other].iter().for_each(|id| cluster.node(*id).process().unwrap().signal(name));
        signal("STOP");
        await_gone(&cluster, active, other);
        assert_eq!(append(&|| signal("CONT")), first + 4);
    }
}

#[test]
fn only_a_broker_that_took_records_with_acks_1_keeps_its_session_also_after_a_restart() {
    let mut cluster = TestCluster::start(5, &[]).unwrap();
    let active = cluster.controller(&[]);
    let [writer, other] = [active % 5 + 1, (active + 1) % 5 + 1];
    let topic = request::assigned_topic("led", &[&[writer]], &[]);
    cluster.node(active).send(7, &request::create_topics([topic], 60_000)).unwrap();
    let record = request::produce(("led", 0), 1, request::batch(Timestamp(0), b"a"));
    let connect = |id| frame::connect(&cluster.node(id).bootstrap()).unwrap();
    assert_eq!(connect(writer).produce_when_leader(9, &record).error_code, 0);
    assert_ne!(connect(other).produce(9, &record).error_code, 0);
    for end in [TestCluster::stop, TestCluster::kill] {
        end(&mut cluster, writer);
        await_gone(&cluster, active, writer);
        cluster.restart(writer).unwrap();
        cluster.await_all();
    }
    let signal = |name| [writer, other].map(|id| cluster.node(id).process().unwrap().signal(name));
    signal("STOP");
    await_gone(&cluster, active, other);
    assert!(cluster.node(active).brokers().unwrap().contains(&writer));
    signal("CONT");
}

#[test]
fn nodes_killed_in_quick_succession_are_both_detected() {
    let mut cluster = TestCluster::start(5, ENDLESS_SESSIONS).unwrap();
    let first = cluster.controller(&[]);
    cluster.kill(first);
    let second = cluster.controller(&[first]);
    cluster.kill(second);
    let others: Vec<i32> = (1..=5).filter(|id| ![first, second].contains(id)).collect();
    for other in others {
        await_gone(&cluster, other, first);
        await_gone(&cluster, other, second);
    }
}

#[test]
fn all_nodes_may_end_and_start_at_once() {
    let mut cluster = TestCluster::start(3, &[]).unwrap();
    assert_eq!(create(cluster.node(2), "kept", 3, 3), ErrorCode::None);
    for id in 1..=3 {
        cluster.kill(id);
    }
    cluster.start_all().unwrap();
    for id in 1..=3 {
        assert_eq!(leaders(&cluster, id, "kept").len(), 3);
    }
    // Shut all nodes down cleanly at once. The last ones have no broker to transfer leadership to, and no controller.
    cluster.stop_all();
    cluster.start_all().unwrap();
    for id in 1..=3 {
        assert_eq!(leaders(&cluster, id, "kept").len(), 3);
    }
}

#[test]
fn dedicated_controllers_and_brokers_are_processes_of_one_role() {
    let nodes = [
        (Role::Controller, Flavor::Milena),
        (Role::Controller, Flavor::Milena),
        (Role::Controller, Flavor::Milena),
        (Role::Broker, Flavor::Milena),
        (Role::Broker, Flavor::Milena),
    ];
    let mut cluster = TestCluster::prepare(&nodes, &[("offsets.topic.replication.factor", "2")]).unwrap();
    cluster.start_all().unwrap();
    assert_eq!(create(cluster.node(4), "led", 4, 2), ErrorCode::None);
    let active = cluster.controller(&[]);
    assert!((1..=3).contains(&active));
    for node in cluster.nodes() {
        eventually("readiness", TIMEOUT, || (node.page("/readyz").ok()?.0 == 200).then_some(()));
    }
    cluster.kill(active);
    eventually("another active controller", TIMEOUT, || {
        let code = create(cluster.node(5), "after", 1, 2);
        matches!(code, ErrorCode::None | ErrorCode::TopicAlreadyExists).then_some(())
    });
    cluster.stop(4);
    let led = leaders(&cluster, 5, "led");
    assert!(led.values().all(|(leader, _)| *leader == 5), "{led:?}");
}

#[test]
fn lingering_broker_is_not_ready_leads_nothing_and_still_responds() {
    let mut cluster = TestCluster::prepare(&[(Role::Combined, Flavor::Milena); 3], &[]).unwrap();
    for id in 1..=3 {
        cluster.launch_with(id, &[("MILENA_LINGER_MS", "3600000")]).unwrap();
    }
    cluster.await_all();
    assert_eq!(create(cluster.node(1), "led", 9, 3), ErrorCode::None);
    await_in_sync(&cluster, 3);
    cluster.node(2).process().unwrap().signal("TERM");
    await_gone(&cluster, 1, 2);
    eventually("/readyz to report not ready", TIMEOUT, || {
        (cluster.node(2).page("/readyz").ok()?.0 == 503).then_some(())
    });
    eventually("the broker to report other leaders", TIMEOUT, || {
        let led = leaders(&cluster, 2, "led");
        led.values().all(|(leader, _)| [1, 3].contains(leader)).then_some(())
    });
    // A second signal ends the linger period.
    cluster.stop(2);
}
