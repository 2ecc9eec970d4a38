//! A compact file path. The files of a directory share its path, and the name of a segment's file needs no allocation.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const DIGITS: usize = 20;
const EXTENSIONS: [&str; 4] = ["log", "index", "timeindex", "txnindex"];

/// Sorts by directory first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Location {
    /// Ends with a separator unless it is empty. It is a string because strings compare several times faster than paths.
    dir: Arc<OsString>,
    name: FileName,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum FileName {
    /// `extension` is an index into [`EXTENSIONS`].
    Segment {
        base_offset: u64,
        extension: u8,
    },
    Other(Arc<OsString>),
}

impl FileName {
    const FIRST: Self = Self::Segment { base_offset: 0, extension: 0 };

    fn of_segment(name: &OsStr) -> Option<Self> {
        let (digits, extension) = name.to_str()?.split_once('.')?;
        let extension = u8::try_from(EXTENSIONS.iter().position(|known| *known == extension)?).ok()?;
        let is_offset = digits.len() == DIGITS && digits.bytes().all(|byte| byte.is_ascii_digit());
        is_offset.then_some(Self::Segment { base_offset: digits.parse().ok()?, extension })
    }
}

impl Location {
    pub(super) fn new(path: &Path) -> Self {
        let (dir, name) = path.parent().zip(path.file_name()).unwrap_or((path, OsStr::new("")));
        let name = FileName::of_segment(name).unwrap_or_else(|| FileName::Other(Arc::new(name.to_owned())));
        Self { name, ..Self::first_in(dir) }
    }

    /// Returns the lower bound of the locations in `dir` and its subdirectories.
    pub(super) fn first_in(dir: &Path) -> Self {
        let mut path = PathBuf::with_capacity(dir.as_os_str().len() + 1);
        path.push(dir);
        path.push("");
        Self { dir: Arc::new(path.into_os_string()), name: FileName::FIRST }
    }

    /// Returns whether this location is in the directory of `other`, or in one of its subdirectories.
    pub(super) fn is_below_dir_of(&self, other: &Self) -> bool {
        self.dir.as_encoded_bytes().starts_with(other.dir.as_encoded_bytes())
    }

    /// Reuses the directory path of a key in `known`, if one has the same directory.
    pub(super) fn sharing_dir<T>(self, known: &BTreeMap<Self, T>) -> Self {
        let first = Self { dir: self.dir.clone(), name: FileName::FIRST };
        match known.range(first..).next() {
            Some((other, _)) if other.dir == self.dir => Self { dir: other.dir.clone(), ..self },
            _ => self,
        }
    }

    pub(super) fn path(&self) -> PathBuf {
        let dir = Path::new(self.dir.as_os_str());
        match &self.name {
            FileName::Segment { base_offset, extension } => {
                dir.join(format!("{base_offset:0DIGITS$}.{}", EXTENSIONS[usize::from(*extension)]))
            }
            FileName::Other(name) => dir.join(name.as_os_str()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_keeps_its_path() {
        for dir in ["", "/", "/data/orders-0"] {
            for stem in ["00000000000000000042", "+0000000000000000042", "99999999999999999999", "42"] {
                for extension in ["log", "timeindex", "log.deleted"] {
                    let path = Path::new(dir).join(format!("{stem}.{extension}"));
                    assert_eq!(Location::new(&path).path(), path);
                }
            }
        }
    }

    #[test]
    fn files_of_one_directory_share_its_path() {
        let [first, second, other] =
            ["/t-1/b", "/t-1/a", "/t-10/a"].map(|path| Location::new(Path::new(path)));
        assert!(second.is_below_dir_of(&first) && !other.is_below_dir_of(&first));
        let known = BTreeMap::from([(first.clone(), ()), (other, ())]);
        assert!(Arc::ptr_eq(&second.sharing_dir(&known).dir, &first.dir));
    }
}
