//! Random damage to the files of running leaders, with the Java consumer and librdkafka. `--no-capture` shows the longest read.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use milena_tests::random::Random;
use milena_tests::{TestCluster, eventually, java};

use crate::TIMEOUT;
use crate::mirror::data::create_topic;
use crate::recovery::await_output;

mod full_disk;

const TOPICS: [&str; 5] = ["t0", "t1", "t2", "t3", "t4"];
const ROUNDS: u64 = 20;
const RECORDS: usize = 3_500;
const BLOCK: u64 = 4096;

#[test]
fn consumers_get_all_records_and_no_error_after_each_of_100_damages() {
    let cluster = TestCluster::start(
        3,
        &[
            ("default.replication.factor", "3"),
            ("log.retention.ms", "-1"),
            ("group.initial.rebalance.delay.ms", "0"),
        ],
    )
    .unwrap();
    let (mut expected, mut longest) = (Vec::new(), Duration::ZERO);
    for topic in TOPICS {
        create_topic(&cluster, topic, &[("segment.bytes", "1048576")]);
        let values: Vec<_> = (0..RECORDS).map(|it| format!("{topic} {it:01000}")).collect();
        values.chunks(10).for_each(|batch| _ = cluster.append((topic, 0), batch));
        expected.extend(values);
    }
    for round in 0..ROUNDS {
        await_output(cluster.node(1), r#"milena check -b "$server""#, |_| Some(()));
        let mut random = Random::new(1, round);
        for topic in TOPICS {
            let leader = eventually("a leader", TIMEOUT, || cluster.leader((topic, 0)));
            damage(&leader.dir().join(format!("data/{topic}-0")), &mut random);
        }
        // The first client meets the damage.
        for uses_java in [round % 2 == 0, round % 2 == 1] {
            let begun = Instant::now();
            let output = consume(&cluster.bootstrap(), uses_java);
            longest = longest.max(begun.elapsed());
            let mut lines: Vec<_> =
                output.lines().filter(|it| TOPICS.iter().any(|topic| it.starts_with(topic))).collect();
            lines.sort_by_key(|it| &it[..2]);
            assert!(lines == expected, "round {round}, Java: {uses_java}, {} records", lines.len());
        }
    }
    eprintln!("the longest read of all topics took {longest:?}");
}

#[test]
fn bad_block_in_a_log_of_2_gb_is_repaired_by_rewriting_one_segment() {
    let mut cluster =
        TestCluster::start(2, &[("default.replication.factor", "2"), ("log.retention.ms", "-1")]).unwrap();
    create_topic(&cluster, TOPICS[0], &[("segment.bytes", "268435456")]);
    let values = ["x".repeat(1_000_000)];
    (0..2_000).for_each(|_| _ = cluster.append((TOPICS[0], 0), &values));
    cluster.stop_all();
    let dir = cluster.node(1).dir().join("data/t0-0");
    let inodes = || -> BTreeSet<_> {
        let paths = fs::read_dir(&dir).unwrap().map(|it| it.unwrap().path());
        paths
            .filter(|it| it.extension().is_some_and(|it| it == "log"))
            .map(|it| (it.clone(), it.metadata().unwrap().ino()))
            .collect()
    };
    let before = inodes();
    let damaged = before.iter().nth(3).unwrap();
    let intact = fs::read(&damaged.0).unwrap();
    File::options()
        .write(true)
        .open(&damaged.0)
        .unwrap()
        .write_all_at(&[0; BLOCK as usize], 1_000 * BLOCK)
        .unwrap();
    cluster.start_all().unwrap();
    await_output(cluster.node(1), r#"milena check -b "$server" --broker 1"#, |_| Some(()));
    assert_eq!(Vec::from_iter(before.difference(&inodes())), [damaged]);
    assert!(fs::read(&damaged.0).unwrap() == intact);
}

/// Both programs end at the first error that their library returns.
fn consume(bootstrap: &str, uses_java: bool) -> String {
    if uses_java {
        let count = (TOPICS.len() * RECORDS).to_string();
        let arguments = [
            "--bootstrap-server",
            bootstrap,
            "--include",
            "t.",
            "--from-beginning",
            "--max-messages",
            &count,
            "--timeout-ms",
            "90000",
        ];
        return java::tool("org.apache.kafka.tools.consumer.ConsoleConsumer", &arguments).unwrap();
    }
    let read = |topic| {
        let mut kcat = Command::new("timeout");
        kcat.args([
            "90",
            "kcat",
            "-C",
            "-q",
            "-X",
            "check.crcs=true",
            "-b",
            bootstrap,
            "-t",
            topic,
            "-c",
            &RECORDS.to_string(),
        ]);
        java::run(kcat, "").unwrap()
    };
    TOPICS.map(read).concat()
}

/// Damages one file, and removes it from the page cache.
fn damage(dir: &Path, random: &mut Random) {
    let extension = random.choose(&["log", "log", "log", "log", "index", "timeindex"]);
    let paths: BTreeSet<_> = fs::read_dir(dir).unwrap().map(|it| it.unwrap().path()).collect();
    let paths: Vec<_> = paths
        .iter()
        .filter(|it| it.extension().is_some_and(|it| it == extension) && it.metadata().unwrap().len() > 0)
        .collect();
    let path = random.choose(&paths);
    let (bytes, file) = (fs::read(path).unwrap(), File::options().write(true).open(path).unwrap());
    let (position, kind) = (random.below(bytes.len()) as u64, random.below(6));
    let (block, first) = (position - position % BLOCK, &bytes[..bytes.len().min(BLOCK as usize)]);
    eprintln!("damage {kind} at byte {position} of {}", path.display());
    match kind {
        0 => file.write_all_at(&[!bytes[position as usize]], position),
        1 => file.write_all_at(&vec![0; first.len()], block),
        2 => file.write_all_at(first, block),
        3 => file.set_len(position),
        4 => file.write_all_at(first, bytes.len() as u64),
        _ => fs::remove_file(path),
    }
    .and_then(|()| file.sync_all())
    .unwrap();
    assert!(
        Command::new("dd")
            .args(["iflag=nocache", "count=0", "status=none"])
            .stdin(file)
            .status()
            .unwrap()
            .success()
    );
}
