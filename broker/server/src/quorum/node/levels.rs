//! Acts on the cluster's `metadata.version` once this node has replayed all committed records. Earlier images do not count,
//! because the log of an upgraded cluster starts at a lower level.

use anyhow::Context as _;
use milena_core::metadata::features::{METADATA_VERSION, METADATA_VERSION_LEVEL};
use milena_core::raft::{Input, PeerResponse};
use milena_protocol::{MetadataRecord, Offset};

use super::{Action, Node};
use crate::quorum::{registration, snapshot};

impl Node {
    /// Fails if this node cannot be a member of the cluster. The image must have all committed records.
    pub(super) fn on_current_image(&mut self) -> anyhow::Result<()> {
        registration::check_current(self.image())?;
        self.actions.push(Action::Loaded);
        let level = self.image().metadata_version();
        if level < METADATA_VERSION_LEVEL && self.compared_level != Some(level) {
            self.remove_bootstrap_above(level)?;
            self.compared_level = Some(level);
        }
        Ok(())
    }

    /// A node that formats itself and then joins an older cluster has a higher level in `bootstrap.checkpoint`. Kafka 3.9 does
    /// not start with such a file. Only an empty metadata log needs the file, and Kafka starts without it.
    fn remove_bootstrap_above(&self, level: i16) -> anyhow::Result<()> {
        let is_above = |record: &MetadataRecord| {
            matches!(record, MetadataRecord::FeatureLevelRecord(record)
                if *record.name == *METADATA_VERSION && record.feature_level > level)
        };
        let path = &self.dir.bootstrap;
        if snapshot::read(&*self.disk, path)?.is_some_and(|file| file.records.iter().any(is_above)) {
            let removed =
                self.disk.remove_file(path).and_then(|()| self.disk.sync_dir(&self.config.metadata_dir));
            removed.with_context(|| format!("remove {}", path.display()))?;
        }
        Ok(())
    }
}

/// Returns the leader's high watermark if `input` is a Fetch response that has one.
pub(super) fn leader_committed(input: &Input) -> Option<Offset> {
    let Input::Response { response: Ok(PeerResponse::Fetch { high_watermark, .. }), .. } = input else {
        return None;
    };
    (*high_watermark > Offset::ZERO).then_some(*high_watermark)
}
