//! Tests brokers with several log directories: directories that Apache Kafka formatted and filled, their description by Kafka's
//! tools, and the failure of one directory.

use std::collections::BTreeMap;
use std::path::Path;

use milena_protocol::messages::produce::ProduceRequest;
use milena_protocol::{ErrorCode, Timestamp};
use milena_tests::disk::privileged;
use milena_tests::{Flavor, Node, Role, TestBroker, TestCluster, eventually, frame, java, request};
use serde_json::Value;

use crate::TIMEOUT;

pub(crate) const TOPIC: &str = "spread";
pub(crate) const PARTITIONS: i32 = 6;
const DISK_BYTES: &str = "48M";

pub(crate) fn create(bootstrap: &str, replication_factor: i16) {
    let request =
        request::create_topics([request::topic(TOPIC, PARTITIONS, replication_factor, &[])], 60_000);
    let response = frame::exchange(&mut frame::connect(bootstrap).unwrap(), 7, &request).unwrap();
    assert_eq!(response.topics[0].error_code, 0, "{response:?}");
}

/// Appends a record with `acks=all`, retrying until a broker leads the partition. Returns the offset.
pub(crate) fn produce(bootstraps: &[String], index: i32) -> i64 {
    produce_sized(bootstraps, index, 1)
}

/// Like `produce`, with a value of `value_bytes` bytes.
pub(crate) fn produce_sized(bootstraps: &[String], index: i32, value_bytes: usize) -> i64 {
    let batch = request::batch(Timestamp(1_700_000_000_000), &vec![b'x'; value_bytes]);
    let request = ProduceRequest { timeout_ms: 10_000, ..request::produce((TOPIC, index), -1, batch) };
    eventually(&format!("a leader of partition {index}"), TIMEOUT, || {
        bootstraps.iter().find_map(|bootstrap| {
            let response = frame::exchange(&mut frame::connect(bootstrap).ok()?, 9, &request).ok()?;
            let partition = &response.responses[0].partition_responses[0];
            (partition.error_code == 0).then_some(partition.base_offset)
        })
    })
}

/// Runs Kafka's LogDirsCommand. Returns the error and the partitions of each log directory of each broker.
fn described(bootstrap: &str) -> BTreeMap<(i64, String), (Option<String>, Vec<String>)> {
    let arguments = ["--bootstrap-server", bootstrap, "--describe", "--topic-list", TOPIC];
    let printed = java::tool("org.apache.kafka.tools.LogDirsCommand", &arguments).unwrap();
    let json = printed.lines().find(|line| line.starts_with('{')).expect("a line of JSON");
    let output: Value = serde_json::from_str(json).unwrap();
    let mut found = BTreeMap::new();
    for broker in output["brokers"].as_array().unwrap() {
        for dir in broker["logDirs"].as_array().unwrap() {
            let partitions = dir["partitions"].as_array().unwrap();
            let names = partitions.iter().map(|it| it["partition"].as_str().unwrap().to_owned()).collect();
            let dir_name = Path::new(dir["logDir"].as_str().unwrap()).file_name().unwrap();
            let key = (broker["broker"].as_i64().unwrap(), dir_name.to_string_lossy().into_owned());
            found.insert(key, (dir["error"].as_str().map(str::to_owned), names));
        }
    }
    found
}

/// A file system on a loop device that can be made to fail. Requires root or passwordless sudo.
pub(crate) struct FailingDisk<'a>(&'a Path);

impl<'a> FailingDisk<'a> {
    pub(crate) fn mount(image: &Path, dir: &'a Path) -> Self {
        std::fs::create_dir_all(dir).unwrap();
        let script = "truncate -s $2 $0 && mkfs.ext4 -q $0 && mount -o loop $0 $1 && chmod 777 $1";
        let status = privileged("sh").args(["-c", script]).args([image, dir]).arg(DISK_BYTES).status();
        assert!(status.unwrap().success(), "mounting a file system requires root or passwordless sudo");
        Self(dir)
    }

    /// Makes all further operations fail with an I/O error (EXT4_IOC_SHUTDOWN).
    pub(crate) fn fail(&self) {
        let script = "import fcntl,os,struct,sys\n\
                      fcntl.ioctl(os.open(sys.argv[1],os.O_RDONLY),0x8004587d,struct.pack('I',2))";
        let status = privileged("python3").args(["-c", script]).arg(self.0).status().unwrap();
        assert!(status.success());
    }

    /// Mounts a copy of the disk image. The original file system stays failed as long as any mount namespace holds it.
    fn repair(&self, image: &Path) {
        let script = "umount -l $1 && cp $0 $0.repaired && mount -o loop $0.repaired $1";
        assert!(privileged("sh").args(["-c", script]).args([image, self.0]).status().unwrap().success());
    }
}

impl Drop for FailingDisk<'_> {
    fn drop(&mut self) {
        privileged("umount").arg("-l").arg(self.0).status().ok();
    }
}

/// Returns the log directories of `broker` and the number of partitions in each.
fn counts(bootstrap: &str, broker: i64) -> Vec<(String, usize)> {
    let described = described(bootstrap).into_iter().filter(|((id, _), _)| *id == broker);
    described
        .map(|((_, dir), (error, names))| {
            assert_eq!(error, None, "{dir}");
            (dir, names.len())
        })
        .collect()
}

#[test]
fn several_directories_migrate_from_and_to_apache_kafka() {
    let dirs = ("log.dirs", "{directory}/data,{directory}/b,{directory}/c");
    let mut broker = TestBroker::start_with(Flavor::Kafka, &[dirs]).unwrap();
    create(&broker.bootstrap(), 1);
    let even = [("b", 2), ("c", 2), ("data", 2)].map(|(dir, count)| (dir.to_owned(), count));
    for (round, flavor) in (1..).zip([Flavor::Kafka, Flavor::Milena, Flavor::Milena, Flavor::Kafka]) {
        if round > 1 {
            broker.stop();
            broker.restart_as(flavor).unwrap();
        }
        for index in 0..PARTITIONS {
            assert_eq!(produce(&[broker.bootstrap()], index), round - 1, "{flavor:?}");
        }
        assert_eq!(counts(&broker.bootstrap(), 1), even, "{flavor:?}");
    }
}

#[test]
fn replicas_of_a_failed_directory_are_offline_until_it_is_repaired() {
    let nodes = [(Role::Combined, Flavor::Milena); 3];
    let settings = [("log.dirs", "{directory}/data,{directory}/b"), ("min.insync.replicas", "2")];
    let mut cluster = TestCluster::prepare(&nodes, &settings).unwrap();
    let dir = cluster.node(1).dir().join("b");
    let image = cluster.node(1).dir().join("image");
    let disk = FailingDisk::mount(&image, &dir);
    cluster.start_all().unwrap();
    create(&cluster.node(1).bootstrap(), 3);
    let bootstraps: Vec<_> = cluster.nodes().iter().map(Node::bootstrap).collect();
    (0..PARTITIONS).for_each(|index| assert_eq!(produce(&bootstraps, index), 0));
    let before = described(&cluster.bootstrap());
    let lost = before[&(1, "b".to_owned())].1.clone();
    assert_eq!(lost.len(), 3, "{before:?}");

    disk.fail();
    // Responses must not wait for the replica lag timeout, and a stored record must not be sent again.
    (0..PARTITIONS).for_each(|index| assert_eq!(produce(&bootstraps, index), 1));
    await_isr(&cluster, &lost, &[2, 3]);
    let page = cluster.node(1).page("/metrics").unwrap().1;
    assert!(page.lines().any(|line| line == "milena_log_directory_offline 1"), "{page}");
    let (error, names) = described(&cluster.bootstrap())[&(1, "b".to_owned())].clone();
    assert!(error.is_some_and(|error| error.contains("KafkaStorage")) && names.is_empty(), "{names:?}");
    assert_eq!(cluster.node(1).page("/readyz").unwrap().0, 200);

    cluster.stop(1);
    disk.repair(&image);
    cluster.restart(1).unwrap();
    await_isr(&cluster, &lost, &[1, 2, 3]);
    assert_eq!(described(&cluster.bootstrap())[&(1, "b".to_owned())].1, lost);
    (0..PARTITIONS).for_each(|index| assert_eq!(produce(&bootstraps, index), 2));
    cluster.stop_all();
    drop(disk);
}

/// Waits until the `named` partitions have the ISR `expected` and all others have all three brokers.
pub(crate) fn await_isr(cluster: &TestCluster, named: &[String], expected: &[i32]) {
    eventually(&format!("an ISR of {expected:?} in {named:?}"), TIMEOUT, || {
        let response = cluster.node(2).metadata(&[TOPIC]).ok()?;
        let topic = response.topics.iter().find(|topic| topic.error_code == ErrorCode::None.code())?;
        let is_expected = topic.partitions.iter().all(|partition| {
            let mut isr = partition.isr_nodes.clone();
            isr.sort_unstable();
            let is_named = named.contains(&format!("{TOPIC}-{}", partition.partition_index));
            isr == if is_named { expected } else { &[1, 2, 3] } && isr.contains(&partition.leader_id)
        });
        (topic.partitions.len() == PARTITIONS as usize && is_expected).then_some(())
    });
}
