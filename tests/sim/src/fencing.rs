//! Checks why brokers are fenced. The failure detector may declare a broker dead only if the registered process has exited or is
//! exiting. A paused, slow or disconnected broker must be fenced only as silent, or by its session timeout.

use std::collections::{BTreeMap, BTreeSet};

use milena_core::metadata::MetadataImage;

use crate::counters::{count, take_dead_brokers};
use crate::history::History;
use crate::node::Node;

/// A broker registration: the node id and the broker epoch.
pub(crate) type Registration = (usize, i64);

/// The observed state of broker registrations.
#[derive(Debug, Default)]
pub(crate) struct Fencing {
    /// For each registration, whether it is unfenced.
    unfenced: BTreeMap<Registration, bool>,
    /// The registrations that the failure detector declared dead.
    declared_dead: BTreeSet<Registration>,
}

impl Fencing {
    /// Checks that no broker declared dead since the last step still has a running process with that registration.
    pub(crate) fn step(&mut self, nodes: &[Node], history: &History) {
        for (id, epoch) in take_dead_brokers(|host| nodes.iter().any(|node| node.host == host)) {
            self.declared_dead.insert((id, epoch));
            let Some(node) = nodes.iter().find(|node| node.id == id) else { continue };
            let is_ending = node.is_stopping || node.injector.had_errors() || node.has_ended();
            let is_alive = node.probe().and_then(|probe| probe.broker_epoch()) == Some(epoch);
            if is_alive && !is_ending {
                history.violated(format!(
                    "broker {id} is declared dead in epoch {epoch}, but it is still running"
                ));
            }
        }
    }

    /// Counts the brokers that a new image fences, by reason.
    pub(crate) fn image(&mut self, nodes: &[Node], image: &MetadataImage) {
        for broker in image.brokers() {
            let id = usize::try_from(broker.id.0).unwrap_or(0);
            let was_served = self.unfenced.insert((id, broker.epoch), !broker.fenced);
            if was_served != Some(true) || !broker.fenced {
                continue;
            }
            let is_leaving = nodes.iter().any(|node| node.id == id && node.is_stopping);
            count(
                match self.declared_dead.contains(&(id, broker.epoch)) {
                    true => "fenced as their processes were gone",
                    false if is_leaving || broker.in_controlled_shutdown => "fenced as they left",
                    false => "fenced as their sessions ended",
                },
                1,
            );
        }
    }
}
