//! Compares the decoders and index dumps of `kafka-dump-log` with Kafka's, and gives it damaged indexes.

use std::fs;
use std::path::Path;

use milena_tests::{Flavor, TestBroker, java};

use super::Shell;

const LOGS: [&str; 2] = [".log", ".checkpoint"];
const SEGMENT: &str = "00000000000000000000";

/// Returns a stopped broker with records in each internal log, and with entries in the indexes of `t-0`.
fn stopped_broker(shell: &Shell) -> TestBroker {
    let settings = [
        "offsets.topic.num.partitions",
        "transaction.state.log.num.partitions",
        "share.coordinator.state.topic.num.partitions",
        "log.index.interval.bytes",
    ];
    let mut broker = TestBroker::start_with(Flavor::Milena, &settings.map(|key| (key, "1"))).unwrap();
    for line in [
        "kafka-topics {b} --create --topic t --config retention.ms=-1",
        r#"produce t {b} --json << {"value":"a","timestamp":10}"#,
        r#"produce t {b} --json << {"value":"b","timestamp":20}"#,
        r#"produce t {b} --json << {"value":"c","timestamp":30}"#,
        "kafka-configs {b} --alter --entity-type users --entity-name a --add-config producer_byte_rate=20000000",
        "kafka-configs {b} --alter --entity-type users --entity-name a --add-config SCRAM-SHA-256=[password=b]",
        "kafka-console-consumer {b} --topic t --group g --from-beginning --max-messages 3",
        "kafka-consumer-groups {b} --delete --group g",
        "kafka-share-groups {b} --reset-offsets --group s --topic t --to-earliest --execute",
        "kafka-transactions {b} forceTerminateTransaction --transactionalId x",
    ] {
        shell.check(&line.replace("{b}", &format!("--bootstrap-server {}", broker.bootstrap())), 0, "");
    }
    broker.stop();
    broker
}

#[test]
fn internal_logs_and_indexes_are_printed_as_in_kafka() {
    let shell = Shell::new();
    let broker = stopped_broker(&shell);
    for (partition, option, extensions, part) in [
        ("__cluster_metadata-0", "--cluster-metadata-decoder", LOGS, "TOPIC_RECORD"),
        ("__consumer_offsets-0", "--offsets-decoder", LOGS, "assignedPartitions"),
        ("__transaction_state-0", "--transaction-log-decoder", LOGS, "transactionalId"),
        ("__share_group_state-0", "--share-group-state-decoder", LOGS, "startOffset"),
        ("t-0", "--deep-iteration", [".index", ".timeindex"], "timestamp: 30 offset: 2"),
    ] {
        let files = fs::read_dir(broker.data().join(partition))
            .unwrap()
            .map(|file| file.unwrap().path().display().to_string());
        let files =
            Vec::from_iter(files.filter(|file| extensions.iter().any(|end| file.ends_with(end)))).join(",");
        let ours = shell.run(&format!("kafka-dump-log {option} --files {files}"));
        assert!(ours.out.contains(part) && ours.err.is_empty(), "{ours:?}");
        let theirs = java::java()
            .args(["org.apache.kafka.tools.DumpLogSegments", option, "--files", &files])
            .output()
            .unwrap();
        assert_eq!(ours.out, String::from_utf8_lossy(&theirs.stdout));
    }
}

#[test]
fn damaged_indexes_and_records_are_reported() {
    let shell = Shell::new();
    let broker = stopped_broker(&shell);
    let log = broker.data().join(format!("t-0/{SEGMENT}.log"));
    let line = |option: &str, file: &Path| format!("kafka-dump-log --{option} --files {}", file.display());
    for (extension, entry_bytes, mismatch) in
        [("index", 8, "Mismatches in"), ("timeindex", 12, "timestamp mismatch")]
    {
        let file = log.with_extension(extension);
        let intact = fs::read(&file).unwrap();
        let mut changed = intact.clone();
        // This is the last byte of the first position or timestamp.
        changed[7] += 1;
        for (bytes, option, code, note) in [
            (intact[..intact.len() - 1].to_vec(), "index-sanity-check", 1, "not a multiple"),
            (
                [&intact[entry_bytes..], &intact[..entry_bytes]].concat(),
                "index-sanity-check",
                1,
                "out of order",
            ),
            (changed, "verify-index-only", 1, mismatch),
            (vec![0xff; 24], "verify-index-only", 1, "is corrupt"),
            ([intact.clone(), vec![0; 24]].concat(), "index-sanity-check", 0, ""),
        ] {
            fs::write(&file, bytes).unwrap();
            shell.check(&line(option, &file), code, note);
        }
    }
    for decoder in ["cluster-metadata-decoder", "offsets-decoder"] {
        assert_eq!(shell.check(&line(decoder, &log), 1, "").matches("skipping").count(), 3);
    }
    fs::remove_file(&log).unwrap();
    shell.check(&line("verify-index-only", &log.with_extension("index")), 1, "cannot verify");
}
