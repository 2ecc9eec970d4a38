//! The keys that select the bucket. Loading validates them without I/O; only [`Config::open_bucket`] needs credentials.

use std::sync::Arc;

use anyhow::Context as _;
use milena_core::config::broker::tier;
use milena_core::config::{Key, Properties};

use super::Config;
use crate::bucket::{self, Bucket, BucketSettings};

impl Config {
    /// Makes the node use `bucket` instead of opening `object.storage.url`. That key must still be valid.
    #[cfg(feature = "simulation")]
    pub fn set_bucket(&mut self, bucket: Arc<dyn Bucket>) {
        self.bucket = Some(bucket);
    }

    /// Returns the bucket, or `None` if tiering is off. Sends no request.
    pub(crate) fn open_bucket(&self) -> anyhow::Result<Option<Arc<dyn Bucket>>> {
        let is_on = self.properties.boolean(&tier::REMOTE_LOG_STORAGE_SYSTEM_ENABLE);
        let Some(settings) = settings(&self.properties).filter(|_| is_on) else { return Ok(None) };
        #[cfg(feature = "simulation")]
        if let Some(bucket) = &self.bucket {
            return Ok(Some(bucket.clone()));
        }
        bucket::open(&settings).map(Some).with_context(|| format!("open object.storage.url={}", settings.url))
    }
}

/// Returns the reason why the keys are rejected, if they are.
pub(super) fn error(properties: &Properties) -> Option<String> {
    let settings = settings(properties)?;
    settings.location().err().map(|error| format!("cannot use object.storage.url: {error}"))
}

/// Returns `None` without a URL.
fn settings(properties: &Properties) -> Option<BucketSettings> {
    let text = |key: &Key| properties.text(key).map(str::to_owned);
    Some(BucketSettings {
        url: text(&tier::OBJECT_STORAGE_URL)?,
        endpoint: text(&tier::OBJECT_STORAGE_ENDPOINT),
        region: text(&tier::OBJECT_STORAGE_REGION),
        uses_instance: properties.text(&tier::OBJECT_STORAGE_CREDENTIALS) == Some("instance"),
    })
}
