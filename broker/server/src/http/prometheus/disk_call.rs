//! Runs the disk calls of a scrape with a time limit, so that the metrics stay available while a directory hangs.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use crate::disk_io::DirIo;

/// Maximum time that a scrape waits for one call.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Runs `call` on a reader thread of `dir`. Returns `None` if the directory is stalled or the call takes too long. Blocks.
pub(super) fn run<T: Send + 'static>(
    dir: &Arc<DirIo>,
    call: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, result) = mpsc::sync_channel(1);
    let monitored = dir.clone();
    // The job runs although its future is dropped.
    drop(dir.read(move || sender.send(monitored.track(call)).ok()));
    result.recv_timeout(TIMEOUT).ok()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::disk_io::DirStatus;

    #[tokio::test(flavor = "multi_thread")]
    async fn scrape_continues_without_a_call_that_hangs_or_a_directory_that_is_stalled() {
        let dir = DirIo::new(Path::new("/data"));
        let (_release, released) = mpsc::sync_channel::<()>(1);
        assert_eq!(run(&dir, move || released.recv()), None);
        assert_eq!((0..30).find_map(|_| run(&dir, || 7)), Some(7));
        dir.set_status(DirStatus { is_stalled: true, ..DirStatus::default() });
        assert_eq!(run(&dir, || 7), None);
    }
}
