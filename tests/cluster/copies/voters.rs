//! Voters whose directory is a copy or is damaged.

use super::*;

/// Returns three voters, of which 1 runs and 2 was killed after 3 had stopped.
fn one_of_three_voters() -> TestCluster {
    let mut cluster = TestCluster::start(3, &REPLICATED).unwrap();
    create_topic(&cluster, PARTITION.0, &[]);
    cluster.stop(3);
    append(&cluster, PARTITION, 0..3);
    // A leader would keep its role for a moment.
    [2, 1].into_iter().for_each(|id| cluster.kill(id));
    cluster.launch(1).unwrap();
    cluster
}

#[test]
fn killed_voter_with_a_new_owner_forms_a_majority() {
    let mut cluster = one_of_three_voters();
    shell(cluster.node(2), MOVES[7]);
    cluster.launch(2).unwrap();
    assert_eq!(append(&cluster, PARTITION, 3..6), 3);
}

#[test]
fn copied_voter_names_the_command_that_ends_its_wait() {
    let mut cluster = one_of_three_voters();
    save(cluster.node(2));
    wipe(cluster.node(2));
    put_back(CP, cluster.node(2));
    cluster.launch(2).unwrap();
    await_not_ready(cluster.node(2), "it is a copy of a node that was running or killed");
    eventually("the reason in the log", TIMEOUT, || {
        warnings(cluster.node(2)).into_iter().find(|it| it.contains("milena recover current"))
    });
    cluster.stop(2);
    run(cluster.node(2), r#"milena recover current --config "$config" --yes"#, &[]).unwrap();
    cluster.launch(2).unwrap();
    assert_eq!(append(&cluster, PARTITION, 3..6), 3);
}

#[test]
fn voter_with_an_old_metadata_log_beside_its_current_hidden_files_waits_for_all_voters() {
    let mut cluster = TestCluster::start(3, &REPLICATED).unwrap();
    save(cluster.node(3));
    cluster.stop(1);
    let create = r#"milena topic create late --replicas 2 -b "$server""#;
    await_output(cluster.node(2), create, |_| Some(()));
    [3, 2].into_iter().for_each(|id| cluster.stop(id));
    shell(cluster.node(3), "cp -r copy/__cluster_metadata-0 data");
    [3, 1].into_iter().for_each(|id| cluster.launch(id).unwrap());
    await_not_ready(cluster.node(3), "its metadata log is older than its last run");
    cluster.start_all().unwrap();
    append(&cluster, ("late", 0), 0..1);
}

#[test]
fn joined_voter_with_a_damaged_metadata_log_elects_no_lagging_voter() {
    let mut cluster = TestCluster::prepare_growing(1, &[Role::Combined; 3], &[]).unwrap();
    cluster.start_all().unwrap();
    [2, 3].into_iter().for_each(|id| crate::voters::add(&cluster, id));
    cluster.stop(1);
    let create = r#"milena topic create late --replicas 2 -b "$server""#;
    await_output(cluster.node(2), create, |_| Some(()));
    [3, 2].into_iter().for_each(|id| cluster.stop(id));
    // Its committed end is then unknown, so the log of the lagging voter counts as a replacement.
    shell(cluster.node(2), "rm data/__cluster_metadata-0/.milena_committed");
    backup::damage(
        &cluster.node(2).dir().join("data/__cluster_metadata-0/00000000000000000000.log"),
        |size| size / 2,
    );
    [1, 2].into_iter().for_each(|id| cluster.launch(id).unwrap());
    eventually("a leader or a reason", TIMEOUT, || {
        let mut lines = cluster.node(2).lines().into_iter().skip_while(|it| !it.contains("moving aside"));
        lines.find(|it| it.contains("broker registered") || it.contains("it does not vote until"))
    });
    cluster.launch(3).unwrap();
    append(&cluster, ("late", 0), 0..1);
}
