//! Mounts that change how a directory looks, with its current data or with an old snapshot.

use std::fs;
use std::process::Command;

use milena_tests::disk::{privileged, unmount};
use milena_tests::{Role, TestCluster, eventually, paths, request};

use crate::TIMEOUT;
use crate::volume::{self, Volume};

const PARTITION: (&str, i32) = ("orders", 0);

fn create(cluster: &TestCluster, replicas: i16) {
    let create = request::create_topics([request::topic(PARTITION.0, 1, replicas, &[])], 30_000);
    assert_eq!(cluster.node(1).send(7, &create).unwrap().topics[0].error_code, 0);
}

fn append(cluster: &TestCluster) -> i64 {
    cluster.append(PARTITION, &["value".to_owned()])
}

#[test]
fn killed_voter_whose_volume_was_mounted_again_names_the_command_that_forms_a_majority() {
    let mut cluster = TestCluster::prepare_dynamic(&[Role::Combined; 3], &[]).unwrap();
    let dir = cluster.node(2).dir().join("data");
    let _volume = Volume::mount(&dir);
    cluster.start_all().unwrap();
    create(&cluster, 3);
    cluster.stop(3);
    append(&cluster);
    cluster.kill_all();
    volume::snapshot(&dir);
    volume::roll_back(&dir);
    [1, 2].into_iter().for_each(|id| cluster.launch(id).unwrap());
    let (_, reason) = eventually("a reason", TIMEOUT, || {
        cluster.node(2).page("/readyz").ok().filter(|it| it.1.contains("before a remount"))
    });
    assert!(reason.contains("milena recover current"), "{reason}");
    cluster.kill(2);
    let mut command = Command::new(paths::binary("milena"));
    command
        .args(["recover", "current", "--yes", "--config", "server.properties"])
        .current_dir(cluster.node(2).dir());
    assert!(command.status().unwrap().success());
    cluster.launch(2).unwrap();
    assert_eq!(append(&cluster), 1);
    cluster.kill_all();
}

#[test]
fn stopped_voter_whose_volume_was_mounted_again_forms_a_majority() {
    let mut cluster = TestCluster::prepare_dynamic(&[Role::Combined; 3], &[]).unwrap();
    let dir = cluster.node(2).dir().join("data");
    let _volume = Volume::mount(&dir);
    cluster.start_all().unwrap();
    create(&cluster, 3);
    cluster.stop(3);
    append(&cluster);
    cluster.stop(2);
    volume::snapshot(&dir);
    volume::roll_back(&dir);
    cluster.restart(2).unwrap();
    assert_eq!(append(&cluster), 1);
    assert!(!cluster.node(2).lines().iter().any(|it| it.contains("milena recover")));
    cluster.kill_all();
}

#[test]
fn snapshot_of_the_last_leader_makes_no_replica_truncate() {
    let roles = [Role::Broker, Role::Broker, Role::Controller];
    let mut cluster = TestCluster::prepare_dynamic(&roles, &[]).unwrap();
    let dir = cluster.node(2).dir().join("data");
    let _volume = Volume::mount(&dir);
    cluster.start_all().unwrap();
    create(&cluster, 2);
    append(&cluster);
    volume::snapshot(&dir);
    append(&cluster);
    [1, 2].into_iter().for_each(|id| cluster.stop(id));
    volume::roll_back(&dir);
    cluster.restart(2).unwrap();
    cluster.restart(1).unwrap();
    assert_eq!(append(&cluster), 2);
    cluster.kill_all();
}

#[test]
fn topic_in_a_lower_layer_is_deleted_and_created_again() {
    let mut cluster = TestCluster::start(1, &[]).unwrap();
    create(&cluster, 1);
    append(&cluster);
    cluster.stop(1);
    let [data, lower, layers] = ["data", "lower", "layers"].map(|it| cluster.node(1).dir().join(it));
    let _layers = Volume::mount(&layers);
    fs::rename(&data, &lower).unwrap();
    let [upper, work] = ["upper", "work"].map(|it| layers.join(it));
    [&data, &upper, &work].into_iter().for_each(|it| fs::create_dir(it).unwrap());
    let options = format!(
        "redirect_dir=nofollow,lowerdir={},upperdir={},workdir={}",
        lower.display(),
        upper.display(),
        work.display()
    );
    assert!(
        privileged("mount")
            .args(["-t", "overlay", "overlay", "-o", &options])
            .arg(&data)
            .status()
            .unwrap()
            .success()
    );
    let _overlay = Overlay(data);
    cluster.restart(1).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(cluster.admin().delete_topics(&[PARTITION.0.to_owned()])).unwrap();
    create(&cluster, 1);
    eventually("a new log", TIMEOUT, || (cluster.node(1).log_end(PARTITION).ok()? == Ok(0)).then_some(()));
    assert_eq!(append(&cluster), 0);
    cluster.kill_all();
}

struct Overlay(std::path::PathBuf);

impl Drop for Overlay {
    fn drop(&mut self) {
        unmount(&self.0);
    }
}
