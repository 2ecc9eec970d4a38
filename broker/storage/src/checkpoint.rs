//! Kafka's checkpoint files: a line with the version (0), a line with the entry count, and one line per entry.
//!
//! A wrong digit could delete records, so [`Disk::replace`] stores the modification time and a CRC in an extended attribute. A file
//! with another time was edited or copied, and is not checked.

use std::io;
use std::path::Path;

use crc_fast::crc32_iscsi;

use crate::disk::{Disk, DiskFile, Open};
use crate::error::{Context, StorageError};

/// A larger file counts as damaged. A million partitions with the longest names need about half of this.
const FILE_BYTES_MAX: u64 = 512 << 20;

/// Reads the entries. Returns `None` if the file is missing or damaged.
pub(crate) fn read(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<String>>, StorageError> {
    let file = match disk.open(path, Open::Existing) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file.context("open", path)?,
    };
    let size = file.len().context("get the size of", path)?;
    let mut contents = vec![0; if size <= FILE_BYTES_MAX { size as usize } else { 0 }];
    // One failed read can be temporary.
    match file.read_at(&mut contents, 0).or_else(|_| file.read_at(&mut contents, 0)).context("read", path) {
        Err(error) if error.is_unreadable() => contents.clear(),
        read => contents.truncate(read?),
    }
    let stored = file.attribute().context("get the attribute of", path)?;
    let [time, crc] = checksum(&*file, &contents).context("get the time of", path)?;
    Ok(parse(&contents).filter(|_| stored.strip_prefix(&time).is_none_or(|it| it == crc)))
}

/// Returns the fields of the attribute.
pub(crate) fn checksum(file: &dyn DiskFile, contents: &[u8]) -> io::Result<[[u8; 8]; 2]> {
    Ok([file.modified()?.unwrap_or_default().0, crc32_iscsi(contents).into()].map(i64::to_be_bytes))
}

fn parse(contents: &[u8]) -> Option<Vec<String>> {
    let text = std::str::from_utf8(contents).ok()?;
    let mut lines = text.lines();
    let is_known = lines.next()?.trim() == "0";
    let count: usize = lines.next()?.trim().parse().ok()?;
    let entries: Vec<String> = lines.filter(|line| !line.is_empty()).map(str::to_owned).collect();
    // A truncated number would still parse, so require the final newline.
    let is_whole = entries.len() == count && text.ends_with('\n');
    (is_known && is_whole).then_some(entries)
}

/// Replaces the file atomically.
pub(crate) fn write(
    disk: &dyn Disk,
    path: &Path,
    lines: impl ExactSizeIterator<Item = String>,
    durable: bool,
) -> Result<(), StorageError> {
    let mut text = format!("0\n{}\n", lines.len());
    for line in lines {
        text.push_str(&line);
        text.push('\n');
    }
    disk.replace(path, text.as_bytes(), durable)
}
