//! Asks this broker's transaction coordinators for their commits. A coordinator responds after its decisions are replicated.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use milena_core::fetcher::Key;
use milena_core::metadata::MetadataImage;
use milena_core::remote::Commit;
use milena_core::transaction::{DecidedCommit, ReportCommits};
use milena_protocol::{LeaderEpoch, PartitionIndex, Timestamp};
use tokio::time::timeout;

use super::JournalSources;
use crate::coordinator::TRANSACTIONS_TOPIC;
use crate::runtime::clock::now;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The `__transaction_state` partitions whose coordinators responded in the last tick. Each value is a leader epoch and a time.
/// From that time on, the journals list all commits of the coordinator.
pub(super) type Responded = BTreeMap<Key, (LeaderEpoch, Timestamp)>;

/// Returns the commits that are in progress or have completed since the last tick, and updates `responded`.
pub(super) async fn ask(sources: &JournalSources, responded: &mut Responded) -> Vec<DecidedCommit> {
    let mut calls = Vec::new();
    // Use the image that the broker has applied, not the newest committed one. When the applied image shows a new leader epoch,
    // the old epoch's coordinator has already stopped. So a response cannot come from the old coordinator.
    if let Some(topic) = sources.quorum.image().topic(TRANSACTIONS_TOPIC) {
        for (partition, state) in topic.partitions().filter(|(_, state)| state.leader == sources.node_id) {
            let (key, epoch) = (Key { topic_id: topic.id, partition }, state.leader_epoch);
            let call = timeout(RESPONSE_TIMEOUT, sources.transactions.call_at(partition, ReportCommits));
            calls.push(async move { (key, epoch, call.await) });
        }
    }
    let (before, mut commits) = (std::mem::take(responded), Vec::new());
    for (key, epoch, response) in join_all(calls).await {
        // A lost response may have listed commits that are never reported again. So leave the coordinator out of `responded`. Its
        // next response then starts a new period in which the journals list all its commits.
        let Ok(Ok(report)) = response else { continue };
        let continued = before.get(&key).filter(|(known, _)| *known == epoch && report.is_continuous);
        responded.insert(key, continued.copied().unwrap_or((epoch, now())));
        commits.extend(report.commits);
    }
    commits
}

/// Converts a commit to its form in a journal, with topic ids instead of names. Omits the partitions of deleted topics.
pub(super) fn with_keys(commit: &DecidedCommit, image: &MetadataImage) -> Commit {
    let keys = commit.partitions.iter().filter_map(|(topic, index)| {
        Some(Key { topic_id: image.topic(topic)?.id, partition: PartitionIndex(*index) })
    });
    Commit {
        producer: commit.producer,
        decided: commit.decided,
        completed: commit.completed,
        partitions: keys.collect(),
    }
}
