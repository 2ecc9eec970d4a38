//! Reads the replicas and the backup of a working cluster, and compares them with the required records.

use futures::TryStreamExt as _;
use milena_backup::{BackupError, RestoreSettings, Source, plan_restore};
use milena_core::fetcher::Key;
use milena_protocol::{NodeId, PartitionIndex, Timestamp};

use super::clients::{self, TOPICS};
use super::cluster::Cluster;
use super::records::{Log, Required};
use crate::counters::count;
use crate::disk::values;
use crate::history::History;
use crate::storage::{DISCARD_MS_MAX, Tier};
use crate::{checks, clock};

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
            let (required, last) =
                (self.required(), self.records.borrow().newest(lane).map_or(0, |it| it.offset));
            let offsets = required.iter().filter(|(value, _)| value.lane == lane).map(|(_, offset)| *offset);
            let first = if lacks_objects { offsets.fold(last, i64::min) } else { 0 };
            for id in self.ids() {
                let read = clients::read(self.client.clone(), topic, NodeId(id as i32), first..last + 1);
                let Some(log) = self.call(read).await else {
                    return Err(self.problem(&format!("{name} on node {id} is unreadable")));
                };
                let mut records = self.records.borrow_mut();
                records.check(lane, &log, &required).map_err(|it| format!("{name} on node {id}: {it}"))?;
                count("records read", log.len() as u64);
                records.required.extend(log.into_iter().map(|(offset, value)| (value, offset)));
            }
        }
        let differences = History::default();
        checks::metadata(&self.nodes.borrow(), &differences);
        differences.violations().into_iter().next().map_or(Ok(()), Err)
    }

    /// Waits until the backup is current, and reads what a restore would read. Returns `None` if the cluster has no backup, or if
    /// the bucket `lacks_objects` and the read fails.
    pub(super) async fn audit_backup(
        &mut self,
        lacks_objects: bool,
    ) -> Result<Option<VerifiedPoint>, String> {
        let Some(tier) = self.backup_tier() else { return Ok(None) };
        let records = self.required();
        self.await_backup().await?;
        let point = VerifiedPoint { time: clock::now(), records };
        match read_backup(&tier.snapshot(), None).await {
            Ok(logs) => self.check_backup(&logs, &point)?,
            Err(_) if lacks_objects => return Ok(None),
            Err(error) => return Err(format!("the backup is current, but cannot be restored: {error}")),
        }
        count("backups verified", 1);
        Ok(Some(point))
    }

    /// Reads what a clone of an earlier point would read.
    pub(super) async fn audit_point(&self, point: &VerifiedPoint) -> Result<(), String> {
        let Some(tier) = self.backup_tier() else { return Ok(()) };
        let logs = read_backup(&tier.snapshot(), Some(point.time)).await;
        self.check_backup(
            &logs.map_err(|error| format!("an earlier point cannot be restored: {error}"))?,
            point,
        )
    }

    fn check_backup(&self, logs: &[Log], point: &VerifiedPoint) -> Result<(), String> {
        let (mut records, later) = (self.records.borrow_mut(), point.time.plus_ms(1)..clock::now());
        for ((lane, name), log) in self.lanes().zip(TOPICS).zip(logs) {
            let place = format!("{name} in the backup of {}", clock::format(point.time));
            records.check(lane, log, &point.records).map_err(|problem| format!("{place}: {problem}"))?;
            if let Some(value) = records.sent_during(log.values().copied(), &later) {
                return Err(format!("{place} has the later record {}", value.number));
            }
        }
        Ok(())
    }

    pub(super) fn required(&self) -> Required {
        self.records.borrow().required.clone()
    }
}

/// Reads the last point up to `time` as `milena backup verify` does. Returns the logs by lane.
async fn read_backup(tier: &Tier, time: Option<Timestamp>) -> Result<[Log; 2], BackupError> {
    let settings =
        RestoreSettings { time, discard_ms_max: Some(DISCARD_MS_MAX), ..RestoreSettings::default() };
    let planned = plan_restore(&tier.objects(), &tier.opener(), &settings).await?;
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
