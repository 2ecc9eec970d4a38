//! Prints offset indexes and time indexes, and compares their entries with the segment.
//!
//! As in Kafka, a failed sanity check ends the tool, and a mismatch is reported on standard error. Unlike in Kafka, a mismatch
//! fails the tool too, the sanity check covers the order of all entries, and preallocated space at the end is not an error.

use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Buf as _;
use milena_protocol::records::{BATCH_HEADER_BYTES, BatchHeader};

use super::base_offset;
use crate::Out;
use crate::failure::Failure;
use crate::options::Options;

#[derive(Debug, Clone, Copy)]
struct Entry {
    /// The last offset of a batch.
    offset: i64,
    /// The position of that batch, or its largest timestamp in a time index.
    value: i64,
}

pub(super) fn dump(path: &Path, options: &Options, out: &mut Out) -> Result<(), Failure> {
    let name = path.display();
    let is_time = path.extension().is_some_and(|extension| extension == "timeindex");
    let bytes = std::fs::read(path).map_err(|error| Failure::Failed(format!("{name}: {error}")))?;
    let (base, entry_bytes) = (base_offset(path), if is_time { 12 } else { 8 });
    let mut entries =
        Vec::from_iter(bytes.chunks_exact(entry_bytes).map(|entry| Entry::parse(entry, base, is_time)));
    while entries.pop_if(|entry| entry.offset == base && entry.value == 0).is_some() {}
    let damage = if bytes.len().is_multiple_of(entry_bytes) {
        first_disorder(&entries, base).map(|offset| format!("the entry for offset {offset} is out of order"))
    } else {
        Some(format!("its size of {} bytes is not a multiple of {entry_bytes}", bytes.len()))
    };
    let is_sanity_check = options.has("index-sanity-check");
    match damage.map(|damage| format!("{name} is corrupt: {damage}")) {
        Some(message) if is_sanity_check => return Err(Failure::Failed(message)),
        Some(message) => print_error!("{message}"),
        None if entries.is_empty() && !is_time => return Ok(writeln!(out, "{name} is empty.")?),
        None if is_sanity_check => return Ok(writeln!(out, "{name} passed sanity check.")?),
        None => {}
    }
    let only_verifies = options.has("verify-index-only");
    for Entry { offset, value } in entries.iter().filter(|_| !only_verifies) {
        if is_time {
            writeln!(out, "timestamp: {value} offset: {offset}")?;
        } else {
            writeln!(out, "offset: {offset} position: {value}")?;
        }
    }
    out.flush()?;
    let log = path.with_extension("log");
    let verified = File::open(&log).and_then(|log| {
        if is_time { verify_times(path, entries, &log) } else { verify_positions(path, &entries, &log) }
    });
    match verified.map_err(|error| format!("cannot verify the index: {}: {error}", log.display())) {
        Err(message) if only_verifies => return Err(Failure::Failed(message)),
        Err(message) => eprintln!("{message}"),
        Ok(()) => {}
    }
    Ok(())
}

impl Entry {
    fn parse(mut bytes: &[u8], base: i64, is_time: bool) -> Self {
        let timestamp = is_time.then(|| bytes.get_i64());
        let offset = base.saturating_add(bytes.get_i32().into());
        Self { offset, value: timestamp.unwrap_or_else(|| bytes.get_i32().into()) }
    }
}

/// Returns the offset of the first entry that does not follow the previous one.
fn first_disorder(entries: &[Entry], base: i64) -> Option<i64> {
    let start = Entry { offset: base, value: -1 };
    let mut pairs = std::iter::once(&start).chain(entries).zip(entries);
    pairs
        .find(|(previous, entry)| entry.offset < previous.offset || entry.value <= previous.value)
        .map(|(_, entry)| entry.offset)
}

/// Returns `None` if no batch begins at `position`.
fn header_at(log: &File, position: i64) -> std::io::Result<Option<BatchHeader>> {
    let Ok(position) = u64::try_from(position) else { return Ok(None) };
    let mut bytes = [0; BATCH_HEADER_BYTES];
    match log.read_exact_at(&mut bytes, position) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(None),
        result => result.map(|()| BatchHeader::parse(&bytes).ok()),
    }
}

fn verify_positions(path: &Path, entries: &[Entry], log: &File) -> std::io::Result<()> {
    let mut mismatches = Vec::new();
    for entry in entries {
        let found = header_at(log, entry.value)?.map_or(-1, |header| header.last_offset().0);
        if found != entry.offset {
            mismatches.push(format!("  Index offset: {}, log offset: {found}", entry.offset));
        }
    }
    report("Mismatches in", path, &mismatches);
    Ok(())
}

fn verify_times(path: &Path, mut entries: Vec<Entry>, log: &File) -> std::io::Result<()> {
    entries.sort_by_key(|entry| entry.offset);
    let (mut mismatches, mut missing) = (Vec::new(), Vec::new());
    let (mut position, mut batch) = (0, header_at(log, 0)?);
    for Entry { offset, value } in entries {
        while let Some(earlier) = batch.take_if(|header| header.last_offset().0 < offset) {
            position += earlier.size_bytes() as i64;
            batch = header_at(log, position)?;
        }
        let (found, time) =
            batch.as_ref().map_or((-1, -1), |header| (header.last_offset().0, header.max_timestamp.0));
        if found != offset {
            missing.push(format!("Indexed offset: {offset}, found log offset: {found}"));
        } else if time != value {
            mismatches.push(format!("  Index timestamp: {value}, log timestamp: {time}"));
        }
    }
    report("Found timestamp mismatch in", path, &mismatches);
    report("The following indexed offsets are not found in", path, &missing);
    Ok(())
}

fn report(title: &str, path: &Path, lines: &[String]) {
    if !lines.is_empty() {
        print_error!("{title} :{}\n{}", path.display(), lines.join("\n"));
    }
}
