//! The steps that an administrator takes if restarts do not lead to a working cluster. Each one can discard records.
//!
//! A step belongs here only if the message names it, or the manual does for that message. Source: `backup.md` and
//! `recover-a-node.md`.

use milena_core::remote::Timeline;
use milena_protocol::NodeId;

use super::clients::TOPICS;
use super::cluster::Cluster;
use crate::clients::{UNCLEAN, elect};
use crate::counters::count;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Remedy {
    /// Empties the directories of this node.
    EmptyNode(usize),
    /// Empties the directories of all nodes. They restore the backup if there is one.
    EmptyAll,
    /// Restarts all nodes with this key and value.
    Set(&'static str, &'static str),
    /// Restarts all nodes without this key.
    Remove(&'static str),
    /// Restarts all nodes with their timeline in `object.storage.abandon.timeline`.
    AbandonTimeline,
    UncleanElection,
}

/// Parts of the messages of a node that belongs to an earlier history.
const OLD_NODE: [&str; 2] = ["has logs from before the restore", "start this node with empty directories"];
/// Parts of the messages of a cluster that has lost its metadata.
const NO_METADATA: [&str; 2] =
    ["stop all old nodes to restore the backup", "the metadata log of this cluster is missing"];
const ABANDON_KEY: &str = "object.storage.abandon.timeline";
const KEYS: [(&str, &str); 2] = [("restore.partial", "true"), ("restore.enable", "false")];

impl Cluster {
    pub(super) fn find_remedy(&self) -> Option<Remedy> {
        let node_with =
            |part: &str| self.ids().into_iter().find(|id| self.messages(*id).any(|it| it.contains(part)));
        if let Some(id) = OLD_NODE.into_iter().find_map(node_with) {
            return Some(Remedy::EmptyNode(id));
        }
        if let Some(id) =
            self.ids().into_iter().find(|id| node_with(&format!("starting node {id} with empty")).is_some())
        {
            return Some(Remedy::EmptyNode(id));
        }
        if node_with("to restore that data, remove").is_some() {
            return Some(Remedy::Remove("restore.time"));
        }
        if node_with(&format!("{ABANDON_KEY}=")).is_some() {
            return Some(Remedy::AbandonTimeline);
        }
        if NO_METADATA.into_iter().find_map(node_with).is_some() {
            return Some(Remedy::EmptyAll);
        }
        if let Some((key, value)) =
            KEYS.into_iter().find(|(key, value)| node_with(&format!("{key}={value}")).is_some())
        {
            return Some(Remedy::Set(key, value));
        }
        let is_offline =
            self.image()?.topics().any(|it| it.partitions().any(|(_, it)| it.leader == NodeId::NONE));
        is_offline.then_some(Remedy::UncleanElection)
    }

    pub(super) async fn apply(&mut self, remedy: Remedy) {
        count("remedies", 1);
        self.record_step(&format!("{remedy:?}"));
        if remedy == Remedy::UncleanElection {
            let admin = self.client.admin("administrator");
            self.call(async move { elect(&admin, UNCLEAN, Some(&TOPICS.map(str::to_owned))).await }).await;
            return;
        }
        let ids = if let Remedy::EmptyNode(id) = remedy { vec![id] } else { self.ids() };
        let timeline = self.image().and_then(|image| Timeline::of(&image));
        self.stop(&ids, true).await;
        match remedy {
            Remedy::Set(key, value) => self.configure(|tier| drop(tier.keys.insert(key, value.to_owned()))),
            Remedy::Remove(key) => self.configure(|tier| drop(tier.keys.remove(key))),
            Remedy::AbandonTimeline => {
                self.configure(|tier| {
                    tier.keys.extend(timeline.as_ref().map(|it| (ABANDON_KEY, it.to_string())))
                });
            }
            Remedy::EmptyNode(_) | Remedy::EmptyAll | Remedy::UncleanElection => self.wipe(&ids, self.dirs()),
        }
        self.start(&ids);
    }
}
