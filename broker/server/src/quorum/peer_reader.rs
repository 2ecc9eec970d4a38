//! Reads committed metadata from the quorum leader into memory while the quorum thread may be blocked in a disk call.
//!
//! The reader starts when the metadata directory becomes slow. It stops when the directory responds and the local replica has
//! caught up. It continues from the replica's committed state, and publishes images and leaders.
//!
//! - Its replica id is -1, so the leader never counts its position towards the high watermark. See `LeaderState` of Apache Kafka.
//! - It discards the batches above the high watermark and fetches them again, so it never needs to truncate.
//! - It holds one response, or one snapshot if the leader's log starts after its position.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use milena_core::metadata::MetadataLoader;
use milena_core::raft::{
    Address, FetchContent, FetchRequest, LogEnd, PeerRequest, PeerResponse, ReplicaKey, ResponseStatus,
    VoterSet,
};
use milena_protocol::records::batches;
use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Offset, Uuid};
use tokio::sync::watch;
use tokio::time::sleep;

use super::publisher::Publisher;
use super::{log, registration, snapshot, voters};
use crate::config::Config;
use crate::disk_io::DirIo;
use crate::runtime::task;

const NOT_A_REPLICA: ReplicaKey = ReplicaKey { id: NodeId(-1), directory_id: Uuid::nil() };
/// How long the leader may delay an empty response.
const FETCH_WAIT_MS_MAX: i64 = 500;
/// Pause after a fetch that returned no committed records.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Pause after a fetch whose content cannot be used.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
/// Maximum size of a snapshot that is read into memory.
const SNAPSHOT_BYTES_MAX: usize = 256 << 20;

/// Sends a request to a controller. The result is `None` if no response arrives in time.
pub(super) type Transport =
    Box<dyn Fn(Address, PeerRequest) -> BoxFuture<'static, Option<PeerResponse>> + Send + Sync>;

/// The result of replaying the committed records below `end`.
#[derive(Clone, Default)]
pub(super) struct Replayed {
    pub(super) loader: MetadataLoader,
    pub(super) end: LogEnd,
}

/// The state of the local replica, which can be read while its thread is blocked.
#[derive(Default)]
pub(super) struct ReplicaState {
    pub(super) replayed: Replayed,
    pub(super) voters: VoterSet,
    pub(super) log_end: LogEnd,
    pub(super) is_recovering: bool,
}

pub(super) struct PeerReader {
    pub(super) config: Arc<Config>,
    pub(super) dir: Arc<DirIo>,
    pub(super) replica: watch::Receiver<ReplicaState>,
    pub(super) publisher: Publisher,
    pub(super) transport: Transport,
}

impl PeerReader {
    /// Runs until the quorum thread exits.
    pub(super) async fn run(self) {
        let (mut status, mut replica) = (self.dir.watch(), self.replica.clone());
        let exited = async { while replica.changed().await.is_ok() {} };
        let read = async {
            while status.wait_for(|status| status.is_slow).await.is_ok() {
                self.read_until_caught_up().await;
            }
        };
        tokio::select! {
            biased;
            () = exited => {}
            () = read => {}
        }
    }

    async fn read_until_caught_up(&self) {
        let mut replayed = Replayed::default();
        let (mut failed, mut turn) = (None, 0);
        loop {
            if self.replica_has(replayed.end) {
                replayed = self.replica.borrow().replayed.clone();
            }
            let start = replayed.end;
            if let Some(source) = self.choose_source(failed.take(), &mut turn) {
                match self.fetch(&source, replayed.clone()).await {
                    Ok(Some(next)) => replayed = next,
                    Ok(None) => failed = Some(source),
                    Err(error) => {
                        let error = format!("{error:#}");
                        tracing::warn!(error, "cannot read metadata from the quorum leader; retrying");
                        sleep(FAILURE_PAUSE).await;
                    }
                }
            }
            if replayed.end == start {
                sleep(RETRY_PAUSE).await;
            } else {
                self.publisher.publish_image(Arc::new(replayed.loader.published().clone()));
            }
            // A healthy replica can always be one fetch behind, because it syncs the records first.
            if !self.dir.status().is_slow && self.replica_has(start) {
                return;
            }
        }
    }

    fn replica_has(&self, end: LogEnd) -> bool {
        self.replica.borrow().replayed.end.offset >= end.offset
    }

    /// Returns the leader, unless it is this node or its last request `failed`. Otherwise returns the other controllers in turn,
    /// because their responses name the leader.
    fn choose_source(&self, failed: Option<Address>, turn: &mut usize) -> Option<Address> {
        let is_usable = |address: &Address| failed.as_ref() != Some(address);
        let leader = self.publisher.leader.borrow().clone();
        let is_remote = leader.id != Some(self.config.node_id);
        let address = leader.endpoint.map(|(host, port)| Address { host, port });
        address.filter(|address| is_remote && is_usable(address)).or_else(|| {
            let others = self.other_controllers();
            let mut turns = (1..=others.len()).map(|step| (*turn + step) % others.len());
            *turn = turns.find(|next| others.get(*next).is_some_and(is_usable))?;
            others.into_iter().nth(*turn)
        })
    }

    fn other_controllers(&self) -> Vec<Address> {
        let ids: Vec<NodeId> = self.replica.borrow().voters.keys().map(|key| key.id).collect();
        let others = ids.iter().filter(|id| **id != self.config.node_id);
        let mut addresses: Vec<Address> = others.filter_map(|id| self.voter_address(*id)).collect();
        // The voters can change during a long stall. A bootstrap address can refer to this node, which leaves requests unanswered
        // until its directory is stalled.
        if ids.is_empty() || (self.dir.is_stalled() && !addresses.is_empty()) {
            addresses.extend(voters::bootstrap(&self.config));
        }
        addresses
    }

    fn voter_address(&self, id: NodeId) -> Option<Address> {
        let (replica, listener) = (self.replica.borrow(), self.config.controller_listener_name());
        let endpoint =
            replica.voters.by_id(id)?.endpoints.iter().find(|endpoint| endpoint.name == listener)?;
        Some(endpoint.address.clone())
    }

    /// Advances `replayed` by one response. Returns `None` if `source` does not respond as the current leader.
    async fn fetch(&self, source: &Address, replayed: Replayed) -> anyhow::Result<Option<Replayed>> {
        let epoch = self.publisher.leader.borrow().epoch.max(replayed.end.epoch);
        let request = PeerRequest::Fetch(FetchRequest {
            replica: NOT_A_REPLICA,
            epoch,
            log_end: replayed.end,
            high_watermark: replayed.end.offset,
            wait_ms_max: FETCH_WAIT_MS_MAX,
        });
        let response = (self.transport)(source.clone(), request).await;
        let Some(PeerResponse::Fetch { status, high_watermark, content }) = response else { return Ok(None) };
        self.learn_leader(&status);
        if status.error != ErrorCode::None {
            return Ok(None);
        }
        let replaying = match content {
            FetchContent::Records(bytes) => {
                task::spawn_blocking(move || replayed.advance(bytes, high_watermark))
            }
            FetchContent::Snapshot(id) if id.offset > replayed.end.offset => {
                let Some(bytes) = self.fetch_snapshot(source, epoch, id).await? else { return Ok(None) };
                task::spawn_blocking(move || {
                    let next = Replayed::from_snapshot(bytes, id)?;
                    registration::check_timeline(replayed.loader.published(), next.loader.published())?;
                    anyhow::Ok(next)
                })
            }
            _ => return Ok(None),
        };
        let next = replaying.await??;
        registration::check(next.loader.published())?;
        Ok(Some(next))
    }

    /// An epoch without a leader is ignored, because a majority may never reach it.
    fn learn_leader(&self, status: &ResponseStatus) {
        let Some(id) = status.leader.filter(|_| status.epoch.0 < i32::MAX) else { return };
        let reported = status.endpoints.first().map(|endpoint| endpoint.address.clone());
        if let Some(address) = reported.or_else(|| self.voter_address(id)) {
            self.publisher.publish_reported_leader(id, status.epoch, address);
        }
    }

    /// Returns `None` if `source` does not send the whole snapshot.
    async fn fetch_snapshot(
        &self,
        source: &Address,
        epoch: LeaderEpoch,
        id: LogEnd,
    ) -> anyhow::Result<Option<Bytes>> {
        let mut bytes = BytesMut::new();
        loop {
            let position = bytes.len() as u64;
            let request = PeerRequest::FetchSnapshot { replica: NOT_A_REPLICA, epoch, id, position };
            let response = (self.transport)(source.clone(), request).await;
            let Some(PeerResponse::Snapshot(_, Some(chunk))) = response else { return Ok(None) };
            let is_next = chunk.id == id && chunk.position == position && !chunk.bytes.is_empty();
            ensure!(is_next, "the response does not continue the snapshot at byte {position}");
            ensure!(
                chunk.size <= SNAPSHOT_BYTES_MAX as u64,
                "the snapshot exceeds {SNAPSHOT_BYTES_MAX} bytes"
            );
            bytes.extend_from_slice(&chunk.bytes);
            if chunk.is_last() {
                return Ok(Some(bytes.freeze()));
            }
        }
    }
}

impl Replayed {
    fn from_snapshot(bytes: Bytes, id: LogEnd) -> anyhow::Result<Self> {
        Ok(Self { loader: log::load(&snapshot::parse(bytes, &mut 0)?, id.offset)?, end: id })
    }

    /// Replays the batches in `bytes` that are below `high_watermark`. The last batch may be incomplete.
    pub(super) fn advance(mut self, bytes: Bytes, high_watermark: Offset) -> anyhow::Result<Self> {
        for batch in batches(bytes).map_while(Result::ok) {
            let (header, next) = (batch.header(), self.end.offset);
            let is_next = (Offset(0)..=next).contains(&header.base_offset) && header.next_offset() > next;
            ensure!(is_next, "the response has no batch at offset {next}");
            if header.next_offset() > high_watermark {
                break;
            }
            log::replay_batch(&mut self.loader, &batch)?;
            self.end = LogEnd { offset: header.next_offset(), epoch: header.leader_epoch };
        }
        Ok(self)
    }
}
