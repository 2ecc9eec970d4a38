//! The cluster layout that a seed selects: the number of nodes, the voters, the quorum type, and each node's configuration.
//!
//! | metadata quorum | share of runs |
//! |---|---|
//! | the initial voters in the metadata log never change | most |
//! | voters are added and removed; in some runs controllers join automatically or change their endpoints on restart | some |
//! | static voters until `kraft.version` is upgraded, then as above | few |

use milena_core::metadata::features::{METADATA_VERSION, METADATA_VERSION_LEVEL, SUPPORTED};
use milena_protocol::NodeId;
use milena_protocol::metadata_record::ELR_LEVEL;
use milena_sim_runtime::Random;

use crate::Flaw;
use crate::disk::{self, DATA};
use crate::features::{Feature, Features};
use crate::storage::{BackupSettings, Tier};

/// The id of the first cluster.
pub(crate) const CLUSTER_ID: &str = "c2ltdWxhdGlvbi1vZi1taQ";
/// The id of the cluster that mirrors the first one, or shares its bucket.
const SECOND_CLUSTER_ID: &str = "dGFyZ2V0LW9mLW1pcnJvcg";
/// The prefix of the first cluster's host names.
const HOST_PREFIX: &str = "node";
/// Short timeouts for consumer, share and streams groups, and one standby replica.
const MODERN_GROUPS: [(&str, &str); 21] = [
    ("group.consumer.session.timeout.ms", "3000"),
    ("group.consumer.min.session.timeout.ms", "3000"),
    ("group.consumer.heartbeat.interval.ms", "700"),
    ("group.consumer.min.heartbeat.interval.ms", "700"),
    ("group.share.session.timeout.ms", "3000"),
    ("group.share.min.session.timeout.ms", "3000"),
    ("group.share.heartbeat.interval.ms", "700"),
    ("group.share.min.heartbeat.interval.ms", "700"),
    ("group.share.record.lock.duration.ms", "2000"),
    ("group.share.min.record.lock.duration.ms", "2000"),
    ("group.share.delivery.count.limit", "10"),
    ("group.streams.session.timeout.ms", "3000"),
    ("group.streams.min.session.timeout.ms", "3000"),
    ("group.streams.heartbeat.interval.ms", "700"),
    ("group.streams.min.heartbeat.interval.ms", "700"),
    ("group.streams.initial.rebalance.delay.ms", "300"),
    ("group.streams.assignment.interval.ms", "300"),
    ("group.streams.num.standby.replicas", "1"),
    ("share.coordinator.state.topic.num.partitions", "2"),
    ("share.coordinator.state.topic.prune.interval.ms", "5000"),
    ("share.coordinator.snapshot.update.records.per.snapshot", "7"),
];
/// The default, and shorter timeouts that let several stalls fit into one run.
const STALL_TIMEOUTS_MS: [u64; 3] = [5_000, 1_500, 600];
/// Ports of the client listener, the controller listener, and a second controller listener that exists after some restarts.
const CLIENTS: u16 = 9092;
const CONTROLLERS: u16 = 9093;
const SECOND: u16 = 9094;

/// The layout and options of a simulated cluster.
#[derive(Debug, Clone)]
pub(crate) struct Shape {
    cluster_id: &'static str,
    host_prefix: &'static str,
    pub(crate) nodes: usize,
    /// Nodes 1 to `voters` are the initial voters.
    pub(crate) voters: usize,
    /// Nodes 1 to `controllers` have the controller role and can become voters.
    pub(crate) controllers: usize,
    /// The voters are configured statically, until `kraft.version` is upgraded.
    pub(crate) is_static: bool,
    /// Voters are added and removed.
    pub(crate) is_changing: bool,
    /// A controller that is not a voter joins the quorum automatically.
    pub(crate) is_joining: bool,
    /// Members of a group commit offsets.
    pub(crate) has_group: bool,
    /// A consumer group and a share group also read the records, and a streams group assigns tasks for them.
    pub(crate) has_modern_groups: bool,
    /// A topic with a group gets more partitions.
    pub(crate) has_growth: bool,
    /// Writers have transactional ids.
    pub(crate) has_transactions: bool,
    /// Metadata snapshots are frequent and the log is trimmed soon afterwards, so a node that was down must fetch a snapshot.
    pub(crate) has_short_metadata_retention: bool,
    /// A controller has a second listener after every other start.
    pub(crate) has_changing_endpoints: bool,
    pub(crate) flaw: Option<Flaw>,
    /// Every node has a second disk, which holds only partitions.
    pub(crate) has_second_disk: bool,
    /// All topics have `flush.messages=1`.
    pub(crate) has_synced_writes: bool,
    /// The nodes are in three racks, and an administrator balances and drains them.
    pub(crate) is_balanced: bool,
    /// The disks have different sizes, and some are too small for their share.
    pub(crate) has_unequal_disks: bool,
    /// Brokers send heartbeats at the default rate, so a silent one is fenced before its session ends.
    has_fast_heartbeats: bool,
    /// The value of `log.dir.stall.timeout.ms`.
    pub(crate) stall_timeout_ms: u64,
    /// The level of `metadata.version`. It never changes during a run.
    pub(crate) metadata_version: i16,
    /// The bucket that all nodes share, if the cluster has tiered storage or a backup.
    pub(crate) tier: Option<Tier>,
    /// Intervals of background work on logs, as configuration keys with milliseconds.
    intervals: [(&'static str, u64); 5],
}

/// Returns the address of a controller listener in the first cluster.
pub(crate) fn controller(id: NodeId) -> String {
    format!("{HOST_PREFIX}-{}:{CONTROLLERS}", id.0)
}

impl Shape {
    /// Creates a cluster of `nodes` nodes. `random` selects the other options.
    pub(crate) fn new(
        nodes: usize,
        voters: usize,
        flaw: Option<Flaw>,
        features: Features,
        random: &mut Random,
    ) -> Self {
        let timeouts = if features.has(Feature::Stalls) { STALL_TIMEOUTS_MS.len() as u64 } else { 1 };
        let fixed = Self {
            cluster_id: CLUSTER_ID,
            host_prefix: HOST_PREFIX,
            nodes,
            voters,
            controllers: voters,
            is_static: false,
            is_changing: false,
            is_joining: false,
            has_changing_endpoints: false,
            has_short_metadata_retention: random.one_in(2),
            has_group: random.one_in(2),
            flaw,
            has_second_disk: random.one_in(2) || features.has(Feature::Moves),
            has_transactions: random.one_in(2) || features.has(Feature::Backup),
            has_modern_groups: false,
            has_growth: false,
            is_balanced: features.has(Feature::Balance),
            // Such small disks have no room for the WAL.
            has_unequal_disks: features.has(Feature::Balance)
                && !features.has(Feature::SyncedWrites)
                && random.clone().one_in(2),
            has_synced_writes: features.has(Feature::SyncedWrites),
            has_fast_heartbeats: Random::new(random.clone().draw() ^ 1).one_in(2),
            stall_timeout_ms: STALL_TIMEOUTS_MS[Random::new(random.clone().draw()).below(timeouts) as usize],
            metadata_version: metadata_version(features, &mut Random::new(!random.clone().draw())),
            tier: None,
            intervals: intervals(&mut random.clone()),
        };
        // A lost vote is detected fastest with fixed voters and short runs.
        if flaw == Some(Flaw::Vote) {
            return Self { has_group: false, has_transactions: false, ..fixed };
        }
        let shape = match random.below(6) {
            0 | 1 => Self {
                voters: if random.one_in(3) { 1 } else { voters },
                controllers: nodes.min(5),
                is_changing: true,
                is_joining: random.one_in(4),
                has_changing_endpoints: random.one_in(2),
                ..fixed
            },
            2 => Self { is_static: true, is_changing: true, ..fixed },
            _ => fixed,
        };
        // The checks of a backup know only the other topics.
        let has_growth =
            flaw.is_none() && !features.has(Feature::Backup) && Random::new(!random.clone().draw()).one_in(2);
        Self { has_modern_groups: flaw.is_none() && random.one_in(3), has_growth, ..shape }
    }

    /// Creates the target cluster of a mirror: three nodes, which are always the voters.
    pub(crate) fn mirror_target(features: Features, random: &mut Random) -> Self {
        Self {
            cluster_id: SECOND_CLUSTER_ID,
            host_prefix: "target",
            voters: 3,
            is_changing: false,
            is_joining: false,
            tier: Tier::new(None, features, random),
            ..Self::new(3, 3, None, features, random)
        }
    }

    /// Creates a cluster of one or three nodes. Three nodes have one voter, three, or one that the others join.
    pub(crate) fn small(flaw: Option<Flaw>, features: Features, random: &mut Random) -> Self {
        let layouts = [(1, 1, 1), (3, 1, 1), (3, 1, 3), (3, 3, 3), (3, 3, 3)];
        let (nodes, voters, controllers) = layouts[random.below(layouts.len() as u64) as usize];
        let is_joining = voters < controllers;
        let is_static = !is_joining && random.one_in(2);
        Self {
            voters,
            controllers,
            is_joining,
            is_static,
            // This option shortens the fetch timeout to the wait of one fetch. An idle observer then never counts as caught up.
            has_changing_endpoints: false,
            ..Self::new(nodes, voters, flaw, features, random)
        }
    }

    /// Creates a cluster with the same configuration and bucket on other hosts.
    pub(crate) fn second(self, has_same_id: bool) -> Self {
        let cluster_id = if has_same_id { self.cluster_id } else { SECOND_CLUSTER_ID };
        Self { cluster_id, host_prefix: "second", ..self }
    }

    /// Creates a cluster that restores this one: three nodes, which are always the voters.
    pub(crate) fn restored(&self, host_prefix: &'static str, tier: Tier) -> Self {
        Self {
            host_prefix,
            nodes: 3,
            voters: 3,
            controllers: 3,
            is_changing: false,
            is_joining: false,
            tier: Some(tier),
            ..self.clone()
        }
    }

    pub(crate) fn backup(&self) -> Option<BackupSettings> {
        self.tier.as_ref()?.backup
    }

    /// Returns the feature levels to format the nodes with, or `None` if the nodes format themselves. Only `metadata.version`
    /// differs from a new cluster, because the clients use all other features.
    pub(crate) fn feature_levels(&self) -> Option<Vec<(String, i16)>> {
        let levels = SUPPORTED.iter().map(|feature| {
            let level =
                if feature.name == METADATA_VERSION { self.metadata_version } else { feature.initial };
            (feature.name.to_owned(), level)
        });
        (self.metadata_version < METADATA_VERSION_LEVEL).then(|| levels.collect())
    }

    pub(crate) fn volume_bytes(&self, id: usize) -> Option<u64> {
        self.has_unequal_disks.then(|| [1 << 30, 256 << 10, 1 << 30, 1 << 20][id % 4])
    }

    pub(crate) fn host_name(&self, id: usize) -> String {
        format!("{}-{id}", self.host_prefix)
    }

    fn address(&self, id: usize, port: u16) -> String {
        format!("{}:{port}", self.host_name(id))
    }

    /// Returns the bootstrap addresses for clients.
    pub(crate) fn bootstrap(&self) -> Vec<String> {
        (1..=self.nodes).map(|id| self.address(id, CLIENTS)).collect()
    }

    /// Returns the configuration of node `id` for its start number `process`.
    pub(crate) fn keys(&self, id: usize, process: u64) -> Vec<String> {
        let replicas = self.nodes.min(3).to_string();
        let mut keys = vec![
            ("node.id", id.to_string()),
            ("inter.broker.listener.name", "PLAINTEXT".to_owned()),
            ("cluster.id", self.cluster_id.to_owned()),
            (
                "log.dirs",
                if self.has_second_disk { format!("{DATA},{}", disk::SECOND) } else { DATA.to_owned() },
            ),
            ("log.retention.ms", "-1".to_owned()),
            ("default.replication.factor", replicas.clone()),
            ("offsets.topic.replication.factor", replicas.clone()),
            ("share.coordinator.state.topic.replication.factor", replicas.clone()),
            ("share.coordinator.state.topic.min.isr", "2".to_owned()),
            ("transaction.state.log.replication.factor", replicas),
            ("transaction.state.log.num.partitions", "2".to_owned()),
            ("transaction.state.log.min.isr", "2".to_owned()),
            ("transaction.abort.timed.out.transaction.cleanup.interval.ms", "1000".to_owned()),
            ("offsets.topic.num.partitions", "2".to_owned()),
            ("group.min.session.timeout.ms", "1000".to_owned()),
            ("group.initial.rebalance.delay.ms", "100".to_owned()),
            ("min.insync.replicas", "2".to_owned()),
            ("replica.lag.time.max.ms", "4000".to_owned()),
            ("replica.socket.timeout.ms", "5000".to_owned()),
            ("broker.session.timeout.ms", "3000".to_owned()),
            ("controller.quorum.request.timeout.ms", "1000".to_owned()),
            ("initial.broker.registration.timeout.ms", "600000".to_owned()),
            ("leader.imbalance.check.interval.seconds", "5".to_owned()),
            ("metadata.log.max.record.bytes.between.snapshots", "6000".to_owned()),
            ("metadata.log.segment.ms", "20000".to_owned()),
            ("replica.high.watermark.checkpoint.interval.ms", "1000".to_owned()),
            ("log.dir.stall.timeout.ms", self.stall_timeout_ms.to_string()),
        ];
        keys.extend((!self.has_fast_heartbeats).then(|| ("broker.heartbeat.interval.ms", "700".to_owned())));
        keys.extend(self.has_synced_writes.then(|| ("log.flush.interval.messages", "1".to_owned())));
        keys.extend(self.is_balanced.then(|| ("broker.rack", (id % 3).to_string())));
        keys.push(("memory.limit.bytes", (128 << 20).to_string()));
        keys.extend(MODERN_GROUPS.map(|(key, value)| (key, value.to_owned())));
        keys.extend(self.intervals.map(|(key, ms)| (key, ms.to_string())));
        if self.has_changing_endpoints || self.is_static {
            // Voters report their endpoints after three fetch timeouts.
            keys.push(("controller.quorum.fetch.timeout.ms", "500".to_owned()));
        }
        if self.has_short_metadata_retention {
            keys.push(("metadata.max.retention.ms", "1500".to_owned()));
        }
        keys.extend(self.tier.iter().flat_map(|tier| tier.keys.clone()));
        keys.extend(self.quorum(id));
        keys.extend(self.role(id, process));
        keys.iter().map(|(key, value)| format!("{key}={value}")).collect()
    }

    /// Returns the config keys that define the voters and their addresses.
    fn quorum(&self, id: usize) -> Vec<(&'static str, String)> {
        let voter = |id: usize| format!("{id}@{}", self.address(id, CONTROLLERS));
        let voters = (1..=self.voters).map(voter).collect::<Vec<_>>().join(",");
        if self.is_static {
            return vec![("controller.quorum.voters", voters)];
        }
        let controllers: Vec<String> =
            (1..=self.controllers).map(|id| self.address(id, CONTROLLERS)).collect();
        let mut keys = vec![("controller.quorum.bootstrap.servers", controllers.join(","))];
        if id <= self.voters {
            keys.push(("initial.controllers", voters));
        }
        if self.is_joining && id <= self.controllers {
            keys.push(("controller.quorum.auto.join.enable", "true".to_owned()));
        }
        keys
    }

    /// Returns the config keys for the node's roles and listeners.
    fn role(&self, id: usize, process: u64) -> Vec<(&'static str, String)> {
        let (mut roles, mut names) = ("broker", "CONTROLLER");
        let mut listeners = vec![format!("PLAINTEXT://{}", self.address(id, CLIENTS))];
        if id <= self.controllers {
            roles = "broker,controller";
            listeners.push(format!("CONTROLLER://{}", self.address(id, CONTROLLERS)));
        }
        if id <= self.controllers && self.has_changing_endpoints && process.is_multiple_of(2) {
            names = "CONTROLLER,SECOND";
            listeners.push(format!("SECOND://{}", self.address(id, SECOND)));
        }
        let protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SECOND:PLAINTEXT";
        vec![
            ("process.roles", roles.to_owned()),
            ("listeners", listeners.join(",")),
            ("controller.listener.names", names.to_owned()),
            ("listener.security.protocol.map", protocols.to_owned()),
        ]
    }
}

/// Selects a level that has eligible leader replicas. Without them, the last member of an ISR is elected even after it lost
/// power, so the injected faults could lose acknowledged records (KIP-966).
fn metadata_version(features: Features, random: &mut Random) -> i16 {
    if features.has(Feature::OldMetadata) {
        ELR_LEVEL + random.below((METADATA_VERSION_LEVEL - ELR_LEVEL) as u64) as i16
    } else {
        METADATA_VERSION_LEVEL
    }
}

/// A checkpoint is written either often or, as by default, less than once in a run.
fn intervals(random: &mut Random) -> [(&'static str, u64); 5] {
    [
        ("log.scrub.bytes.per.second", if random.one_in(3) { 64 << 20 } else { 4 << 20 }),
        ("log.retention.check.interval.ms", random.between(300, 2_500)),
        ("log.cleaner.backoff.ms", random.between(200, 2_000)),
        ("log.flush.offset.checkpoint.interval.ms", if random.one_in(2) { 2_000 } else { 60_000 }),
        ("log.flush.start.offset.checkpoint.interval.ms", if random.one_in(3) { 2_000 } else { 60_000 }),
    ]
}
