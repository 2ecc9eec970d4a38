//! Decides whether a voter with an empty or restored log may lead. Raft hears only a majority of the voters in that log. This task
//! also asks the other voters and the bootstrap servers, because the quorum can have grown since. The voter waits while:
//!
//! - another controller has a longer log;
//! - only a minority responds, unless `kafka-storage format` has just named the voters; or
//! - it would restore a backup automatically, and a voter does not respond.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use milena_backup::Backup;
use milena_bucket::Bucket;
use milena_client::address;
use milena_core::metadata::history::MetadataHistory;
use milena_core::raft::{Address, Survey};
use milena_protocol::Offset;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::peer_reader::ReplicaState;
use super::peers::Peers;
use super::{Command, voters};
use crate::config::Config;

const INTERVAL: Duration = Duration::from_millis(250);
const LISTING_TIMEOUT: Duration = Duration::from_secs(5);

/// The addresses of the other controllers. The value is true for a voter.
type Controllers = BTreeMap<Address, bool>;

pub(super) struct Surveyor {
    pub(super) config: Arc<Config>,
    pub(super) bucket: Option<Arc<dyn Bucket>>,
    pub(super) peers: Peers,
    pub(super) replica: watch::Receiver<ReplicaState>,
    pub(super) mailbox: mpsc::WeakSender<Command>,
}

/// Returns true if a survey can show more than Raft's pre-votes.
pub(super) fn is_needed(config: &Config, state: &ReplicaState, is_new_dir: bool) -> bool {
    // The log of a voter that has joined the quorum can lack that change, but the others still accept its vote.
    let may_be_voter = config.roles.is_controller && !is_new_dir;
    let needs_voters = config.restore_needs_all_voters() && state.log_end.offset == Offset::ZERO;
    state.is_recovering
        && (may_be_voter || state.voters.by_id(config.node_id).is_some())
        && controllers(config, state).into_values().any(|is_voter| needs_voters || !is_voter)
}

fn controllers(config: &Config, state: &ReplicaState) -> Controllers {
    let (own, listener) = (config.controller_listener(), config.controller_listener_name());
    let others = state.voters.voters.iter().filter(|voter| voter.key.id != config.node_id);
    let voters = others.flat_map(|voter| &voter.endpoints).filter(|it| it.name == listener);
    let bootstrap = voters::bootstrap(config).into_iter();
    let bootstrap = bootstrap.filter(|it| own.is_some_and(|own| !voters::is_own(own, it)));
    bootstrap.map(|it| (it, false)).chain(voters.map(|it| (it.address.clone(), true))).collect()
}

impl Surveyor {
    /// Runs until the log has caught up, or the quorum stops.
    pub(super) async fn run(self) {
        let mut has_backup = None;
        while self.replica.borrow().is_recovering {
            let (survey, blocked) = self.survey(&mut has_backup).await;
            let Some(mailbox) = self.mailbox.upgrade() else { return };
            if mailbox.send(Command::Survey { survey, blocked }).await.is_err() {
                return;
            }
            sleep(INTERVAL).await;
        }
    }

    /// Also returns the reason why this node waits.
    async fn survey(&self, has_backup: &mut Option<bool>) -> (Survey, Option<String>) {
        let controllers = controllers(&self.config, &self.replica.borrow());
        let responses = join_all(controllers.keys().map(|to| self.peers.describe_history(to))).await;
        let history = MetadataHistory::of(self.replica.borrow().replayed.loader.published());
        let mut longest = self.replica.borrow().log_end;
        let is_empty = longest.offset == Offset::ZERO;
        let (mut absent, mut lacks_voter, mut holder) = (Vec::new(), false, None);
        // A node can have several addresses.
        let (mut present, mut unknown) = (BTreeSet::from([self.config.node_id.0]), 0);
        for ((to, is_voter), response) in controllers.into_iter().zip(responses) {
            match response {
                Ok(Some(response)) => {
                    present.insert(response.node_id);
                    if !longest.is_up_to_date_with(response.log_end())
                        && !history.conflicts_with(&response.history())
                    {
                        (longest, holder) = (response.log_end(), Some(response.node_id));
                    }
                }
                Ok(None) => unknown += 1,
                Err(_) => {
                    absent.push(address(&to.host, to.port));
                    lacks_voter |= is_voter;
                }
            }
        }
        let is_formatted = is_empty && self.config.initial_controllers.is_empty();
        let needs_voter = lacks_voter && is_empty && self.config.restore_needs_all_voters();
        let blocked = if let Some(id) = holder {
            Some(format!(
                "node {id} has newer metadata than this voter; start all controllers; if no voter has that metadata, take \
                 it from node {id} with `milena recover`, or discard it by starting node {id} with empty directories; see \
                 docs/operations/recover-a-node.md"
            ))
        } else if needs_voter && self.may_have_backup(has_backup).await {
            Some(format!(
                "a restore waits for {absent:?}, which may still have the cluster's data; start all voters, or set \
                 restore.require.all.voters=false"
            ))
        } else {
            (absent.len() >= present.len() + unknown && !is_formatted).then(|| format!(
                "this voter's log is empty or restored, and {absent:?} may have newer metadata; start them, or remove those \
                 that are not voters from controller.quorum.bootstrap.servers"
            ))
        };
        let survey = Survey { may_lead: blocked.is_none(), longest: absent.is_empty().then_some(longest) };
        if self.replica.borrow().voters.by_id(self.config.node_id).is_some() {
            return (survey, blocked);
        }
        let reason = format!(
            "this controller's log is empty or restored, so it does not vote until {absent:?} respond; start them"
        );
        (survey, (!absent.is_empty()).then_some(reason))
    }

    /// `known` keeps the result of the first successful listing. The search for the backup reports the bucket's errors later.
    async fn may_have_backup(&self, known: &mut Option<bool>) -> bool {
        if let Some(bucket) = self.bucket.as_ref().filter(|_| known.is_none())
            && let Ok(Ok(timelines)) = timeout(LISTING_TIMEOUT, Backup::all(bucket)).await
        {
            *known = Some(!timelines.is_empty());
        }
        known.unwrap_or(true)
    }
}
