//! Tests of stall detection and of jobs in a stalled directory.

use super::monitor::{Detector, STALL_TICKS};
use super::*;

const STALLED: DirStatus = DirStatus { is_slow: true, is_stalled: true, is_unstable: true };

#[test]
fn age_follows_the_oldest_call_and_does_not_wrap() {
    let calls = RunningCalls::default();
    calls.track(|| {
        for tick in 0..100 {
            assert_eq!(calls.track(|| calls.tick()), tick.min(calls::SLOTS - 1));
        }
    });
    assert_eq!(calls.tick(), 0);
}

#[test]
fn calls_just_below_the_timeout_never_stall_a_directory() {
    let mut detector = Detector::default();
    assert!((0..STALL_TICKS).cycle().take(1000).all(|age| !detector.on_tick(age).is_unstable));
}

#[test]
fn backoff_doubles_with_each_stall_and_is_reset_later() {
    let mut detector = Detector::default();
    let mut stall_and_wait = |ticks| {
        assert_eq!(detector.on_tick(STALL_TICKS), STALLED);
        assert_eq!(detector.on_tick(STALL_TICKS / 2), STALLED);
        (1 + (0..ticks).filter(|_| detector.on_tick(0).is_unstable).count()) / STALL_TICKS
    };
    assert_eq!([100, 100, 10_000, 100].map(&mut stall_and_wait), [1, 2, 4, 1]);
}

#[tokio::test]
async fn job_that_was_queued_before_a_stall_fails_and_never_runs() {
    let (dir, mut queue) = (DirIo::new(Path::new("/data")), Vec::new());
    let pending: Pending<()> = dir.submit(|| unreachable!("its caller got an error"), |job| queue.push(job));
    dir.set_status(STALLED);
    assert_eq!(pending.wait().await, Err(Stalled));
    assert_eq!(dir.read(|| 1).await, Err(Stalled));
    dir.set_status(DirStatus::default());
    queue.remove(0)();
    assert_eq!((dir.read(|| 1).await, dir.stall_count()), (Ok(1), 1));
}

#[test]
fn file_belongs_to_the_innermost_directory() {
    let dirs = DiskIo::new(&["/data", "/data/metadata", "/data2", "/data"].map(PathBuf::from));
    let found =
        ["/data/a-0", "/data/metadata/a", "/data2/a-0"].map(|it| dirs.dir(Path::new(it)).path.clone());
    assert_eq!(found, ["/data", "/data/metadata", "/data2"].map(PathBuf::from));
}

#[test]
fn directory_gets_the_age_of_each_call_that_it_depends_on_and_not_their_sum() {
    let [source, target] = ["/a", "/b"].map(|path| DirIo::new(Path::new(path)));
    let tick = || [&target, &source].map(|dir| dir.with_dependencies(dir.calls.tick()));
    let call = || target.track(|| [tick(), tick(), tick()][2]);
    source.depend_on(&target, || assert_eq!([call(), call()], [[2, 2]; 2]));
    assert_eq!(call(), [2, 0]);
}
