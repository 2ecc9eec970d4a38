//! Runs the commands of `docs/operations/recover-a-node.md` as they are written, except those for Kubernetes.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use anyhow::{Context as _, ensure};
use milena_tests::{Flavor, Node, Role, TestCluster, eventually, java, manual, paths};
use serde_json::Value;
use tempfile::TempDir;

use crate::TIMEOUT;
use crate::backup::fixture::{self as backup, directory};
use crate::mirror::data::{append, create_topic, read};
use crate::retried::retry;
use crate::tiered::fixture::recent;
use crate::volumes::{CP, await_not_ready, put_back, save, wipe};

const PAGE: &str = "operations/recover-a-node.md";
const TOOLS: [&str; 5] =
    ["milena", "kafka-topics", "kafka-configs", "kafka-metadata-quorum", "kafka-leader-election"];
const PARTITION: (&str, i32) = ("orders", 0);
const SETTINGS: &[(&str, &str)] =
    &[("default.replication.factor", "3"), ("min.insync.replicas", "2"), ("log.retention.ms", "-1")];

/// Runs a block with the variables of `node` and with `variables`. Returns its output.
pub(crate) fn run(node: &Node, block: &str, variables: &[(&str, &str)]) -> anyhow::Result<String> {
    let tools = TempDir::new()?;
    TOOLS.iter().try_for_each(|name| symlink(paths::binary("milena"), tools.path().join(name)))?;
    let mut command = Command::new("bash");
    command.args(["-euo", "pipefail", "-c", block]).current_dir(node.dir());
    command
        .env("PATH", format!("{}:{}", tools.path().display(), std::env::var("PATH")?))
        .env("no_proxy", "*");
    command
        .env("node", node.id().to_string())
        .env("server", node.bootstrap())
        .env("http", node.http().unwrap_or_default());
    command.envs([("config", "server.properties"), ("data", "data"), ("copy", "copy")]);
    command.envs(variables.iter().copied());
    java::run(command, "")
}

/// Repeats a block that changes nothing, until `find` accepts its output.
pub(crate) fn await_output<T>(node: &Node, block: &str, find: impl Fn(&str) -> Option<T>) -> T {
    retry(&format!("see the expected output of {block}"), async || {
        let output = run(node, block, &[])?;
        find(&output).context(output)
    })
}

/// Runs a block with `milena recover`, and checks that the manual shows its output. Numbers and ids can differ.
fn run_as_shown(node: &Node, block: &str, variables: &[(&str, &str)]) {
    let general = |text: &str| {
        let word = |it: &str| {
            if it.contains(|c: char| c.is_ascii_digit()) || it.len() == 22 {
                "N".to_owned()
            } else {
                it.to_owned()
            }
        };
        let text = text.replace(&format!("{}/", node.dir().display()), "").replace("/var/lib/milena/", "");
        Vec::from_iter(text.split_whitespace().map(word)).join(" ")
    };
    let output = run(node, &format!("exec 2>&1\n{block}"), variables).unwrap();
    let page = fs::read_to_string(paths::repository().join("docs").join(PAGE)).unwrap();
    let shown =
        page.split_once(block).unwrap().1.split("```text").nth(1).unwrap().split("```").next().unwrap();
    assert_eq!(general(&output), general(shown));
}

/// Starts three voters with three records.
fn start() -> TestCluster {
    with_records(TestCluster::prepare_dynamic(&[Role::Combined; 3], SETTINGS).unwrap())
}

fn with_records(mut cluster: TestCluster) -> TestCluster {
    cluster.start_all().unwrap();
    create_topic(&cluster, PARTITION.0, &[]);
    append(&cluster, PARTITION, 0..3);
    cluster
}

/// Empties a stopped voter, which then gets a new directory id.
fn wipe_unlisted(cluster: &mut TestCluster, id: i32) {
    wipe(cluster.node(id));
    cluster.configure(id, &[("initial.controllers", "")]).unwrap();
}

/// Checks that the records are readable, that each replica has them, and that the quorum commits changes.
fn assert_recovered(cluster: &TestCluster, end: i64) {
    retry("read all records", async || {
        let records = read(cluster, PARTITION);
        let values = records.iter().map(|record| record.value.clone());
        ensure!(values.eq((0..end).map(|number| Some(number.to_string()))), "{records:?}");
        for node in cluster.nodes() {
            ensure!(node.log_end(PARTITION)? == Ok(end), "node {} lacks records", node.id());
        }
        Ok(())
    });
    create_topic(cluster, "later", &[]);
}

/// Returns the directory id of a node's row in the output of `describe --replication`.
fn directory_id(output: &str, id: &str, status: &str) -> Option<String> {
    let mut rows = output.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    rows.find(|row| row.starts_with(&[id]) && row.ends_with(&[status])).map(|row| row[1].to_owned())
}

/// Returns the directory id that `/readyz` tells the administrator to enter for a voter.
fn named_directory_id(output: &str) -> Option<String> {
    Some(output.split_once("recover identity ")?.1.get(..22)?.to_owned())
}

#[test]
fn node_with_an_empty_volume_copies_its_records() {
    let [check] = manual::blocks(PAGE, "Replace a lost volume without Kubernetes");
    let mut cluster = start();
    cluster.kill(1);
    wipe(cluster.node(1));
    cluster.launch(1).unwrap();
    await_output(cluster.node(1), &check, |output| output.is_empty().then_some(()));
    assert_recovered(&cluster, 3);
}

fn replace_voter(node: &Node) {
    let [describe, remove, add] = manual::blocks(PAGE, "Replace a voter");
    let id = node.id().to_string();
    let find = |status| await_output(node, &describe, |output| directory_id(output, &id, status));
    let (old_id, new_id) = (find("Follower"), find("Observer"));
    run(node, &remove, &[("old_id", &old_id)]).unwrap();
    // The leader can still have a request or a backoff for the old voter, which had the same address.
    let added = retry("add the voter", async || match run(node, &add, &[]) {
        Err(error) if error.to_string().contains("is not ready to receive requests") => Err(error),
        result => Ok(result),
    });
    added.unwrap();
    assert_eq!(find("Follower"), new_id);
}

#[test]
fn voter_with_a_new_directory_is_replaced() {
    let mut cluster = start();
    cluster.kill(1);
    wipe_unlisted(&mut cluster, 1);
    cluster.start_all().unwrap();
    replace_voter(cluster.node(1));
    assert_recovered(&cluster, 3);
}

#[test]
fn listed_majority_elects_the_remaining_log() {
    let mut cluster =
        with_records(TestCluster::prepare(&[(Role::Combined, Flavor::Milena); 3], SETTINGS).unwrap());
    cluster.kill_all();
    [1, 2].into_iter().for_each(|id| wipe(cluster.node(id)));
    cluster.launch(3).unwrap();
    eventually("voter 3 to respond", TIMEOUT, || cluster.node(3).page("/livez").ok());
    cluster.start_all().unwrap();
    assert_recovered(&cluster, 3);
}

#[test]
fn unlisted_majority_votes_with_its_old_directory_ids() {
    let [ask, enter] = manual::blocks(PAGE, "Recover a majority of the voters");
    let mut cluster = start();
    cluster.kill_all();
    [1, 2].into_iter().for_each(|id| wipe_unlisted(&mut cluster, id));
    cluster.launch_all().unwrap();
    let (id, other, old_id) = await_output(cluster.node(3), &ask, |output| {
        [(1, 2), (2, 1)].into_iter().find_map(|(id, other)| {
            Some((id, other, named_directory_id(output.split_once(&format!("voter {id} "))?.1)?))
        })
    });
    [3, id].into_iter().for_each(|id| cluster.stop(id));
    let error = run(cluster.node(3), &enter, &[("old_id", &old_id)]).unwrap_err().to_string();
    assert!(error.contains("has its metadata log and can vote"), "{error}");
    cluster.launch(3).unwrap();
    run_as_shown(cluster.node(id), &enter, &[("old_id", &old_id)]);
    cluster.launch(id).unwrap();
    cluster.await_all();
    replace_voter(cluster.node(other));
    assert_recovered(&cluster, 3);
}

#[test]
fn restored_copy_catches_up() {
    let [restore, declare] = manual::blocks(PAGE, "Restore a copy or snapshot");
    let [show] = manual::blocks(PAGE, "Show the verdict");
    let mut cluster = start();
    save(cluster.node(1));
    append(&cluster, PARTITION, 3..6);
    cluster.stop(1);
    run(cluster.node(1), &restore, &[]).unwrap();
    run_as_shown(cluster.node(1), &show, &[]);
    run_as_shown(cluster.node(1), &declare, &[]);
    cluster.start_all().unwrap();
    assert_recovered(&cluster, 6);
}

#[test]
fn moved_data_is_declared_current() {
    let [declare] = manual::blocks(PAGE, "Move the current data");
    let mut cluster = start();
    cluster.kill_all();
    save(cluster.node(1));
    wipe(cluster.node(1));
    put_back(CP, cluster.node(1));
    let listing = || run(cluster.node(1), "find data -type f -exec cksum {} + | sort", &[]).unwrap();
    let before = listing();
    run(cluster.node(1), &declare.replace("--yes", "--dry-run"), &[]).unwrap();
    assert_eq!(listing(), before);
    run_as_shown(cluster.node(1), &declare, &[]);
    assert!(listing().contains(".replaced"));
    [1, 2].into_iter().for_each(|id| cluster.launch(id).unwrap());
    assert_eq!(append(&cluster, PARTITION, 3..6), 3);
    let error = run(cluster.node(1), &declare, &[]).unwrap_err().to_string();
    assert!(error.contains("stop the node first"), "{error}");
}

#[test]
fn listed_node_stops_and_leaves_its_directories_alone_until_it_is_removed() {
    let mut cluster = with_records(TestCluster::prepare_dynamic(&[Role::Combined], &[]).unwrap());
    let list = cluster.node(1).dir().join("stopped-nodes");
    fs::write(&list, "7, 1").unwrap();
    eventually("a shutdown", TIMEOUT, || cluster.has_ended(1).then_some(()));
    cluster.launch(1).unwrap();
    await_not_ready(cluster.node(1), "stopped-nodes");
    let [show] = manual::blocks(PAGE, "Show the verdict");
    assert!(run(cluster.node(1), &show, &[]).unwrap().contains("data: clean\n"));
    fs::write(&list, "7").unwrap();
    assert_recovered(&cluster, 3);
}

#[test]
fn page_names_no_hidden_file() {
    let page = fs::read_to_string(paths::repository().join("docs").join(PAGE)).unwrap();
    assert!(!page.contains(".milena_"));
}

#[test]
fn copies_replace_all_lost_volumes() {
    let [restore, _] = manual::blocks(PAGE, "Restore a copy or snapshot");
    let mut cluster = start();
    cluster.kill_all();
    for node in cluster.nodes() {
        save(node);
        wipe(node);
        run(node, &restore, &[]).unwrap();
    }
    cluster.start_all().unwrap();
    assert_recovered(&cluster, 3);
}

#[test]
fn only_voter_continues_with_the_metadata_log_of_a_broker() {
    let [export, import] = manual::blocks(PAGE, "Restore the only voter");
    let roles = [Role::Combined, Role::Broker, Role::Broker];
    let mut cluster = with_records(TestCluster::prepare_dynamic(&roles, SETTINGS).unwrap());
    cluster.kill_all();
    wipe(cluster.node(1));
    cluster.launch_all().unwrap();
    await_not_ready(cluster.node(2), "another metadata history");
    cluster.kill_all();

    wipe(cluster.node(1));
    fs::create_dir(cluster.node(1).dir().join("data")).unwrap();
    let offset = |node: &&Node| {
        let shown = run(node, r#"milena recover --config "$config""#, &[]).unwrap();
        shown.split_once("up to offset ").unwrap().1.lines().next().unwrap().parse::<i64>().unwrap()
    };
    let newest = cluster.nodes()[1..].iter().max_by_key(offset).unwrap();
    run(newest, &export, &[]).unwrap();
    let [archive, received] = [newest, cluster.node(1)].map(|it| it.dir().join("metadata.tar"));
    let bytes = fs::read(archive).unwrap();
    fs::write(&received, &bytes[..bytes.len() / 2]).unwrap();
    assert!(run(cluster.node(1), &import, &[]).unwrap_err().to_string().contains("is not the whole output"));
    fs::write(&received, bytes).unwrap();
    run_as_shown(cluster.node(1), &import, &[]);
    cluster.start_all().unwrap();
    assert_recovered(&cluster, 3);
}

#[test]
fn imported_log_of_a_lagging_voter_elects_no_leader() {
    let [export, import] = manual::blocks(PAGE, "Restore the only voter");
    let mut cluster = start();
    cluster.stop(3);
    append(&cluster, PARTITION, 3..6);
    cluster.kill_all();
    wipe(cluster.node(2));
    run(cluster.node(3), &export, &[]).unwrap();
    fs::rename(cluster.node(3).dir().join("metadata.tar"), cluster.node(2).dir().join("metadata.tar"))
        .unwrap();
    let dry_run = r#"milena recover import --config "$config" --dry-run < metadata.tar; test ! -e data
        milena recover import --config "$config" --yes < "$config" || test ! -e data"#;
    run(cluster.node(2), dry_run, &[]).unwrap();
    run(cluster.node(2), &import, &[]).unwrap();
    [2, 3].into_iter().for_each(|id| cluster.launch(id).unwrap());
    await_not_ready(cluster.node(2), "an election waits for all of the voters");
    cluster.start_all().unwrap();
    assert_recovered(&cluster, 6);
}

#[test]
fn root_leaves_no_file_that_the_node_cannot_use() {
    let mut cluster = TestCluster::start(1, &[]).unwrap();
    cluster.stop(1);
    let script = r#"[ "$(id -u)" = 0 ] || exit 0
        exec 2> stderr
        rm data/.lock; chmod a+x .; chown -R 12345:12345 data
        milena recover restored --config "$config" --dry-run
        milena recover restored --config "$config" --yes
        find data ! -uid 12345"#;
    assert_eq!(run(cluster.node(1), script, &[]).unwrap(), "");
}

#[test]
fn backup_continues_in_an_empty_bucket() {
    let [ask, abandon] = manual::blocks(PAGE, "Replace a lost bucket");
    let mut tiered = backup::start(directory(), 1, &[]);
    tiered.create_with(PARTITION.0, 1, &[]);
    tiered.append(PARTITION, 0..10, recent);
    tiered.await_backup();
    eventually("a deleted bucket", TIMEOUT, || fs::remove_dir_all(tiered.storage.path()).ok());
    fs::create_dir_all(tiered.storage.path()).unwrap();
    let timeline = await_output(tiered.cluster.node(1), &ask, |output| {
        serde_json::from_str::<Value>(output).ok()?["timeline"].as_str().map(str::to_owned)
    });
    run(tiered.cluster.node(1), &abandon, &[("timeline", &timeline)]).unwrap();
    tiered.cluster.stop_all();
    tiered.start_all();
    tiered.await_backup();
    tiered.lose_disks();
    tiered.start_all();
    tiered.assert_reads(PARTITION, 0..10);
}

#[test]
fn unclean_election_brings_an_offline_partition_back() {
    let [list, elect] = manual::blocks(PAGE, "Bring an offline partition back");
    let roles = [Role::Broker, Role::Broker, Role::Controller];
    let settings = [("default.replication.factor", "2"), ("log.retention.ms", "-1")];
    let mut cluster = with_records(TestCluster::prepare_dynamic(&roles, &settings).unwrap());
    cluster.stop(1);
    append(&cluster, PARTITION, 3..6);
    cluster.stop(2);
    cluster.restart(1).unwrap();
    await_output(cluster.node(1), &list, |output| output.find(PARTITION.0));
    run(cluster.node(1), &elect, &[]).unwrap();
    await_output(cluster.node(1), &list, |output| output.is_empty().then_some(()));
    assert_eq!(append(&cluster, PARTITION, 6..9), 3);
}
