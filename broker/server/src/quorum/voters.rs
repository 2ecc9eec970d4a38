//! Builds the quorum's voter set from log records or from the configuration.

use bytestring::ByteString;
use milena_core::raft::{Address, Endpoint, ReplicaKey, Voter, VoterSet};
use milena_protocol::messages::control_records::VotersRecord;
use milena_protocol::messages::control_records::voters_record::{
    Endpoint as RecordedEndpoint, KRaftVersionFeature, Voter as RecordedVoter,
};
use milena_protocol::{NodeId, Uuid};

use super::format;
use crate::config::{Config, Listener, Voters};

/// The `kraft.version` level at which the log stores the voter set.
pub(super) const KRAFT_VERSION: i16 = 1;

/// Converts a voters record to a voter set.
pub(super) fn from_record(record: &VotersRecord) -> VoterSet {
    let voter = |voter: &RecordedVoter| Voter {
        key: ReplicaKey { id: NodeId(voter.voter_id), directory_id: voter.voter_directory_id },
        endpoints: voter.endpoints.iter().map(recorded_endpoint).collect(),
        kraft_versions: voter.kraft_version_feature.min_supported_version
            ..=voter.kraft_version_feature.max_supported_version,
    };
    let mut voters: Vec<Voter> = record.voters.iter().map(voter).collect();
    voters.sort_by_key(|voter| voter.key);
    VoterSet { kraft_version: KRAFT_VERSION, voters }
}

fn recorded_endpoint(at: &RecordedEndpoint) -> Endpoint {
    Endpoint { name: at.name.clone(), address: Address { host: at.host.clone(), port: at.port } }
}

/// Converts a voter set to a voters record.
pub(super) fn to_record(voters: &VoterSet) -> VotersRecord {
    let voter = |voter: &Voter| RecordedVoter {
        voter_id: voter.key.id.0,
        voter_directory_id: voter.key.directory_id,
        endpoints: voter
            .endpoints
            .iter()
            .map(|at| RecordedEndpoint {
                name: at.name.clone(),
                host: at.address.host.clone(),
                port: at.address.port,
            })
            .collect(),
        kraft_version_feature: KRaftVersionFeature {
            min_supported_version: *voter.kraft_versions.start(),
            max_supported_version: *voter.kraft_versions.end(),
        },
    };
    VotersRecord { version: 0, voters: voters.voters.iter().map(voter).collect() }
}

/// Returns the voter set at the start of the log. The snapshot's voters (`recorded`) take precedence, then the static voters of
/// the configuration. If neither exists and the log is empty, returns the initial controllers.
pub(super) fn first(config: &Config, recorded: VoterSet, dir: (&str, Uuid), is_empty: bool) -> VoterSet {
    if !recorded.voters.is_empty() {
        return recorded;
    }
    match (config.voters.is_static(), is_empty) {
        (true, _) => configured(config),
        // A directory that another tool formatted may contain no voter set.
        (false, true) => initial(config, dir.0, dir.1),
        (false, false) => recorded,
    }
}

/// Returns the statically configured voters. The set is empty if the quorum is dynamic.
fn configured(config: &Config) -> VoterSet {
    let Voters::Static(voters) = &config.voters else { return VoterSet::default() };
    let listener = config.controller_listener_name();
    let voter = |(id, host, port): &(NodeId, _, _)| Voter {
        key: ReplicaKey { id: *id, directory_id: Uuid::nil() },
        endpoints: vec![Endpoint {
            name: listener.clone(),
            address: Address { host: ByteString::clone(host), port: *port },
        }],
        kraft_versions: 0..=KRAFT_VERSION,
    };
    let mut voters: Vec<Voter> = voters.iter().map(voter).collect();
    voters.sort_by_key(|voter| voter.key);
    VoterSet { kraft_version: 0, voters }
}

/// Returns the configured bootstrap addresses that are used to find the leader.
pub(super) fn bootstrap(config: &Config) -> Vec<Address> {
    let Voters::Dynamic { bootstrap } = &config.voters else { return Vec::new() };
    bootstrap.iter().map(|(host, port)| Address { host: host.clone(), port: *port }).collect()
}

/// Returns the configured addresses of the other controllers.
pub(super) fn other_controllers(config: &Config) -> Vec<Address> {
    let voters = configured(config).voters.into_iter().filter(|it| it.key.id != config.node_id);
    let all = voters.flat_map(|it| it.endpoints).map(|it| it.address).chain(bootstrap(config));
    all.filter(|it| config.controller_listener().is_none_or(|own| !is_own(own, it))).collect()
}

/// Returns the voters of a new quorum: the configured initial controllers, with directory ids derived from the cluster id. If no
/// other node is configured, this node is the only voter. The set is empty if this node joins an existing quorum.
pub(super) fn initial(config: &Config, cluster_id: &str, directory_id: Uuid) -> VoterSet {
    let Some(own) = config.controller_listener() else { return VoterSet::default() };
    let voter = |id: NodeId, directory_id: Uuid, address: Address| Voter {
        key: ReplicaKey { id, directory_id },
        endpoints: vec![Endpoint { name: own.name.as_str().into(), address }],
        kraft_versions: 0..=KRAFT_VERSION,
    };
    let mut voters = Vec::new();
    for controller in &config.initial_controllers {
        let address = Address { host: controller.host.clone(), port: controller.port };
        voters.push(voter(controller.id, format::initial_id(cluster_id, controller), address));
    }
    if voters.is_empty() && bootstrap(config).iter().all(|address| is_own(own, address)) {
        let address = Address { host: own.advertised_host.as_str().into(), port: own.advertised_port };
        voters.push(voter(config.node_id, directory_id, address));
    }
    voters.sort_by_key(|voter| voter.key);
    VoterSet { kraft_version: KRAFT_VERSION, voters }
}

/// Returns true if the configuration lists no other possible voter.
pub(crate) fn is_alone(config: &Config) -> bool {
    match &config.voters {
        Voters::Static(voters) => voters.iter().all(|(id, ..)| *id == config.node_id),
        Voters::Dynamic { bootstrap } => {
            let own = config.controller_listener();
            let is_own = |(host, port): &(_, u16)| {
                own.is_some_and(|own| is_own(own, &Address { host: ByteString::clone(host), port: *port }))
            };
            config.initial_controllers.len() <= 1 && bootstrap.iter().all(is_own)
        }
    }
}

/// Returns true if `address` refers to this node's controller listener. The host may be a loopback address, the advertised host
/// or the bind host.
pub(super) fn is_own(own: &Listener, address: &Address) -> bool {
    let host = &*address.host;
    let is_here = matches!(host, "localhost" | "127.0.0.1" | "::1");
    address.port == own.advertised_port && (is_here || host == own.advertised_host || host == own.bind_host)
}

/// Returns the advertised endpoints of this node's controller listeners.
pub(super) fn own_endpoints(config: &Config) -> Vec<Endpoint> {
    let endpoint = |listener: &Listener| Endpoint {
        name: listener.name.as_str().into(),
        address: Address { host: listener.advertised_host.as_str().into(), port: listener.advertised_port },
    };
    config.listeners.iter().filter(|listener| listener.is_controller).map(endpoint).collect()
}
