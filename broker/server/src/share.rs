//! The partition leader's side of share groups: the share sessions of members, and a share partition for each partition that a
//! group reads.
//!
//! The first fetch loads a share partition from its coordinator. The share partition is unloaded when the leadership ends or the
//! group's last session closes. The next member then loads it again, and sees any start offset that an administrator has set in
//! the meantime. Unwritten dead letters keep a share partition loaded after the last session, until the next fetch.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use milena_core::clamp;
use milena_core::config::broker::coordinators as keys;
use milena_core::config::group::GroupConfig;
use milena_core::group::{Partitions as PartitionSet, TopicPartition};
use milena_core::share::{Acknowledgement, RecordCounts, SessionKey, Sessions, ShareKey, ShareSettings};
use milena_protocol::{ErrorCode, LeaderEpoch, PartitionIndex, TopicId};
use milena_sync::Mutex;
use tokio_util::sync::CancellationToken;

use crate::config::{Config, Listener};
use crate::memory::{Account, Charge, Growth, OverBudget, Purpose};
use crate::object_storage::RemoteStorage;
use crate::quorum::QuorumHandle;
use crate::replica::partition::Partition;
use crate::replica::registry::Partitions;
use crate::request::{LocalChannel, RequestContext};
use crate::rpc::broker_channel::BrokerChannel;
use crate::rpc::controller_channel::ControllerChannel;
use crate::runtime::task;

mod dead_letters;
mod fetch;
mod leader;
mod persister;

pub(crate) use dead_letters::DeadLetters;
pub(crate) use fetch::{Delivery, Fetch};
use leader::LeaderSharePartition;
pub(crate) use persister::Persister;

/// The leader epoch with which a summary request asks for `Operation::ExactSummary`. Kafka ignores that field.
pub(crate) const EXACT_SUMMARY: i32 = -2;
/// The same for `Operation::ChangedInEpoch`.
pub(crate) const CHANGED_IN_EPOCH: i32 = -3;

/// Maximum number of share partitions on one broker.
const SHARE_PARTITIONS_MAX: usize = 100_000;

/// The estimated memory of a share partition with its task, of a session, and of each partition in a session.
const SHARE_PARTITION_BYTES: usize = 8 << 10;
const SESSION_BYTES: usize = 1 << 10;
const SESSION_PARTITION_BYTES: usize = 256;

/// A client's address and the listener port that it connected to.
type ConnectionId = (SocketAddr, u16);

/// The share sessions and share partitions of this broker.
pub(crate) struct Shares {
    config: Arc<Config>,
    quorum: QuorumHandle,
    partitions: Partitions,
    remote: Option<Arc<RemoteStorage>>,
    pub(crate) persister: Persister,
    pub(crate) dead_letters: DeadLetters,
    table: Mutex<Table>,
    stopped: CancellationToken,
}

struct Table {
    sessions: Sessions<ConnectionId>,
    charges: BTreeMap<SessionKey, Charge>,
    share_partitions: BTreeMap<ShareKey, Arc<LeaderSharePartition>>,
}

impl Shares {
    pub(crate) fn new(
        local: LocalChannel,
        local_controller: LocalChannel,
        quorum: QuorumHandle,
        partitions: Partitions,
        config: Arc<Config>,
        remote: Option<Arc<RemoteStorage>>,
    ) -> Arc<Self> {
        let max = clamp::count(config.properties.int(&keys::GROUP_SHARE_MAX_SHARE_SESSIONS));
        Arc::new(Self {
            dead_letters: DeadLetters::new(
                BrokerChannel::new(local.clone(), quorum.clone(), &config),
                ControllerChannel::new(local_controller, quorum.leader(), quorum.history(), &config),
            ),
            persister: Persister::new(local, quorum.clone(), &config),
            table: Mutex::new(Table {
                sessions: Sessions::new(max),
                charges: BTreeMap::new(),
                share_partitions: BTreeMap::new(),
            }),
            stopped: CancellationToken::new(),
            config,
            quorum,
            partitions,
            remote,
        })
    }

    /// Returns the effective settings of a group.
    pub(crate) fn settings(&self, group: &bytestring::ByteString) -> ShareSettings {
        let image = self.quorum.image();
        ShareSettings::from(&GroupConfig::new(&image, self.config.node_id, &self.config.properties, group))
    }

    /// Validates the session epoch of a request and advances the session.
    pub(crate) fn advance(
        &self,
        context: &RequestContext,
        session: &SessionKey,
        epoch: i32,
    ) -> Result<(), ErrorCode> {
        self.table.lock().sessions.advance(session, epoch, (context.peer, context.listener.port))
    }

    /// Updates the partitions of a session, and returns them in fetch order.
    pub(crate) fn partitions(
        &self,
        session: &SessionKey,
        added: &PartitionSet,
        forgotten: &PartitionSet,
    ) -> Result<Vec<TopicPartition>, ErrorCode> {
        self.table.lock().sessions.partitions(session, added, forgotten)
    }

    /// Charges an open session for its current number of partitions.
    pub(crate) fn charge_session(
        &self,
        account: &Account,
        session: &SessionKey,
        partitions: usize,
    ) -> Result<(), OverBudget> {
        let (mut table, bytes) =
            (self.table.lock(), SESSION_BYTES + session.group.len() + partitions * SESSION_PARTITION_BYTES);
        let held = table.charges.get(session).map_or(0, Charge::bytes);
        if bytes != held && table.sessions.contains(session) {
            account.check(
                Purpose::ShareSessions,
                bytes.saturating_sub(held),
                if held == 0 { Growth::New } else { Growth::Update },
            )?;
            table.charges.insert(session.clone(), account.charge(Purpose::ShareSessions, bytes));
        }
        Ok(())
    }

    /// Closes a session and releases the records that its member has acquired.
    pub(crate) fn close(&self, session: &SessionKey) {
        let mut table = self.table.lock();
        table.sessions.close(session);
        table.charges.remove(session);
        let first = ShareKey { group: session.group.clone(), partition: (TopicId::ZERO, PartitionIndex(0)) };
        let group_partitions =
            table.share_partitions.range(first..).take_while(|(key, _)| key.group == session.group);
        let group_partitions: Vec<_> =
            group_partitions.map(|(_, share_partition)| share_partition.clone()).collect();
        drop(table);
        group_partitions.iter().for_each(|share_partition| share_partition.release(&session.member));
    }

    /// Closes the sessions of a closed connection.
    pub(crate) fn disconnected(&self, peer: SocketAddr, listener: &Listener) {
        let sessions = self.table.lock().sessions.for_connection(&(peer, listener.port));
        sessions.iter().for_each(|session| self.close(session));
    }

    /// Applies acknowledgements immediately. The returned future completes when they are persisted.
    pub(crate) fn acknowledge(
        &self,
        session: &SessionKey,
        partition: TopicPartition,
        batches: &[Acknowledgement],
        may_renew: bool,
    ) -> Result<impl Future<Output = Result<(), ErrorCode>> + use<>, ErrorCode> {
        self.log(partition)?;
        let share_partition = self
            .table
            .lock()
            .share_partitions
            .get(&ShareKey { group: session.group.clone(), partition })
            .cloned();
        let share_partition = share_partition.ok_or(ErrorCode::InvalidRecordState)?;
        let result = share_partition.change(|state, now| {
            state.acknowledge(now, &session.member, batches, may_renew).map(|()| state.changes())
        });
        let changes = result.unwrap_or(Err(ErrorCode::InvalidRecordState))?;
        Ok(async move { share_partition.stored(changes).await })
    }

    /// Returns the record counts of every share partition that this broker leads.
    pub(crate) fn record_counts(&self) -> Vec<(ShareKey, RecordCounts)> {
        let all: Vec<_> = self.table.lock().share_partitions.values().cloned().collect();
        all.iter()
            .filter_map(|share_partition| {
                Some((share_partition.key.clone(), share_partition.change(|state, _| state.record_counts())?))
            })
            .collect()
    }

    /// Stops every share partition.
    pub(crate) fn stop(&self) {
        self.stopped.cancel();
    }

    fn log(&self, (topic, index): TopicPartition) -> Result<Arc<Partition>, ErrorCode> {
        let log = self.partitions.by_id(topic, index)?;
        log.check_reader(LeaderEpoch::NONE, true).map(|()| log)
    }

    /// Returns the share partition. If it does not exist yet, creates it and starts loading its state.
    fn share_partition(
        self: &Arc<Self>,
        account: &Account,
        key: ShareKey,
    ) -> Result<Arc<LeaderSharePartition>, ErrorCode> {
        let log = self.log(key.partition)?;
        let mut table = self.table.lock();
        if let Some(share_partition) = table.share_partitions.get(&key) {
            return Ok(share_partition.clone());
        }
        if table.share_partitions.len() >= SHARE_PARTITIONS_MAX {
            return Err(ErrorCode::UnknownServerError);
        }
        let charge = account
            .try_charge(Purpose::ShareSessions, SHARE_PARTITION_BYTES)
            .map_err(|_| ErrorCode::UnknownServerError)?;
        let share_partition = Arc::new(LeaderSharePartition::new(key.clone(), log, self.quorum.clone()));
        table.share_partitions.insert(key, share_partition.clone());
        task::spawn_essential("share partition", share_partition.clone().run(self.clone(), charge));
        Ok(share_partition)
    }
}
