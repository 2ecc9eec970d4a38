//! Fills ext4 to its last block at random moments of a load, and restarts the broker on it.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use milena_tests::disk::LoopDisk;
use milena_tests::random::Random;
use milena_tests::{Flavor, Role, TestCluster, eventually};

use super::{ROUNDS, TOPICS};
use crate::TIMEOUT;
use crate::mirror::data::{create_topic, read};
use crate::recovery::await_output;

#[test]
fn all_logs_open_and_a_lower_retention_frees_space() {
    let dir = tempfile::tempdir().unwrap();
    let _disk = LoopDisk::mount(dir.path(), 128 << 20);
    let (data, filler) = (dir.path().join("data"), dir.path().join("filler"));
    let settings = [
        ("log.dirs", data.to_str().unwrap()),
        ("log.retention.ms", "-1"),
        ("log.retention.check.interval.ms", "100"),
        ("log.segment.delete.delay.ms", "0"),
        ("log.initial.task.delay.ms", "0"),
    ];
    let mut cluster = TestCluster::prepare(&[(Role::Combined, Flavor::Milena)], &settings).unwrap();
    cluster.start_all().unwrap();
    TOPICS.iter().for_each(|topic| create_topic(&cluster, topic, &[("segment.bytes", "1048576")]));
    let value = ["x".repeat(30_000)];
    for round in 0..ROUNDS {
        TOPICS.iter().for_each(|topic| _ = cluster.append((topic, 0), &value));
        let (count, node) = (AtomicUsize::new(TOPICS.len()), cluster.node(1));
        let fills_at = TOPICS.len() + Random::new(1, round).below(400);
        thread::scope(|scope| {
            scope.spawn(|| {
                let appended =
                    TOPICS.iter().cycle().map_while(|topic| node.append((topic, 0), &value).unwrap().ok());
                appended.for_each(|_| _ = count.fetch_add(1, Ordering::Relaxed));
            });
            eventually("records", TIMEOUT, || (count.load(Ordering::Relaxed) >= fills_at).then_some(()));
            fill(&filler);
        });
        if round % 2 == 0 {
            cluster.kill_all()
        } else {
            cluster.stop_all()
        }
        fill(&filler);
        cluster.start_all().unwrap();
        let stored = || TOPICS.iter().map(|topic| read(&cluster, (topic, 0)).len()).sum::<usize>();
        assert_eq!(stored(), count.into_inner(), "round {round}");
        set_retention(&cluster, 1);
        eventually("deleted segments", TIMEOUT, || (stored() == 0).then_some(()));
        set_retention(&cluster, -1);
        fs::remove_file(&filler).unwrap();
    }
}

fn fill(path: &Path) {
    let mut file = File::options().create(true).append(true).open(path).unwrap();
    for bytes in [vec![1; 1 << 20], vec![1; 1 << 10]] {
        let error = std::iter::repeat_with(|| file.write_all(&bytes)).find_map(Result::err).unwrap();
        assert_eq!(error.kind(), ErrorKind::StorageFull);
        file.sync_all().unwrap();
    }
}

fn set_retention(cluster: &TestCluster, ms: i64) {
    let alter =
        r#"kafka-configs --bootstrap-server "$server" --alter --entity-type brokers --entity-default"#;
    await_output(cluster.node(1), &format!("{alter} --add-config log.retention.ms={ms}"), |_| Some(()));
}
