//! Topology descriptions (KIP-1331): the sources, processors and sinks of an application, which a member sends on request.
//!
//! As with Kafka's `InMemoryTopologyDescriptionPlugin`, they are kept only in memory. Kafka also records in the log that a
//! description is stored, and then does not request a lost one again. Milena leaves these fields of the record unchanged, and
//! requests every description that it does not have.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use bytestring::ByteString;
use milena_protocol::messages::streams_group_describe::{
    DescribedGroup, StreamsGroupDescribeResponse as Response, TopologyDescription,
    TopologyDescriptionGlobalStore as GlobalStore, TopologyDescriptionNode as Node,
    TopologyDescriptionSubtopology as Subtopology,
};
use milena_protocol::messages::streams_group_topology_description_update as update;
use milena_protocol::{ErrorCode, Message, Timestamp};

use super::describe::existing_group;
use super::request::StoreDescription;
use super::{Member, StreamsGroup};
use crate::controller::Rejection;
use crate::group::StepContext;
use crate::group::settings::{ALL_DESCRIPTIONS_BYTES_MAX, DESCRIPTION_BYTES_MAX, MEMBER_METADATA_BYTES_MAX};
use crate::group::table::Groups;

// The node types.
const SOURCE: i8 = 1;
const PROCESSOR: i8 = 2;
const SINK: i8 = 3;
// The description statuses of StreamsGroupDescribe.
const NOT_STORED: i8 = 1;
const ERROR: i8 = 2;
const AVAILABLE: i8 = 3;
/// The first version of StreamsGroupDescribe that has descriptions.
const STORED_VERSION: i16 = 1;
const BACKOFF_MS_MIN: i64 = 30_000;
const BACKOFF_MS_MAX: i64 = 3_600_000;

/// The descriptions of the groups of a coordinator. An entry is removed with its group.
#[derive(Debug, Clone, Default, PartialEq)]
pub(in crate::group) struct TopologyDescriptions {
    /// Each description is encoded as a response, so its length is the memory that it uses.
    by_group: BTreeMap<ByteString, Bytes>,
    total_bytes: usize,
}

impl TopologyDescriptions {
    pub(in crate::group) fn size_bytes(&self, group: &str) -> usize {
        self.by_group.get(group).map_or(0, Bytes::len)
    }

    /// Returns true if the group has no description, and the member runs the group's topology.
    pub(super) fn needs_description(&self, group: &StreamsGroup, member: &Member) -> bool {
        (0..=member.metadata.topology_epoch).contains(&topology_epoch(group))
            && !self.by_group.contains_key(&group.id)
    }

    /// Sets the description of a described group, and its status.
    pub(super) fn attach(&self, group: &mut DescribedGroup) {
        let stored = self
            .by_group
            .get(&group.group_id)
            .map(|bytes| Response::from_bytes(bytes.clone(), STORED_VERSION));
        (group.topology_description_status, group.topology_description) = match stored {
            None => (NOT_STORED, None),
            Some(Err(_)) => (ERROR, None),
            Some(Ok(mut response)) => {
                (AVAILABLE, response.groups.pop().and_then(|it| it.topology_description))
            }
        };
    }

    pub(in crate::group) fn remove(&mut self, group: &str) {
        if let Some(removed) = self.by_group.remove(group) {
            self.total_bytes -= removed.len();
        }
    }

    fn insert(&mut self, group: ByteString, description: TopologyDescription) -> Result<(), Rejection> {
        let groups = vec![DescribedGroup { topology_description: Some(description), ..Default::default() }];
        let bytes = Response { groups, ..Default::default() }.to_bytes(STORED_VERSION);
        let total_bytes = self.total_bytes - self.by_group.get(&group).map_or(0, Bytes::len) + bytes.len();
        check_size("The topology descriptions of this coordinator", total_bytes, ALL_DESCRIPTIONS_BYTES_MAX)?;
        // The encoder's buffer can have unused capacity.
        self.by_group.insert(group, Bytes::copy_from_slice(&bytes));
        self.total_bytes = total_bytes;
        Ok(())
    }
}

/// Doubles the time between the requests for a group's description, because its members may be unable to send one.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct DescriptionBackoff {
    requested_at: Option<Timestamp>,
    delay_ms: i64,
}

impl DescriptionBackoff {
    /// Returns false during the delay. Otherwise records a request.
    pub(super) fn try_request(&mut self, now: Timestamp) -> bool {
        if self.requested_at.is_some_and(|at| (0..self.delay_ms).contains(&now.ms_since(at))) {
            return false;
        }
        self.requested_at = Some(now);
        self.delay_ms = (self.delay_ms * 2).clamp(BACKOFF_MS_MIN, BACKOFF_MS_MAX);
        true
    }
}

pub(in crate::group) fn store(
    groups: &mut Groups,
    context: &StepContext<'_>,
    StoreDescription(request): StoreDescription,
) -> Result<(), Rejection> {
    if !context.settings.stores_topology_descriptions {
        let message = "The broker has no streams group topology description plugin configured.";
        return Err(Rejection::new(ErrorCode::UnsupportedVersion, message));
    }
    for (field, id) in [("MemberId", &request.member_id), ("GroupId", &request.group_id)] {
        if id.trim().is_empty() {
            return Err(invalid(format!("{field} can't be empty.")));
        }
    }
    if request.member_id.len() > MEMBER_METADATA_BYTES_MAX {
        return Err(ErrorCode::UnknownMemberId.into());
    }
    let group = existing_group(groups, &request.group_id)?.group;
    group.member(&request.member_id)?;
    let (sent, current) = (request.topology_epoch, topology_epoch(&group));
    if sent != current {
        let message =
            format!("Topology epoch {sent} does not match the group's current topology epoch {current}.");
        return Err(invalid(message));
    }
    check_size("The topology description", request.to_bytes(0).len(), DESCRIPTION_BYTES_MAX)?;
    groups.topology_descriptions.insert(group.id, described_topology(request.topology_description)?)
}

fn topology_epoch(group: &StreamsGroup) -> i32 {
    group.topology.as_ref().map_or(-1, |topology| topology.epoch())
}

fn check_size(subject: &str, bytes: usize, max: usize) -> Result<(), Rejection> {
    if bytes <= max {
        return Ok(());
    }
    let message = format!("{subject} would need {bytes} bytes, but the limit is {max}.");
    // The handler sends this as STREAMS_TOPOLOGY_DESCRIPTION_UPDATE_FAILED, which is not in `ErrorCode`.
    Err(Rejection::new(ErrorCode::PolicyViolation, message))
}

fn described_topology(sent: update::TopologyDescription) -> Result<TopologyDescription, Rejection> {
    let mut described = TopologyDescription::default();
    for subtopology in sent.subtopologies {
        let nodes = subtopology.nodes.into_iter().map(described_node).collect::<Result<_, _>>()?;
        described.subtopologies.push(Subtopology { subtopology_id: subtopology.subtopology_id, nodes });
    }
    for store in sent.global_stores {
        let (source, processor) = (described_node(store.source)?, described_node(store.processor)?);
        if (source.node_type, processor.node_type) != (SOURCE, PROCESSOR) {
            return Err(invalid(
                "Global store must be composed of a source and a processor node.".to_owned(),
            ));
        }
        described.global_stores.push(GlobalStore { source, processor });
    }
    Ok(described)
}

/// Keeps only the fields that apply to the node's type.
fn described_node(sent: update::TopologyDescriptionNode) -> Result<Node, Rejection> {
    let node = Node {
        name: sent.name,
        node_type: sent.node_type,
        successors: distinct(sent.successors),
        ..Node::default()
    };
    match sent.node_type {
        SOURCE => Ok(Node { source_topics: distinct(sent.source_topics), ..node }),
        PROCESSOR => Ok(Node { stores: distinct(sent.stores), ..node }),
        SINK => Ok(Node { sink_topic: sent.sink_topic, ..node }),
        other => Err(invalid(format!("Unknown topology node type: {other}"))),
    }
}

fn distinct(mut names: Vec<ByteString>) -> Vec<ByteString> {
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    names
}

fn invalid(message: String) -> Rejection {
    Rejection::new(ErrorCode::InvalidRequest, message)
}
