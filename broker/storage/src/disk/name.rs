//! A path of a [`super::MemDisk`] as a key that is cheap to compare. With `PathBuf` keys the model test spends a third of its time
//! parsing paths.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

/// A path in which each component is followed by a zero byte. Names therefore sort like paths, and the name of a directory is a
/// byte prefix of every name inside that directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name(Vec<u8>);

impl Name {
    pub(super) fn new(path: &Path) -> Self {
        let mut bytes = Vec::with_capacity(path.as_os_str().len() + 2);
        for component in path.components() {
            bytes.extend_from_slice(component.as_os_str().as_bytes());
            bytes.push(0);
        }
        Self(bytes)
    }

    pub(super) fn starts_with(&self, ancestor: &Self) -> bool {
        self.0.starts_with(&ancestor.0)
    }

    /// Returns this name with the ancestor `from` replaced by `to`.
    pub(super) fn moved(&self, from: &Self, to: &Self) -> Self {
        Self([&to.0, &self.0[from.0.len()..]].concat())
    }

    /// Returns this name as a path relative to `ancestor`, or `None` if the name is not inside `ancestor`.
    pub(super) fn below(&self, ancestor: &Self) -> Option<PathBuf> {
        let rest = self.0.strip_prefix(&ancestor.0[..])?.strip_suffix(&[0])?;
        Some(
            OsString::from_vec(rest.iter().map(|byte| if *byte == 0 { b'/' } else { *byte }).collect())
                .into(),
        )
    }

    /// The file name, if this name is directly in `parent`.
    pub(super) fn child_of(&self, parent: &Self) -> Option<&str> {
        let rest = self.0.strip_prefix(&parent.0[..])?.strip_suffix(&[0])?;
        str::from_utf8(rest).ok().filter(|_| !rest.contains(&0))
    }
}
