//! Searches the segments of a running node for records in format v0 or v1. It reads only the headers of the entries.

use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use bytes::Buf as _;
use milena_core::migrate::{Code, Report};
use milena_storage::dir::{START_OFFSETS, read_offsets};
use milena_storage::{FsDisk, PartitionKey};

/// After this many bytes of logs, only the first entry of each segment is read. This limits the load on the node's disks.
pub(super) const WALKED_BYTES_MAX: i64 = 1 << 30;
/// An entry of any format starts with its offset (8 bytes), its length (4), another field (4) and its format version (1).
const HEADER_BYTES: usize = 17;
/// The part of the header that the length includes.
const COUNTED_HEADER_BYTES: i64 = 5;

pub(super) fn check(dirs: &[PathBuf], bytes_max: i64, report: &mut Report) {
    let mut search = Search { bytes_left: bytes_max, report };
    for dir in dirs {
        let subject = format!("segments in {}", dir.display());
        let result = search.directory(dir);
        search.report.observed(&subject, result);
        if search.bytes_left < 0 {
            let remedy = "Only the start of some segments was read. This is enough unless message.format.version was lowered.";
            search.report.add(Code::NotChecked, subject, remedy);
        }
    }
}

struct Search<'a> {
    bytes_left: i64,
    report: &'a mut Report,
}

impl Search<'_> {
    fn directory(&mut self, dir: &Path) -> io::Result<()> {
        // Without the checkpoint, records below the log start are reported too.
        let starts = read_offsets(&FsDisk, dir, START_OFFSETS).ok().flatten().unwrap_or_default();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let Some(key) = entry.file_name().to_str().and_then(PartitionKey::from_dir_name) else {
                continue;
            };
            let result = self.log(&entry.path(), &key, starts.get(&key).map_or(0, |offset| offset.0));
            self.report.observed(format!("segments of topic {}", key.topic), result);
        }
        Ok(())
    }

    fn log(&mut self, dir: &Path, key: &PartitionKey, start: i64) -> io::Result<()> {
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            // The running node may delete a segment, or may have written only a part of the last entry.
            if path.extension().is_some_and(|extension| extension == "log")
                && let Err(error) = self.segment(&path, key, start)
                && ![ErrorKind::NotFound, ErrorKind::UnexpectedEof].contains(&error.kind())
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Fails with `UnexpectedEof` at the end of the file.
    fn segment(&mut self, path: &Path, key: &PartitionKey, start: i64) -> io::Result<()> {
        let (mut file, mut header) = (BufReader::new(File::open(path)?), [0_u8; HEADER_BYTES]);
        loop {
            file.read_exact(&mut header)?;
            let mut fields = header.as_slice();
            let (offset, length) = (fields.get_i64(), i64::from(fields.get_i32()));
            // A preallocated segment ends with zeros.
            if length <= COUNTED_HEADER_BYTES {
                return Ok(());
            }
            self.bytes_left -= length;
            let is_old = offset >= start && !self.report.check_format(&key.topic, key.index.0, &header);
            if is_old || self.bytes_left < 0 {
                return Ok(());
            }
            file.seek_relative(length - COUNTED_HEADER_BYTES)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_core::migrate::Target;

    use super::*;

    /// Checks a preallocated segment with one entry for each format version in `formats`.
    fn codes(formats: &[u8], start: i64, bytes_max: i64) -> Vec<Code> {
        let dir = tempfile::tempdir().unwrap();
        let mut segment: Vec<u8> = Vec::new();
        for (offset, format) in (0_i64..).zip(formats) {
            segment.extend(offset.to_be_bytes());
            segment.extend(50_i32.to_be_bytes());
            segment.extend([*format; 50]);
        }
        segment.resize(1000, 0);
        fs::create_dir(dir.path().join("t-0")).unwrap();
        fs::write(dir.path().join("t-0/00000000000000000000.log"), segment).unwrap();
        fs::write(dir.path().join("log-start-offset-checkpoint"), format!("0\n1\nt 0 {start}\n")).unwrap();
        let mut report = Report::new(Target::Milena);
        check(&[dir.path().to_owned()], bytes_max, &mut report);
        report.into_findings().iter().map(|finding| finding.code).collect()
    }

    #[test]
    fn old_entries_count_from_the_log_start() {
        assert!(codes(&[2, 2], 0, 1000).is_empty());
        assert_eq!(codes(&[2, 1, 2], 1, 1000), [Code::OldRecordFormat]);
        assert!(codes(&[2, 1, 2], 2, 1000).is_empty());
    }

    #[test]
    fn first_entry_is_read_even_after_the_limit() {
        assert_eq!(codes(&[0, 2], 0, 0), [Code::OldRecordFormat, Code::NotChecked]);
        assert_eq!(codes(&[2, 0], 0, 0), [Code::NotChecked]);
    }
}
