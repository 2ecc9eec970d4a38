//! The steps that an administrator takes if restarts do not lead to a working cluster. Each one can discard records.
//!
//! A step belongs here only if the message or the manual names it. Source: `backup.md` and `recover-a-node.md`.

use std::path::Path;

use milena_protocol::NodeId;

use super::clients::TOPICS;
use super::cluster::Cluster;
use crate::clients::{UNCLEAN, elect};
use crate::counters::{count, last_warning};
use crate::{checks, clock};

/// The administrator waits this long before each remedy.
const RECOVERY_MS_MAX: u64 = 45_000;
const REMEDIES_MAX: u32 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Remedy {
    /// Empties the directories of the node that has the message.
    EmptyNode,
    /// Empties the directories of all nodes, so that they restore the backup.
    EmptyAll,
    /// Restarts all nodes with this key.
    Set(&'static str, &'static str),
    UncleanElection,
}

/// Parts of messages, and their remedies.
const REMEDIES: [(&str, Remedy); 8] = [
    ("has logs from before the restore", Remedy::EmptyNode),
    ("the leader requests truncation", Remedy::EmptyNode),
    ("does not continue the local metadata log", Remedy::EmptyNode),
    ("metadata record", Remedy::EmptyNode),
    ("stop all old nodes to restore the backup", Remedy::EmptyAll),
    ("the metadata log of this cluster is missing", Remedy::EmptyAll),
    ("restore.partial=true", Remedy::Set("restore.partial", "true")),
    ("restore.enable=false", Remedy::Set("restore.enable", "false")),
];

impl Cluster {
    /// Waits until the cluster works, and applies remedies if it does not. Returns true if it needed any.
    pub(super) async fn recover(&mut self) -> Result<bool, String> {
        for remedies in 0..REMEDIES_MAX {
            let Err(problem) = self.await_working().await else { return Ok(remedies > 0) };
            let (id, remedy) = self.find_remedy().ok_or(problem)?;
            count("remedies", 1);
            self.record_step(format!("{remedy:?} for node {id}"));
            self.apply(id, remedy).await;
        }
        self.await_working().await.map(|()| true)
    }

    /// Waits until each topic has acknowledged a new record, and all replicas are in sync.
    pub(super) async fn await_working(&mut self) -> Result<(), String> {
        self.exits.clear();
        let began = clock::now();
        let works = |it: &Self| {
            let is_written =
                |lane| it.records.borrow().newest.get(&lane).is_some_and(|(sent, _)| *sent > began);
            it.lanes().all(is_written) && checks::is_healthy(&it.nodes.borrow())
        };
        if self.wait_for(RECOVERY_MS_MAX, works).await {
            return Ok(());
        }
        tracing::info!("simulation: {}", checks::describe_problems(&self.nodes.borrow()));
        Err(format!("the cluster does not work: {}", self.messages()))
    }

    /// Returns the error of the node's last exit, or else its last warning.
    pub(super) fn message(&self, id: usize) -> String {
        self.exits.get(&id).cloned().unwrap_or_else(|| last_warning(self.node(id).host))
    }

    pub(super) fn messages(&self) -> String {
        self.ids()
            .into_iter()
            .map(|id| format!("node {id}: {}", self.message(id)))
            .collect::<Vec<_>>()
            .join("; ")
    }

    fn find_remedy(&self) -> Option<(usize, Remedy)> {
        let named = REMEDIES.into_iter().find_map(|(part, remedy)| {
            self.ids().into_iter().find(|id| self.message(*id).contains(part)).map(|id| (id, remedy))
        });
        named.or_else(|| {
            let image = self.image()?;
            let is_offline =
                image.topics().any(|it| it.partitions().any(|(_, it)| it.leader == NodeId::NONE));
            is_offline.then_some((1, Remedy::UncleanElection))
        })
    }

    async fn apply(&mut self, id: usize, remedy: Remedy) {
        if remedy == Remedy::UncleanElection {
            let admin = self.client.admin("administrator");
            self.call(async move { elect(&admin, UNCLEAN, Some(&TOPICS.map(str::to_owned))).await }).await;
            return;
        }
        let ids = if remedy == Remedy::EmptyNode { vec![id] } else { self.ids() };
        self.stop(&ids, true).await;
        if let Remedy::Set(key, value) = remedy {
            self.configure(|tier| drop(tier.keys.insert(key, value.to_owned())));
        } else {
            self.wipe(&ids, self.dirs());
        }
        self.start(&ids);
    }

    /// Empties directories of stopped nodes.
    pub(super) fn wipe(&self, ids: &[usize], dirs: &[&str]) {
        for id in ids {
            dirs.iter().for_each(|dir| self.node(*id).disk.mount(Path::new(dir), None));
        }
    }
}
