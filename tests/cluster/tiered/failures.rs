//! Lost local files, a wrong bucket and damaged chunks never discard records and never fail a producer.

use std::fs;

use milena_protocol::ErrorCode;
use milena_storage::dir::START_OFFSETS;
use milena_tests::{ObjectStorage, eventually};

use super::fixture::{RETENTION_MS, TIERED, Tiered, has_records, old, recent};
use super::{PARTITION, TOPIC};
use crate::TIMEOUT;
use crate::mirror::data::trim;

#[test]
fn log_start_is_recovered_without_its_files() {
    let mut tiered = Tiered::start(1, &[]);
    let id = tiered.create_offloaded(TOPIC, 30);
    trim(&tiered.cluster, TOPIC, 10);
    tiered.await_chunks(id, &[10, 20]);
    tiered.cluster.stop(1);
    let data = tiered.cluster.node(1).dir().join("data");
    let (checkpoint, start_file) = (data.join(START_OFFSETS), data.join(format!("{TOPIC}-0/.milena_remote")));
    fs::remove_file(&start_file).unwrap();
    if checkpoint.exists() {
        fs::remove_file(checkpoint).unwrap();
    }
    tiered.restart(1);
    tiered.append(PARTITION, 30..40, old);
    tiered.await_remote(PARTITION, 10..40);
    tiered.assert_reads(PARTITION, 10..40);
    assert!(start_file.exists());
}

#[test]
fn removed_or_wrong_url_is_an_error_and_a_moved_bucket_works() {
    let mut tiered = Tiered::start(1, &[]);
    let id = tiered.create_offloaded(TOPIC, 20);
    tiered.cluster.stop(1);
    let earlier_lines = tiered.cluster.node(1).lines().len();
    let properties = tiered.cluster.node(1).dir().join("server.properties");
    let text = fs::read_to_string(&properties).unwrap();
    let untiered = text.replace("\nobject.storage.", "\n#").replace("\nremote.log.", "\n#");
    fs::write(properties, untiered).unwrap();
    tiered.cluster.launch(1).unwrap();
    eventually("an exit that names the key", TIMEOUT, || {
        let output = tiered.cluster.node(1).lines()[earlier_lines..].join("\n");
        (tiered.cluster.has_ended(1) && output.contains("remote.log.storage.system.enable")).then_some(())
    });

    let original = std::mem::replace(&mut tiered.storage, ObjectStorage::directory().unwrap());
    tiered.restart(1);
    tiered.append(PARTITION, 20..40, old);
    await_failed_check(&tiered);
    let remote = tiered.fetch(0..1, 0).remove(0);
    let is_retriable =
        matches!(ErrorCode::from(remote.error_code), ErrorCode::None | ErrorCode::KafkaStorageError);
    assert!(is_retriable && !has_records(&remote), "{remote:?}");
    assert!(has_records(&tiered.fetch(0..1, 20)[0]));
    tiered.await_remote(PARTITION, 0..20);
    assert!(tiered.storage.chunks(id).unwrap().is_empty());

    for timeline in fs::read_dir(original.path()).unwrap().map(Result::unwrap) {
        fs::rename(timeline.path(), tiered.storage.path().join(timeline.file_name())).unwrap();
    }
    tiered.await_remote(PARTITION, 0..40);
    tiered.assert_reads(PARTITION, 0..40);
}

#[test]
fn retention_by_time_needs_no_bucket_after_a_restart_and_keeps_later_remote_records() {
    let mut tiered = Tiered::start(1, &[]);
    tiered.create_offloaded(TOPIC, 20);
    tiered.create_with("later", 1, &[TIERED[0], ("local.retention.ms", "1")]);
    tiered.append(("later", 0), 0..20, recent);
    tiered.await_remote(("later", 0), 0..20);
    tiered.cluster.stop(1);
    tiered.storage = ObjectStorage::directory().unwrap();
    tiered.restart(1);
    for topic in ["later", TOPIC] {
        tiered.append((topic, 0), 20..40, old);
        tiered.alter(topic, &[("retention.ms", RETENTION_MS)]);
    }
    tiered.await_remote(PARTITION, 40..40);
    tiered.await_remote(("later", 0), 0..20);
}

#[test]
fn damaged_or_missing_chunk_fails_only_its_reads_until_it_is_restored() {
    let tiered = Tiered::start(1, &[]);
    let id = tiered.create_offloaded(TOPIC, 30);
    let chunks = tiered.await_chunks(id, &[0, 10, 20]);
    let paths = [&chunks[0].1, &chunks[1].1];
    let originals = paths.map(|path| fs::read(path).unwrap());
    let mut damaged = originals[0].clone();
    // This byte is in the base offset, which the CRC of a batch does not cover.
    damaged[7] ^= 1;
    fs::write(paths[0], damaged).unwrap();
    fs::remove_file(paths[1]).unwrap();
    for offset in [0, 10] {
        let code = eventually("a failed fetch", TIMEOUT, || {
            let data = tiered.fetch(0..1, offset).remove(0);
            assert!(!has_records(&data), "{data:?}");
            (data.error_code != 0).then_some(data.error_code)
        });
        assert_eq!(ErrorCode::from(code), ErrorCode::KafkaStorageError, "from {offset}");
    }
    await_failed_check(&tiered);
    eventually("the intact chunk", TIMEOUT, || has_records(&tiered.fetch(0..1, 20)[0]).then_some(()));
    tiered.append(PARTITION, 30..40, old);

    paths.into_iter().zip(originals).for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    tiered.assert_reads(PARTITION, 0..40);
}

fn await_failed_check(tiered: &Tiered) {
    eventually("a failed check in the metrics", TIMEOUT, || {
        let page = tiered.cluster.node(1).page("/metrics").ok()?.1;
        let series = "milena_object_storage_errors_total{operation=\"check\"} ";
        page.lines().filter_map(|line| line.strip_prefix(series)).any(|count| count != "0").then_some(())
    });
}
