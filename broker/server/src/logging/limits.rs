//! Limits the log output that a client or a lasting failure can cause.

use milena_protocol::Timestamp;
use milena_sync::Mutex;

use crate::runtime::clock::now;

const LINES_PER_INTERVAL_MAX: usize = 5;
const INTERVAL_MS: i64 = 10_000;
const TEXT_BYTES_MAX: usize = 1_000;

/// The start of the current interval, and the number of its lines.
#[derive(Debug, Default)]
pub(crate) struct LineLimit(Mutex<(Timestamp, usize)>);

impl LineLimit {
    /// Counts a line, and returns true if it may be written.
    pub(crate) fn allows(&self) -> bool {
        let ((start, lines), now) = (&mut *self.0.lock(), now());
        if !(0..INTERVAL_MS).contains(&now.ms_since(*start)) {
            (*start, *lines) = (now, 0);
        }
        *lines += 1;
        *lines <= LINES_PER_INTERVAL_MAX
    }
}

/// Returns the start of a text that a client has chosen.
pub(crate) fn truncated(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}
