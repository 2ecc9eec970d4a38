//! The health report: the current problems of a cluster, each with its advice. The console, `milena cluster`, `/health` and the
//! operator's conditions all show it.
//!
//! The metadata shows most problems. [`Facts`] adds those that only the brokers and the active controller know.

use std::collections::{BTreeMap, BTreeSet};

use milena_protocol::{ByteString, Message, NodeId};

use crate::check_logs::CheckLogsResponse;
use crate::metadata::MetadataImage;

mod partitions;
mod replicas;

pub use replicas::{Fault, ReportedFaults};

const FREE_PERCENT_MIN: u64 = 5;
/// A voter is a problem if it lags behind the active controller for longer than this.
const VOTER_LAG_MS_MAX: i64 = 10_000;
/// Limit for the damaged replicas of one broker.
const DAMAGED_MAX: usize = 20;

/// Asks a broker for the report. Kafka does not have this API.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(key = 20008, response = DescribeHealthResponse, versions = "0")]
pub struct DescribeHealthRequest {}

/// The report.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(versions = "0")]
pub struct DescribeHealthResponse {
    /// The error of the whole request.
    pub error_code: i16,
    /// The result of [`Report::problems`].
    pub problems: Vec<Problem>,
}

/// One entry of the report.
#[derive(Debug, Clone, PartialEq, Message)]
pub struct Problem {
    /// The name of a [`Reason`].
    pub reason: ByteString,
    /// True if some requests of clients fail.
    pub stops_clients: bool,
    /// The nodes that cause the problem, if they are known.
    pub nodes: Vec<i32>,
    /// A sentence that states the problem.
    pub what: ByteString,
    /// Sentences with the remedy.
    pub advice: ByteString,
}

/// The kind of a problem. A cause comes before its effects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr, strum::EnumString)]
#[allow(missing_docs, reason = "docs/operations/troubleshooting.md explains each")]
pub enum Reason {
    NoActiveController,
    DiskFull,
    DiskFailed,
    DiskStalled,
    LogUnavailable,
    PartitionsOffline,
    NotEnoughReplicas,
    BrokerDown,
    DiskNearlyFull,
    ReplicaDamaged,
    ReplicasOutOfSync,
    MoveStalled,
    VoterBehind,
    BrokerUnchecked,
}

impl Problem {
    fn new(reason: Reason, nodes: impl IntoIterator<Item = NodeId>, what: String, advice: &str) -> Self {
        let (reason, nodes) =
            (ByteString::from_static(reason.into()), nodes.into_iter().map(|it| it.0).collect());
        Self { reason, stops_clients: false, nodes, what: what.into(), advice: advice.into() }
    }

    fn stopping_clients(self) -> Self {
        Self { stops_clients: true, ..self }
    }
}

/// The state of the metadata quorum.
#[derive(Debug, Clone, Default)]
pub enum Quorum {
    /// It was not asked, or its leader did not respond in time.
    #[default]
    Unknown,
    /// It has no leader.
    Leaderless,
    /// The time at which each voter had last caught up, in milliseconds by the leader's clock.
    CaughtUp(Vec<(NodeId, i64)>),
}

/// The responses of the brokers.
#[derive(Debug, Default)]
pub struct Facts {
    /// The free share of each broker's fullest disk.
    pub free_percent: BTreeMap<NodeId, u64>,
    /// The unavailable and the damaged replicas of each broker.
    pub logs: BTreeMap<NodeId, CheckLogsResponse>,
    /// The error of each broker that could not be asked.
    pub failures: BTreeMap<NodeId, String>,
    /// True if the active controller reports that the running moves make no progress.
    pub are_moves_stalled: bool,
}

/// The inputs of a report.
pub struct Report<'a> {
    /// The metadata.
    pub image: &'a MetadataImage,
    /// Empty for a user who may not describe the cluster.
    pub facts: &'a Facts,
    /// The state of the quorum.
    pub quorum: Quorum,
    /// Returns false for a topic that the report must omit.
    pub shows: &'a dyn Fn(&ByteString) -> bool,
    /// Returns the `min.insync.replicas` of a topic.
    pub min_in_sync: &'a dyn Fn(&str) -> usize,
}

impl Report<'_> {
    /// Returns the problems, in the order of their reasons. Those that stop clients come first.
    pub fn problems(&self) -> Vec<Problem> {
        let mut problems = partitions::problems(self);
        problems.extend(self.of_quorum());
        problems.extend(self.of_moves());
        self.image.brokers().for_each(|it| problems.extend(self.of_broker(it.id, it.fenced)));
        problems.sort_by_cached_key(|it| (!it.stops_clients, it.reason.parse::<Reason>().ok()));
        problems
    }

    fn of_quorum(&self) -> Vec<Problem> {
        let voters = match &self.quorum {
            Quorum::Unknown => return Vec::new(),
            Quorum::CaughtUp(voters) => voters,
            Quorum::Leaderless => {
                let what = "No active controller responds.".to_owned();
                let advice = "Leaders and topics cannot change, and this report may be out of date. Start a majority of the controllers.";
                return vec![Problem::new(Reason::NoActiveController, [], what, advice).stopping_clients()];
            }
        };
        let newest = voters.iter().map(|(_, at)| *at).max().unwrap_or_default();
        let behind = voters.iter().filter(|(_, at)| newest.saturating_sub(*at) > VOTER_LAG_MS_MAX);
        let advice = "The quorum can tolerate fewer failures. Start this controller, or check its log.";
        let problem = |id| {
            Problem::new(
                Reason::VoterBehind,
                [id],
                format!("Voter {id} is behind on the metadata log."),
                advice,
            )
        };
        behind.map(|(id, _)| problem(*id)).collect()
    }

    fn of_moves(&self) -> Option<Problem> {
        let topics = self.image.topics().take_while(|_| self.facts.are_moves_stalled);
        let targets = topics.flat_map(|it| it.partitions()).flat_map(|(_, it)| &it.adding_replicas);
        let targets = BTreeSet::from_iter(targets.copied());
        targets.first()?;
        let names = Vec::from_iter(targets.iter().map(NodeId::to_string)).join(", ");
        let what = format!("The moves of replicas to broker {names} make no progress.");
        let advice = "Check the logs of these brokers and the replication throttles, or cancel the moves.";
        Some(Problem::new(Reason::MoveStalled, targets, what, advice))
    }

    fn of_broker(&self, id: NodeId, is_fenced: bool) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut add = |reason, what, advice: &str| problems.push(Problem::new(reason, [id], what, advice));
        if is_fenced {
            let advice =
                "Start it again. If it is running, its log shows why it cannot reach the controllers.";
            add(Reason::BrokerDown, format!("Broker {id} is down."), advice);
        } else if let Some(error) = self.facts.failures.get(&id) {
            add(Reason::BrokerUnchecked, format!("Some statistics of broker {id} are missing."), error);
        }
        if let Some(free) = self.facts.free_percent.get(&id).filter(|free| **free < FREE_PERCENT_MIN) {
            let advice = "Produce requests fail when a disk is full. Enlarge the disk, or lower the retention of the largest topics.";
            add(Reason::DiskNearlyFull, format!("A disk of broker {id} has {free} % left."), advice);
        }
        let damaged = self.facts.logs.get(&id).into_iter().flat_map(|it| &it.damaged);
        for it in damaged.filter(|it| (self.shows)(&it.topic)).take(DAMAGED_MAX) {
            let what = format!("The replica of {}-{} on broker {id} is damaged.", it.topic, it.partition);
            let failure = it.error.as_ref().map(|error| format!("Its repair fails: {error}"));
            add(Reason::ReplicaDamaged, what, failure.as_deref().unwrap_or("It is being repaired."));
        }
        problems
    }
}
