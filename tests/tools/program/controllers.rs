//! Tests the commands that unregister a controller.

use milena_tests::{Role, TestCluster, eventually};

use super::{Shell, TIMEOUT};

#[test]
fn removed_voter_is_unregistered() {
    let mut cluster = TestCluster::prepare_growing(3, &[Role::Combined; 3], &[]).unwrap();
    cluster.start_all().unwrap();
    let removed = cluster.controller(&[]) % 3 + 1;
    let (shell, standby) = (Shell::new(), cluster.node(removed % 3 + 1));
    let server = format!("--bootstrap-server {}", standby.bootstrap());
    let controller = format!("--bootstrap-controller {}", standby.controller_address());
    let await_registered = |count: usize| {
        eventually("the registered controllers", TIMEOUT, || {
            let printed = shell.check(&format!("kafka-cluster list-endpoints {controller}"), 0, "");
            (printed.matches("controller").count() == count).then_some(())
        });
    };
    await_registered(3);
    shell.check(&format!("kafka-metadata-quorum {controller} describe --status"), 0, "");
    shell.check(&format!("kafka-features {controller} describe --node-id {removed}"), 0, "");
    shell.check(&format!("kafka-features {controller} describe --node-id 9"), 1, "9 is not registered");
    let meta = std::fs::read_to_string(cluster.node(removed).dir().join("data/meta.properties")).unwrap();
    let directory = meta.lines().find_map(|line| line.strip_prefix("directory.id=")).unwrap();
    cluster.kill(removed);

    let remove =
        format!("kafka-metadata-quorum {server} remove-controller -i {removed} -d {directory} --unregister");
    shell.check(&format!("{remove} --dry-run"), 0, "");
    let printed = shell.check(&remove, 0, "");
    assert!(printed.ends_with(&format!("Unregistered KRaft controller {removed}\n")), "{printed}");
    await_registered(2);
    let unregister = format!("unregister-controller --id {removed}");
    shell.check(&remove, 1, &unregister);
    shell.check(&remove.replace(&server, &controller), 1, &unregister);
    // Only the active controller returns this error.
    shell.check(&format!("kafka-cluster {unregister} {controller}"), 1, "is not currently registered");
}

#[test]
fn change_that_its_node_cannot_check_causes_a_warning() {
    let nodes = [Role::Controller, Role::Broker].map(|role| (role, milena_tests::Flavor::Milena));
    let mut cluster = TestCluster::prepare(&nodes, &[]).unwrap();
    cluster.start_all().unwrap();
    let tool = format!("kafka-configs --bootstrap-controller {}", cluster.node(1).controller_address());
    for change in ["--add-config max.connections=77", "--delete-config max.connections"] {
        Shell::new().check(&format!("{tool} --alter --broker 2 {change}"), 0, "has not checked this change");
    }
}
