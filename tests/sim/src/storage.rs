//! The storage workload: topics whose logs are rolled, expired, truncated at the start, compacted, moved and deleted.
//!
//! Each *storage topic* has one partition with three replicas. Producers write to it, a reader fetches from any replica at both
//! isolation levels, and an administrator changes it. All of them use only the wire protocol and report to the [`Model`], which
//! knows which records may be missing. After the faults, [`verify`] reads every replica in full.

use futures::future::LocalBoxFuture;
use milena_sim_runtime::{Random, task};
use tokio::task::JoinHandle;

use crate::clients::Client;
use crate::features::{Feature, Features};
use crate::node::OneThread;

mod administrator;
mod background;
mod copies;
mod fetched;
mod model;
mod producer;
mod reader;
mod removal;
mod tier;
mod topic;
mod verify;

use administrator::Administrator;
pub(crate) use background::BackgroundWork;
pub(crate) use copies::{CopyClient, CopyRead};
pub(crate) use fetched::{delivered_batches, is_abort};
pub(crate) use model::Model;
use producer::{Mode, Producer};
pub(crate) use reader::earliest_offset;
pub(crate) use tier::{BackupSettings, DISCARD_MS_MAX, SMALL_SKEW_MS_MAX, Tier};
pub(crate) use topic::{TOPIC_PREFIX, Topic};
pub(crate) use verify::{check_hosted, leader_of, verify, write_after_failover};

/// The state that the clients of the workload share.
#[derive(Debug, Clone)]
pub(crate) struct Workload {
    pub(crate) features: Features,
    pub(crate) topics: Vec<Topic>,
    pub(crate) model: Model,
    pub(crate) background: BackgroundWork,
}

impl Workload {
    /// Starts the clients. `administrator` stops when the faults end, and `client` when the cluster has healed.
    pub(crate) fn start(&self, client: &Client, administrator: &Client, nodes: usize) -> Vec<JoinHandle<()>> {
        if self.topics.is_empty() {
            return Vec::new();
        }
        let host = milena_sim_runtime::add_host("storage-clients");
        let spawn = |future| task::spawn_on(host, OneThread(future));
        let mut seeds = Random::new(client.seed ^ 0x5709);
        let mut random = || Random::new(seeds.draw());
        let modes = self.modes();
        let mut running = Vec::new();
        for topic in &self.topics {
            for mode in &modes {
                let producer = Producer::new(client, self.model.clone(), topic.clone(), *mode, random());
                running.push(spawn(Box::pin(producer.run())));
            }
            running.push(spawn(Box::pin(reader::run(client.clone(), self.clone(), topic.clone(), random()))));
        }
        let administrator = Administrator::new(administrator, self.clone(), nodes, random());
        running.push(spawn(Box::pin(administrator.run())));
        running
    }

    /// Returns only the producers, for a cluster with records that the model does not know.
    pub(crate) fn producers(&self, client: &Client) -> Vec<LocalBoxFuture<'static, ()>> {
        let mut seeds = Random::new(client.seed);
        let mut producers: Vec<LocalBoxFuture<'static, ()>> = Vec::new();
        for topic in &self.topics {
            for mode in self.modes() {
                let producer =
                    Producer::new(client, self.model.clone(), topic.clone(), mode, Random::new(seeds.draw()));
                producers.push(Box::pin(producer.run()));
            }
        }
        producers
    }

    fn modes(&self) -> Vec<Mode> {
        let mut modes =
            vec![if self.features.has(Feature::Idempotence) { Mode::Idempotent } else { Mode::Plain }];
        modes.extend(self.features.has(Feature::Transactions).then_some(Mode::Transactional));
        modes
    }
}
