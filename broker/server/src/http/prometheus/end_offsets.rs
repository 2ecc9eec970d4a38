//! Where partitions end that groups read here and other brokers lead.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use milena_client::Admin;
use milena_client::admin::{OffsetSpec, TopicPartition};
use milena_protocol::{NodeId, Offset};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::broker::Broker;
use crate::rpc::local_client;

/// How old an answer may be before the leaders are asked again.
const AGE_MAX: Duration = Duration::from_secs(10);
/// How long the page waits for them. What comes later is the same as the last time.
const PATIENCE: Duration = Duration::from_millis(500);

/// What the leaders answered.
#[derive(Debug, Default)]
pub(crate) struct Ends(Mutex<Answers>);

#[derive(Debug, Default)]
struct Answers {
    admin: Option<Admin>,
    asked_at: Option<Instant>,
    ends: BTreeMap<TopicPartition, Offset>,
}

impl Ends {
    /// The ends of the partitions in `wanted`, each with its leader, as far as the leaders answer.
    pub(super) async fn of(
        &self,
        broker: &Broker,
        wanted: BTreeMap<TopicPartition, NodeId>,
    ) -> BTreeMap<TopicPartition, Offset> {
        let mut answers = self.0.lock().await;
        if !wanted.is_empty() && answers.asked_at.is_none_or(|at| at.elapsed() >= AGE_MAX) {
            answers.ask(broker, wanted).await;
        }
        answers.ends.clone()
    }
}

impl Answers {
    async fn ask(&mut self, broker: &Broker, wanted: BTreeMap<TopicPartition, NodeId>) {
        self.asked_at = Some(Instant::now());
        self.ends.retain(|partition, _| wanted.contains_key(partition));
        if self.admin.is_none() {
            self.admin = local_client::admin(&broker.config);
        }
        let Some(admin) = &self.admin else { return };
        let mut by_leader: BTreeMap<NodeId, BTreeMap<TopicPartition, OffsetSpec>> = BTreeMap::new();
        for (partition, leader) in wanted {
            by_leader.entry(leader).or_default().insert(partition, OffsetSpec::Latest);
        }
        let end = Instant::now() + PATIENCE;
        let ask = |partitions| async move { admin.list_offsets(&partitions, false).await };
        let mut asked: FuturesUnordered<_> = by_leader.into_values().map(ask).collect();
        while let Ok(Some(answer)) = tokio::time::timeout_at(end, asked.next()).await {
            match answer {
                Ok(found) => {
                    let found =
                        found.into_iter().filter_map(|(partition, end)| Some((partition, end.ok()?.offset)));
                    self.ends.extend(found);
                }
                Err(error) => tracing::debug!(%error, "the lag of some groups is that of the last time"),
            }
        }
    }
}
