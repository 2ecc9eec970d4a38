//! The support status of each key in this version, for the reference page and for configuration descriptions.
//!
//! `tests/reference` compares the lists in this file with the source code. A key counts as supported if it is read by code
//! outside the registry of keys.

use super::{Key, broker, group, topic};

/// The effect of setting a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// The key works as documented.
    Supported,
    /// The value is stored and displayed, but the feature is not implemented yet.
    Unimplemented,
    /// The value is stored and displayed, but the part of Apache Kafka that it tunes does not exist in Milena.
    Unneeded,
    /// The feature is not implemented, and its setting must not be ignored silently. Startup fails on a non-default value.
    Rejected,
}

impl Effect {
    /// Returns a short label for the reference table.
    pub fn label(self) -> &'static str {
        match self {
            Self::Supported => "supported",
            Self::Unimplemented => "no effect yet",
            Self::Unneeded => "not needed",
            Self::Rejected => "rejected",
        }
    }
}

/// Returns the effect of setting a broker key.
pub fn for_broker_key(key: &Key) -> Effect {
    let among = |names: &[&str]| names.contains(&key.name);
    let defaults = topic::KEYS.iter().filter(|topic| topic::synonyms(topic).iter().any(|s| s.key == key));
    match () {
        () if among(SUPPORTED) => Effect::Supported,
        () if is_group_default_or_bound(key) => for_group_key(key),
        // The other keys of tiered storage configure Kafka's plug-ins, thread pools and index cache.
        () if among(UNNEEDED) || key.name.starts_with("remote.log.") => Effect::Unneeded,
        () if MECHANISM_PREFIXES.iter().any(|start| key.name.starts_with(start))
            && !key.name.ends_with("class") =>
        {
            Effect::Unimplemented
        }
        () if among(REJECTED) || broker::is_security(key.name) => Effect::Rejected,
        () => defaults.map(|topic| for_topic_key(topic)).next().unwrap_or(Effect::Unimplemented),
    }
}

/// Returns true if the broker key provides the default, minimum or maximum for a per-group key.
pub fn is_group_default_or_bound(key: &Key) -> bool {
    let Some((kind, rest)) = key.name.strip_prefix("group.").and_then(|it| it.split_once('.')) else {
        return false;
    };
    let rest = rest.trim_start_matches("min.").trim_start_matches("max.");
    // The name of a bound omits `num.`, as in `group.streams.max.standby.replicas`.
    ["", "num."].iter().any(|prefix| group::key(&format!("{kind}.{prefix}{rest}")).is_some())
        || group::synonym(&group::STREAMS_ASSIGNOR_NAME) == Some(key)
}

/// Returns the effect of setting a group key, or the broker key that provides its default or one of its bounds.
pub fn for_group_key(key: &Key) -> Effect {
    if key.name.ends_with(".assignor.offload.enable") { Effect::Unneeded } else { Effect::Supported }
}

/// Returns the effect of setting a topic key.
pub fn for_topic_key(key: &Key) -> Effect {
    match key.name {
        // The lz4 codec has only one compression level.
        "compression.lz4.level" => Effect::Unneeded,
        // Extending a file allocates no blocks on Linux.
        "preallocate" => Effect::Unneeded,
        _ => Effect::Supported,
    }
}

/// Supported broker keys. A broker key that provides the default of a topic key is not listed: it has the status of the topic
/// key.
const SUPPORTED: &[&str] = &[
    "add.partitions.to.txn.retry.backoff.max.ms",
    "add.partitions.to.txn.retry.backoff.ms",
    "advertised.listeners",
    "alter.log.dirs.replication.quota.window.num",
    "alter.log.dirs.replication.quota.window.size.seconds",
    "authorizer.class.name",
    "auto.create.topics.enable",
    "auto.leader.rebalance.enable",
    "backup.enable",
    "backup.interval.ms",
    "backup.retention.ms",
    "broker.heartbeat.interval.ms",
    "broker.id",
    "broker.rack",
    "broker.session.timeout.ms",
    "config.providers",
    "connections.max.idle.ms",
    "controlled.shutdown.enable",
    "controller.listener.names",
    "controller.quorum.auto.join.enable",
    "controller.quorum.bootstrap.servers",
    "controller.quorum.election.backoff.max.ms",
    "controller.quorum.election.timeout.ms",
    "controller.quorum.fetch.max.bytes",
    "controller.quorum.fetch.snapshot.max.bytes",
    "controller.quorum.fetch.timeout.ms",
    "controller.quorum.request.timeout.ms",
    "controller.quorum.retry.backoff.ms",
    "controller.quorum.voters",
    "controller.quota.window.num",
    "controller.quota.window.size.seconds",
    "controller.socket.timeout.ms",
    "connection.failed.authentication.delay.ms",
    "connections.max.reauth.ms",
    "cordoned.log.dirs",
    "default.replication.factor",
    "delegation.token.expiry.check.interval.ms",
    "delegation.token.expiry.time.ms",
    "delegation.token.max.lifetime.ms",
    "delegation.token.secret.key",
    "delete.internal.topic.enable",
    "delete.topic.enable",
    "errors.deadletterqueue.auto.create.topics.enable",
    "errors.deadletterqueue.topic.name.prefix",
    "fetch.max.bytes",
    "follower.fetch.last.tiered.offset.enable",
    "group.consumer.assignors",
    "group.consumer.max.size",
    "group.consumer.migration.policy",
    "group.consumer.regex.refresh.interval.ms",
    "group.coordinator.rebalance.protocols",
    "group.initial.rebalance.delay.ms",
    "group.max.session.timeout.ms",
    "group.max.size",
    "group.min.session.timeout.ms",
    "group.share.initialize.retry.interval.ms",
    "group.share.max.share.sessions",
    "group.share.max.size",
    "group.streams.max.size",
    "group.streams.topology.description.plugin.class",
    "initial.broker.registration.timeout.ms",
    "inter.broker.listener.name",
    "internal.metadata.log.segment.bytes",
    "leader.imbalance.check.interval.seconds",
    "listener.security.protocol.map",
    "listeners",
    "log.cleaner.backoff.ms",
    "log.cleaner.dedupe.buffer.size",
    "log.cleaner.enable",
    "log.cleaner.io.buffer.load.factor",
    "log.cleaner.io.max.bytes.per.second",
    "log.cleaner.threads",
    "log.dir",
    "log.dir.failure.timeout.ms",
    "log.dirs",
    "log.flush.offset.checkpoint.interval.ms",
    "log.flush.single.replica.enable",
    "log.flush.start.offset.checkpoint.interval.ms",
    "log.retention.check.interval.ms",
    "log.scrub.bytes.per.second",
    "max.connection.creation.rate",
    "max.connections",
    "max.connections.per.ip",
    "max.connections.per.ip.overrides",
    "max.incremental.fetch.session.cache.slots",
    "max.request.partition.size.limit",
    "memory.limit.bytes",
    "metadata.log.dir",
    "metadata.log.max.record.bytes.between.snapshots",
    "metadata.log.max.snapshot.interval.ms",
    "metadata.log.segment.bytes",
    "metadata.log.segment.ms",
    "metadata.max.idle.interval.ms",
    "metadata.max.retention.bytes",
    "metadata.max.retention.ms",
    "node.id",
    "num.partitions",
    "num.recovery.threads.per.data.dir",
    "num.replica.alter.log.dirs.threads",
    "num.replica.fetchers",
    "object.storage.abandon.timeline",
    "object.storage.cache.bytes",
    "object.storage.credentials",
    "object.storage.endpoint",
    "object.storage.region",
    "object.storage.url",
    "offset.metadata.max.bytes",
    "offsets.commit.timeout.ms",
    "offsets.retention.check.interval.ms",
    "offsets.retention.minutes",
    "offsets.topic.compression.codec",
    "offsets.topic.num.partitions",
    "offsets.topic.replication.factor",
    "offsets.topic.segment.bytes",
    "process.roles",
    "producer.id.expiration.check.interval.ms",
    "producer.id.expiration.ms",
    "quota.window.num",
    "quota.window.size.seconds",
    "remote.fetch.max.wait.ms",
    "remote.list.offsets.request.timeout.ms",
    "remote.log.manager.copy.max.bytes.per.second",
    "remote.log.manager.copy.quota.window.num",
    "remote.log.manager.copy.quota.window.size.seconds",
    "remote.log.manager.fetch.max.bytes.per.second",
    "remote.log.manager.fetch.quota.window.num",
    "remote.log.manager.fetch.quota.window.size.seconds",
    "remote.log.manager.task.interval.ms",
    "remote.log.manager.task.retry.backoff.max.ms",
    "remote.log.manager.task.retry.backoff.ms",
    "remote.log.storage.system.enable",
    "replica.fetch.backoff.ms",
    "replica.fetch.max.bytes",
    "replica.fetch.min.bytes",
    "replica.fetch.response.max.bytes",
    "replica.fetch.wait.max.ms",
    "replica.high.watermark.checkpoint.interval.ms",
    "replica.lag.time.max.ms",
    "replica.selector.class",
    "replica.socket.receive.buffer.bytes",
    "replica.socket.timeout.ms",
    "replication.quota.window.num",
    "replication.quota.window.size.seconds",
    "request.timeout.ms",
    "restore.brokers",
    "restore.discard.max.ms",
    "restore.enable",
    "restore.from",
    "restore.partial",
    "restore.require.all.voters",
    "restore.time",
    "restore.timeline",
    "sasl.enabled.mechanisms",
    "sasl.jaas.config",
    "sasl.login.callback.handler.class",
    "sasl.mechanism.controller.protocol",
    "sasl.mechanism.inter.broker.protocol",
    "sasl.oauthbearer.allow.unverified.audience",
    "sasl.oauthbearer.allow.unverified.issuer",
    "sasl.oauthbearer.clock.skew.seconds",
    "sasl.oauthbearer.expected.audience",
    "sasl.oauthbearer.expected.issuer",
    "sasl.oauthbearer.jwks.endpoint.refresh.ms",
    "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms",
    "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms",
    "sasl.oauthbearer.jwks.endpoint.url",
    "sasl.oauthbearer.scope.claim.name",
    "sasl.oauthbearer.sub.claim.name",
    "sasl.server.callback.handler.class",
    "sasl.server.max.receive.size",
    "security.inter.broker.protocol",
    "server.max.startup.time.ms",
    "share.coordinator.snapshot.update.records.per.snapshot",
    "share.coordinator.state.topic.compression.codec",
    "share.coordinator.state.topic.min.isr",
    "share.coordinator.state.topic.num.partitions",
    "share.coordinator.state.topic.prune.interval.ms",
    "share.coordinator.state.topic.replication.factor",
    "share.coordinator.state.topic.segment.bytes",
    "share.coordinator.write.timeout.ms",
    "socket.connection.setup.timeout.max.ms",
    "socket.connection.setup.timeout.ms",
    "socket.listen.backlog.size",
    "socket.receive.buffer.bytes",
    "socket.request.max.bytes",
    "socket.send.buffer.bytes",
    "ssl.allow.dn.changes",
    "ssl.allow.san.changes",
    "ssl.cipher.suites",
    "ssl.client.auth",
    "ssl.enabled.protocols",
    "ssl.endpoint.identification.algorithm",
    "ssl.key.password",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.keystore.type",
    "ssl.principal.mapping.rules",
    "ssl.truststore.certificates",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.type",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms",
    "transaction.max.timeout.ms",
    "transaction.partition.verification.enable",
    "transaction.remove.expired.transaction.cleanup.interval.ms",
    "transaction.state.log.min.isr",
    "transaction.state.log.num.partitions",
    "transaction.state.log.replication.factor",
    "transaction.state.log.segment.bytes",
    "transactional.id.expiration.ms",
    "unclean.leader.election.interval.ms",
];

/// Broker keys for parts that Milena implements differently: thread pools, request queues, purgatories, cached buffers, samples
/// and reporters of Java metrics, and the components of Java's TLS.
const UNNEEDED: &[&str] = &[
    "object.storage.format.version",
    "background.threads",
    "controller.performance.always.log.threshold.ms",
    "controller.performance.sample.period.ms",
    "controller.quorum.append.linger.ms",
    "delete.records.purgatory.purge.interval.requests",
    "early.start.listeners",
    "fetch.purgatory.purge.interval.requests",
    "group.coordinator.append.linger.ms",
    "group.coordinator.background.threads",
    "group.coordinator.cached.buffer.max.bytes",
    "group.coordinator.threads",
    "group.share.assignors",
    "group.share.dlq.manager.class.name",
    "group.share.persister.class.name",
    "internal.metadata.delete.delay.millis",
    "internal.metadata.max.batch.size.in.bytes",
    "kafka.metrics.polling.interval.secs",
    "kafka.metrics.reporters",
    "log.cleaner.io.buffer.size",
    "log.initial.task.delay.ms",
    "metric.reporters",
    "metrics.num.samples",
    "metrics.recording.level",
    "metrics.sample.window.ms",
    "num.io.threads",
    "num.network.threads",
    "offsets.load.buffer.size",
    "producer.purgatory.purge.interval.requests",
    "queued.max.request.bytes",
    "queued.max.requests",
    "sasl.oauthbearer.jwt.validator.class",
    "share.coordinator.append.linger.ms",
    "share.coordinator.cached.buffer.max.bytes",
    "share.coordinator.cold.partition.snapshot.interval.ms",
    "share.coordinator.load.buffer.size",
    "share.coordinator.threads",
    "share.fetch.purgatory.purge.interval.requests",
    "ssl.keymanager.algorithm",
    "ssl.protocol",
    "ssl.provider",
    "ssl.secure.random.implementation",
    "ssl.trustmanager.algorithm",
    "transaction.state.log.load.buffer.size",
];

/// Prefixes of the keys for two unimplemented mechanisms: Kerberos, and OAuth login between nodes. A listener that uses one of
/// these mechanisms is rejected.
const MECHANISM_PREFIXES: &[&str] = &["sasl.kerberos.", "sasl.login.", "sasl.oauthbearer."];

/// Broker keys for which a non-default value makes startup fail. Unsupported security keys do so too, but are not listed here.
const REJECTED: &[&str] = &[
    "alter.config.policy.class.name",
    "client.quota.callback.class",
    "create.topic.policy.class.name",
    "unstable.api.versions.enable",
];
