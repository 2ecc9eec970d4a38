//! What an operator decides when it makes a cluster, and what no later operator can change: the metadata quorum records the
//! addresses of its voters, and templates of claims are immutable. An annotation of the claims says it.
//!
//! | | clusters of version 0.1.0 | later ones |
//! |---|---|---|
//! | port of the controllers | 9093 | 9090, or 9093 where a listener has 9090 |
//! | a controller is reached at | the name of its pod | a Service of its own |
//! | claims carry the label by which Argo CD finds what it may delete | yes | no |
//! | pods request processor and memory where the spec does not | no | yes |

use std::collections::BTreeMap;

use crate::crd::Listener;
use crate::names::{HTTP_PORT, REPLICATION_PORT};

/// On a claim: the port of the controllers, in clusters that are younger than version 0.1.0.
pub(crate) const CONTROLLER_PORT_ANNOTATION: &str = "kafka.milena.dev/controller-port";
/// Strimzi keeps this port for itself, too: no client of a cluster that comes from there uses it.
const CONTROLLER_PORT: i32 = 9090;
const FIRST_CONTROLLER_PORT: i32 = 9093;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Layout {
    /// Listener of the metadata quorum.
    pub(crate) controller_port: i32,
    /// The cluster was made by version 0.1.0.
    pub(crate) is_first: bool,
}

impl Layout {
    pub(crate) const FIRST: Self = Self { controller_port: FIRST_CONTROLLER_PORT, is_first: true };

    /// Of a cluster that has yet to be made.
    pub(crate) fn of_new(listeners: &[Listener]) -> Self {
        let is_taken = listeners.iter().any(|listener| listener.port == CONTROLLER_PORT);
        let controller_port = if is_taken { FIRST_CONTROLLER_PORT } else { CONTROLLER_PORT };
        Self { controller_port, is_first: false }
    }

    /// Of a cluster whose claims have these annotations.
    pub(crate) fn of_claims(annotations: &BTreeMap<String, String>) -> Self {
        let port = annotations.get(CONTROLLER_PORT_ANNOTATION).and_then(|port| port.parse().ok());
        port.map_or(Self::FIRST, |controller_port| Self { controller_port, is_first: false })
    }

    /// Ports that no listener of clients can have.
    pub(crate) fn reserved_ports(self) -> [i32; 3] {
        [REPLICATION_PORT, self.controller_port, HTTP_PORT]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controllers_leave_clients_their_port() {
        let listener = |port| Listener { name: "a".to_owned(), port, ..Listener::default() };
        assert_eq!(Layout::of_new(&[]).controller_port, 9090);
        assert_eq!(Layout::of_new(&[listener(9092), listener(9093)]).controller_port, 9090);
        assert_eq!(Layout::of_new(&[listener(9092), listener(9090)]).controller_port, 9093);
    }

    #[test]
    fn claims_say_how_their_cluster_was_made() {
        let new = Layout::of_new(&[]);
        let annotations = [(CONTROLLER_PORT_ANNOTATION.to_owned(), new.controller_port.to_string())].into();
        assert_eq!(Layout::of_claims(&annotations), new);
        assert_eq!(Layout::of_claims(&BTreeMap::new()), Layout::FIRST);
    }
}
