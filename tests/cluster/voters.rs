//! Changes the voters of a running metadata quorum with Apache Kafka's tool.

use std::collections::BTreeSet;

use milena_tests::ports::free_port;
use milena_tests::{Flavor, Role, TestCluster, eventually, java};

use super::TIMEOUT;

const TOOL: &str = "org.apache.kafka.tools.MetadataQuorumCommand";

/// Returns the ids of the voters and observers that the tool reports.
fn replicas(cluster: &TestCluster, broker: i32) -> Option<(BTreeSet<i32>, BTreeSet<i32>)> {
    let bootstrap = cluster.node(broker).bootstrap();
    let arguments = ["--bootstrap-server", &bootstrap, "describe", "--replication"];
    let described = java::tool(TOOL, &arguments).ok()?;
    let ids = |status: &[&str]| {
        let lines = described.lines().filter(|line| status.iter().any(|status| line.contains(status)));
        lines.filter_map(|line| line.split_whitespace().next()?.parse().ok()).collect()
    };
    Some((ids(&["Leader", "Follower"]), ids(&["Observer"])))
}

fn await_voters(cluster: &TestCluster, broker: i32, voters: &[i32]) {
    eventually(&format!("voters {voters:?}"), TIMEOUT, || {
        let (found, _) = replicas(cluster, broker)?;
        found.iter().eq(voters).then_some(())
    });
}

/// Adds the node `id`, whose directory and listeners the tool reads from its properties.
pub(crate) fn add(cluster: &TestCluster, id: i32) {
    let properties = cluster.node(id).dir().join("server.properties");
    let properties = properties.to_string_lossy();
    let bootstrap = cluster.node(1).bootstrap();
    let arguments = ["--bootstrap-server", &bootstrap, "--command-config", &properties, "add-controller"];
    change(cluster, 1, &arguments, &format!("Added controller {id}"), |voters| voters.contains(&id));
}

/// Runs the tool until it prints `done`, or until `broker` reports the expected voters. The second check is needed because a
/// retry after a lost response is rejected: the change was already made.
fn change(
    cluster: &TestCluster,
    broker: i32,
    arguments: &[&str],
    done: &str,
    is_expected: impl Fn(&BTreeSet<i32>) -> bool,
) {
    eventually(done, TIMEOUT, || match java::tool(TOOL, arguments) {
        Ok(output) => {
            assert!(output.contains(done), "{output}");
            Some(())
        }
        Err(_) => {
            let (voters, _) = replicas(cluster, broker)?;
            (!voters.is_empty() && is_expected(&voters)).then_some(())
        }
    });
}

fn directory_id(cluster: &TestCluster, id: i32) -> String {
    let meta = cluster.node(id).dir().join("data").join("meta.properties");
    let meta = std::fs::read_to_string(meta).unwrap();
    meta.lines().find_map(|line| line.strip_prefix("directory.id=")).unwrap().to_owned()
}

/// Removes the node `id` from the voters, sending the request to `broker`.
fn remove(cluster: &TestCluster, id: i32, broker: i32) {
    remove_directory(cluster, id, &directory_id(cluster, id), broker);
}

fn remove_directory(cluster: &TestCluster, id: i32, directory: &str, broker: i32) {
    let bootstrap = cluster.node(broker).bootstrap();
    let (to, voter) = (["--bootstrap-server", &bootstrap, "remove-controller"], id.to_string());
    let voter = ["--controller-id", &voter, "--controller-directory-id", directory];
    change(cluster, broker, &[&to[..], &voter].concat(), "Removed", |voters| !voters.contains(&id));
}

#[test]
fn one_voter_becomes_three_and_the_first_one_is_removed() {
    let mut cluster = TestCluster::prepare_growing(1, &[Role::Combined; 3], &[]).unwrap();
    cluster.start_all().unwrap();
    let (voters, observers) = eventually("the quorum", TIMEOUT, || replicas(&cluster, 2));
    assert_eq!((voters, observers), (BTreeSet::from([1]), BTreeSet::from([2, 3])));
    add(&cluster, 2);
    add(&cluster, 3);
    await_voters(&cluster, 2, &[1, 2, 3]);
    remove(&cluster, 1, 2);
    await_voters(&cluster, 2, &[2, 3]);
    assert_ne!(cluster.controller(&[]), 1);
    // The voter set comes from the log, regardless of how the directories were formatted.
    cluster.stop_all();
    cluster.start_all().unwrap();
    await_voters(&cluster, 1, &[2, 3]);
}

#[test]
fn a_voter_that_lost_its_directory_is_an_observer_until_it_is_added() {
    let mut cluster = TestCluster::prepare_growing(3, &[Role::Combined; 3], &[]).unwrap();
    cluster.start_all().unwrap();
    await_voters(&cluster, 2, &[1, 2, 3]);
    cluster.kill(1);
    let (former, dir) = (directory_id(&cluster, 1), cluster.node(1).dir().to_owned());
    std::fs::remove_dir_all(dir.join("data")).unwrap();
    let properties = std::fs::read_to_string(dir.join("server.properties")).unwrap();
    let properties: Vec<_> =
        properties.lines().filter(|line| !line.starts_with("initial.controllers")).collect();
    std::fs::write(dir.join("server.properties"), properties.join("\n")).unwrap();
    cluster.restart(1).unwrap();
    let both = (BTreeSet::from([1, 2, 3]), BTreeSet::from([1]));
    eventually("node 1 as an observer", TIMEOUT, || replicas(&cluster, 2).filter(|found| *found == both));
    remove_directory(&cluster, 1, &former, 2);
    add(&cluster, 1);
    await_voters(&cluster, 2, &[1, 2, 3]);
}

#[test]
fn brokers_restart_after_the_only_controller_has_moved() {
    let mut cluster =
        TestCluster::prepare_dynamic(&[Role::Controller, Role::Broker, Role::Broker], &[]).unwrap();
    cluster.start_all().unwrap();
    cluster.stop_all();
    let address = format!("127.0.0.1:{}", free_port().unwrap());
    cluster.configure(1, &[("listeners", &format!("CONTROLLER://{address}"))]).unwrap();
    for id in 1..=3 {
        cluster.configure(id, &[("controller.quorum.bootstrap.servers", &address)]).unwrap();
    }
    cluster.launch(1).unwrap();
    cluster.restart(2).unwrap();
    cluster.stop(2);
    cluster.restart(2).unwrap();
    let bootstrap = cluster.node(2).bootstrap();
    let status = java::tool(TOOL, &["--bootstrap-server", &bootstrap, "describe", "--status"]).unwrap();
    assert!(status.contains(&address), "{status}");

    // Broker 3 knows the new epoch but lacks its records, as after a kill before the first fetch.
    let state = |id| cluster.node(id).dir().join("data/__cluster_metadata-0/quorum-state");
    std::fs::copy(state(2), state(3)).unwrap();
    cluster.restart(3).unwrap();
}

/// Makes node 3, which runs Apache Kafka, the only electable voter. The other running voter lacks the latest record.
fn give_up_leading(cluster: &mut TestCluster) {
    let active = cluster.controller(&[]);
    if active == 3 {
        return;
    }
    let other = 3 - active;
    cluster.stop(other);
    let create = ["--bootstrap-server", &cluster.node(active).bootstrap(), "--create", "--topic", "unseen"];
    java::tool("org.apache.kafka.tools.TopicCommand", &create).unwrap();
    cluster.stop(active);
    cluster.restart(other).unwrap();
    cluster.restart(active).unwrap();
    cluster.await_all();
}

/// Upgrades `kraft.version` with three static voters, one of them Apache Kafka. The leader is of the flavor `leading`.
fn raise_kraft_version(leading: Flavor) {
    let flavors = [Flavor::Milena, Flavor::Milena, Flavor::Kafka];
    let nodes = flavors.map(|flavor| (Role::Combined, flavor));
    let mut cluster = TestCluster::prepare(&nodes, &[]).unwrap();
    cluster.start_all().unwrap();
    let bootstrap = cluster.bootstrap();
    let features = |arguments: &[&str]| {
        let to = ["--bootstrap-server", &bootstrap];
        java::tool("org.apache.kafka.tools.FeatureCommand", &[&to, arguments].concat())
    };
    if leading == Flavor::Kafka {
        give_up_leading(&mut cluster);
    } else if cluster.controller(&[]) == 3 {
        cluster.stop(3);
        cluster.restart(3).unwrap();
        cluster.await_all();
    }
    assert_eq!(cluster.node(cluster.controller(&[])).flavor(), leading);
    // The voters send their details to the leader only after a while.
    eventually("kraft.version 1", TIMEOUT, || {
        features(&["upgrade", "--feature", "kraft.version=1"])
            .ok()
            .filter(|output| output.contains("was upgraded"))
    });
    let is_raised = |output: &str| {
        let level = output.lines().find(|line| line.contains("kraft.version"));
        level.is_some_and(|line| line.contains("FinalizedVersionLevel: 1"))
    };
    for node in cluster.nodes() {
        eventually("the level at every broker", TIMEOUT, || {
            let to = ["--bootstrap-server", &node.bootstrap(), "describe"];
            java::tool("org.apache.kafka.tools.FeatureCommand", &to).ok().filter(|output| is_raised(output))
        });
    }
    let error = features(&["downgrade", "--feature", "kraft.version=0"]).unwrap_err();
    let error = format!("{error:#}");
    assert!(error.contains("Can't downgrade the version of this feature."), "{error}");
    // The configuration still lists the static voters, but the log takes precedence. Kill Apache Kafka, because it cannot shut
    // down cleanly without a quorum.
    cluster.kill(3);
    cluster.stop_all();
    cluster.start_all().unwrap();
    await_voters(&cluster, 1, &[1, 2, 3]);
    let gone = if cluster.controller(&[]) == 2 { 3 } else { 2 };
    remove(&cluster, gone, 1);
    let others: Vec<i32> = (1..=3).filter(|id| *id != gone).collect();
    await_voters(&cluster, 1, &others);
}

#[test]
fn static_voters_with_apache_kafka_are_named_by_the_log_once_our_leader_raises_the_level() {
    raise_kraft_version(Flavor::Milena);
}

#[test]
fn static_voters_are_named_by_the_log_once_a_leader_of_apache_kafka_raises_the_level() {
    raise_kraft_version(Flavor::Kafka);
}
