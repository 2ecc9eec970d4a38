//! The run marker on a real copy-on-write file system.

use std::fs::File;
use std::io::{self, Read as _};

use milena_storage::{BrokerRun, Disk as _, Evidence, FsDisk, RunMarker};

use crate::volume::{self, Volume};

fn run(broker_epoch: i64) -> RunMarker {
    RunMarker { run: BrokerRun::registered(broker_epoch), number: 1, ..RunMarker::NEW }
}

fn intact_epoch(dir: &std::path::Path) -> Option<i64> {
    Evidence::read(&FsDisk, dir).unwrap().intact_run().map(|it| it.broker_epoch)
}

#[test]
fn run_marker_is_invalid_in_a_snapshot_of_the_device() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("data");
    let _volume = Volume::mount_btrfs(&dir);
    run(7).write(&FsDisk, &dir).unwrap();
    volume::snapshot(&dir);
    assert_eq!(intact_epoch(&dir), Some(7));
    volume::roll_back(&dir);
    assert_eq!(intact_epoch(&dir), None);
}

#[test]
fn run_marker_is_updated_without_free_space() {
    const FILL_BYTES_MAX: u64 = 128 << 20;
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("data");
    let _volume = Volume::mount_btrfs(&dir);
    run(7).write(&FsDisk, &dir).unwrap();
    let mut filler = File::create(dir.join("filler")).unwrap();
    // A sync can release reserved space, so one fill may not be enough.
    let was_renamed = (8..20).any(|epoch| {
        FsDisk.sync_all(&dir).unwrap();
        let error = io::copy(&mut io::repeat(1).take(FILL_BYTES_MAX), &mut filler).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        while io::Write::write_all(&mut filler, &[1; 512]).is_ok() {}
        run(epoch).write(&FsDisk, &dir).unwrap();
        assert_eq!(intact_epoch(&dir), Some(epoch));
        !dir.join(".milena_run").exists()
    });
    assert!(was_renamed, "every overwrite found space");
}
