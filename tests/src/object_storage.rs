//! The bucket of a test, and the settings and environment variables that brokers need to use it.

use std::path::{Path, PathBuf};
use std::{fs, io, thread};

use milena_core::remote::Chunk;
use milena_protocol::TopicId;
use tempfile::TempDir;

pub use proxy::{Fault, FaultProxy, Operation, S3Request};
pub use seaweed::SeaweedFs;

mod proxy;
mod seaweed;

/// Tiered storage without backups, with short intervals.
const TIERING: [(&str, &str); 5] = [
    ("remote.log.storage.system.enable", "true"),
    ("backup.enable", "false"),
    ("remote.log.manager.task.interval.ms", "100"),
    ("remote.log.manager.task.retry.backoff.ms", "100"),
    ("remote.log.manager.task.retry.backoff.max.ms", "1000"),
];

/// The address and the credentials of a bucket.
#[derive(Debug)]
pub struct ObjectStorage {
    keys: Vec<(String, String)>,
    variables: Vec<(String, String)>,
    directory: Option<TempDir>,
}

impl ObjectStorage {
    /// Describes a bucket on a server that the test has started. `keys` are the `object.storage.*` settings.
    pub fn new(keys: &[(&str, &str)], variables: &[(&str, &str)]) -> Self {
        Self { keys: owned(keys), variables: owned(variables), directory: None }
    }

    /// Creates an empty `file://` bucket. It is kept if the test fails.
    pub fn directory() -> io::Result<Self> {
        let directory = TempDir::with_prefix("milena-bucket-")?;
        let url = format!("file://{}", directory.path().display());
        let keys = vec![("object.storage.url".to_owned(), url)];
        Ok(Self { keys, variables: Vec::new(), directory: Some(directory) })
    }

    /// Returns only the `object.storage.*` settings.
    pub fn keys(&self) -> Vec<(&str, &str)> {
        borrowed(&self.keys)
    }

    /// Returns the settings of a node that tiers to this bucket.
    pub fn settings(&self) -> Vec<(&str, &str)> {
        let mut settings: Vec<(&str, &str)> = TIERING.to_vec();
        settings.extend(self.keys());
        settings
    }

    /// Returns the environment variables of such a node.
    pub fn variables(&self) -> Vec<(&str, &str)> {
        borrowed(&self.variables)
    }

    /// Returns the directory of the bucket.
    ///
    /// # Panics
    /// If the bucket is on a server.
    pub fn path(&self) -> &Path {
        self.directory.as_ref().expect("a file:// bucket").path()
    }

    /// Returns the chunks of a topic in a `file://` bucket with their files, by base offset. Can fail during a deletion.
    pub fn chunks(&self, topic: TopicId) -> io::Result<Vec<(Chunk, PathBuf)>> {
        let mut chunks = Vec::new();
        for path in self.files(&format!("/chunks/{topic}/"))? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let chunk = Chunk::parse(&name, path.metadata()?.len());
            chunks.extend(chunk.map(|chunk| (chunk, path.clone())));
        }
        chunks.sort();
        Ok(chunks)
    }

    /// Returns the objects of a `file://` bucket whose paths contain `part`, in order. Can fail during a deletion.
    pub fn files(&self, part: &str) -> io::Result<Vec<PathBuf>> {
        let (mut dirs, mut files) = (vec![self.path().to_owned()], Vec::new());
        while let Some(dir) = dirs.pop() {
            for entry in fs::read_dir(&dir)? {
                let entry = entry?;
                let is_unfinished = entry.file_name().to_string_lossy().contains('#');
                if entry.file_type()?.is_dir() {
                    dirs.push(entry.path());
                } else if !is_unfinished && entry.path().to_string_lossy().contains(part) {
                    files.push(entry.path());
                }
            }
        }
        files.sort();
        Ok(files)
    }
}

impl Drop for ObjectStorage {
    fn drop(&mut self) {
        if let Some(directory) = self.directory.take().filter(|_| thread::panicking()) {
            eprintln!("the bucket is kept in {}", directory.keep().display());
        }
    }
}

fn owned(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn borrowed(pairs: &[(String, String)]) -> Vec<(&str, &str)> {
    pairs.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect()
}
