//! Share groups at the leaders of partitions: the sessions of members, and a share partition for each partition that they read.
//!
//! A share partition is read from its coordinator with the first fetch. It ends with the leadership, or with the last session of
//! its group, so that the next member finds the start that an administrator may have set in between.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use milena_core::config::broker::coordinators as keys;
use milena_core::config::group::GroupConfig;
use milena_core::group::{Partitions as PartitionSet, TopicPartition};
use milena_core::share::{Acknowledgement, SessionKey, Sessions, ShareKey, ShareSettings, Tally};
use milena_protocol::{ErrorCode, LeaderEpoch, PartitionIndex, TopicId};
use tokio_util::sync::CancellationToken;

use crate::config::{Config, Listener};
use crate::quorum::QuorumHandle;
use crate::replica::partition::Partition;
use crate::replica::registry::Partitions;
use crate::request::{Own, RequestContext};
use crate::runtime::task;

mod fetch;
mod leader;
mod persister;

pub(crate) use fetch::{Delivery, Fetch};
use leader::Led;
pub(crate) use persister::Persister;

/// Share partitions of one broker.
const LED_MAX: usize = 100_000;

/// A client's address, and the port that it has connected to.
type ConnectionId = (SocketAddr, u16);

/// See the file.
pub(crate) struct Shares {
    config: Arc<Config>,
    quorum: QuorumHandle,
    partitions: Partitions,
    pub(crate) persister: Persister,
    table: Mutex<Table>,
    stopped: CancellationToken,
}

struct Table {
    sessions: Sessions<ConnectionId>,
    led: BTreeMap<ShareKey, Arc<Led>>,
}

impl Shares {
    pub(crate) fn new(
        own: Own,
        quorum: QuorumHandle,
        partitions: Partitions,
        config: Arc<Config>,
    ) -> Arc<Self> {
        let max =
            usize::try_from(config.properties.int(&keys::GROUP_SHARE_MAX_SHARE_SESSIONS)).unwrap_or_default();
        Arc::new(Self {
            persister: Persister::new(own, quorum.clone(), &config),
            table: Mutex::new(Table { sessions: Sessions::new(max), led: BTreeMap::new() }),
            stopped: CancellationToken::new(),
            config,
            quorum,
            partitions,
        })
    }

    /// The values in effect for a group.
    pub(crate) fn settings(&self, group: &bytestring::ByteString) -> ShareSettings {
        let image = self.quorum.image();
        ShareSettings::from(&GroupConfig::new(&image, self.config.node_id, &self.config.properties, group))
    }

    /// Takes the session epoch of a request.
    pub(crate) fn advance(
        &self,
        context: &RequestContext,
        session: &SessionKey,
        epoch: i32,
    ) -> Result<(), ErrorCode> {
        self.table().sessions.advance(session, epoch, (context.peer, context.listener.port))
    }

    /// Changes the partitions of a session, and returns them in the order in which they are read.
    pub(crate) fn partitions(
        &self,
        session: &SessionKey,
        added: &PartitionSet,
        forgotten: &PartitionSet,
    ) -> Result<Vec<TopicPartition>, ErrorCode> {
        self.table().sessions.partitions(session, added, forgotten)
    }

    /// Ends a session and releases the records of its member.
    pub(crate) fn close(&self, session: &SessionKey) {
        let mut table = self.table();
        table.sessions.close(session);
        let first = ShareKey { group: session.group.clone(), partition: (TopicId::ZERO, PartitionIndex(0)) };
        let of_group = table.led.range(first..).take_while(|(key, _)| key.group == session.group);
        let of_group: Vec<_> = of_group.map(|(_, led)| led.clone()).collect();
        drop(table);
        of_group.iter().for_each(|led| led.release(&session.member));
    }

    /// Ends the sessions of a connection that is gone.
    pub(crate) fn disconnected(&self, peer: SocketAddr, listener: &Listener) {
        let sessions = self.table().sessions.of_connection(&(peer, listener.port));
        sessions.iter().for_each(|session| self.close(session));
    }

    /// Takes acknowledgements at once. The future resolves when they are stored.
    pub(crate) fn acknowledge(
        &self,
        session: &SessionKey,
        partition: TopicPartition,
        batches: &[Acknowledgement],
        may_renew: bool,
    ) -> Result<impl Future<Output = Result<(), ErrorCode>> + use<>, ErrorCode> {
        self.log(partition)?;
        let led = self.table().led.get(&ShareKey { group: session.group.clone(), partition }).cloned();
        let led = led.ok_or(ErrorCode::InvalidRecordState)?;
        let taken = led.change(|state, now| {
            state.acknowledge(now, &session.member, batches, may_renew).map(|()| state.changes())
        });
        let changes = taken.unwrap_or(Err(ErrorCode::InvalidRecordState))?;
        Ok(async move { led.stored(changes).await })
    }

    /// The numbers of every share partition that is led here.
    pub(crate) fn tallies(&self) -> Vec<(ShareKey, Tally)> {
        let all: Vec<_> = self.table().led.values().cloned().collect();
        all.iter().filter_map(|led| Some((led.key.clone(), led.change(|state, _| state.tally())?))).collect()
    }

    /// Ends every share partition.
    pub(crate) fn stop(&self) {
        self.stopped.cancel();
    }

    fn log(&self, (topic, index): TopicPartition) -> Result<Arc<Partition>, ErrorCode> {
        let log = self.partitions.of_id(topic, index)?;
        log.check_reader(LeaderEpoch::NONE, true).map(|()| log)
    }

    /// The share partition, which begins to load if it is new.
    fn led(self: &Arc<Self>, key: ShareKey) -> Result<Arc<Led>, ErrorCode> {
        let log = self.log(key.partition)?;
        let mut table = self.table();
        if let Some(led) = table.led.get(&key) {
            return Ok(led.clone());
        }
        if table.led.len() >= LED_MAX {
            return Err(ErrorCode::UnknownServerError);
        }
        let led = Arc::new(Led::new(key.clone(), log));
        table.led.insert(key, led.clone());
        task::keep("share partition", led.clone().run(self.clone()));
        Ok(led)
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
