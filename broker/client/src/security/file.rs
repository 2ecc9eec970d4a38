//! Reads the files that a request can name at run time, such as stores and key sets.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

/// Reads a regular file of at most `bytes_max` bytes. A pipe or a device could block forever, and cannot be reloaded.
pub(super) fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("not a regular file: save the data of a pipe with `cat PIPE > FILE`"));
    }
    // The size in the metadata is wrong for files in /proc.
    let mut bytes = Vec::new();
    if File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        return Err(io::Error::other(format!("the file has more than the limit of {bytes_max} bytes")));
    }
    Ok(bytes)
}
