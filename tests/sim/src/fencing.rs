//! Why brokers are fenced. The prober may find a broker gone only when the process that has the registration has ended, or
//! is ending: one that is paused, slow or cut off is never declared dead by it, its session decides.

use std::collections::{BTreeMap, BTreeSet};

use milena_core::metadata::MetadataImage;

use crate::counters::{count, found_gone};
use crate::history::History;
use crate::node::Node;

/// A registration: the node, and the broker epoch.
pub(crate) type Registration = (usize, i64);

/// What is known of registrations.
#[derive(Debug, Default)]
pub(crate) struct Fencing {
    /// Whether the cluster counts on them.
    served: BTreeMap<Registration, bool>,
    /// Those that the prober found gone.
    gone: BTreeSet<Registration>,
}

impl Fencing {
    /// Whom the prober found gone since the last step has no process that could know of its registration.
    pub(crate) fn step(&mut self, nodes: &[Node], history: &History) {
        for (id, epoch) in found_gone() {
            self.gone.insert((id, epoch));
            let Some(node) = nodes.iter().find(|node| node.id == id) else { continue };
            let is_ending = node.is_leaving || node.injector.had_errors() || node.has_ended();
            let lives = node.sight().and_then(|sight| sight.broker_epoch()) == Some(epoch);
            if lives && !is_ending {
                history.violated(format!("broker {id} is declared dead in epoch {epoch}, and lives"));
            }
        }
    }

    /// Counts who is fenced in a new image, and why.
    pub(crate) fn image(&mut self, nodes: &[Node], image: &MetadataImage) {
        for broker in image.brokers() {
            let id = usize::try_from(broker.id.0).unwrap_or(0);
            let was_served = self.served.insert((id, broker.epoch), !broker.fenced);
            if was_served != Some(true) || !broker.fenced {
                continue;
            }
            let is_leaving = nodes.iter().any(|node| node.id == id && node.is_leaving);
            count(
                match self.gone.contains(&(id, broker.epoch)) {
                    true => "fenced as their processes were gone",
                    false if is_leaving || broker.in_controlled_shutdown => "fenced as they left",
                    false => "fenced as their sessions ended",
                },
                1,
            );
        }
    }
}
