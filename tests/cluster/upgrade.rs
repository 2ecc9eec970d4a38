//! A cluster of a released commit upgrades node by node under load. Its chunks in format 1 stay readable.
//!
//! `make test-upgrade` builds that commit's broker, and passes it in `MILENA_RELEASED_BROKER`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use milena_protocol::TopicId;
use milena_protocol::messages::ElectLeadersRequest;
use milena_tests::{TestCluster, eventually, java, paths};

use crate::TIMEOUT;
use crate::backup::fixture::{BACKUP, backup_tool, directory};
use crate::in_place::history::now_ms;
use crate::in_place::load::Load;
use crate::retried::retry;
use crate::tiered::TOPIC;
use crate::tiered::fixture::{Tiered, old, recent};

const NODES: [i32; 3] = [1, 2, 3];
/// Each node is the preferred leader of one partition of each topic.
const PARTITIONS: i32 = 3;
const MIRRORED: &str = "orders";
/// The number of fields in the name of a chunk in format 1.
const RELEASED_NAME_FIELDS: usize = 5;

#[test]
fn cluster_upgrades_under_load_and_writes_the_new_format() {
    let released =
        PathBuf::from(std::env::var_os("MILENA_RELEASED_BROKER").expect("run `make test-upgrade`"));
    let current = paths::binary("milena-broker");
    let mut upgrade = Upgrade::start(&released);
    let timeline = upgrade.tiered.timeline();
    assert_eq!(upgrade.name_fields(0), [RELEASED_NAME_FIELDS].into());
    NODES.into_iter().for_each(|id| upgrade.replace(id, &current));
    upgrade.check_backup(&timeline);
    eventually("chunks in the new format from all nodes", TIMEOUT, || {
        let base = upgrade.end;
        upgrade.write();
        upgrade.check_records();
        upgrade.name_fields(base).pop_first().filter(|fewest| *fewest > RELEASED_NAME_FIELDS)
    });
    // The manual of 0.3.0 shows this command.
    let alter = "kafka-configs --alter --entity-type brokers --entity-default";
    run_tool(&upgrade.tiered.cluster, &format!("{alter} --add-config object.storage.format.version=2"));
    upgrade.load.await_progress(now_ms());
    upgrade.load.finish(&upgrade.tiered.cluster);
    upgrade.check_backup(&timeline);
    upgrade.restore();
}

struct Upgrade {
    load: Load,
    tiered: Tiered,
    /// The source of the mirror.
    source: Tiered,
    topic: TopicId,
    /// The log end offset of each tiered and each mirrored partition.
    end: i64,
}

impl Upgrade {
    fn start(program: &Path) -> Self {
        let settings = [("min.insync.replicas", "2"), ("object.storage.format.version", "1")];
        let mut tiered = Tiered::prepare(directory(), NODES.len(), &[BACKUP, &settings].concat());
        NODES.into_iter().for_each(|id| tiered.cluster.set_command_line(id, vec![program.into()]));
        tiered.start_all();
        let topic = tiered.create(TOPIC, PARTITIONS);
        let source = Tiered::start(1, &[]);
        source.create_with(MIRRORED, PARTITIONS, &[]);
        run_tool(&tiered.cluster, &format!("mirror create old --source {}", source.cluster.bootstrap()));
        let load = Load::librdkafka(&tiered.cluster, "classic");
        let mut upgrade = Self { load, tiered, source, topic, end: 0 };
        upgrade.write();
        upgrade.check_records();
        upgrade.load.await_progress(now_ms());
        upgrade.tiered.await_backup();
        upgrade
    }

    /// Restarts a node with `program`. Writes records while it is stopped, and when it leads again.
    fn replace(&mut self, id: i32, program: &Path) {
        eprintln!("node {id}: {}", program.display());
        self.tiered.cluster.stop(id);
        self.write();
        self.tiered.cluster.set_command_line(id, vec![program.into()]);
        self.tiered.restart(id);
        run_tool(&self.tiered.cluster, &format!("migrate wait --node {id} --timeout {}", TIMEOUT.as_secs()));
        self.elect_preferred_leaders(id);
        self.write();
        self.check_records();
        self.load.await_progress(now_ms());
    }

    fn elect_preferred_leaders(&self, id: i32) {
        let request = ElectLeadersRequest { election_type: 0, topic_partitions: None, timeout_ms: 10_000 };
        let node = self.tiered.cluster.node(id);
        retry("elect the preferred leaders", async || {
            node.send(2, &request)?;
            for topic in [TOPIC, MIRRORED] {
                ensure!(node.reports_all(topic, |it| it.leader_id == it.replica_nodes[0]), "{topic}");
            }
            Ok(())
        });
    }

    fn write(&mut self) {
        let offsets = self.end..self.end + 10;
        for index in 0..PARTITIONS {
            self.tiered.append((TOPIC, index), offsets.clone(), old);
            self.source.append((MIRRORED, index), offsets.clone(), recent);
        }
        self.end = offsets.end;
    }

    /// Waits until all records are offloaded or mirrored, and reads them.
    fn check_records(&self) {
        for index in 0..PARTITIONS {
            self.tiered.await_remote((TOPIC, index), 0..self.end);
            self.tiered.assert_reads((TOPIC, index), 0..self.end);
            eventually("the last mirrored record", TIMEOUT, || {
                let last = self.tiered.cluster.read_committed((MIRRORED, index)).ok()?.pop()?;
                (last.offset.0 + 1 >= self.end).then_some(())
            });
            self.tiered.assert_reads((MIRRORED, index), 0..self.end);
        }
    }

    fn check_backup(&self, timeline: &str) {
        self.tiered.await_backup();
        backup_tool(&self.tiered.storage, &["verify"]).unwrap();
        assert_eq!(self.tiered.timeline(), timeline);
        assert_eq!(backup_tool(&self.tiered.storage, &["list"]).unwrap().len(), 1);
    }

    /// Returns the numbers of fields in the names of the tiered topic's chunks, from the offset `base` on.
    fn name_fields(&self, base: i64) -> BTreeSet<usize> {
        let prefix = format!("/chunks/{}/", self.topic);
        let paths = retry("list the chunks", async || Ok(self.tiered.storage.files(&prefix)?));
        let names = paths.iter().filter_map(|path| path.file_name()?.to_str());
        let names = names.map(|name| name.split('-').collect::<Vec<_>>());
        names.filter(|fields| fields[0].parse::<i64>().unwrap() >= base).map(|fields| fields.len()).collect()
    }

    /// Restores without the mirror's source, so that all records must come from the bucket.
    fn restore(mut self) {
        self.source.cluster.stop_all();
        self.tiered.lose_disks();
        self.tiered.start_all();
        self.tiered.await_imported();
        self.check_records();
        self.load.finish(&self.tiered.cluster);
        self.source.start_all();
        self.write();
        self.check_records();
    }
}

/// Runs `milena` with arguments that are separated by spaces.
pub(crate) fn run_tool(cluster: &TestCluster, arguments: &str) {
    let mut command = Command::new(paths::binary("milena"));
    command.args(arguments.split(' ')).arg("--bootstrap-server").arg(cluster.bootstrap());
    java::run(command, "").unwrap();
}
