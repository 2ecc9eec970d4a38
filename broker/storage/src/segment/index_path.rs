//! The path of an index file. It shares the memory of its segment's path, because a broker can have millions of indexes.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::error::{Context as _, StorageError};

#[derive(Debug)]
pub(crate) struct IndexPath {
    base: Arc<Path>,
    /// Replaces the extension of `base`.
    extension: Option<&'static str>,
}

impl From<PathBuf> for IndexPath {
    fn from(path: PathBuf) -> Self {
        Self { base: path.into(), extension: None }
    }
}

impl IndexPath {
    pub(crate) fn beside(segment: &Arc<Path>, extension: &'static str) -> Self {
        Self { base: segment.clone(), extension: Some(extension) }
    }

    pub(crate) fn full(&self) -> PathBuf {
        self.extension
            .map_or_else(|| self.base.to_path_buf(), |extension| self.base.with_extension(extension))
    }
}

/// Like [`crate::error::Context`], but builds the path only for an error.
pub(crate) trait IndexContext<T> {
    fn index_context(self, action: &'static str, path: &IndexPath) -> Result<T, StorageError>;
}

impl<T> IndexContext<T> for io::Result<T> {
    fn index_context(self, action: &'static str, path: &IndexPath) -> Result<T, StorageError> {
        match self {
            Ok(value) => Ok(value),
            failed => failed.context(action, &path.full()),
        }
    }
}
