//! Crashes the disk at every single write while a topic is written, compacted, deleted and recreated.

use std::collections::BTreeSet;

use milena_protocol::messages::metadata_records::ConfigRecord;
use milena_protocol::records::batches;
use milena_storage::disk::crash_everywhere;

use super::*;
use crate::runtime::clock::CLOCK_OFFSET_MS;

const KEYS: i64 = 3;

pub(super) fn mk_compacted_image(topic_id: u128) -> MetadataImage {
    let configs = [
        ("cleanup.policy", "compact"),
        ("internal.segment.bytes", "250"),
        ("min.cleanable.dirty.ratio", "0.01"),
        ("file.delete.delay.ms", "0"),
    ];
    configured(mk_image(topic_id), &configs)
}

pub(super) fn configured(mut image: MetadataImage, configs: &[(&str, &str)]) -> MetadataImage {
    for (offset, &(name, value)) in (2..).zip(configs) {
        let record = ConfigRecord {
            resource_type: 2,
            resource_name: TOPIC.into(),
            name: name.into(),
            value: Some(value.into()),
        };
        image.replay(Offset(offset), &record.into()).unwrap();
    }
    image
}

/// The durability guarantees in effect when the disk stopped.
struct Guarantees {
    /// The topic of the committed metadata, 1 or 2.
    topic: u128,
    acknowledged: i64,
    flushed: i64,
}

/// Appends one record of `topic`. Its value contains its offset, and its key is one of three.
pub(super) fn append(partition: &Arc<Partition>, topic: u128) -> Result<Offset, ErrorCode> {
    let (key, value) =
        (partition.log_end_offset().0 % KEYS, format!("{topic}/{}", partition.log_end_offset()));
    let mut builder = BatchBuilder::default();
    let timestamp = Timestamp(1_700_000_000_000);
    let (key, value) = (key.to_be_bytes(), Some(value.as_bytes()));
    builder.push(NewRecord { timestamp, key: Some(&key), value, headers: &[] });
    let options = ProduceOptions { acks_all: true, zstd_allowed: true, transaction: UNCHECKED };
    let appended =
        partition.produce(builder.build().into_bytes(), options).map_err(|rejection| rejection.code)?;
    Ok(appended.base_offset)
}

/// Runs the workload until the disk fails.
async fn run_workload(disk: &MemDisk, guarantees: &mut Guarantees) -> anyhow::Result<()> {
    let (first, second) = (mk_compacted_image(1), mk_compacted_image(2));
    let partitions = try_open(disk, &first).await?;
    let partition = partitions.by_name(TOPIC, PartitionIndex(0)).map_err(|code| anyhow::anyhow!("{code}"))?;
    for round in 0..2 {
        for _ in 0..7 + round {
            let offset = append(&partition, 1).map_err(|code| anyhow::anyhow!("{code}"))?;
            guarantees.acknowledged = offset.0 + 1;
        }
        partition.flush_if_old()?;
        guarantees.flushed = partition.recovery_point().0;
        partitions.compact_dirtiest(1, &Default::default());
        guarantees.flushed = guarantees.flushed.max(partition.recovery_point().0);
        partitions.write_high_watermarks()?;
    }
    // The metadata is committed on other nodes, so it survives the crash.
    *guarantees = Guarantees { topic: 2, acknowledged: 0, flushed: 0 };
    partitions.apply(&second);
    let partition = partitions.by_name(TOPIC, PartitionIndex(0)).map_err(|code| anyhow::anyhow!("{code}"))?;
    for _ in 0..4 {
        let offset = append(&partition, 2).map_err(|code| anyhow::anyhow!("{code}"))?;
        guarantees.acknowledged = offset.0 + 1;
    }
    partitions.sweep_logs();
    partitions.close(1).await?;
    guarantees.flushed = guarantees.acknowledged;
    Ok(())
}

pub(super) fn values(partition: &Partition) -> BTreeSet<String> {
    let (mut found, mut next) = (BTreeSet::new(), partition.log_start_offset());
    loop {
        let request = ReadRequest::new(next, 1 << 20);
        let bytes = partition.read(&request).unwrap().records.into_bytes().unwrap();
        let Some(last) = batches(bytes.clone()).last() else { return found };
        next = last.unwrap().header().next_offset();
        for record in batches(bytes).flat_map(|batch| batch.unwrap().records().unwrap()) {
            let record = record.unwrap();
            let value = String::from_utf8(record.value.unwrap().to_vec()).unwrap();
            assert_eq!(
                value.split_once('/').unwrap().1,
                record.offset.to_string(),
                "the value matches its offset"
            );
            found.insert(value);
        }
    }
}

#[test]
fn crash_at_any_write_keeps_guaranteed_records_and_does_not_mix_topics() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let scenario = |disk: &MemDisk| {
        let mut guarantees = Guarantees { topic: 1, acknowledged: 0, flushed: 0 };
        let _ = runtime.block_on(run_workload(disk, &mut guarantees));
        guarantees
    };
    let crashes = crash_everywhere(MemDisk::new, scenario, |crash, guarantees| {
        let topic = guarantees.topic;
        let partitions = runtime.block_on(open(&crash.disk, &mk_compacted_image(topic)));
        let found = values(&only_partition(&partitions));
        let context = || format!("step {} {:?} topic {topic}: {found:?}", crash.step, crash.survival);
        let end = if crash.is_process_crash() { guarantees.acknowledged } else { guarantees.flushed };
        // Each key must have its last record, or a later record that was being written.
        for offset in end - KEYS.min(end)..end {
            let later =
                (offset..20).step_by(KEYS as usize).any(|at| found.contains(&format!("{topic}/{at}")));
            assert!(later, "{}: offset {offset} of {end}", context());
        }
        let prefix = format!("{topic}/");
        assert!(found.iter().all(|value| value.starts_with(&prefix)), "{}", context());
        append(&only_partition(&partitions), topic).unwrap();
        CLOCK_OFFSET_MS.set(60_000);
        partitions.sweep_logs();
        CLOCK_OFFSET_MS.set(0);
        let names = crash.disk.list(Path::new("/memory/data")).unwrap();
        assert!(!names.iter().any(|entry| entry.name.ends_with("-delete")), "{names:?}");
    });
    assert!(crashes > 500, "{crashes}");
}

#[tokio::test]
async fn recovery_ignores_a_batch_epoch_that_the_partition_has_not_reached() {
    let (disk, image) = (MemDisk::new(), mk_image(1));
    let partitions = open(&disk, &image).await;
    for _ in 0..2 {
        append(&only_partition(&partitions), 1).unwrap();
    }
    let before = only_partition(&partitions).position();
    let (disk, path) = (disk.crash(Survival::All), format!("/memory/data/{TOPIC}-0/{:020}.log", 0));
    let file = disk.open(path.as_ref(), milena_storage::Open::Existing).unwrap();
    // No CRC covers the epoch, which ends at byte 15 of a batch.
    file.write_all_at(&[&[67]], file.len().unwrap() / 2 + 15).unwrap();
    assert_eq!(only_partition(&open(&disk, &image).await).position(), before);
}

#[test]
fn reader_sees_no_remote_part_while_a_log_is_emptied() {
    let (config, options) = (milena_storage::LogConfig::default(), milena_storage::LogOpenOptions::default());
    let log = milena_storage::Log::open(
        super::disk::hooked(&MemDisk::new()),
        "/data/a-0".as_ref(),
        config,
        options,
    );
    let log = Arc::new(log.unwrap());
    for offset in [Offset(10), Offset(5)] {
        let reader = log.clone();
        let read = move |_| {
            assert_eq!(reader.start_offset(), reader.local_start_offset());
            Ok(())
        };
        super::disk::with_hook(read, || log.truncate_fully(offset).unwrap());
        assert_eq!((log.start_offset(), log.end_offset()), (offset, offset));
    }
}
