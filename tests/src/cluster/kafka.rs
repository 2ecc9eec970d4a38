//! Prepares a cluster of one Apache Kafka release as its users do: with its default features, and without keys of Milena.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;

use super::{Node, Role, TestCluster};
use crate::broker::{Flavor, format_with};
use crate::java::Release;

/// Where the voters of the metadata quorum are defined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quorum {
    /// In `controller.quorum.voters`.
    Static,
    /// In the metadata log (KIP-853).
    Dynamic,
}

impl TestCluster {
    /// Configures and formats three combined nodes of `release` without starting them.
    pub fn prepare_kafka(
        release: Release,
        quorum: Quorum,
        settings: &[(&str, &str)],
    ) -> anyhow::Result<Self> {
        // `prepare_with` leaves the directories of Milena nodes unformatted.
        let nodes = [(Role::Combined, Flavor::Milena); 3];
        let recorded_voters = (quorum == Quorum::Dynamic).then_some(nodes.len());
        let mut cluster = Self::prepare_with(1, recorded_voters, &nodes, settings, None)?;
        for node in &mut cluster.nodes {
            (node.flavor, node.release) = (Flavor::Kafka, release);
        }
        let controllers = cluster.nodes.iter().map(initial_controller).collect::<Vec<_>>().join(",");
        let arguments = match quorum {
            Quorum::Static => Vec::new(),
            Quorum::Dynamic => vec!["--initial-controllers", controllers.as_str()],
        };
        for node in &cluster.nodes {
            cluster.write_properties(node)?;
            format_with(release, &node.dir, &arguments)?;
        }
        Ok(cluster)
    }
}

fn initial_controller(node: &Node) -> String {
    let directory_id = BASE64_URL_SAFE_NO_PAD.encode(format!("directory-{:06}", node.id()));
    format!("{}@{}:{directory_id}", node.id(), node.controller_address())
}
