//! Builds a node from the files of its directory.

use std::collections::VecDeque;
use std::sync::Arc;

use milena_core::config::broker::quorum;
use milena_core::raft::{Raft, ReplicaKey, Settings, VoterHistory};
use milena_protocol::{Offset, Timestamp, Uuid};
use milena_storage::{Disk, Verdict};

use super::Node;
use crate::config::Config;
use crate::quorum::committed::{self, CommittedFile};
use crate::quorum::election_file::ElectionFile;
use crate::quorum::examine::MIXED_COPY;
use crate::quorum::format::LogDir;
use crate::quorum::log::MetadataLog;
use crate::quorum::worker::unless_full;
use crate::quorum::{new_log, voters};

impl Node {
    /// Opens the log of a formatted directory. `seed` is the random seed for elections, replica placement and topic ids.
    pub(in crate::quorum) fn open(
        config: Arc<Config>,
        disk: Arc<dyn Disk>,
        dir: LogDir,
        seed: u128,
        now: Timestamp,
    ) -> anyhow::Result<Self> {
        new_log::mark_if_new(&*disk, &dir)?;
        if dir.evidence.is_copy() {
            committed::check_snapshots(&*disk, &dir.metadata)?;
        }
        let has_new_log = new_log::is_marked(&*disk, &dir.metadata)?;
        let explain = |error: anyhow::Error| {
            if has_new_log {
                error.context(format!("cannot open the metadata log; {MIXED_COPY}"))
            } else {
                error
            }
        };
        let mut log =
            MetadataLog::open(disk.clone(), &dir.metadata, &config.properties, now).map_err(explain)?;
        let (mut loader, history) = log.open_state()?;
        let (mut committed_file, committed) = CommittedFile::open(&*disk, &dir.metadata)?;
        committed.map_or(Ok(()), |committed| log.replay_stored(&mut loader, committed))?;
        let election_file = ElectionFile::new(disk.clone(), &dir.metadata);
        let election = election_file.read()?;
        match committed.filter(|it| it.offset > log.end().offset) {
            // A tool can copy the log before the file with its end.
            Some(_) if dir.evidence.verdict().0 == Verdict::Restored => {
                committed_file.write(log.replayed_end(&loader), None)?
            }
            Some(_) => return Err(committed::lacks_offsets(&dir.metadata, log.end()).into()),
            None => {}
        }
        let has_lost_vote = election.epoch < log.end().epoch;
        if has_lost_vote && !has_new_log {
            tracing::warn!(
                "quorum-state is missing or damaged; this node restricts its votes until it has caught up"
            );
            new_log::mark(&*disk, &dir.metadata)?;
        }
        let (has_new_log, committed) =
            (new_log::is_marked(&*disk, &dir.metadata)?, loader.current().next_offset());
        if has_new_log {
            // In a copy, the files before the latest snapshot can be of another time, and lack epochs that followers have.
            log.snapshots.expire_older();
            unless_full(log.clean(now))?;
        }
        let known = (&*dir.meta.cluster_id, dir.meta.directory_id);
        let base = voters::first(&config, history.base, known, log.end().offset == Offset(0));
        let history = VoterHistory::new(base, history.recorded);
        let settings = Settings { has_new_log, committed, ..settings(&config, dir.meta.directory_id) };
        let half = u64::try_from(seed >> 64).expect("the upper half has 64 bits");
        let raft = Raft::new(settings, election, log.end(), history, half);
        Ok(Self {
            config,
            disk,
            dir,
            log,
            raft,
            loader,
            controller: None,
            activate_at: None,
            restore_epoch: None,
            first_fetch_epoch: None,
            leader_clock: None,
            election_file,
            election,
            committed_file,
            pending_replies: VecDeque::new(),
            download: None,
            actions: Vec::new(),
            seed,
            compared_level: None,
        })
    }
}

fn settings(config: &Config, directory_id: Uuid) -> Settings {
    let milliseconds = |key| i64::from(config.properties.int(key));
    Settings {
        local: ReplicaKey { id: config.node_id, directory_id },
        can_vote: config.controller_listener().is_some(),
        listener: config.controller_listener_name(),
        endpoints: voters::own_endpoints(config),
        kraft_versions: 0..=voters::KRAFT_VERSION,
        bootstrap: voters::bootstrap(config),
        election_timeout_ms: milliseconds(&quorum::CONTROLLER_QUORUM_ELECTION_TIMEOUT_MS),
        election_backoff_max_ms: milliseconds(&quorum::CONTROLLER_QUORUM_ELECTION_BACKOFF_MAX_MS),
        fetch_timeout_ms: milliseconds(&quorum::CONTROLLER_QUORUM_FETCH_TIMEOUT_MS),
        request_timeout_ms: milliseconds(&quorum::CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS),
        retry_backoff_ms: milliseconds(&quorum::CONTROLLER_QUORUM_RETRY_BACKOFF_MS),
        auto_join: config.properties.boolean(&quorum::CONTROLLER_QUORUM_AUTO_JOIN_ENABLE),
        has_new_log: false,
        committed: Offset::ZERO,
    }
}
