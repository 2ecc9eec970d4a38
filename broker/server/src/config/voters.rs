//! The voters of the metadata quorum, in one of Kafka's two formats.
//!
//! Static: `controller.quorum.voters` lists every voter (kraft.version 0). Dynamic: the voters are recorded in the metadata log
//! (kraft.version 1), and `controller.quorum.bootstrap.servers` is only used to find the quorum.

use anyhow::{Context as _, bail, ensure};
use bytestring::ByteString;
use milena_core::config::Properties;
use milena_core::config::broker::quorum;
use milena_protocol::ids::from_base64;
use milena_protocol::{NodeId, Uuid};

/// The voter configuration, either static or dynamic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Voters {
    /// Fixed by the configuration: id, host and port of each controller listener, in the order of the configuration.
    Static(Vec<(NodeId, ByteString, u16)>),
    /// Recorded in the metadata log.
    Dynamic {
        /// Host and port of the controller listeners that are used to find the quorum. Empty for a standalone process.
        bootstrap: Vec<(ByteString, u16)>,
    },
}

/// One of the initial voters of a new quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InitialController {
    pub(crate) id: NodeId,
    pub(crate) host: ByteString,
    pub(crate) port: u16,
    /// The controller's directory id. If `None`, it is derived from the cluster id.
    pub(crate) directory: Option<Uuid>,
}

impl Voters {
    /// Returns true if the configuration lists every voter.
    pub(crate) fn is_static(&self) -> bool {
        matches!(self, Self::Static(_))
    }

    /// Returns the configured address of `node` if it is a static voter.
    pub(super) fn address_of(&self, node: NodeId) -> Option<(&str, u16)> {
        let Self::Static(voters) = self else { return None };
        voters.iter().find(|(id, ..)| *id == node).map(|(_, host, port)| (&**host, *port))
    }

    /// Returns the host and port of every configured controller listener.
    pub(crate) fn addresses(&self) -> Vec<(ByteString, u16)> {
        match self {
            Self::Static(voters) => voters.iter().map(|(_, host, port)| (host.clone(), *port)).collect(),
            Self::Dynamic { bootstrap } => bootstrap.clone(),
        }
    }

    /// Formats the ids of the static voters as in Kafka's error messages.
    pub(super) fn format_ids(&self) -> String {
        let Self::Static(voters) = self else { return "Set()".to_owned() };
        let ids: Vec<String> = voters.iter().map(|(id, ..)| id.to_string()).collect();
        format!("Set({})", ids.join(", "))
    }
}

pub(super) fn parse(properties: &Properties) -> anyhow::Result<Voters> {
    let fixed = properties.list(&quorum::CONTROLLER_QUORUM_VOTERS);
    let bootstrap = properties.list(&quorum::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS);
    if fixed.is_empty() {
        let address = |entry: &&str| {
            address(entry).with_context(|| {
                format!(
                    "Failed to parse host and port from {entry} for the configuration \
                     controller.quorum.bootstrap.servers. Each entry should be in the form \"{{host}}:{{port}}\""
                )
            })
        };
        return Ok(Voters::Dynamic { bootstrap: bootstrap.iter().map(address).collect::<Result<_, _>>()? });
    }
    if !bootstrap.is_empty() {
        tracing::warn!("controller.quorum.voters is set: ignoring controller.quorum.bootstrap.servers");
    }
    let mut voters: Vec<(NodeId, ByteString, u16)> = Vec::with_capacity(fixed.len());
    for entry in fixed {
        let voter = voter("controller.quorum.voters", entry)?;
        if voters.iter().any(|(id, ..)| *id == voter.0) {
            bail!("controller.quorum.voters: node {} is listed twice", voter.0);
        }
        voters.push(voter);
    }
    Ok(Voters::Static(voters))
}

/// Parses an `id@host:port` entry of the config `key`.
pub(super) fn voter(key: &str, entry: &str) -> anyhow::Result<(NodeId, ByteString, u16)> {
    let malformed = || format!("{key}: {entry} is not of the form id@host:port");
    let (id, at) = entry.split_once('@').with_context(malformed)?;
    let (host, port) = address(at).with_context(malformed)?;
    ensure!(&*host != "0.0.0.0", "Host string ({host}) is not routeable");
    let id: i32 = id.trim().parse().with_context(malformed)?;
    ensure!(id >= 0, malformed());
    Ok((NodeId(id), host, port))
}

/// Parses an entry of `initial.controllers`: `id@host:port`, or `id@host:port:directory` as in `kafka-storage`.
pub(super) fn initial_controller(key: &str, entry: &str) -> anyhow::Result<InitialController> {
    let with_directory = entry.rsplit_once(':').and_then(|(rest, id)| Some((rest, from_base64(id)?)));
    let (entry, directory) = match with_directory {
        Some((rest, id)) if rest.contains(':') => (rest, Some(id)),
        _ => (entry, None),
    };
    let (id, host, port) = voter(key, entry)?;
    Ok(InitialController { id, host, port, directory })
}

fn address(entry: &str) -> Option<(ByteString, u16)> {
    let (host, port) = entry.trim().rsplit_once(':')?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    (!host.is_empty()).then_some((ByteString::from(host), port.parse().ok()?))
}
