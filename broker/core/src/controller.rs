//! The active controller, which decides every change to the cluster metadata.
//!
//! The controller is a [`Machine`]: `handle` returns records and replies without changing the metadata. The records are applied
//! through `replay` after they are appended to the metadata log. A new controller starts from the image that the previous
//! controller left.
//!
//! | request | records |
//! |---|---|
//! | CreateTopics | TopicRecord, ConfigRecord of each value, PartitionRecord of each partition |
//! | DeleteTopics | RemoveTopicRecord |
//! | CreatePartitions | PartitionRecord |
//! | IncrementalAlterConfigs, RecordTimeline, ReplaceTimeline, FinishImport | ConfigRecord |
//! | AlterConfigs | ConfigRecord, also to delete the values that the request omits |
//! | UpdateFeatures | FeatureLevelRecord |
//! | AllocateProducerIds | ProducerIdsRecord |
//! | RegisterController | RegisterControllerRecord |
//! | UnregisterController | UnregisterControllerRecord |
//! | BrokerRegistration | PartitionChangeRecord for each ISR of the previous incarnation, RegisterBrokerRecord |
//! | BrokerHeartbeat, ProcessGone, session timeout | BrokerRegistrationChangeRecord, PartitionChangeRecord per affected partition |
//! | UnregisterBroker | PartitionChangeRecord, UnregisterBrokerRecord |
//! | AlterPartition, AssignReplicasToDirs, ReportLogEnds | PartitionChangeRecord |
//! | AlterPartitionReassignments, ElectLeaders | PartitionChangeRecord |
//! | Balance, MoveReplicas, the end of a move | ConfigRecord of the wish and the throttles, PartitionChangeRecord |
//! | Any change of the brokers, their files or a replication factor | ConfigRecord of `min.insync.replicas` |
//! | CreateAcls, DeleteAcls | AccessControlEntryRecord, RemoveAccessControlEntryRecord |
//! | AlterUserScramCredentials | UserScramCredentialRecord, RemoveUserScramCredentialRecord |
//! | AlterClientQuotas | ClientQuotaRecord |
//! | CreateToken, RenewToken, ExpireToken, token expiry | DelegationTokenRecord, RemoveDelegationTokenRecord |
//!
//! Each topic in a request succeeds or fails independently. Source: KIP-500, KIP-631; the `ReplicationControlManager`,
//! `ConfigurationControlManager` and `ClusterControlManager` of Apache Kafka for the order of checks and the messages.

use std::collections::BTreeSet;
use std::convert::Infallible;

use milena_protocol::messages::metadata_records::{
    BeginTransactionRecord, EndTransactionRecord, MetadataRecord, NoOpRecord,
};
use milena_protocol::{NodeId, Offset, Timestamp};

use crate::machine::{CallId, Machine, Outcome};
use crate::metadata::MetadataImage;

use self::election::ElectionSchedule;
use self::min_isr::Outdated;
use self::moves::Throttles;
use self::mutations::Mutations;
use self::sessions::Sessions;
use self::view::View;

mod acls;
mod activation;
mod alter_partition;
mod change;
mod clean_restart;
mod client_quotas;
mod configs;
mod credentials;
mod directories;
mod election;
mod eligible;
mod features;
mod heartbeat;
mod longest_log;
mod min_isr;
mod mirrors;
mod moves;
mod mutations;
mod partitions;
mod producer_ids;
mod random;
mod reassignment;
mod registration;
mod request;
mod sessions;
mod settings;
mod tier;
mod tokens;
mod topic_names;
mod topics;
mod view;

pub use acls::AclFilter;
pub use activation::{bootstrap_records, feature_records};
pub use configs::{altered_values, check_config_operations};
pub use longest_log::{ReportLogEndsRequest, ReportLogEndsResponse, ReportedLog};
pub use moves::MoveStep;
pub use registration::{FAST_FENCING_FEATURE, has_fast_fencing};
pub use request::{
    AllocateProducerIds, AlterClientQuotas, AlterConfigs, AlterUserScramCredentials, BrokerRegistration,
    Client, ControllerReply, ControllerRequest, CreateAcls, CreatePartitions, CreateToken, CreateTopics,
    CreatedTopic, CredentialRemoval, DeleteAcls, DeleteTopics, DeletedTopic, DirectoryResults, ElectLeaders,
    ExpireToken, FinishImport, ForClient, Heartbeat, IncrementalAlterConfigs, MoveReplicas, ProcessGone,
    RecordTimeline, Rejection, RenewToken, ReplaceTimeline, TopicIdResults, TopicReference, TopicResults,
    UnregisterBroker, UnregisterController, UpdateFeatures,
};
pub use settings::Settings;
pub use topic_names::TopicNames;
pub use topics::{DEFAULT_REPLICAS, default_replicas};

/// The maximum number of records that one client request may generate.
pub const RECORDS_PER_REQUEST_MAX: usize = 10_000;
/// The maximum number of records in one batch. A larger change becomes a metadata transaction, which may span batches.
pub const RECORDS_PER_BATCH_MAX: usize = 10_000;
/// The maximum size of the records in one batch. A larger change becomes a metadata transaction. Replicas reject batches above 8
/// MiB. This limit is lower, because the same batch may also contain the records of earlier changes.
pub const BYTES_PER_BATCH_MAX: usize = 4 << 20;
/// The number of producer ids that are allocated to a broker at a time.
pub const PRODUCER_ID_BLOCK: i64 = 1000;

/// The state machine of the active controller.
#[derive(Debug, Clone)]
pub struct Controller {
    settings: Settings,
    image: MetadataImage,
    sessions: Sessions,
    rounds: ElectionSchedule,
    mutations: Mutations,
    outdated_min_isr: Outdated,
    throttles: Throttles,
    /// Brokers that have registered but are still fenced. Some of them may still be in an ISR.
    returning: BTreeSet<NodeId>,
    log_ends: longest_log::Reports,
    /// See [`Controller::set_observers`].
    observers: BTreeSet<NodeId>,
    /// The time of the next check for expired delegation tokens.
    next_token_sweep_at: Timestamp,
    /// When the last record was written.
    last_write_at: Timestamp,
    random: random::Random,
}

impl Controller {
    /// Creates a controller that becomes active at `now` and continues from `image`. Every unfenced broker gets a new session.
    /// `seed` seeds the generator for topic ids and replica placement.
    pub fn new(settings: Settings, image: MetadataImage, now: Timestamp, seed: u128) -> Self {
        let sessions = Sessions::new(settings.session_timeout_ms(), &image, now);
        let rounds = Self::initial_schedule(&settings, now);
        let returning = image.brokers().filter(|broker| broker.fenced).map(|broker| broker.id).collect();
        let random = random::Random::new(seed);
        let mutations = Mutations::new(&settings);
        let tokens_swept_next = now;
        Self {
            throttles: Throttles::new(&image),
            settings,
            image,
            sessions,
            rounds,
            mutations,
            outdated_min_isr: Outdated::All,
            returning,
            log_ends: Default::default(),
            observers: BTreeSet::new(),
            next_token_sweep_at: tokens_swept_next,
            last_write_at: now,
            random,
        }
    }

    /// Skips a batch that contains no metadata records, such as a control batch.
    pub fn skip_to(&mut self, next_offset: Offset) {
        self.image.skip_to(next_offset);
    }

    /// Updates the current voters of the quorum and the level of `kraft.version`.
    pub fn set_quorum(&mut self, voters: BTreeSet<NodeId>, kraft_version: i16) {
        self.settings.voters = voters;
        self.settings.kraft_version = kraft_version;
        self.settings.kraft_version_max = kraft_version;
    }

    /// Sets the nodes that fetch the metadata log and are not voters. Call it before an [`UpdateFeatures`] request.
    pub fn set_observers(&mut self, observers: BTreeSet<NodeId>) {
        self.observers = observers;
    }

    /// Sets the highest level of `kraft.version` that all voters are known to support.
    pub fn set_kraft_version_max(&mut self, level: i16) {
        self.settings.kraft_version_max = level.max(self.settings.kraft_version);
    }

    /// Records whether this node is the only reader of the metadata log. If other nodes fetch the log, the controller
    /// periodically writes a no-op record, from which those nodes learn the controller's current time.
    pub fn set_alone(&mut self, is_alone: bool) {
        self.settings.is_alone = is_alone;
    }

    /// Reports that the controller could not receive requests during the last `pause_ms`. A long pause restarts all broker
    /// sessions. The idle interval restarts too, so that no-op records do not keep a slow disk busy.
    pub fn on_pause(&mut self, now: Timestamp, pause_ms: i64) {
        self.last_write_at = now;
        if pause_ms > self.settings.session_timeout_ms() / 2 {
            self.sessions.renew(now);
        }
    }

    /// Returns the metadata that decisions are based on, including uncommitted changes.
    pub fn image(&self) -> &MetadataImage {
        &self.image
    }

    fn view(&self) -> View<'_> {
        self.view_of(&self.image)
    }

    fn view_of<'a>(&'a self, image: &'a MetadataImage) -> View<'a> {
        View { image, settings: &self.settings }
    }

    /// Returns the image that results from replaying `records`.
    fn image_after(&self, records: &[MetadataRecord]) -> MetadataImage {
        let mut image = self.image.clone();
        for record in records {
            let offset = image.next_offset();
            image.replay(offset, record).expect("the controller's own records are valid");
        }
        image
    }

    /// Returns the offset that `last` will have if it is appended after `records`.
    fn offset_after(&self, records: &[MetadataRecord], last: &MetadataRecord) -> i64 {
        let begun = usize::from(is_large(records.iter().chain([last])));
        self.image.next_offset().0 + i64::try_from(records.len() + begun).unwrap_or(i64::MAX)
    }

    /// Returns the offset that the last of `records` will have. If `records` is empty, returns the offset of the last existing
    /// record.
    fn last_offset(&self, records: &[MetadataRecord]) -> Offset {
        let bounds = if is_large(records.iter()) { 2 } else { 0 };
        self.image.next_offset() + (i64::try_from(records.len() + bounds).unwrap_or(i64::MAX) - 1)
    }

    fn next_no_op(&self) -> Option<Timestamp> {
        let interval = self.settings.idle_interval_ms()?;
        Some(Timestamp(self.last_write_at.0.saturating_add(interval)))
    }

    fn outcome(
        &mut self,
        now: Timestamp,
        records: Vec<MetadataRecord>,
        replies: Vec<(CallId, ControllerReply)>,
    ) -> Outcome<MetadataRecord, ControllerReply> {
        if !records.is_empty() {
            self.last_write_at = now;
        }
        Outcome { records: make_atomic(records), replies, ..Outcome::default() }
    }

    fn decide(&mut self, now: Timestamp, request: ControllerRequest) -> Decision {
        match request {
            ControllerRequest::CreateTopics(CreateTopics { topics, validate_only }) => {
                self.create_topics(&topics, validate_only)
            }
            ControllerRequest::DeleteTopics(DeleteTopics { topics }) => self.delete_topics(topics),
            ControllerRequest::CreatePartitions(CreatePartitions { topics, validate_only }) => {
                self.create_partitions(&topics, validate_only)
            }
            ControllerRequest::IncrementalAlterConfigs(IncrementalAlterConfigs {
                resources,
                validate_only,
            }) => self.alter_configs(&resources, validate_only),
            ControllerRequest::AlterConfigs(AlterConfigs { resources, validate_only }) => {
                self.replace_configs(&resources, validate_only)
            }
            ControllerRequest::UpdateFeatures(UpdateFeatures { updates, validate_only }) => {
                self.update_features(&updates, validate_only)
            }
            ControllerRequest::AllocateProducerIds(AllocateProducerIds { broker, broker_epoch }) => {
                self.allocate_producer_ids(now, broker, broker_epoch)
            }
            ControllerRequest::RegisterController(record) => {
                (vec![record.into()], ControllerReply::Done(Ok(())))
            }
            ControllerRequest::BrokerRegistration(BrokerRegistration { request, tells_previous_epoch }) => {
                self.register(now, &request, tells_previous_epoch)
            }
            ControllerRequest::BrokerHeartbeat(request) => self.heartbeat(now, &request),
            ControllerRequest::UnregisterBroker(UnregisterBroker { broker }) => self.unregister(broker),
            ControllerRequest::UnregisterController(UnregisterController { controller }) => {
                self.unregister_controller(controller)
            }
            ControllerRequest::ProcessGone(ProcessGone { broker, broker_epoch }) => {
                self.process_gone(broker, broker_epoch)
            }
            ControllerRequest::AlterPartition(request) => self.alter_partitions(&request),
            ControllerRequest::AlterPartitionReassignments(request) => self.reassign(&request),
            ControllerRequest::ElectLeaders(ElectLeaders { election_type, topics }) => {
                self.elect_leaders(election_type, topics)
            }
            ControllerRequest::AssignReplicasToDirs(request) => self.assign_replicas(&request),
            ControllerRequest::ReportLogEnds(request) => self.compare_logs(request),
            ControllerRequest::AlterUserScramCredentials(change) => self.alter_credentials(change),
            ControllerRequest::CreateAcls(CreateAcls { rules }) => self.create_acls(rules),
            ControllerRequest::DeleteAcls(DeleteAcls { filters }) => self.delete_acls(&filters),
            ControllerRequest::AlterClientQuotas(change) => self.alter_quotas(change),
            ControllerRequest::ForClient(client, request) => {
                self.mutations.begin(now, &self.image, &client);
                let (records, reply) = self.decide(now, *request);
                (records, ControllerReply::ForClient(Box::new(reply), self.mutations.end()))
            }
            ControllerRequest::CreateToken(request) => self.create_token(now, request),
            ControllerRequest::RenewToken(request) => self.renew_token(now, &request),
            ControllerRequest::ExpireToken(request) => self.expire_token(now, &request),
            ControllerRequest::RecordTimeline(RecordTimeline { proposed }) => self.record_timeline(proposed),
            ControllerRequest::ReplaceTimeline(request) => self.replace_timeline(request),
            ControllerRequest::Balance(request) => self.change_wish(&request),
            ControllerRequest::MoveReplicas(request) => self.move_replicas(request),
            ControllerRequest::FinishImport(FinishImport) => tier::finish_import(),
        }
    }
}

impl Machine for Controller {
    type Request = ControllerRequest;
    type Record = MetadataRecord;
    type Reply = ControllerReply;
    type Effect = Infallible;

    fn handle(
        &mut self,
        now: Timestamp,
        ticket: CallId,
        request: ControllerRequest,
    ) -> Outcome<MetadataRecord, ControllerReply> {
        let (records, reply) = self.decide(now, request);
        self.outcome(now, records, vec![(ticket, reply)])
    }

    fn replay(&mut self, record: &MetadataRecord) {
        let offset = self.image.next_offset();
        self.image.replay(offset, record).expect("the controller's own records are valid");
        self.sessions.replay(offset, record);
        self.outdated_min_isr.replay(&self.image, record);
        self.throttles.replay(&self.image, record);
        if matches!(record, MetadataRecord::ClientQuotaRecord(_)) {
            self.mutations.invalidate_limits();
        }
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        let due = [
            Some(self.rounds.next()),
            self.sessions.next_expiry(),
            self.next_no_op(),
            self.next_token_sweep(),
            (self.outdated_min_isr != Outdated::NONE || self.throttles.are_outdated)
                .then_some(self.last_write_at),
        ];
        due.into_iter().flatten().min()
    }

    fn on_deadline(&mut self, now: Timestamp) -> Outcome<MetadataRecord, ControllerReply> {
        let late_ms = self.next_deadline().map_or(0, |due| now.ms_since(due));
        if late_ms > self.settings.session_timeout_ms() / 2 {
            self.sessions.renew(now);
        }
        // Stop after the first timer task that produces records. The next task must see their effect, so it runs in a later call.
        let mut records = self.fence_expired(now);
        if !records.is_empty() {
            self.remove_restarted_from_isrs(&mut records);
        }
        if records.is_empty() {
            records = self.update_min_isr();
        }
        if records.is_empty() {
            records = self.update_throttles();
        }
        for round in [Self::balance, Self::elect_unclean, Self::sweep_tokens] {
            if records.is_empty() {
                records = round(self, now);
            }
        }
        if records.is_empty() && self.next_no_op().is_some_and(|due| due <= now) {
            records.push(NoOpRecord {}.into());
        }
        self.outcome(now, records, Vec::new())
    }
}

/// Returns true if the records do not fit into one batch.
fn is_large<'a>(records: impl Iterator<Item = &'a MetadataRecord>) -> bool {
    let mut bytes = 0;
    records.enumerate().any(|(earlier, record)| {
        bytes += record.to_bytes().len();
        earlier >= RECORDS_PER_BATCH_MAX || bytes > BYTES_PER_BATCH_MAX
    })
}

/// Makes the records atomic. If they do not fit into one batch, wraps them in a metadata transaction (KIP-868).
fn make_atomic(mut records: Vec<MetadataRecord>) -> Vec<MetadataRecord> {
    if is_large(records.iter()) {
        records.insert(0, BeginTransactionRecord { name: Some("Large change".into()) }.into());
        records.push(EndTransactionRecord {}.into());
    }
    records
}

/// The records that a request generates, and its reply.
type Decision = (Vec<MetadataRecord>, ControllerReply);

#[cfg(test)]
mod tests;
