//! The administrator of the metadata quorum. It adds and removes voters, and first raises `kraft.version` if the voters are
//! static (KIP-853).
//!
//! It sends its requests directly to the leader, so that no broker retries them. Every confirmed change must still hold at the
//! end. If a change gets no response, that voter is excluded from the check, because the request may still arrive.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milena_client::Admin;
use milena_client::admin::{QuorumDescription, QuorumReplica};
use milena_protocol::messages::add_raft_voter::Listener;
use milena_protocol::messages::update_features::FeatureUpdateKey;
use milena_protocol::messages::{AddRaftVoterRequest, RemoveRaftVoterRequest, UpdateFeaturesRequest};
use milena_protocol::{ErrorCode, NodeId};
use milena_sim_runtime::Random;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::clients::Client;
use crate::counters::count;
use crate::shape::{CLUSTER_ID, Shape, controller};

const PAUSE_MS: (u64, u64) = (50, 1_200);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const CHANGE_TIMEOUT_MS: i32 = 3_000;

/// Changes the voters and tracks their expected state.
pub(crate) struct QuorumAdmin {
    client: Client,
    admin: Admin,
    shape: Shape,
    random: Random,
    /// For each node, whether it is a voter, as confirmed by the leader.
    votes: BTreeMap<NodeId, bool>,
    unclear: BTreeSet<NodeId>,
}

impl QuorumAdmin {
    pub(crate) fn new(client: Client, shape: Shape) -> Self {
        let (admin, random) = (client.admin("registrar"), Random::new(client.seed ^ 0x70e5));
        Self { client, admin, shape, random, votes: BTreeMap::new(), unclear: BTreeSet::new() }
    }

    /// Changes voters until the client is stopped. Verifies the voter set once the cluster is `healed`.
    pub(crate) async fn run(mut self, healed: CancellationToken) {
        let mut is_static = self.shape.is_static;
        while !self.client.stop.is_cancelled() {
            sleep(Duration::from_millis(self.random.between(PAUSE_MS.0, PAUSE_MS.1))).await;
            if is_static {
                is_static = self.raise().await.is_none();
            } else if let Ok(quorum) = self.admin.describe_quorum().await {
                self.change(&quorum).await;
            }
        }
        healed.cancelled().await;
        self.compare().await;
    }

    /// Raises `kraft.version` to 1, so that the log stores the voter set.
    async fn raise(&mut self) -> Option<()> {
        let update =
            FeatureUpdateKey { feature: "kraft.version".into(), max_version_level: 1, ..Default::default() };
        let request =
            UpdateFeaturesRequest { timeout_ms: 3_000, feature_updates: vec![update], ..Default::default() };
        let response = self.admin.connection().await.ok()?.send(&request).await.ok()?;
        let is_done =
            response.error_code == 0 && response.results.iter().all(|result| result.error_code == 0);
        is_done.then(|| count("kraft versions raised", 1))
    }

    async fn change(&mut self, quorum: &QuorumDescription) {
        let Some(leader) = quorum.leader.map(controller) else { return };
        let id = self.random.between(1, self.shape.controllers as u64);
        let id = NodeId(i32::try_from(id).unwrap_or(1));
        let is_chosen = |replica: &&QuorumReplica| replica.id == id;
        if let Some(voter) = quorum.voters.iter().find(is_chosen) {
            // Remove voters less often when few are left, so that the quorum soon grows again.
            if quorum.voters.len() > 2 || self.random.one_in(3) {
                let done = self.remove(&leader, voter).await;
                self.learn(id, false, done);
            }
        } else if let Some(observer) = quorum.observers.iter().find(is_chosen) {
            let done = self.add(&leader, observer).await;
            self.learn(id, true, done);
        }
    }

    async fn add(&self, leader: &str, observer: &QuorumReplica) -> Option<ErrorCode> {
        let address = controller(observer.id);
        let (host, port) = address.split_once(':')?;
        let at = Listener { name: "CONTROLLER".into(), host: host.into(), port: port.parse().ok()? };
        let request = AddRaftVoterRequest {
            cluster_id: Some(CLUSTER_ID.into()),
            timeout_ms: CHANGE_TIMEOUT_MS,
            voter_id: observer.id.0,
            voter_directory_id: observer.directory,
            listeners: vec![at],
            ack_when_committed: true,
        };
        let response = self.client.connect(leader).await?.send(&request).await.ok()?;
        Some(ErrorCode::from(response.error_code))
    }

    async fn remove(&self, leader: &str, voter: &QuorumReplica) -> Option<ErrorCode> {
        let request = RemoveRaftVoterRequest {
            cluster_id: Some(CLUSTER_ID.into()),
            voter_id: voter.id.0,
            voter_directory_id: voter.directory,
        };
        let response = self.client.connect(leader).await?.send(&request).await.ok()?;
        Some(ErrorCode::from(response.error_code))
    }

    /// Updates the expected state of a voter from the leader's response, or from a missing response.
    fn learn(&mut self, id: NodeId, votes: bool, response: Option<ErrorCode>) {
        use ErrorCode::{DuplicateVoter, InvalidRequest, UnsupportedVersion, VoterNotFound};
        match response {
            Some(ErrorCode::None) => {
                count(if votes { "voters added" } else { "voters removed" }, 1);
                self.votes.insert(id, votes);
            }
            Some(DuplicateVoter | VoterNotFound) => drop(self.votes.insert(id, votes)),
            Some(InvalidRequest | UnsupportedVersion) => {}
            // The change may still take effect, so the state is unknown until another change is confirmed.
            Some(_) => drop(self.votes.remove(&id)),
            None => drop(self.unclear.insert(id)),
        }
    }

    /// Checks that every confirmed change is in effect.
    async fn compare(&self) {
        let quorum = loop {
            match self.admin.describe_quorum().await {
                Ok(quorum) => break quorum,
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        };
        let voters: BTreeSet<NodeId> = quorum.voters.iter().map(|voter| voter.id).collect();
        // With auto-join, a removed voter adds itself again.
        let is_known =
            |id: &NodeId, votes: bool| !self.unclear.contains(id) && (votes || !self.shape.is_joining);
        for (id, votes) in self.votes.iter().filter(|(id, votes)| is_known(id, **votes)) {
            if voters.contains(id) != *votes {
                let message =
                    format!("node {id} was confirmed with is_voter={votes}, but the voters are {voters:?}");
                self.client.history.violated(message);
            }
        }
    }
}
