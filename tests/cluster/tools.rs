//! Runs Apache Kafka's tools against a Milena cluster: the replicas must match, and Kafka's shell must read the metadata.

use std::path::{Path, PathBuf};

use milena_protocol::records::batches;
use milena_tests::{Node, Process, TestCluster, eventually, java};

use crate::TIMEOUT;
use crate::dirs::{PARTITIONS, TOPIC, create, produce};

/// Returns the newest metadata snapshot of a node.
pub(crate) fn snapshot(node: &Node) -> Option<PathBuf> {
    let dir = node.dir().join("data/__cluster_metadata-0");
    let files = std::fs::read_dir(dir).ok()?.filter_map(|entry| Some(entry.ok()?.path()));
    let is_snapshot = |path: &PathBuf| path.extension().is_some_and(|it| it == "checkpoint");
    files.filter(is_snapshot).max()
}

/// Runs the shell on a copy, because it rejects a snapshot in the directory of a running node.
///
/// The copy has no footer, which the shell ignores anyway. The shell never exits if one of its threads applies the last metadata
/// record before another thread has read the last batch.
fn shell(snapshot: &Path, arguments: &[&str]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join(snapshot.file_name().unwrap());
    let bytes = std::fs::read(snapshot).unwrap();
    let footer = batches(bytes.clone().into()).last().unwrap().unwrap();
    assert!(footer.header().attributes.is_control(), "{:?}", footer.header());
    std::fs::write(&copy, &bytes[..bytes.len() - footer.size_bytes()]).unwrap();

    let mut command = java::java();
    command.args(["org.apache.kafka.shell.MetadataShell", "--snapshot"]).arg(copy).args(arguments);
    let mut shell = Process::start(command).unwrap();
    let status = eventually("the exit of the shell", TIMEOUT, || shell.ended());
    assert!(status.success(), "{status}");
    shell.lines().join("\n")
}

fn directory_id(dir: &Path) -> String {
    let properties = std::fs::read_to_string(dir.join("meta.properties")).unwrap();
    let id = properties.lines().find_map(|line| line.strip_prefix("directory.id="));
    id.expect("a directory id").replace('\\', "")
}

#[test]
fn kafkas_tools_read_replicas_and_metadata() {
    let settings = [
        ("log.dirs", "{directory}/data,{directory}/b"),
        ("metadata.log.max.record.bytes.between.snapshots", "100"),
    ];
    let cluster = TestCluster::start(3, &settings).unwrap();
    create(&cluster.node(1).bootstrap(), 3);
    let bootstraps: Vec<_> = cluster.nodes().iter().map(Node::bootstrap).collect();
    (0..PARTITIONS * 5).for_each(|number| {
        produce(&bootstraps, number % PARTITIONS);
    });
    verify_replicas(&cluster.bootstrap());

    let node = cluster.node(1);
    let ids: Vec<_> = ["data", "b"].map(|name| directory_id(&node.dir().join(name))).into();
    // Kafka's shell can run its command before it has published the snapshot that it read, and then finds no file. Each command
    // is therefore retried separately.
    let await_output = |command: &str, path: &str, is_right: &dyn Fn(&str) -> bool| {
        eventually(&format!("the shell's output for {command} {path}"), TIMEOUT, || {
            is_right(&shell(&snapshot(node)?, &[command, path])).then_some(())
        });
    };
    await_output("ls", "/image/topics/byName", &|topics| topics.contains(TOPIC));
    for index in 0..PARTITIONS {
        let names_a_directory = |partition: &str| ids.iter().any(|id| partition.contains(id.as_str()));
        await_output("cat", &format!("/image/topics/byName/{TOPIC}/{index}"), &names_a_directory);
    }
}

/// Runs ReplicaVerificationTool, which keeps running until it is killed.
fn verify_replicas(bootstrap: &str) {
    let mut command = java::java();
    command.arg("org.apache.kafka.tools.ReplicaVerificationTool");
    command.args(["--broker-list", bootstrap, "--topics-include", TOPIC, "--time", "-2"]);
    command.args(["--report-interval-ms", "1000"]);
    let mut tool = Process::start(command).unwrap();
    let verified = format!("max lag is 0 for partition {TOPIC}");
    let line = tool.line_with(&verified, TIMEOUT);
    assert!(line.contains(&format!("among {PARTITIONS} partitions")), "{line}");
    let lines = tool.lines();
    assert!(!lines.iter().any(|line| line.contains("unmatched checksum")), "{lines:?}");
    tool.kill();
}
