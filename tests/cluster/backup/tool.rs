//! Runs `milena backup`. The module `s3` deletes a timeline, because that is possible only after a minute.

use std::fs;

use super::fixture::{assert_tool_fails, backup_tool, damage, directory, parse_time_ms, start};
use crate::mirror::data::trim;
use crate::tiered::fixture::recent;
use crate::tiered::{PARTITION, TOPIC};

#[test]
fn backup_is_listed_described_and_verified_without_a_broker() {
    let storage = directory();
    assert!(backup_tool(&storage, &["list"]).unwrap().is_empty());
    assert_tool_fails(&storage, &["verify"], "has no backup");

    let mut tiered = start(storage, 1, &[]);
    let chunks = tiered.await_chunks(tiered.create_offloaded(TOPIC, 30), &[0, 10, 20]);
    let earlier = tiered.await_backup();
    tiered.append(PARTITION, 30..40, recent);
    trim(&tiered.cluster, TOPIC, 5);
    tiered.await_backup();
    let timeline = tiered.timeline();
    assert_tool_fails(&tiered.storage, &["delete", "--yes", "--timeline", &timeline], "is live");
    tiered.lose_disks();

    let storage = &tiered.storage;
    let listed = backup_tool(storage, &["list"]).unwrap();
    assert!(listed.len() == 1 && listed[0]["timeline"] == timeline, "{listed:?}");
    let (from, until) = (&listed[0]["from"], &listed[0]["until"]);
    assert!(parse_time_ms(from).unwrap() < parse_time_ms(until).unwrap(), "{listed:?}");
    backup_tool(storage, &["verify", "--time", from.as_str().unwrap()]).unwrap();
    for (time, offsets) in [(earlier.as_str(), [0_i64, 30]), (until.as_str().unwrap(), [5, 40])] {
        let rows = backup_tool(storage, &["describe", "--timeline", &timeline, "--time", time]).unwrap();
        let row = rows.iter().find(|row| row["topic"] == TOPIC).unwrap();
        assert_eq!(["start", "end"].map(|column| row[column].as_i64().unwrap()), offsets);
    }
    assert_eq!(backup_tool(storage, &["verify"]).unwrap()[0]["batches"].as_i64(), Some(4));

    // This byte is in the base offset, which the CRC of a batch does not cover.
    assert_tool_fails(storage, &["verify"], damage(&chunks[1].1, |_| 7));
    fs::remove_file(&chunks[1].1).unwrap();
    assert_tool_fails(storage, &["verify"], "damaged");

    let root = chunks[1].1.ancestors().find(|path| path.ends_with(&timeline)).unwrap();
    fs::remove_file(root.join("start")).unwrap();
    assert_tool_fails(storage, &["list"], "start: the object is missing");
}
