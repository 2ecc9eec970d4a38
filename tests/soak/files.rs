//! Inspects and damages the files of the data directory, normally while no broker is running.

use std::collections::HashMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use milena_tests::{Random, dump};

use crate::topics;

/// Returns true if the data directory or a partition directory has an entry whose name satisfies `is_match`.
pub(crate) fn any(data: &Path, is_match: impl Fn(&str) -> bool + Copy) -> bool {
    // A WAL token has the suffix of a deleted file.
    let is_match = |name: &str| !name.starts_with(".milena_journal") && is_match(name);
    let dirs = names(data);
    dirs.iter().any(|name| is_match(name))
        || dirs.iter().any(|name| names(&data.join(name)).iter().any(|name| is_match(name)))
}

/// Returns the names in a directory. A missing directory counts as empty, because a running broker may have removed it.
fn names(dir: &Path) -> Vec<String> {
    let Ok(entries) = fs::read_dir(dir) else { return Vec::new() };
    entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

/// The last segment of every log, used to detect segment rolls.
#[derive(Debug, Default)]
pub(crate) struct Segments(HashMap<PathBuf, PathBuf>);

impl Segments {
    /// Returns the number of segments that were created since the last call and still exist.
    pub(crate) fn count_new(&mut self, data: &Path) -> usize {
        let mut new = 0;
        for dir in dump::partitions(data) {
            let mut logs = dump::dumpable(&dir);
            logs.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
            let Some(last) = logs.last().cloned() else { continue };
            if let Some(before) = self.0.insert(dir, last) {
                new += logs.iter().filter(|path| **path > before).count();
            }
        }
        new
    }
}

/// Simulates a power loss after a kill: appends a partial batch to a log, or removes an index of its active segment. Returns
/// false if nothing was damaged. A clean shutdown that completed before the kill has synced everything, so nothing can be lost.
pub(crate) fn damage(data: &Path, random: &mut Random) -> bool {
    if data.join(".kafka_cleanshutdown").exists() {
        return false;
    }
    let dirs = dump::partitions(data).into_iter();
    let is_whole = |dir: &PathBuf| !is_stray(dir) && !is_half_compacted(dir) && has_log(dir);
    let dirs: Vec<_> = dirs.filter(is_whole).collect();
    let active = dump::active_segment(&dirs[random.below(dirs.len())]);
    if random.percent(50) {
        let bytes = fs::read(&active).unwrap();
        let partial = &bytes[..bytes.len().min(PARTIAL_BATCH_BYTES)];
        fs::OpenOptions::new().append(true).open(&active).unwrap().write_all(partial).unwrap();
        return !partial.is_empty();
    }
    fs::remove_file(active.with_extension(random.choose(&["index", "timeindex"]))).is_ok()
}

/// Size of a partial batch. It is smaller than a batch header.
const PARTIAL_BATCH_BYTES: usize = 40;

/// Reads all files with Apache Kafka's DumpLogSegments and returns their number. After a kill, an unfinished compaction and a
/// partial batch at the end of a log are tolerated.
pub(crate) fn assert_readable(data: &Path, is_killed: bool) -> usize {
    let dirs = dump::partitions(data).into_iter();
    let dirs = dirs.filter(|dir| !is_stray(dir) && (!is_killed || !is_half_compacted(dir)));
    let files: Vec<PathBuf> = dirs.flat_map(|dir| dump::dumpable(&dir)).collect();
    let is_paired = |path: &PathBuf| {
        let is_index =
            path.extension().is_some_and(|extension| extension == "index" || extension == "timeindex");
        !is_index || path.with_extension("log").exists()
    };
    assert!(is_killed || files.iter().all(is_paired), "an index without its log");
    let files: Vec<PathBuf> = files.into_iter().filter(is_paired).collect();
    let is_fine = |file: &Path, line: &str| {
        let dir = file.parent().expect("a file has a parent directory");
        let is_partial_write =
            || is_killed && line.contains(dump::INVALID_TAIL) && dump::active_segment(dir) == file;
        (has_holes(dir) && (dump::is_hole(line) || dump::is_emptied(line))) || is_partial_write()
    };
    dump::assert_sane_indexes(&files);
    let count = files.len();
    assert_eq!(dump::complaint(files, &is_fine), None);
    count
}

/// Returns true for the log of a topic whose deletion was interrupted.
fn is_stray(dir: &Path) -> bool {
    dir.to_string_lossy().ends_with("-stray")
}

fn is_half_compacted(dir: &Path) -> bool {
    names(dir).iter().any(|name| name.ends_with(".cleaned") || name.ends_with(".swap"))
}

/// Returns true if the directory has a segment. A kill can happen after the directory is created and before its first segment is.
fn has_log(dir: &Path) -> bool {
    names(dir).iter().any(|name| name.ends_with(".log"))
}

fn has_holes(dir: &Path) -> bool {
    let name = dir.file_name().unwrap().to_string_lossy();
    name.rsplit_once('-').is_some_and(|(topic, _)| topics::has_holes(topic))
}
