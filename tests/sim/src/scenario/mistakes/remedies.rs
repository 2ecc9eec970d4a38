//! The steps that an administrator takes if restarts do not lead to a working cluster. Each one can discard records.
//!
//! A step belongs here only if the message names it, or the manual does for that message. Source: `backup.md` and
//! `recover-a-node.md`.

use std::path::Path;

use milena_broker::recover_tool::StoppedNode;
use milena_core::remote::Timeline;
use milena_protocol::ids::{base64, from_base64};
use milena_protocol::{NodeId, Offset, PartitionIndex, Uuid};

use super::clients::TOPICS;
use super::cluster::Cluster;
use super::volumes::Method;
use crate::clients::{UNCLEAN, elect};
use crate::counters::count;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Remedy {
    /// Empties the directories of this node.
    EmptyNode(usize),
    /// Empties the directories of all nodes. They restore the backup if there is one.
    EmptyAll,
    EmptyDirectory(usize, &'static str),
    RestartAll,
    /// Restarts all nodes with this key and value.
    Set(&'static str, &'static str),
    /// Restarts all nodes without this key.
    Remove(&'static str),
    /// Restarts all nodes with their timeline in `object.storage.abandon.timeline`.
    AbandonTimeline,
    /// Restores the last copy of this node again, into empty directories.
    RestoreAgain(usize),
    RestoreAllAgain,
    DeclareRestored(usize),
    /// Restarts this voter with its old directory id.
    SetDirectoryId(usize, Uuid),
    /// Deletes the records up to the end of a lost chunk.
    DeleteRecords,
    UncleanElection,
}

/// Parts of the messages of a node that belongs to an earlier history.
const OLD_NODE: [&str; 2] = ["has logs from before the restore", "start this node with empty directories"];
/// Parts of the messages of a cluster that has lost its metadata.
const NO_METADATA: [&str; 2] =
    ["stop all old nodes to restore the backup", "the metadata log of this cluster is missing"];
const RESTART: [&str; 2] = ["restart all nodes of this cluster", "restart its controllers"];
const ABANDON_KEY: &str = "object.storage.abandon.timeline";
const KEYS: [(&str, &str); 2] = [("restore.partial", "true"), ("restore.enable", "false")];

impl Cluster {
    pub(super) fn find_remedy(&self) -> Option<Remedy> {
        let node_with =
            |part: &str| self.ids().into_iter().find(|id| self.messages(*id).any(|it| it.contains(part)));
        if let Some(id) = node_with("restore it into an empty directory") {
            return Some(Remedy::RestoreAgain(id));
        }
        let rejected = |dir: &&'static str| Some((node_with(&format!("{dir} has logs of another"))?, *dir));
        if let Some((id, dir)) = self.dirs().iter().find_map(rejected) {
            return Some(Remedy::EmptyDirectory(id, dir));
        }
        // A node that is ready again still has its recent messages.
        let mut unready =
            self.ids().into_iter().filter(|id| !self.node(*id).probe().is_some_and(|it| it.is_ready()));
        if let Some(id) =
            unready.find(|id| self.messages(*id).any(|it| OLD_NODE.iter().any(|part| it.contains(part))))
        {
            return Some(Remedy::EmptyNode(id));
        }
        let advice =
            |id| [format!("starting node {id} with empty"), format!("empty the directories of voter {id}")];
        let is_member =
            |id: usize| self.node(id).probe().is_some_and(|it| it.is_ready() && !it.quorum().is_local);
        if let Some(id) = self
            .ids()
            .into_iter()
            .find(|id| !is_member(*id) && advice(*id).iter().any(|part| node_with(part).is_some()))
        {
            return Some(Remedy::EmptyNode(id));
        }
        if node_with("to restore that data, remove").is_some() {
            return Some(Remedy::Remove("restore.time"));
        }
        if let Some(remedy) =
            self.ids().into_iter().flat_map(|id| self.messages(id)).find_map(|it| directory_remedy(&it))
        {
            return Some(remedy);
        }
        if self.must_abandon_timeline() {
            return Some(Remedy::AbandonTimeline);
        }
        if RESTART.into_iter().find_map(node_with).is_some() {
            return Some(Remedy::RestartAll);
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
        let has_gap = node_with("or delete the records below").is_some();
        is_offline.then_some(Remedy::UncleanElection).or(has_gap.then_some(Remedy::DeleteRecords))
    }

    pub(super) fn must_abandon_timeline(&self) -> bool {
        let Some(timeline) = self.image().and_then(|image| Timeline::of(&image)) else { return false };
        self.ids()
            .into_iter()
            .flat_map(|id| self.messages(id))
            .any(|it| it.contains(&format!("{ABANDON_KEY}={timeline}")))
    }

    async fn delete_records(&mut self) {
        let start = |message: String| {
            let topic = message.split_once("-0, no chunk has offset")?.0.rsplit(' ').next()?.to_owned();
            Some(((topic, PartitionIndex(0)), Offset(message.rsplit(' ').next()?.parse().ok()?)))
        };
        let starts =
            self.ids().into_iter().flat_map(|id| self.messages(id)).find_map(start).into_iter().collect();
        let admin = self.client.admin("administrator");
        self.call(async move { admin.delete_records(&starts).await }).await;
        // A follower may need two listings, each after a pause of 30 seconds. The caller waits for the second one.
        self.await_writes().await.ok();
    }

    pub(super) async fn apply(&mut self, remedy: Remedy) {
        count("remedies", 1);
        self.record_step(&format!("{remedy:?}"));
        if remedy == Remedy::UncleanElection {
            let admin = self.client.admin("administrator");
            self.call(async move { elect(&admin, UNCLEAN, Some(&TOPICS.map(str::to_owned))).await }).await;
            return;
        }
        let ids = match remedy {
            Remedy::DeleteRecords => return self.delete_records().await,
            Remedy::EmptyNode(id)
            | Remedy::RestoreAgain(id)
            | Remedy::DeclareRestored(id)
            | Remedy::SetDirectoryId(id, _)
            | Remedy::EmptyDirectory(id, _) => vec![id],
            _ => self.ids(),
        };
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
            Remedy::RestoreAgain(_) | Remedy::RestoreAllAgain => {
                for ((id, dir), volume) in self.restored.iter().filter(|((id, _), _)| ids.contains(id)) {
                    Method::NewFiles.restore(&self.node(*id).disk, Path::new(dir), volume, false);
                }
            }
            Remedy::DeclareRestored(id) => self.recover(id, StoppedNode::declare_restored),
            Remedy::SetDirectoryId(id, directory_id) => {
                self.recover(id, |it| it.set_identity(&base64(directory_id)))
            }
            Remedy::EmptyDirectory(_, dir) => self.wipe(&ids, &[dir]),
            Remedy::RestartAll => {}
            _ => self.wipe(&ids, self.dirs()),
        }
        self.start(&ids);
    }
}

fn directory_remedy(message: &str) -> Option<Remedy> {
    let word_after = |part| message.split_once(part)?.1.split(' ').next();
    Some(Remedy::SetDirectoryId(
        word_after("voter ")?.parse().ok()?,
        from_base64(word_after("recover identity ").and_then(|it| it.get(..22))?)?,
    ))
}
