//! A client for the copies of storage topics in the target cluster of a mirror. The [`Model`] checks a copy like one more replica
//! of its source, so the same rules apply to offsets, transactions, compaction and retention.

use std::ops::Range;

use milena_client::Admin;
use milena_protocol::{NodeId, TopicId};
use milena_sim_runtime::Random;

use super::fetched::Fetch;
use super::verify::write;
use super::{Administrator, Model, Topic, Workload};
use crate::clients::Client;
use crate::counters::count;

/// A read from one replica of a copy.
#[derive(Debug)]
pub(crate) struct CopyRead {
    pub(crate) topic_id: TopicId,
    pub(crate) source_id: TopicId,
    pub(crate) node: NodeId,
    pub(crate) offsets: Range<i64>,
    pub(crate) is_read_committed: bool,
}

pub(crate) struct CopyClient {
    client: Client,
    admin: Admin,
    model: Model,
    administrator: Administrator,
}

impl CopyClient {
    /// `client` belongs to the target cluster, and its history receives the violations.
    pub(crate) fn new(client: &Client, workload: &Workload) -> Self {
        let (nodes, random) = (client.bootstrap.len(), Random::new(client.seed));
        Self {
            client: client.clone(),
            admin: client.admin("copy-reader"),
            model: Model { state: workload.model.state.clone(), history: client.history.clone() },
            administrator: Administrator::new(client, workload.clone(), nodes, random),
        }
    }

    /// Returns `None` unless the replica serves all offsets. `may_have_aborted` is called after each response, and tells whether
    /// a failover may have aborted transactions that the source commits.
    pub(crate) async fn read(
        &self,
        topic: &Topic,
        read: CopyRead,
        may_have_aborted: impl Fn() -> bool,
    ) -> Option<()> {
        let CopyRead { topic_id, source_id, node, offsets, is_read_committed } = read;
        let mut fetch =
            Fetch { topic_id, node, offset: offsets.start, is_read_committed, bytes_max: 1 << 20 };
        while fetch.offset < offsets.end {
            let mut fetched = fetch.send(&self.admin).await.ok().filter(|it| it.next_offset > it.offset)?;
            fetch.offset = fetched.next_offset;
            fetched.topic_id = source_id;
            if may_have_aborted() {
                // The abort markers take offsets of source records, and the cleaner removes the aborted records.
                let last = fetched.records.keys().next_back().filter(|_| !topic.compacts);
                fetched.next_offset = last.map_or(fetched.offset, |last| last + 1);
                (fetched.is_read_committed, fetched.log_start_offset, fetched.high_watermark) = (false, 0, 0);
            }
            count("mirrored records read", fetched.records.len() as u64);
            self.model.fetched(topic, &fetched);
        }
        Some(())
    }

    /// Moves a random replica to a random log directory.
    pub(crate) async fn move_replica(&mut self, topic: &Topic) -> Option<()> {
        let location = topic.locate(&self.admin).await?;
        self.administrator.move_replica(topic, &location).await
    }

    /// Returns whether a write was acknowledged. The source's model does not know it, so no read may follow.
    pub(crate) async fn write(&self, topic: &Topic) -> bool {
        write(&self.client, &Model::new(self.client.history.clone()), topic).await
    }
}
