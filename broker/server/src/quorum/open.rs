//! Opens the local replica on the quorum's thread.

use std::sync::Arc;

use milena_core::raft::{Input, Survey};
use milena_protocol::{Offset, Uuid};
use milena_storage::Disk;

use super::format::LogDir;
use super::node::Node;
use super::{Identity, history, survey, worker};
use crate::config::Config;

/// Opens the replica and runs its first step. In a single-node quorum, the node is the leader when this returns.
pub(super) fn open(
    config: Arc<Config>,
    disk: Arc<dyn Disk>,
    channels: worker::Channels,
) -> anyhow::Result<(worker::Worker, Identity)> {
    let mut dir = LogDir::open(&config, &disk, worker::now())?;
    dir.renew_stamps(&*disk, &config.metadata_dir)?;
    let seed = Uuid::new_v4().as_u128() ^ Uuid::new_v4().as_u128().rotate_left(64);
    let identity = Identity {
        cluster_id: dir.meta.cluster_id.as_str().into(),
        node_id: config.node_id,
        directories: dir.directories.clone(),
    };
    let mut node = Node::open(config, disk, dir, seed, worker::now())?;
    if node.log.end().offset > Offset::ZERO && !node.config.restore_settings()?.is_automatic() {
        tracing::warn!(
            "restore.from, restore.timeline and restore.time apply only to a cluster without metadata; remove them after a restore"
        );
    }
    if let Some(voter) = node
        .raft
        .voters()
        .by_id(identity.node_id)
        .filter(|_| node.config.roles.is_controller && !node.raft.is_voter())
    {
        channels.publisher.publish_blocked(Some(history::replaced_directory(voter.key)));
    }
    let needs_survey = survey::is_needed(&node.config, &node.state());
    if needs_survey {
        node.raft.set_survey(Survey::default());
    }
    node.step(worker::now(), Input::Start)?;
    let mut worker = worker::Worker::new(node, channels);
    if needs_survey {
        worker.start_survey()?;
    }
    worker.execute_actions();
    Ok((worker, identity))
}
