//! Checks data directories with Apache Kafka's DumpLogSegments tool, which reports any deviation from Kafka's format.

use std::fs;
use std::path::{Path, PathBuf};

use crate::{Flavor, TestBroker, java};

/// Substrings of the tool's output that indicate a problem.
const COMPLAINTS: &[&str] = &[
    "ismatch",
    "log timestamp:",
    "isvalid: false",
    "isValid: false",
    "is followed by",
    "out of order",
    "not found in",
    "found log offset",
    INVALID_TAIL,
    "orrupt",
    "Exception",
    "Error",
    "skipping",
    "not supported",
    "Unknown",
];

/// The tool's message for extra bytes after the last batch.
pub const INVALID_TAIL: &str = "invalid bytes at the end";

/// A harmless message that the tool prints for the first record of every segment except the first, even for Kafka's own logs.
const QUIRK: &str = "-1 is followed by";

/// The text that the tool prints between two offsets that are not consecutive.
const HOLE: &str = " is followed by ";

/// The decoder options for internal topics, by prefix of the directory name.
const DECODERS: &[(&str, &[&str])] = &[
    ("__cluster_metadata-", &["--cluster-metadata-decoder"]),
    ("__consumer_offsets-", &["--offsets-decoder"]),
    ("", &[]),
];

/// Extensions of the files that the tool reads.
const DUMPABLE: &[&str] = &["log", "index", "timeindex", "txnindex", "snapshot", "checkpoint"];

/// Number of lines that are shown after a reported problem.
const SHOWN_LINES: usize = 5;

/// Maximum length of the file list in one call. Linux limits an argument to 128 KiB.
const LIST_BYTES_MAX: usize = 100_000;

/// Reads every file of every partition with Kafka's DumpLogSegments. Checks only Milena, because Apache Kafka's own recovery
/// leaves index entries that the tool reports as mismatches.
///
/// # Panics
/// If the tool reports a problem or finds nothing to read.
pub fn assert_readable(broker: &TestBroker) {
    assert_dumps(broker, &|_, _| false);
}

/// Like `assert_readable`, for compacted logs: offsets may have gaps but must increase, and batches may be empty.
///
/// # Panics
/// If the tool reports a problem or finds nothing to read.
pub fn assert_readable_with_holes(broker: &TestBroker) {
    assert_dumps(broker, &|_, line| is_hole(line) || is_emptied(line));
}

fn assert_dumps(broker: &TestBroker, is_fine: &dyn Fn(&Path, &str) -> bool) {
    if broker.flavor() == Flavor::Milena {
        let dirs = partitions(&broker.data());
        let files = dirs.iter().flat_map(|partition| dumpable(partition)).collect();
        assert_eq!(complaint(files, is_fine), None);
    }
}

/// Returns true if the line reports a gap between increasing offsets.
pub fn is_hole(line: &str) -> bool {
    let numbers: Option<Vec<i64>> = line.split(HOLE).map(|number| number.trim().parse().ok()).collect();
    numbers.is_some_and(|numbers| matches!(numbers[..], [before, next] if before < next))
}

/// Returns true if the line reports a time index entry for a batch that compaction has emptied. Apache Kafka's cleaner also keeps
/// such batches for their producers and writes the same entries. The tool prints the details of a mismatch in the lines after the
/// first.
pub fn is_emptied(line: &str) -> bool {
    line.starts_with("Found timestamp mismatch") || line.ends_with("log timestamp: -1")
}

/// Runs the tool on all `files`. Returns the first reported problem that `is_fine` does not accept, with its file.
///
/// # Panics
/// If the tool fails or finds no batch.
pub fn complaint(files: Vec<PathBuf>, is_fine: &dyn Fn(&Path, &str) -> bool) -> Option<String> {
    let mut has_batches = false;
    for (prefix, decoder) in DECODERS {
        let chosen = files.iter().filter(|path| decoder_of(path) == *prefix);
        for list in lists(chosen) {
            let arguments = [&["--deep-iteration", "--files", &list], *decoder].concat();
            let printed = java::tool("org.apache.kafka.tools.DumpLogSegments", &arguments);
            let printed = printed.expect("the tool reads all files");
            has_batches |= printed.contains("isvalid: true");
            if let Some(complaint) = first_complaint(&printed, is_fine) {
                return Some(complaint);
            }
        }
    }
    assert!(has_batches, "no batch was read");
    None
}

/// Asserts that the indexes pass the sanity check that Apache Kafka runs at startup to decide whether to rebuild an index.
///
/// # Panics
/// If the tool fails.
pub fn assert_sane_indexes(files: &[PathBuf]) {
    let is_index = |path: &&PathBuf| {
        path.extension().is_some_and(|extension| extension == "index" || extension == "timeindex")
    };
    for list in lists(files.iter().filter(is_index)) {
        let arguments = ["--index-sanity-check", "--files", &list];
        let printed = java::tool("org.apache.kafka.tools.DumpLogSegments", &arguments);
        let printed = printed.expect("the tool reads all indexes");
        assert_eq!(first_complaint(&printed, &|_, _| false), None);
    }
}

/// Splits the files into comma-separated lists of limited length.
fn lists<'a>(files: impl Iterator<Item = &'a PathBuf>) -> Vec<String> {
    let mut lists: Vec<String> = Vec::new();
    for file in files.map(|path| path.display().to_string()) {
        match lists.last_mut().filter(|list| list.len() + file.len() < LIST_BYTES_MAX) {
            Some(list) => list.extend([",", &file]),
            None => lists.push(file),
        }
    }
    lists
}

fn decoder_of(file: &Path) -> &'static str {
    let dir = file.parent().and_then(Path::file_name).unwrap_or_default().to_string_lossy();
    DECODERS.iter().find(|(prefix, _)| dir.starts_with(prefix)).map_or("", |(prefix, _)| prefix)
}

fn first_complaint(printed: &str, is_fine: &dyn Fn(&Path, &str) -> bool) -> Option<String> {
    let mut file = PathBuf::new();
    for (number, line) in printed.lines().enumerate() {
        // The tool prints the path of each file before the messages about it.
        let path_in_line = line.find('/').map(|at| Path::new(&line[at..])).filter(|path| is_dumpable(path));
        if let Some(path_in_line) = path_in_line {
            file = path_in_line.to_owned();
        }
        let is_complaint = COMPLAINTS.iter().any(|complaint| line.contains(complaint));
        if is_complaint && !line.contains(QUIRK) && !is_fine(&file, line) {
            let after: Vec<_> = printed.lines().skip(number + 1).take(SHOWN_LINES).collect();
            return Some(format!("{}: {line}\n{}", file.display(), after.join("\n")));
        }
    }
    None
}

/// Returns the partition directories, including empty ones and excluding those that are being deleted.
///
/// # Panics
/// If `data` cannot be read.
pub fn partitions(data: &Path) -> Vec<PathBuf> {
    let mut partitions = entries(data);
    partitions.retain(|path| path.is_dir() && !path.to_string_lossy().ends_with("-delete"));
    partitions
}

/// Returns the active segment of `partition`.
///
/// # Panics
/// If the partition has no segment.
pub fn active_segment(partition: &Path) -> PathBuf {
    let files = entries(partition).into_iter();
    let logs = files.filter(|path| path.extension().is_some_and(|extension| extension == "log"));
    logs.max().expect("a log has a segment")
}

/// Returns the files in a partition directory that the tool can read.
///
/// # Panics
/// If the directory cannot be read.
pub fn dumpable(partition: &Path) -> Vec<PathBuf> {
    entries(partition).into_iter().filter(|path| is_dumpable(path)).collect()
}

fn is_dumpable(path: &Path) -> bool {
    let extension = path.extension().and_then(|extension| extension.to_str());
    extension.is_some_and(|extension| DUMPABLE.contains(&extension))
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("a directory that can be read");
    let mut entries: Vec<_> = entries.map(|entry| entry.expect("an entry").path()).collect();
    entries.sort();
    entries
}
