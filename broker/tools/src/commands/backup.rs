//! `milena backup`: reads and deletes backups in object storage, without a broker.

use std::sync::Arc;

use clap::Subcommand;
use futures::TryStreamExt as _;
use milena_backup::{Backup, BackupError, RestoreSettings, Source, format_time, plan_restore};
use milena_bucket::{Bucket, BucketError, BucketSettings, Opener};
use milena_core::fetcher::Key;
use milena_core::metadata::MetadataImage;
use milena_core::remote::{PartitionCut, Plan, Timeline};
use milena_protocol::Timestamp;

use super::confirm::ConfirmArgs;
use super::table::{Format, Table};
use crate::Out;
use crate::failure::Failure;

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// List the timelines, each with the oldest and the newest time that can be restored
    List {
        #[command(flatten)]
        location: Location,
        /// List only this timeline
        #[arg(long, value_parser = parse_timeline)]
        timeline: Option<Timeline>,
    },
    /// Show the partitions and offsets that a restore would have
    Describe(Selection),
    /// Read all records of a restore. Exits with 1 if a checksum is wrong or offsets are missing
    Verify(Selection),
    /// Delete a timeline with all its records, unless it is live or pinned
    Delete {
        #[command(flatten)]
        location: Location,
        /// The timeline to delete
        #[arg(long, value_parser = parse_timeline)]
        timeline: Timeline,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct Location {
    /// The cluster's object.storage.url
    #[arg(long)]
    url: String,
    /// An HTTP or HTTPS URL that replaces the provider's
    #[arg(long)]
    endpoint: Option<String>,
    /// The region of an S3 bucket
    #[arg(long)]
    region: Option<String>,
    /// The source of the credentials: the provider's variables, or the machine's metadata server
    #[arg(long, value_parser = ["environment", "instance"], default_value = "environment")]
    credentials: String,
}

#[derive(Debug, clap::Args)]
pub(super) struct Selection {
    #[command(flatten)]
    location: Location,
    /// As restore.timeline [default: the newest one that can be restored]
    #[arg(long, value_parser = parse_timeline)]
    timeline: Option<Timeline>,
    /// As restore.time, such as 2026-03-01T08:00:00Z [default: the latest]
    #[arg(long)]
    time: Option<jiff::Timestamp>,
    /// As restore.partial=true
    #[arg(long)]
    partial: bool,
}

pub(super) async fn run(command: Command, format: Format, out: &mut Out) -> Result<(), Failure> {
    match command {
        Command::List { location, timeline } => list(&location, timeline, format, out).await,
        Command::Describe(selection) => describe(&selection, format, out).await,
        Command::Verify(selection) => verify(&selection, format, out).await,
        Command::Delete { location, timeline, confirm } => {
            let backup = Backup { bucket: location.open()?, timeline };
            let now = || Timestamp(jiff::Timestamp::now().as_millisecond());
            backup.check_unused(now()).await?;
            if confirm.confirm(&format!("delete timeline {} with all its records", backup.timeline))? {
                backup.delete(now()).await?;
                eprintln!("Deleted timeline {}.", backup.timeline);
            }
            Ok(())
        }
    }
}

async fn list(
    location: &Location,
    only: Option<Timeline>,
    format: Format,
    out: &mut Out,
) -> Result<(), Failure> {
    let mut backups = Backup::all(&location.open()?).await?;
    if let Some(timeline) = only {
        backups.retain(|backup| backup.timeline == timeline);
        if backups.is_empty() {
            return Err(Failure::Failed(format!("timeline {timeline} does not exist")));
        }
    }
    let (mut table, mut failed) = (Table::new(["timeline", "from", "until"]), Vec::new());
    for backup in backups {
        match restorable_range(&backup, &mut failed).await {
            // Some servers still list the prefix of a deleted timeline.
            Ok(None) if backup.is_empty().await? => {}
            Ok(range) => {
                let (from, until) =
                    range.map(|(from, until)| (format_time(from), format_time(until))).unzip();
                table.row([backup.timeline.to_string().into(), from.into(), until.into()]);
            }
            Err(error) => failed.push(format!("{}: {error}", backup.timeline)),
        }
    }
    table.print(format, out)?;
    if failed.is_empty() { Ok(()) } else { Err(Failure::Failed(failed.join("\n"))) }
}

/// Adds a damaged object to `failed`, and returns the times that do not need it.
async fn restorable_range(
    backup: &Backup,
    failed: &mut Vec<String>,
) -> Result<Option<(Timestamp, Timestamp)>, BackupError> {
    let range = match backup.range().await {
        Err(error @ BackupError::Bucket(BucketError::Damaged(_))) => {
            failed.push(format!("{}: {error}", backup.timeline));
            backup.undamaged_range().await?
        }
        result => result?,
    };
    if range.is_some() {
        // Each restore also needs the `start` object.
        backup.plan().await?;
    }
    Ok(range)
}

async fn describe(selection: &Selection, format: Format, out: &mut Out) -> Result<(), Failure> {
    let (plan, image) = selection.plan(&selection.location.open()?).await?;
    let mut table =
        Table::new(["timeline", "time", "topic", "partition", "start", "end", "committed", "aborted"]);
    for (topic, key, cut) in partitions(&plan, &image) {
        let committed = cut.map(|cut| cut.added.iter().filter(|(_, is_commit)| *is_commit).count());
        let aborted =
            cut.zip(committed).map(|(cut, committed)| cut.reverted.len() + cut.added.len() - committed);
        table.row([
            plan.source.to_string().into(),
            format_time(plan.point.time).into(),
            topic.into(),
            key.partition.0.into(),
            cut.map(|cut| cut.log_start.0).into(),
            cut.map(|cut| cut.restored_end().0).into(),
            committed.into(),
            aborted.into(),
        ]);
    }
    table.print(format, out)
}

async fn verify(selection: &Selection, format: Format, out: &mut Out) -> Result<(), Failure> {
    let bucket = selection.location.open()?;
    let (plan, _) = selection.plan(&bucket).await?;
    let source = Source::open(bucket, &selection.location.opener(), plan).await?;
    let Plan { source: timeline, point, .. } = source.plan();
    let (mut parts, mut count) = (source.read(point.partitions.keys().copied().collect()), 0_usize);
    while let Some((_, batches)) = parts.try_next().await? {
        count += batches.len();
    }
    let mut table = Table::new(["timeline", "time", "partitions", "batches"]);
    table.row([
        timeline.to_string().into(),
        format_time(point.time).into(),
        point.partitions.len().into(),
        count.into(),
    ]);
    table.print(format, out)
}

/// Returns all partitions by topic name. A partial restore has no cut for a partition without a backup.
fn partitions<'a>(
    plan: &'a Plan,
    image: &'a MetadataImage,
) -> impl Iterator<Item = (&'a str, Key, Option<&'a PartitionCut>)> {
    image.topics().flat_map(move |topic| {
        topic.partitions().map(move |(partition, _)| {
            let key = Key { topic_id: topic.id, partition };
            (&*topic.name, key, plan.point.partitions.get(&key))
        })
    })
}

impl Location {
    fn settings(&self) -> BucketSettings {
        let (url, endpoint, region) = (self.url.clone(), self.endpoint.clone(), self.region.clone());
        BucketSettings { url, endpoint, region, uses_instance: self.credentials == "instance" }
    }

    fn open(&self) -> Result<Arc<dyn Bucket>, Failure> {
        milena_bucket::open(&self.settings()).map_err(|error| Failure::Failed(format!("{error:#}")))
    }

    fn opener(&self) -> Opener {
        let settings = self.settings();
        Arc::new(move |url: &str| {
            let endpoint = settings.endpoint.clone().filter(|_| !url.starts_with("file://"));
            let settings = BucketSettings { url: url.to_owned(), endpoint, ..settings.clone() };
            milena_bucket::open(&settings).map_err(|error| BucketError::Unreachable(format!("{error:#}")))
        })
    }
}

impl Selection {
    async fn plan(&self, bucket: &Arc<dyn Bucket>) -> Result<(Plan, MetadataImage), Failure> {
        let time = self.time.map(|time| Timestamp(time.as_millisecond()));
        let settings = RestoreSettings {
            timeline: self.timeline.clone(),
            time,
            is_partial: self.partial,
            ..RestoreSettings::default()
        };
        let restore = plan_restore(bucket, &self.location.opener(), &settings).await?;
        restore.ok_or_else(|| Failure::Failed(format!("{} has no backup", self.location.url)))
    }
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        Self::Failed(error.to_string())
    }
}

fn parse_timeline(name: &str) -> Result<Timeline, &'static str> {
    Timeline::parse(name).ok_or("expected a timeline from `milena backup list`")
}
