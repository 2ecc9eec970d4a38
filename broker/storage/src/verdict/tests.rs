//! Tests the verdict for each way in which a directory can change.

use milena_protocol::Uuid;

use super::*;
use crate::checked_line;
use crate::disk::{Call, FsDisk, MemDisk, Open, Survival};

const DIR: &str = "/data";
const NO_SPACE: i32 = 28;
const RUN: BrokerRun = BrokerRun::registered(7);
const RUNNING: RunMarker = RunMarker { run: RUN, number: 1, ..RunMarker::NEW };

fn dir() -> &'static Path {
    Path::new(DIR)
}

fn put(disk: &MemDisk, name: &str, contents: &str) {
    disk.replace(&dir().join(name), contents.as_bytes(), true).unwrap();
}

/// Returns a directory with a log and without a marker.
fn mk_disk() -> MemDisk {
    let disk = MemDisk::new();
    disk.create_dir_all(&dir().join("orders-0")).unwrap();
    [META_PROPERTIES, "orders-0/00000000000000000000.log"].into_iter().for_each(|name| put(&disk, name, ""));
    disk
}

fn ended(state: RunState) -> MemDisk {
    let disk = mk_disk();
    if state == RunState::Closed {
        CleanShutdown { broker_epoch: 7 }.write(&disk, dir()).unwrap();
    }
    RunMarker { state, ..RUNNING }.write(&disk, dir()).unwrap();
    disk
}

fn read(disk: &MemDisk) -> Evidence {
    Evidence::read(disk, dir()).unwrap()
}

fn remounted(disk: &MemDisk, is_copy: bool) -> MemDisk {
    let (volume, other) = (disk.volume(dir()), disk.crash(Survival::All));
    other.mount(dir(), Some(&if is_copy { volume.copied() } else { volume }));
    other
}

#[test]
fn each_end_of_a_run_and_each_change_has_its_verdict() {
    use Verdict::{Clean, Killed, LostWrites, Restored};
    for (state, expected) in [
        (RunState::Running, [Killed, LostWrites, LostWrites, Restored]),
        (RunState::Stopped, [Clean; 4]),
        (RunState::Closed, [Clean; 4]),
    ] {
        let disk = ended(state);
        let disks = [
            disk.crash(Survival::All),
            disk.crash(Survival::None),
            remounted(&disk, false),
            remounted(&disk, true),
        ];
        let evidence = disks.each_ref().map(read);
        assert_eq!(evidence.map(|it| it.verdict().0), expected, "{state:?}");
        assert_eq!(
            evidence.map(|it| it.intact_run()),
            expected.map(|it| matches!(it, Clean | Killed).then_some(RUN))
        );
        assert_eq!(
            evidence.map(|it| it.may_be_old()),
            [false, false, state == RunState::Running, true],
            "{state:?}"
        );
        assert_eq!(evidence.map(|it| it.has_closed_all_logs()), [state == RunState::Closed; 4]);
    }
}

#[test]
fn missing_files_mean_unknown_and_not_old() {
    let (empty, after_kafka) = (MemDisk::new(), ended(RunState::Closed));
    empty.create_dir_all(dir()).unwrap();
    CleanShutdown::remove(&after_kafka, dir()).unwrap();
    let evidence = [empty, mk_disk(), after_kafka].each_ref().map(read);
    assert_eq!(evidence.map(|it| it.verdict().0), [Verdict::New, Verdict::Unknown, Verdict::Unknown]);
    assert!(evidence.iter().all(|it| !it.may_be_old() && it.intact_run().is_none()));
}

#[test]
fn earlier_marker_in_the_present_file_shows_a_copy() {
    for state in [RunState::Running, RunState::Closed] {
        let (disk, path) = (ended(RunState::Running), dir().join(file::RUN));
        let copy = disk.read(&path).unwrap();
        if state == RunState::Closed {
            CleanShutdown { broker_epoch: 7 }.write(&disk, dir()).unwrap();
        }
        RunMarker { state, ..RUNNING }.renew(&disk, dir()).unwrap();
        disk.open(&path, Open::Existing).unwrap().write_all_at(&[&copy], 0).unwrap();
        assert_eq!((read(&disk).verdict().0, read(&disk).has_closed_all_logs()), (Verdict::Restored, false));
    }
}

#[test]
fn gaps_of_an_earlier_version_outlast_its_marker() {
    for (marker, expected) in [(RunMarker::NEW, true), (RUNNING, false)] {
        let disk = mk_disk();
        marker.write(&disk, dir()).unwrap();
        RunMarker { has_old_gaps: read(&disk).has_old_gaps(), ..RUNNING }.write(&disk, dir()).unwrap();
        assert_eq!(read(&disk).has_old_gaps(), expected);
    }
}

#[test]
fn doubt_outlasts_a_clean_restart() {
    for doubt in [Doubt::None, Doubt::Unconfirmed, Doubt::LostWrites, Doubt::Copied, Doubt::Restored] {
        let disk = mk_disk();
        RunMarker { doubt, state: RunState::Stopped, ..RUNNING }.write(&disk, dir()).unwrap();
        assert_eq!((read(&disk).doubt(), read(&disk).intact_run()), (doubt, Some(RUN)));
    }
}

#[test]
fn full_disk_changes_the_contents_or_the_name_of_the_marker() {
    let next = RunMarker { run: BrokerRun { broker_epoch: 8, registers_as: Some(Uuid::max()) }, ..RUNNING };
    for (call, keeps_name) in [(Call::Rename, true), (Call::Write, false)] {
        let disk = ended(RunState::Running);
        disk.inject_error(call, Some(NO_SPACE));
        next.write(&disk, dir()).unwrap();
        assert_eq!(disk.check_exists(&dir().join(file::RUN)).is_ok(), keeps_name);
        assert_eq!(read(&disk).intact_run(), Some(next.run));
        RunMarker::revoke(&disk, dir()).unwrap();
        assert_eq!(read(&disk).verdict().0, Verdict::LostWrites);
        disk.inject_error(call, None);
        RUNNING.write(&disk, dir()).unwrap();
        assert_eq!(disk.list(dir()).unwrap().iter().filter(|it| it.name.starts_with(file::RUN)).count(), 1);
    }
}

#[test]
fn files_of_earlier_versions_keep_their_meaning_and_are_removed() {
    let marker = (".milena_run", "0 7\n".to_owned());
    let stamp = |state| (".milena_stamp", checked_line::encode(&format!("other {state}")) + state);
    let shutdown = |name| (name, r#"{"version":0,"brokerEpoch":7}"#.to_owned());
    for (files, expected) in [
        (vec![marker.clone()], Verdict::Killed),
        (vec![marker.clone(), shutdown(".milena_partial_shutdown")], Verdict::Clean),
        (vec![marker.clone(), stamp("closed"), shutdown(".kafka_cleanshutdown")], Verdict::Clean),
        (vec![marker, stamp("open"), shutdown(".kafka_cleanshutdown")], Verdict::Restored),
        (vec![stamp("open")], Verdict::Restored),
        (
            vec![(".milena_run.revoked", String::new()), (".milena_timeline", String::new())],
            Verdict::LostWrites,
        ),
    ] {
        let disk = mk_disk();
        files.iter().for_each(|(name, contents)| put(&disk, name, contents));
        assert_eq!(read(&disk).verdict().0, expected, "{files:?}");
        read(&disk).replace(&disk, dir(), RUNNING).unwrap();
        let names: Vec<_> = disk.list(dir()).unwrap().into_iter().map(|it| it.name).collect();
        assert_eq!(names, [file::RUN, META_PROPERTIES, "orders-0"]);
    }
}

#[test]
fn segment_of_another_program_shows_a_copy_but_a_rounded_time_does_not() {
    let root = tempfile::tempdir().unwrap();
    let (dir, path) = (root.path(), root.path().join("topic-0/0.log"));
    FsDisk.create_dir_all(path.parent().unwrap()).unwrap();
    RUNNING.write(&FsDisk, dir).unwrap();
    let created = |path: &Path| FsDisk.file_times(path).and_then(|it| it.created);
    let marked = created(&dir.join(file::RUN)).expect("the file system has creation times");
    while created(&path) <= Some(marked) {
        FsDisk.replace(&path, b"", false).unwrap();
    }
    let segment = FsDisk.open(&path, Open::Existing).unwrap();
    let written = segment.modified().unwrap().unwrap();
    for (earlier_ms, expected) in [(0, Verdict::Killed), (3_600_000, Verdict::Restored)] {
        segment.set_modified(written.plus_ms(-earlier_ms)).unwrap();
        assert_eq!(Evidence::read(&FsDisk, dir).unwrap().verdict().0, expected);
    }
}
