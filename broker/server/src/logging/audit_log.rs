//! The audit log writer. It also tracks which topic uses were already logged in the current hour.
//!
//! As in the normal log, a line that cannot be written is dropped and counted.

use std::collections::{BTreeSet, HashSet};
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use bytestring::ByteString;
use milena_sync::Mutex;
use serde::Serialize;

use super::file::LogFile;
use super::output::Output;

/// Maximum number of topic uses that are tracked per hour. Further uses are counted as lost lines.
const USES_MAX: usize = 100_000;
const SECONDS_PER_HOUR: u64 = 3600;

/// A handle to the audit log. Clones share the log. The default value is a disabled log.
#[derive(Debug, Clone, Default)]
pub struct AuditLog(Option<Arc<Inner>>);

#[derive(Debug)]
struct Inner {
    output: Output,
    /// Principals that are not audited, such as `User:prober`.
    excluded: BTreeSet<String>,
    uses: Mutex<Uses>,
}

/// A principal, a topic, and Kafka's code for an operation.
type Use = (ByteString, ByteString, i8);

/// The topics that were used in the current hour.
#[derive(Debug, Default)]
struct Uses {
    hour: u64,
    seen: HashSet<Use>,
    lost: u64,
}

impl AuditLog {
    /// Opens the log at `target`, which is a file path or `stdout`. `excluded` is a semicolon-separated list of principals that
    /// are not audited.
    pub fn open(target: &str, excluded: &str) -> anyhow::Result<Self> {
        let output = match target {
            "stdout" => Output::to(std::io::stdout()),
            path => LogFile::open(Path::new(path)).and_then(Output::to),
        };
        let output = output.with_context(|| format!("open the audit log {target}"))?;
        let excluded = excluded.split(';').map(|user| user.trim().to_owned()).collect();
        Ok(Self(Some(Arc::new(Inner { output, excluded, uses: Mutex::default() }))))
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the number of lost lines.
    pub(crate) fn lost_lines(&self) -> u64 {
        self.0.as_ref().map_or(0, |log| log.output.lost() + log.uses.lock().lost)
    }

    /// Waits briefly for the buffered lines to be written.
    pub(crate) fn drain(&self) {
        if let Some(log) = &self.0 {
            log.output.drain(super::FLUSH_TIMEOUT);
        }
    }

    /// Writes a line about `principal`.
    pub(crate) fn write(&self, principal: &str, line: &impl Serialize) {
        let Some(log) = self.0.as_ref().filter(|log| !log.excluded.contains(principal)) else { return };
        if let Ok(mut bytes) = serde_json::to_vec(line) {
            bytes.push(b'\n');
            log.output.clone().write_all(&bytes).ok();
        }
    }

    /// Records a topic use. Returns true if this use has not occurred yet in the current hour.
    pub(crate) fn is_new(&self, used: Use) -> bool {
        let Some(log) = &self.0 else { return false };
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        log.uses.lock().is_new(since_1970.as_secs() / SECONDS_PER_HOUR, used)
    }
}

impl Uses {
    fn is_new(&mut self, hour: u64, used: Use) -> bool {
        if self.hour != hour {
            self.hour = hour;
            self.seen.clear();
        }
        if self.seen.len() < USES_MAX {
            return self.seen.insert(used);
        }
        self.lost += u64::from(!self.seen.contains(&used));
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn use_is_new_once_an_hour_and_uses_above_the_limit_are_counted() {
        let mut uses = Uses::default();
        let used = |number: usize| (ByteString::from("User:alice"), number.to_string().into(), 3);
        assert_eq!(
            [(7, 1), (7, 1), (7, 2), (8, 1)].map(|(hour, it)| uses.is_new(hour, used(it))),
            [true, false, true, true]
        );
        let new = (0..USES_MAX + 5).filter(|number| uses.is_new(8, used(*number))).count();
        assert_eq!((new, uses.lost), (USES_MAX - 1, 5));
    }
}
