//! Builds the requests of a fetcher. In a session, the cost depends only on the number of partitions that changed or lag.

use std::ops::Bound;

use bytestring::ByteString;
use milena_protocol::messages::fetch::{FetchPartition, FetchRequest, ReplicaState};
use milena_protocol::{Timestamp, Uuid};

use super::{DELAY_MS_MIN, FetchState, Fetcher, Key, Logs};

/// Local retention moves a log start offset without the fetcher. To report it to the leader, the fetcher checks this many
/// partitions in turn, at most once per [`SCAN_INTERVAL_MS`].
pub(super) const SCAN_PARTITIONS_MAX: usize = 256;
pub(super) const SCAN_INTERVAL_MS: i64 = 250;

impl Fetcher {
    /// Returns the next request, or `None` if there is nothing to fetch now. `broker_epoch` is this broker's registration epoch.
    pub fn next_fetch(&mut self, now: Timestamp, broker_epoch: i64, logs: &dyn Logs) -> Option<FetchRequest> {
        let node_id = self.settings.node_id;
        self.mark_due(now);
        let (mut partitions, mut gone) = (Vec::new(), Vec::new());
        let unapplied = std::mem::take(&mut self.unapplied);
        for key in std::mem::take(&mut self.changed) {
            match self.params(now, key, logs) {
                Some(_)
                    if unapplied.contains(&key)
                        && !self.session.is_full()
                        && self.session.requested(key).is_some() =>
                {
                    self.delayed.insert((now.plus_ms(DELAY_MS_MIN), key));
                    gone.push(key);
                }
                Some((served, params)) => partitions.push((served, key, params)),
                None => gone.push(key),
            }
        }
        // Put the least recently served partitions first. This keeps fetching fair when there is no session.
        partitions.sort_by_key(|(served, key, _)| (*served, *key));
        let partitions = partitions.into_iter().map(|(_, key, params)| (key, params)).collect();
        let requested = self.session.next(partitions, gone)?;
        self.requests += 1;
        Some(FetchRequest {
            cluster_id: None,
            replica_id: node_id.0,
            replica_state: ReplicaState { replica_id: node_id.0, replica_epoch: broker_epoch },
            max_wait_ms: self.wait_ms(now),
            min_bytes: self.settings.bytes_min,
            max_bytes: self.settings.response_bytes_max,
            isolation_level: 0,
            session_id: requested.session_id,
            session_epoch: requested.epoch,
            topics: requested.topics,
            forgotten_topics_data: requested.forgotten,
            rack_id: ByteString::new(),
        })
    }

    /// Returns the fetch wait time, shortened so that the request ends when the next backoff expires.
    fn wait_ms(&self, now: Timestamp) -> i32 {
        let left = self.next_deadline(now).map(|at| at.ms_since(now));
        let left = left.and_then(|ms| i32::try_from(ms).ok()).unwrap_or(i32::MAX);
        left.min(self.settings.wait_ms_max)
    }

    /// Makes the next request check this partition against [`Logs`].
    pub fn mark(&mut self, key: Key) {
        self.changed.insert(key);
    }

    /// Makes the next request check every partition against [`Logs`].
    pub fn mark_all(&mut self) {
        self.changed.extend(self.partitions.keys().copied());
    }

    /// Marks the partitions that the next request must check although they have not changed.
    fn mark_due(&mut self, now: Timestamp) {
        while let Some((_, key)) = self.delayed.first().copied().filter(|(until, _)| *until <= now) {
            self.delayed.pop_first();
            self.changed.insert(key);
        }
        if self.session.is_full() {
            self.mark_all();
        } else if !(self.scanned_at..self.scanned_at.plus_ms(SCAN_INTERVAL_MS)).contains(&now) {
            let start = self.scan_from.map_or(Bound::Unbounded, Bound::Included);
            let mut keys = self.partitions.range((start, Bound::Unbounded)).map(|(key, _)| *key);
            self.changed.extend(keys.by_ref().take(SCAN_PARTITIONS_MAX));
            (self.scan_from, self.scanned_at) = (keys.next(), now);
        }
    }

    /// Returns when the partition was last served and its fetch parameters, or `None` if it must not be fetched now.
    fn params(&mut self, now: Timestamp, key: Key, logs: &dyn Logs) -> Option<(u64, FetchPartition)> {
        let followed = self.partitions.get(&key);
        let awaits_offsets =
            followed.is_some_and(|it| matches!(it.state, FetchState::Resetting | FetchState::Moved));
        if !awaits_offsets {
            self.resetting.remove(&key);
        }
        debug_assert!(!awaits_offsets || self.resetting.contains(&key), "a reset is not forgotten");
        let followed = followed.filter(|followed| followed.is_due(FetchState::Fetching, now))?;
        let log_start = logs.log_start(key)?;
        if !followed.is_in_sync() {
            // No event reports the start or the end of throttling, so each request checks the lagging partitions.
            self.changed.insert(key);
            if logs.is_throttled(key) {
                return None;
            }
        }
        let params = FetchPartition {
            partition: key.partition.0,
            current_leader_epoch: followed.leader_epoch.0,
            fetch_offset: followed.position.log_end.0,
            last_fetched_epoch: followed.position.last_epoch.0,
            log_start_offset: log_start.0,
            partition_max_bytes: self.settings.partition_bytes_max,
            replica_directory_id: Uuid::nil(),
            high_watermark: i64::MAX,
        };
        Some((followed.last_served, params))
    }
}
