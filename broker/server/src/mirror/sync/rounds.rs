//! The loop that reads the source. The order of a round's steps matters:
//!
//! 1. Configurations, ACLs and groups are read between two Metadata requests. Only topics with the same id in both count, so no
//!    value of a recreated topic reaches the copy.
//! 2. Changes are planned from the newest local metadata, because a topic can be promoted while the source is slow.
//! 3. ACLs are created before the topics that they protect.
//! 4. Group offsets are stored before the source's ends are read.
//! 5. If the topics could stop, the clusters are compared, and the ends are read again. The stop follows that last read directly.

use std::collections::BTreeSet;
use std::time::Duration;

use bytestring::ByteString;
use futures::future::join_all;
use milena_client::ClientError;
use milena_core::metadata::ResourceType;
use milena_core::mirror::promotion::Observation;
use milena_core::mirror::sync::completeness::Completeness;
use milena_core::mirror::sync::describe::Progress;
use milena_core::mirror::sync::groups::{SourceGroups, unmatched_pattern};
use milena_core::mirror::sync::topics::SourceConfigs;
use milena_core::mirror::sync::{
    Copies, Findings, SourceTopics, acls, has_ended, source_topics, states_differ, topics,
};
use milena_core::mirror::{MirrorSettings, TopicState};
use milena_protocol::ErrorCode;
use milena_protocol::messages::MetadataResponse;
use milena_protocol::messages::describe_acls::DescribeAclsResource;
use milena_protocol::messages::incremental_alter_configs::AlterConfigsResource;
use tokio::time::Instant;

use super::commits::Committer;
use super::source::Source;
use super::verify::Verifier;
use super::{Mirror, changes, reports, source_groups};
use crate::coordinator::OFFSETS_TOPIC;
use crate::mirror::MirrorError;
use crate::mirror::source::addresses;
use crate::rpc::controller_channel::ControllerChannel;
use crate::runtime::clock::now;

/// The time from the start of one round to the start of the next.
const INTERVAL: Duration = Duration::from_secs(5);
/// The pause between rounds during a promotion, after a first failure, and after a slow round.
const SHORT_PAUSE: Duration = Duration::from_millis(500);

struct Rounds<'a> {
    mirror: &'a Mirror,
    settings: &'a MirrorSettings,
    controller: ControllerChannel,
    committer: Committer,
    completeness: Completeness,
    /// The connections of the last round, if it had no error.
    source: Option<Source>,
    /// The addresses that the source last advertised. They are used if no bootstrap server responds.
    advertised: Vec<String>,
    /// The number of consecutive rounds with an error.
    failures: usize,
    findings: Findings,
}

/// The data that one round has read from the source.
#[derive(Default)]
struct Snapshot {
    topics: SourceTopics,
    configs: SourceConfigs,
    acls: Vec<DescribeAclsResource>,
    groups: SourceGroups,
}

pub(super) async fn run(mirror: &Mirror, settings: &MirrorSettings) {
    mirror.state.lock().topics_pattern = settings.topics_pattern().into();
    let mut rounds = Rounds {
        mirror,
        settings,
        controller: mirror.context.controller.with_separate_connection(),
        committer: Committer::new(&mirror.context),
        completeness: Completeness::default(),
        source: None,
        advertised: Vec::new(),
        failures: 0,
        findings: Findings::default(),
    };
    loop {
        let (started_at, copies) = (Instant::now(), mirror.copies());
        let result = rounds.round(&copies).await;
        rounds.publish(result);
        let is_urgent = is_promoting(&copies) || rounds.failures == 1;
        let rest = if is_urgent { Duration::ZERO } else { INTERVAL.saturating_sub(started_at.elapsed()) };
        mirror.pause(rest.max(SHORT_PAUSE), &copies).await;
    }
}

impl Rounds<'_> {
    /// Returns false if the topics have changed. The group offsets of new topics need another round.
    async fn round(&mut self, copies: &Copies) -> Result<bool, MirrorError> {
        let (mirror, started_at) = (self.mirror, self.mirror.now());
        let mut source = match self.source.take() {
            Some(source) => source,
            None => {
                Source::connect(self.settings, &mirror.context.config.mirror_config_dir, self.servers())
                    .await?
            }
        };
        let metadata = source.metadata().await?;
        self.advertised = addresses(&metadata).into_values().collect();
        source.connect_brokers(&metadata).await;
        let snapshot = self.read(&source, &metadata, copies).await?;
        let SourceGroups { offsets, share_offsets, .. } = &snapshot.groups;
        mirror.state.lock().offsets.update(offsets, copies, &snapshot.topics, &mut self.findings);
        mirror.state.lock().share_offsets.update(share_offsets, copies, &snapshot.topics, &mut self.findings);
        mirror.state.lock().offsets.read_at = Some(started_at);
        let applied = self.apply(&snapshot).await;
        if let Err(error) = &applied {
            self.findings.fail(format!("cannot reach the controller of this cluster: {error}"));
        }
        let progress = reports::progress(&mirror.context, &mirror.name).await;
        let commits = mirror.state.lock().commits(copies, &progress);
        self.committer.commit(commits, &mut self.findings).await;
        let times = self.completeness.update(now(), copies, &progress);
        changes::alter(&self.controller, times, &mut self.findings)
            .await
            .map_err(MirrorError::StoreFailed)?;
        let topics =
            if is_promoting(copies) { source_topics(&source.metadata().await?) } else { snapshot.topics };
        self.check_ends(&source, &topics, copies, &progress).await?;
        self.source = self.findings.error.is_none().then_some(source);
        let is_outdated = states_differ(&mirror.context.quorum.committed(), &mirror.name, copies);
        Ok(!is_outdated && applied.is_ok_and(|has_created| !has_created))
    }

    /// Each failure puts another bootstrap server first, because the last one may be isolated from its cluster.
    fn servers(&self) -> Vec<String> {
        let bootstrap = &self.settings.bootstrap_servers;
        let rotated =
            bootstrap.iter().cycle().skip(self.failures % bootstrap.len().max(1)).take(bootstrap.len());
        rotated.chain(self.advertised.iter().filter(|it| !bootstrap.contains(it))).cloned().collect()
    }

    async fn read(
        &mut self,
        source: &Source,
        metadata: &MetadataResponse,
        copies: &Copies,
    ) -> Result<Snapshot, MirrorError> {
        let mut snapshot = Snapshot { topics: source_topics(metadata), ..Snapshot::default() };
        let names = topics::select(
            self.settings,
            &self.mirror.context.quorum.image(),
            &snapshot.topics,
            &mut self.findings,
        );
        match source.configs(ResourceType::Topic, &names).await {
            Ok(configs) => snapshot.configs = configs,
            Err(error) => {
                self.findings.fail(format!("cannot read the topic configurations of the source: {error}"))
            }
        }
        if has_ended(copies) {
            // The mirror can resume during this round, which reads no ACLs and so must create no topic.
            snapshot.configs.clear();
        } else if self.settings.acls {
            match source.acls().await {
                Ok(acls) => snapshot.acls = acls,
                Err(ClientError::Refused(it)) if it.code == ErrorCode::SecurityDisabled => {
                    self.findings.warn("no ACLs are copied: the source has no authorizer");
                }
                Err(error) => {
                    // A topic without a configuration is not created. It could need a DENY ACL that restricts a wildcard.
                    snapshot.configs.retain(|name, _| copies.contains_key(name));
                    self.findings.fail(format!("cannot read the ACLs of the source: {error}"));
                }
            }
        }
        if copies.values().any(|copy| !copy.is(TopicState::Promoted)) {
            snapshot.groups = self.read_groups(source, is_promoting(copies)).await;
        }
        let after = source.metadata().await?;
        if !has_stable_coordinators(metadata, &after) {
            self.findings
                .fail("cannot list all groups of the source: a group coordinator is offline or has moved");
        }
        let after = source_topics(&after);
        snapshot.topics.retain(|name, topic| after.get(name).is_some_and(|it| it.id == topic.id));
        for name in
            copies.keys().filter(|name| after.contains_key(*name) && !snapshot.topics.contains_key(*name))
        {
            self.findings
                .warn_and_block(Some(name), format!("topic {name} is skipped: its source has just changed"));
        }
        Ok(snapshot)
    }

    async fn read_groups(&mut self, source: &Source, is_promoting: bool) -> SourceGroups {
        let settings = self.settings;
        let reads: Vec<_> = source
            .brokers
            .values()
            .map(|it| source_groups::read(it.clone(), settings, is_promoting))
            .collect();
        let (results, mut all) = (join_all(reads).await, SourceGroups::default());
        for (node, result) in source.brokers.keys().zip(results) {
            match result {
                Ok(groups) => {
                    groups.report(&mut self.findings);
                    all.offsets.extend(groups.offsets);
                    all.share_offsets.extend(groups.share_offsets);
                }
                Err(error) => {
                    self.findings.fail(format!("cannot read the groups of source broker {node}: {error}"))
                }
            }
        }
        if let Some(warning) =
            unmatched_pattern(settings, all.all_offsets().count()).filter(|_| self.findings.error.is_none())
        {
            self.findings.warn(warning);
        }
        all
    }

    /// Copies ACLs and topics. Returns true if there are new topics.
    async fn apply(&mut self, snapshot: &Snapshot) -> Result<bool, ClientError> {
        let (context, findings) = (&self.mirror.context, &mut self.findings);
        let plan = acls::plan(
            self.settings,
            &context.quorum.committed(),
            &snapshot.topics,
            &snapshot.acls,
            findings,
        );
        let (missing_deny, missing_allow) = changes::apply_acls(&self.controller, plan, findings).await?;
        let mut plan = topics::plan(
            self.settings,
            &context.quorum.committed(),
            &snapshot.topics,
            &snapshot.configs,
            &context.config.properties,
            findings,
        );
        acls::skip_unprotected(&mut plan.create, &missing_deny, findings);
        acls::skip_without_acls(&mut plan.create, &missing_allow, &context.quorum.committed(), findings);
        let has_created = changes::apply_topics(&self.controller, plan, findings).await?;
        if !has_created {
            let skipped = topics::skipped(self.settings, &context.quorum.committed(), &snapshot.topics);
            self.mirror.state.lock().skipped_topics = skipped;
        }
        Ok(has_created)
    }

    /// Reads the source's ends, and stops the promoting topics if all conditions hold.
    async fn check_ends(
        &self,
        source: &Source,
        topics: &SourceTopics,
        copies: &Copies,
        progress: &Progress,
    ) -> Result<(), MirrorError> {
        let mut stops = self.stops(source, topics, copies, progress).await;
        let mut names = BTreeSet::from_iter(stops.iter().map(|it| it.resource_name.clone()));
        names.retain(|name| !copies.get(name).is_some_and(|copy| copy.accepts_differences()));
        if !names.is_empty() {
            if let Some(cause) = self.difference(&names).await? {
                self.mirror.state.lock().promotion.record_error(&cause);
                return Ok(());
            }
            stops = self.stops(source, topics, copies, progress).await;
        }
        changes::store_states(&self.controller, stops).await
    }

    /// Compares the clusters, and returns the reason against a promotion of `topics`.
    async fn difference(&self, topics: &BTreeSet<ByteString>) -> Result<Option<String>, MirrorError> {
        let verifier = Verifier::connect(&self.mirror.context, self.settings, self.servers()).await?;
        let mut all = verifier.quick(Some(topics)).await?.differences;
        all.retain(|it| it.blocks());
        Ok(all.first().map(|it| {
            format!("`milena mirror verify` lists {} difference(s), such as: {}", all.len(), it.text)
        }))
    }

    async fn stops(
        &self,
        source: &Source,
        topics: &SourceTopics,
        copies: &Copies,
        progress: &Progress,
    ) -> Vec<AlterConfigsResource> {
        let (mirror, asked_at) = (self.mirror, self.mirror.now());
        let ends = source.ends(copies, topics).await;
        let current = mirror.copies();
        let seen =
            Observation { copies, progress, findings: &self.findings, source: topics, ends: &ends, asked_at };
        mirror.state.lock().promotion.record_ends(mirror.now(), copies, &ends);
        mirror.state.lock().promotion.stop(&seen, &current)
    }

    fn publish(&mut self, result: Result<bool, MirrorError>) {
        let (mut findings, has_ended) =
            (std::mem::take(&mut self.findings), has_ended(&self.mirror.copies()));
        let mut state = self.mirror.state.lock();
        match result {
            Ok(true) if findings.error.is_none() => state.last_sync = Some(now()),
            Ok(_) => {}
            Err(error) => {
                state.promotion.record_error(&error.to_string());
                findings.fail(error);
            }
        }
        self.failures = if findings.error.is_some() { self.failures + 1 } else { 0 };
        // A single failure is normal when a connection expires or a coordinator moves.
        if has_ended || self.failures == 1 {
            findings.error = None;
        }
        if let (None, Some(error)) = (&state.findings.error, &findings.error) {
            tracing::warn!(mirror = %self.mirror.name, %error, "cannot sync mirror; retrying");
        }
        state.findings = findings;
    }
}

fn is_promoting(copies: &Copies) -> bool {
    copies.values().any(|copy| copy.is(TopicState::Promoting))
}

/// Returns true if the groups that were listed between two Metadata responses are complete.
pub(super) fn has_stable_coordinators(before: &MetadataResponse, after: &MetadataResponse) -> bool {
    !coordinators(before).contains(&-1) && coordinators(before) == coordinators(after)
}

/// Returns the leaders of the source's offsets topic in partition order, if the mirror may describe that topic.
fn coordinators(metadata: &MetadataResponse) -> Vec<i32> {
    let topics = metadata.topics.iter().filter(|it| it.name.as_deref() == Some(OFFSETS_TOPIC));
    let mut partitions: Vec<_> = topics.flat_map(|it| &it.partitions).collect();
    partitions.sort_by_key(|it| it.partition_index);
    partitions.into_iter().map(|it| it.leader_id).collect()
}
