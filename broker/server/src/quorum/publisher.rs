//! Publishes the committed image and the quorum leader to the rest of the process.
//!
//! The local replica and the [`PeerReader`](super::peer_reader::PeerReader) both publish, and either can be ahead. The
//! image's offset and the leader's epoch never decrease.

use std::sync::Arc;

use milena_core::metadata::MetadataImage;
use milena_core::raft::Address;
use milena_core::remote::ClockOffset;
use milena_protocol::{LeaderEpoch, NodeId};
use tokio::sync::watch;

use super::QuorumLeader;

/// Clones publish on the same channels.
#[derive(Clone, Default)]
pub(super) struct Publisher {
    pub(super) images: watch::Sender<Arc<MetadataImage>>,
    /// Set when the image has first caught up with a leader.
    pub(super) loaded: watch::Sender<bool>,
    pub(super) leader: watch::Sender<QuorumLeader>,
    /// The epoch in which this node waits for the search for a backup.
    pub(super) restore_epoch: watch::Sender<Option<LeaderEpoch>>,
    /// The leader's quorum time minus this node's.
    pub(super) clock: watch::Sender<Option<ClockOffset>>,
    /// The reason why this node neither follows nor leads, if only an administrator may be able to remove it.
    pub(super) blocked: watch::Sender<Option<String>>,
}

impl Publisher {
    pub(super) fn publish_blocked(&self, reason: Option<String>) {
        self.blocked.send_if_modified(|published| {
            std::mem::replace(published, reason).is_some() != published.is_some()
        });
    }

    pub(super) fn publish_image(&self, mut image: Arc<MetadataImage>) {
        self.images.send_if_modified(|published| {
            let is_newer = image.next_offset() > published.next_offset();
            if is_newer {
                std::mem::swap(published, &mut image);
            }
            is_newer
        });
    }

    /// Publishes the leader that the local replica knows.
    pub(super) fn publish_leader(&self, leader: QuorumLeader) {
        self.leader.send_if_modified(|published| {
            let is_current = recency(&leader) >= recency(published);
            published.kraft_version = leader.kraft_version;
            if is_current {
                *published = leader;
            }
            is_current
        });
    }

    /// Publishes a leader that another node has reported.
    pub(super) fn publish_reported_leader(&self, id: NodeId, epoch: LeaderEpoch, address: Address) {
        self.leader.send_if_modified(|published| {
            let is_newer = (epoch, true) > recency(published);
            if is_newer {
                let (endpoint, kraft_version) = (Some((address.host, address.port)), published.kraft_version);
                *published = QuorumLeader { id: Some(id), epoch, endpoint, is_local: false, kraft_version };
            }
            is_newer
        });
    }
}

/// An epoch starts without a leader, and gets at most one.
fn recency(leader: &QuorumLeader) -> (LeaderEpoch, bool) {
    (leader.epoch, leader.id.is_some())
}
