//! Tests `milena migrate check` and `milena migrate wait`.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use milena_protocol::messages::streams_group_heartbeat::{Subtopology, Topology};
use milena_protocol::messages::{ConsumerGroupHeartbeatRequest, StreamsGroupHeartbeatRequest};
use milena_storage::LogDirLock;
use milena_tests::{Flavor, Role, TestBroker, TestCluster, eventually, frame, legacy, request};
use serde::Deserialize;

use super::Shell;

mod comparison;

const TIMEOUT: Duration = Duration::from_secs(180);
const SEGMENT: &str = "00000000000000000000.log";
const AUTHORIZER: (&str, &str) =
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Finding {
    severity: String,
    code: String,
    subject: String,
    remedy: String,
}

#[derive(Debug)]
struct Findings(Vec<Finding>);

impl Findings {
    /// Runs the check, and verifies the properties that every result has.
    fn of(shell: &Shell, arguments: &str) -> Self {
        let printed = shell.run(&format!("migrate check -o json --bootstrap-server {arguments}"));
        let found = Self(serde_json::from_str(&printed.out).unwrap_or_else(|_| panic!("{printed:?}")));
        assert_eq!(printed.code, Some(i32::from(!found.blockers().is_empty())), "{printed:?}");
        assert!(found.0.iter().all(|finding| !finding.remedy.is_empty()));
        assert!(!format!("{printed:?}").contains("hunter2"), "{printed:?}");
        found.assert_has("point-of-no-return", "metadata.version=");
        found
    }

    fn blockers(&self) -> BTreeSet<&str> {
        self.0
            .iter()
            .filter(|finding| finding.severity == "blocker")
            .map(|finding| finding.code.as_str())
            .collect()
    }

    fn has(&self, code: &str, subject: &str) -> bool {
        self.0.iter().any(|finding| finding.code == code && finding.subject.contains(subject))
    }

    fn assert_has(&self, code: &str, subject: &str) {
        assert!(self.has(code, subject), "no {code} for {subject}: {self:#?}");
    }
}

fn create(cluster: &TestCluster, name: &str, partitions: i32, replicas: &[i32]) {
    let topic = request::assigned_topic(name, &vec![replicas; partitions as usize], &[]);
    let request = request::create_topics([topic], 60_000);
    assert_eq!(cluster.node(1).send(7, &request).unwrap().topics[0].error_code, 0);
}

#[test]
fn one_check_names_five_blockers_and_writes_nothing() {
    // Without these settings, the cluster would change its logs by itself.
    let quiet = [
        ("metadata.max.idle.interval.ms", "0"),
        ("auto.leader.rebalance.enable", "false"),
        ("log.retention.ms", "-1"),
    ];
    let (shell, mut cluster) = (Shell::new(), TestCluster::start(3, &quiet).unwrap());
    let (bootstrap, dir) = (cluster.node(1).bootstrap(), cluster.node(1).dir().to_owned());
    create(&cluster, "shared", 1, &[1, 2, 3]);
    create(&cluster, "old", 2, &[2]);
    for index in [0, 1] {
        // The first fetch returns only one batch of this size.
        cluster.append(("old", index), &["v".repeat(100_000)]);
    }
    cluster.stop(2);
    let old = [0, 1].map(|index| cluster.node(2).dir().join(format!("data/old-{index}/{SEGMENT}")));
    old.iter().for_each(|segment| legacy::replace_first_batch(segment).unwrap());
    cluster.restart(2).unwrap();
    shell.check(&format!("migrate wait -b {bootstrap} --node 2"), 0, "Node 2 is ready.");
    cluster.stop(3);
    eventually("two brokers", TIMEOUT, || (cluster.node(1).brokers().ok()?.len() == 2).then_some(()));
    shell.check(&format!("migrate wait -b {bootstrap} --node 2"), 0, "Node 2 is ready.");
    let planted = "create.topic.policy.class.name=a.B\nlistener.name.a.ssl.typo=hunter2\nplugin.password=hunter2\n\
                   zookeeper.metadata.migration.enable=true\ntopic.names=[a-z]+\n";
    shell.write("node.properties", &(fs::read_to_string(dir.join("server.properties")).unwrap() + planted));
    let metadata_log = dir.join("data/__cluster_metadata-0").join(SEGMENT);
    let state = || {
        let topics = shell.check(&format!("topic list --internal -b {bootstrap}"), 0, "");
        (topics, [&metadata_log, &old[0], &old[1]].map(|path| fs::read(path).unwrap()))
    };
    let topics = state().0;

    // An election on a busy machine also writes to the metadata log, but a writing check would do so every time.
    let found = eventually("a check without a write", TIMEOUT, || {
        let before = state();
        let found = Findings::of(&shell, &format!("{bootstrap} --config node.properties"));
        (state() == before).then_some(found)
    });
    assert_eq!(state().0, topics);
    assert_eq!(found.blockers().len(), 5, "{found:#?}");
    for (code, subject) in [
        ("zookeeper", "node.properties"),
        ("config-key", "create.topic.policy.class.name"),
        ("config-key", "listener.name.a.ssl.typo"),
        ("old-record-format", "topic old, partitions 0-1"),
        ("under-replicated", "topic shared, partition 0"),
        ("quorum-lag", "node 3"),
        ("ignored-key", "plugin.password"),
        ("no-spare-replica", "topic old"),
    ] {
        found.assert_has(code, subject);
    }
    let back = Findings::of(&shell, &format!("{bootstrap} --config node.properties --to kafka"));
    assert_eq!(back.blockers(), BTreeSet::from(["milena-only", "quorum-lag", "under-replicated"]));
    back.assert_has("not-checked", "Kafka release");
}

#[test]
fn return_needs_a_kafka_release_with_the_levels_of_the_cluster() {
    let (shell, broker) = (Shell::new(), TestBroker::start_with(Flavor::Milena, &[]).unwrap());
    let bootstrap = broker.bootstrap();
    for (release, is_too_old) in [("4.0", true), ("4.3.1", true), ("4.4.0", false)] {
        let found = Findings::of(&shell, &format!("{bootstrap} --to kafka --kafka-version {release}"));
        assert_eq!(found.has("metadata-version", "=33"), is_too_old, "{found:#?}");
        assert_eq!(found.has("feature", "share.version"), is_too_old, "{found:#?}");
    }
    shell.check(&format!("migrate check -b {bootstrap} --kafka-version 4.3"), 1, "requires --to kafka");
}

#[test]
fn return_to_apache_kafka_needs_the_levels_that_it_finalized() {
    let (shell, mut broker) = (Shell::new(), TestBroker::start_kafka_by_default(&[]).unwrap());
    broker.stop();
    broker.restart_as(Flavor::Milena).unwrap();
    let found = Findings::of(&shell, &format!("{} --to kafka --kafka-version 4.1", broker.bootstrap()));
    found.assert_has("feature", "streams.version=1");
    found.assert_has("point-of-no-return", "streams.version=1");
}

#[test]
fn settings_of_apache_kafka_are_found_and_groups_block_only_above_a_limit() {
    let (shell, kafka) =
        (Shell::new(), TestBroker::start_kafka_by_default(&[("plugin.password", "hunter2")]).unwrap());
    let bootstrap = kafka.bootstrap();
    shell.check(&format!("topic create t --config local.retention.ms=1000 -b {bootstrap}"), 0, "Created");
    let subtopology =
        Subtopology { subtopology_id: "0".into(), source_topics: vec!["t".into()], ..Default::default() };
    let join = StreamsGroupHeartbeatRequest {
        group_id: "app".into(),
        member_id: "member".into(),
        process_id: Some("process".into()),
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology { epoch: 0, subtopologies: vec![subtopology] }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..Default::default()
    };
    let mut stream = frame::connect(&bootstrap).unwrap();
    eventually("a streams group", TIMEOUT, || {
        frame::exchange(&mut stream, 3, &request::find_coordinator(0, "app")).unwrap();
        (frame::exchange(&mut stream, 0, &join).unwrap().error_code == 0).then_some(())
    });
    let file = kafka.data().with_file_name("server.properties");
    let found = Findings::of(&shell, &format!("{bootstrap} --config {}", file.display()));
    assert!(found.blockers().is_empty(), "{found:#?}");
    found.assert_has("ignored-key", "broker 1: plugin.password");
    assert!(!found.has("ignored-key", "topic t: local.retention.ms"), "{found:#?}");
    shell.check(&format!("migrate wait -b {bootstrap} --node 1"), 0, "Node 1 is ready.");

    let subtopologies = (0..1_001).map(|id| Subtopology {
        subtopology_id: format!("{id}").into(),
        source_topics: vec![format!("t{id}").into()],
        ..Default::default()
    });
    let topology = Some(Topology { epoch: 0, subtopologies: subtopologies.collect() });
    let large = StreamsGroupHeartbeatRequest { group_id: "large".into(), topology, ..join };
    let consumer = ConsumerGroupHeartbeatRequest {
        group_id: "pattern".into(),
        member_id: "member".into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_regex: Some(r"\W".repeat(257).into()),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    eventually("two groups above a limit", TIMEOUT, || {
        let streams = frame::exchange(&mut stream, 0, &large).unwrap().error_code;
        (streams == 0 && frame::exchange(&mut stream, 1, &consumer).unwrap().error_code == 0).then_some(())
    });
    let found = Findings::of(&shell, &bootstrap);
    found.assert_has("group-limit", "group large");
    found.assert_has("group-limit", "group pattern");
    assert!(!found.has("not-checked", "limits of"), "{found:#?}");
}

#[test]
fn directory_of_a_running_apache_kafka_cannot_be_locked() {
    let kafka = TestBroker::start_kafka_by_default(&[]).unwrap();
    assert!(LogDirLock::acquire(&kafka.data()).unwrap().is_none());
}

#[test]
fn missing_permissions_are_warnings_for_check_and_errors_for_wait() {
    let settings = [AUTHORIZER, ("allow.everyone.if.no.acl.found", "true")];
    let (shell, broker) = (Shell::new(), TestBroker::start_with(Flavor::Milena, &settings).unwrap());
    let bootstrap = broker.bootstrap();
    let run = |line: &str, code, note: &str| shell.check(&format!("{line} -b {bootstrap}"), code, note);
    run("topic create hidden", 0, "");
    run("topic create unreadable", 0, "");
    run("acl create alice --operation read --topic hidden", 0, "");
    run("acl create ANONYMOUS --operation describe --topic unreadable", 0, "");
    let await_unchecked = |subjects: &[&str]| {
        eventually(&format!("not-checked for {subjects:?}"), TIMEOUT, || {
            let found = Findings::of(&shell, &bootstrap);
            assert!(found.blockers().is_empty(), "{found:#?}");
            subjects.iter().all(|subject| found.has("not-checked", subject)).then_some(())
        });
    };
    await_unchecked(&["topic hidden", "configuration of topic unreadable", "topic unreadable, partition 0"]);
    run("migrate wait --node 1 --timeout 2", 1, "not ready");

    // The node itself needs this permission.
    run("acl create ANONYMOUS --operation cluster-action --cluster", 0, "");
    await_unchecked(&[
        "metadata quorum",
        "configuration of broker 1",
        "cluster-wide",
        "groups that ACLs hide",
        "hosts of ACLs",
    ]);
    run("migrate wait --node 1", 1, "CLUSTER_AUTHORIZATION_FAILED");
    run("migrate check --config missing.properties", 1, "missing.properties");
}

#[test]
fn wait_fails_for_a_killed_node_until_it_has_restarted() {
    let roles =
        [Role::Combined, Role::Combined, Role::Controller, Role::Broker].map(|role| (role, Flavor::Milena));
    let (shell, mut cluster) = (Shell::new(), TestCluster::prepare(&roles, &[]).unwrap());
    cluster.start_all().unwrap();
    create(&cluster, "t", 1, &[1, 2, 4]);
    let bootstrap = cluster.bootstrap();
    for id in [2, 3, 4] {
        let wait = format!("migrate wait --bootstrap-server {bootstrap} --node {id}");
        cluster.kill(id);
        shell.check(&format!("{wait} --timeout 3"), 1, "is not ready after 3 s");
        cluster.launch(id).unwrap();
        shell.check(&wait, 0, "is ready.");
        if id != 3 {
            assert!(
                cluster.node(id).metadata(&["t"]).unwrap().topics[0].partitions[0].isr_nodes.contains(&id)
            );
        }
    }
    shell.check(&format!("migrate wait -b {bootstrap} --node 9 --timeout 2"), 1, "not ready");
    Findings::of(&shell, &bootstrap).assert_has("not-checked", "controller 3");
}

#[test]
fn keys_of_kafka_3_9_and_reporters_cause_warnings_at_startup() {
    let settings = [
        ("inter.broker.protocol.version", "3.9"),
        ("auto.include.jmx.reporter", "false"),
        ("log.message.timestamp.difference.max.ms", "1000"),
        ("metric.reporters", "a.First,org.apache.kafka.common.metrics.JmxReporter,a.Second"),
        ("kafka.metrics.reporters", "a.Third"),
    ];
    let mut broker = TestBroker::start_with(Flavor::Milena, &settings).unwrap();
    for part in [
        "ignoring a.First",
        "ignoring a.Second",
        "ignoring a.Third",
        "set log.message.timestamp.before.max.ms",
    ] {
        broker.process().line_with(part, TIMEOUT);
    }
    assert!(!broker.process().lines().concat().contains("ignoring org.apache"));
}

mod slow {
    use super::*;

    #[test]
    fn check_reads_10_000_partitions() {
        let (shell, cluster) = (Shell::new(), TestCluster::start(1, &[]).unwrap());
        let records = Vec::from_iter((0..500).map(|index| format!(r#"{{"partition":{index},"value":"v"}}"#)))
            .join("\n");
        for number in 0..20 {
            create(&cluster, &format!("t{number}"), 500, &[1]);
            let produce =
                format!("produce t{number} --json --keep-partitions -b {} << {records}", cluster.bootstrap());
            shell.check(&produce, 0, "Wrote 500 records");
        }
        let file = cluster.node(1).dir().join("server.properties");
        let started = Instant::now();
        let found = Findings::of(&shell, &format!("{} --config {}", cluster.bootstrap(), file.display()));
        eprintln!("migrate check of 10,000 partitions: {:.1?}", started.elapsed());
        assert!(found.blockers().is_empty() && !found.has("not-checked", ""), "{found:#?}");
        found.assert_has("no-spare-replica", "topic t19, partitions 0-499");
    }
}
