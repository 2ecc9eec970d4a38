//! Tests that rare removals of files leave all other files unchanged.

use super::*;
use crate::disk::FileDamage;
use crate::log::clean::swap::recover_leftovers;
use crate::log::open::REBUILD_MARKER;

/// Returns the name and the contents of each file of the log.
fn files(disk: &MemDisk) -> BTreeMap<String, Vec<u8>> {
    let dir = Path::new(LOG_DIR);
    let read = |name: String| (name.clone(), disk.read(&dir.join(name)).unwrap().to_vec());
    disk.list(dir).unwrap().into_iter().map(|entry| read(entry.name)).collect()
}

fn first_segment_file(extension: &str) -> String {
    format!("{:020}.{extension}", 0)
}

#[test]
fn index_of_an_incomplete_swap_is_removed_and_the_old_index_stays() {
    let (disk, dir) = (MemDisk::new(), Path::new(LOG_DIR));
    mk_filled(&disk, 50).close().unwrap();
    let before = files(&disk);
    disk.replace(&dir.join(first_segment_file("index.swap")), &[7; 8], true).unwrap();
    assert!(recover_leftovers(&disk, dir, &disk.list(dir).unwrap()).unwrap());
    assert_eq!(files(&disk), before);
}

#[test]
fn files_above_the_limit_of_pending_deletes_are_removed_immediately() {
    let disk = MemDisk::new();
    let log = mk_filled(&disk, 50);
    let mut expected = files(&disk);
    log.pending_deletes.lock().resize(9_999, Default::default());
    log.schedule_deletion(&log.segments.load()[..1]).unwrap();
    let [records, ..] =
        ["log", "index", "timeindex"].map(|it| expected.remove(&first_segment_file(it)).unwrap());
    expected.insert(first_segment_file("log.deleted"), records);
    assert_eq!(files(&disk), expected);
    assert_eq!(log.pending_deletes.lock().len(), 10_000);
}

#[test]
fn aborted_index_is_removed_and_marked_for_a_rebuild_only_if_it_stays_unreadable() {
    const SIZE_BYTES: usize = 3 << 19;
    let (disk, path) = (MemDisk::new(), Path::new(LOG_DIR).join(first_segment_file("txnindex")));
    mk_filled(&disk, 50).close().unwrap();
    let mut expected = files(&disk);
    disk.replace(&path, &vec![7; SIZE_BYTES], true).unwrap();
    let source = std::io::Error::from_raw_os_error(INPUT_OUTPUT_ERROR);
    let error = StorageError::Io { action: "read", path: path.clone(), source };
    set_aside_unreadable(&disk, &error, true, Timestamp(START)).unwrap();
    assert_eq!(disk.read(&path).unwrap().len(), SIZE_BYTES, "the second read succeeded");
    assert!(!files(&disk).contains_key(REBUILD_MARKER));

    assert!(disk.damage(&path, FileDamage::Unreadable, SIZE_BYTES - 1));
    set_aside_unreadable(&disk, &error, true, Timestamp(START)).unwrap();
    expected.insert(REBUILD_MARKER.to_owned(), Vec::new());
    assert_eq!(files(&disk), expected);
}
