//! Opens the local replica on the quorum's thread.

use std::sync::Arc;

use milena_core::raft::{Input, Survey};
use milena_protocol::{Offset, Uuid};
use milena_storage::{Disk, Verdict};

use super::format::LogDir;
use super::node::Node;
use super::{Examined, Identity, damage, history, survey, worker};
use crate::config::Config;

/// Opens the replica and runs its first step. In a single-node quorum, the node is the leader when this returns.
pub(super) async fn open(
    config: Arc<Config>,
    disk: Arc<dyn Disk>,
    channels: worker::Channels,
) -> anyhow::Result<(worker::Worker, Identity)> {
    let mut dir = LogDir::open(&config, &disk, worker::now())?;
    let mut examined = Examined::read(&*disk, &config.metadata_dir, &mut dir.directories)?;
    examined.check_leftovers(&*disk, &mut dir.directories)?;
    dir.evidence = examined.evidence[&config.metadata_dir];
    let seed = Uuid::new_v4().as_u128() ^ Uuid::new_v4().as_u128().rotate_left(64);
    let (mut node, replaced_for) = open_node(&config, &disk, &dir, seed).await?;
    examined.add_stored_image(config.node_id, node.image());
    let identity = Identity {
        cluster_id: dir.meta.cluster_id.as_str().into(),
        node_id: config.node_id,
        directories: dir.directories,
        examined,
        replaced_for,
    };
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
    let needs_survey =
        survey::is_needed(&node.config, &node.state(), dir.evidence.verdict().0 == Verdict::New);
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

/// Also returns [`Identity::replaced_for`].
async fn open_node(
    config: &Arc<Config>,
    disk: &Arc<dyn Disk>,
    dir: &LogDir,
    seed: u128,
) -> anyhow::Result<(Node, Option<String>)> {
    let open = || Node::open(config.clone(), disk.clone(), dir.clone(), seed, worker::now());
    let is_damage = |error: &anyhow::Error| damage::is_damage(error, &dir.metadata);
    // One failed read can be temporary.
    let error = match open().or_else(|error| if is_damage(&error) { open() } else { Err(error) }) {
        Err(error) if is_damage(&error) => error,
        opened => return Ok((opened?, None)),
    };
    if !damage::has_other_copy(config, &**disk, dir).await? {
        return Err(error.context("the metadata log is damaged, and no running controller has its records; see docs/operations/damage.md"));
    }
    let reason = format!("{error:#}");
    damage::set_aside(config, &**disk, dir, &reason)?;
    Ok((open()?, Some(reason)))
}
