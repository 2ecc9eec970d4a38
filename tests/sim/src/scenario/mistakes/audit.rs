//! Reads the replicas and the backup of a working cluster, and compares them with the required records.

use futures::TryStreamExt as _;
use milena_backup::{Backup, BackupError, RestoreSettings, Source, plan_restore};
use milena_core::fetcher::Key;
use milena_core::remote::Timeline;
use milena_protocol::{NodeId, PartitionIndex, Timestamp};

use super::clients::{self, TOPICS};
use super::cluster::Cluster;
use super::records::{Log, Required};
use crate::clock;
use crate::counters::count;
use crate::disk::values;
use crate::storage::Tier;

const BACKUP_POLL_MS: u64 = 500;
const BACKUP_POLLS_MAX: u32 = 120;

/// A time that can be restored, and records that its restore must have.
#[derive(Debug, Clone)]
pub(super) struct VerifiedPoint {
    pub(super) time: Timestamp,
    pub(super) records: Required,
}

impl Cluster {
    /// Reads every replica. If the bucket `lacks_objects`, the reads begin at the first required record.
    pub(super) async fn audit_replicas(&mut self, lacks_objects: bool) -> Result<(), String> {
        let image = self.image().ok_or("the cluster has lost its controller")?;
        for (lane, name) in self.lanes().zip(TOPICS) {
            let topic = image.topic(name).ok_or_else(|| format!("topic {name} does not exist"))?.id;
            let (required, (_, last)) = (self.required(), self.records.borrow().newest[&lane]);
            let offsets = required.iter().filter(|(value, _)| value.lane == lane).map(|(_, offset)| *offset);
            let first = if lacks_objects { offsets.fold(last, i64::min) } else { 0 };
            for id in self.ids() {
                let read = clients::read(self.client.clone(), topic, NodeId(id as i32), first..last + 1);
                let Some(log) = self.call(read).await else {
                    return Err(format!("{name} on node {id} is unreadable: {}", self.message(id)));
                };
                let mut records = self.records.borrow_mut();
                records.check(lane, &log, &required).map_err(|it| format!("{name} on node {id}: {it}"))?;
                count("records read", log.len() as u64);
                records.required.extend(log.into_iter().map(|(offset, value)| (value, offset)));
            }
        }
        Ok(())
    }

    /// Waits until the backup is current, and reads what a restore would read. Returns `None` if the cluster has no backup, or if
    /// the bucket `lacks_objects` and the read fails.
    pub(super) async fn audit_backup(
        &mut self,
        lacks_objects: bool,
    ) -> Result<Option<VerifiedPoint>, String> {
        let Some(tier) = self.shape().tier.filter(|tier| tier.backup.is_some()) else { return Ok(None) };
        let records = self.required();
        self.await_backup(&tier).await?;
        let (time, logs) = match read_backup(&tier.snapshot()).await {
            Ok(logs) => (clock::now(), logs),
            Err(_) if lacks_objects => return Ok(None),
            Err(error) => return Err(format!("the backup is current, but cannot be restored: {error}")),
        };
        for ((lane, name), log) in self.lanes().zip(TOPICS).zip(logs) {
            self.records
                .borrow_mut()
                .check(lane, &log, &records)
                .map_err(|it| format!("{name} in the backup: {it}"))?;
        }
        count("backups verified", 1);
        Ok(Some(VerifiedPoint { time, records }))
    }

    pub(super) fn required(&self) -> Required {
        self.records.borrow().required.clone()
    }

    /// Waits until the cluster's timeline has a point after the start of this call.
    async fn await_backup(&mut self, tier: &Tier) -> Result<(), String> {
        let began = clock::now();
        for _ in 0..BACKUP_POLLS_MAX {
            self.wait(BACKUP_POLL_MS).await;
            let Some(timeline) = self.image().and_then(|image| Timeline::of(&image)) else { continue };
            let point = Backup { bucket: tier.snapshot().objects(), timeline }.last_point(None).await;
            if point.ok().flatten().is_some_and(|point| (began..=clock::now()).contains(&point.time)) {
                return Ok(());
            }
        }
        Err(format!("the backup does not continue: {}", self.messages()))
    }
}

/// Reads the newest point as `milena backup verify` does. Returns the logs by lane.
async fn read_backup(tier: &Tier) -> Result<[Log; 2], BackupError> {
    let planned = plan_restore(&tier.objects(), &tier.opener(), &RestoreSettings::default()).await?;
    let (plan, image) = planned.ok_or_else(|| BackupError::Rejected("there is no backup".to_owned()))?;
    let source = Source::open(tier.objects(), &tier.opener(), plan).await?;
    let mut logs = [Log::new(), Log::new()];
    for (log, name) in logs.iter_mut().zip(TOPICS) {
        let Some(topic) = image.topic(name) else { continue };
        let mut parts = source.read(vec![Key { topic_id: topic.id, partition: PartitionIndex(0) }]);
        while let Some((_, batches)) = parts.try_next().await? {
            log.extend(values(&batches));
        }
    }
    Ok(logs)
}
