//! The keys of the bucket, of backups and of a restore. Loading validates them without I/O; only opening a bucket needs
//! credentials.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use milena_backup::RestoreSettings;
use milena_bucket::{Bucket, BucketError, BucketSettings, Opener};
use milena_core::config::broker::tier;
use milena_core::config::{Key, Properties};
use milena_core::remote::Timeline;
use milena_protocol::{NodeId, Timestamp};

use super::Config;

/// The buckets that a simulated node uses instead of opening a URL.
#[cfg(feature = "simulation")]
#[derive(Clone, Default, derive_more::Debug)]
#[debug("SimulatedBuckets")]
pub(super) struct SimulatedBuckets {
    own: Option<Arc<dyn Bucket>>,
    others: Option<Opener>,
}

impl Config {
    /// Makes the node use `bucket` instead of opening `object.storage.url`. That key must still be valid.
    #[cfg(feature = "simulation")]
    pub fn set_bucket(&mut self, bucket: Arc<dyn Bucket>) {
        self.buckets.own = Some(bucket);
    }

    /// Makes the node use `opener` for the source of a restore.
    #[cfg(feature = "simulation")]
    pub fn set_opener(&mut self, opener: Opener) {
        self.buckets.others = Some(opener);
    }

    /// Returns the bucket, or `None` without a URL. Sends no request.
    pub(crate) fn open_bucket(&self) -> anyhow::Result<Option<Arc<dyn Bucket>>> {
        let Some(settings) = settings(&self.properties) else { return Ok(None) };
        #[cfg(feature = "simulation")]
        if let Some(bucket) = &self.buckets.own {
            return Ok(Some(bucket.clone()));
        }
        milena_bucket::open(&settings)
            .map(Some)
            .with_context(|| format!("open object.storage.url={}", settings.url))
    }

    /// Returns the function that opens the source of a restore.
    pub(crate) fn opener(&self) -> Opener {
        #[cfg(feature = "simulation")]
        if let Some(opener) = &self.buckets.others {
            return opener.clone();
        }
        let own = settings(&self.properties).unwrap_or_default();
        Arc::new(move |url: &str| {
            milena_bucket::open(&with_url(&own, url)).map_err(|error| {
                BucketError::Unreachable(format!("cannot open the source of the restore: {error:#}"))
            })
        })
    }

    /// Returns true if the cluster writes a backup.
    pub(crate) fn backs_up(&self) -> bool {
        self.properties.text(&tier::OBJECT_STORAGE_URL).is_some()
            && self.properties.boolean(&tier::BACKUP_ENABLE)
    }

    /// Returns true if a cluster without metadata looks for a backup. With `backup.enable=false`, a key must select one.
    pub(crate) fn restores(&self) -> bool {
        self.properties.boolean(&tier::RESTORE_ENABLE)
            && (self.backs_up() || selects_backup(&self.properties))
    }

    /// Returns true if a backup is restored only once all voters run and are empty.
    pub(crate) fn restore_needs_all_voters(&self) -> bool {
        self.restores()
            && !selects_backup(&self.properties)
            && self.properties.boolean(&tier::RESTORE_REQUIRE_ALL_VOTERS)
    }

    /// Returns the keys that select the backup.
    pub(crate) fn restore_settings(&self) -> anyhow::Result<RestoreSettings> {
        restore_settings(&self.properties)
    }

    pub(crate) fn abandoned_timeline(&self) -> anyhow::Result<Option<Timeline>> {
        timeline(&self.properties, &tier::OBJECT_STORAGE_ABANDON_TIMELINE)
    }

    /// Returns `restore.brokers`, which is empty by default.
    pub(crate) fn restore_brokers(&self) -> anyhow::Result<BTreeSet<NodeId>> {
        restore_brokers(&self.properties)
    }
}

/// Returns the reasons why keys are rejected.
pub(super) fn errors(properties: &Properties) -> Vec<String> {
    let errors = [
        check_urls(properties).err(),
        restore_settings(properties).err(),
        restore_brokers(properties).err(),
        timeline(properties, &tier::OBJECT_STORAGE_ABANDON_TIMELINE).err(),
    ];
    errors.into_iter().flatten().map(|error| format!("{error:#}")).collect()
}

fn check_urls(properties: &Properties) -> anyhow::Result<()> {
    let Some(own) = settings(properties) else {
        ensure!(
            !selects_backup(properties),
            "restore.from, restore.time and restore.timeline need object.storage.url"
        );
        let wants_backup =
            properties.explicit(&tier::BACKUP_ENABLE).is_some() && properties.boolean(&tier::BACKUP_ENABLE);
        ensure!(!wants_backup, "backup.enable=true needs object.storage.url");
        return Ok(());
    };
    own.location().context("cannot use object.storage.url")?;
    if let Some(url) = properties.text(&tier::RESTORE_FROM) {
        with_url(&own, url).location().context("cannot use restore.from")?;
    }
    Ok(())
}

pub(crate) fn selects_backup(properties: &Properties) -> bool {
    [&tier::RESTORE_FROM, &tier::RESTORE_TIME, &tier::RESTORE_TIMELINE]
        .into_iter()
        .any(|key| properties.text(key).is_some())
}

fn timeline(properties: &Properties, key: &Key) -> anyhow::Result<Option<Timeline>> {
    let parse = |text| {
        Timeline::parse(text)
            .with_context(|| format!("{}={text} is not a timeline; see `milena backup list`", key.name))
    };
    properties.text(key).map(parse).transpose()
}

pub(crate) fn restore_settings(properties: &Properties) -> anyhow::Result<RestoreSettings> {
    let time = properties.text(&tier::RESTORE_TIME).map(|text| {
        let time = text.parse::<jiff::Timestamp>().ok().map(|time| Timestamp(time.as_millisecond()));
        time.with_context(|| {
            format!("restore.time={text} is not an RFC 3339 time, such as 2030-01-31T08:00:00Z")
        })
    });
    Ok(RestoreSettings {
        from: properties.text(&tier::RESTORE_FROM).map(str::to_owned),
        timeline: timeline(properties, &tier::RESTORE_TIMELINE)?,
        time: time.transpose()?,
        is_partial: properties.boolean(&tier::RESTORE_PARTIAL),
        discard_ms_max: properties
            .explicit(&tier::RESTORE_DISCARD_MAX_MS)
            .map(|_| properties.long(&tier::RESTORE_DISCARD_MAX_MS)),
    })
}

fn restore_brokers(properties: &Properties) -> anyhow::Result<BTreeSet<NodeId>> {
    let parse = |text: &str| {
        let id = text.parse::<i32>().ok().filter(|id| *id >= 0);
        id.map(NodeId).with_context(|| format!("restore.brokers has {text:?}, which is not a node id"))
    };
    properties.list(&tier::RESTORE_BROKERS).into_iter().map(parse).collect()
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

fn with_url(own: &BucketSettings, url: &str) -> BucketSettings {
    let endpoint = own.endpoint.clone().filter(|_| !url.starts_with("file://"));
    BucketSettings { url: url.to_owned(), endpoint, ..own.clone() }
}
