//! Settings that are chosen when a cluster is created and can never change, because the metadata quorum stores its voters'
//! addresses and PVC templates are immutable. An annotation on the PVCs records the choice.
//!
//! | | clusters created by version 0.1.0 | newer clusters |
//! |---|---|---|
//! | controller port | 9093 | 9090, or 9093 if a listener uses 9090 |
//! | controller address | the pod's DNS name | one Service per controller |
//! | PVCs have the label that Argo CD uses for pruning | yes | no |
//! | pods have default CPU and memory requests | no | yes |

use std::collections::BTreeMap;

use crate::crd::Listener;
use crate::names::{HTTP_PORT, REPLICATION_PORT};

/// PVC annotation with the controller port. Clusters created by version 0.1.0 do not have it.
pub(crate) const CONTROLLER_PORT_ANNOTATION: &str = "kafka.milena.dev/controller-port";
/// The default controller port. Strimzi also reserves this port, so a cluster that is migrated from Strimzi has no client
/// listener on it.
const CONTROLLER_PORT: u16 = 9090;
const FIRST_CONTROLLER_PORT: u16 = 9093;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Layout {
    /// Port of the metadata quorum's listener.
    pub(crate) controller_port: u16,
    /// True if the cluster was created by version 0.1.0.
    pub(crate) is_first: bool,
}

impl Layout {
    pub(crate) const FIRST: Self = Self { controller_port: FIRST_CONTROLLER_PORT, is_first: true };

    /// Chooses the layout of a new cluster.
    pub(crate) fn for_new_cluster(listeners: &[Listener]) -> Self {
        let is_taken = listeners.iter().any(|listener| listener.port == i32::from(CONTROLLER_PORT));
        let controller_port = if is_taken { FIRST_CONTROLLER_PORT } else { CONTROLLER_PORT };
        Self { controller_port, is_first: false }
    }

    /// Reads the layout of an existing cluster from its PVC annotations.
    pub(crate) fn from_pvc_annotations(annotations: &BTreeMap<String, String>) -> Self {
        let port = annotations.get(CONTROLLER_PORT_ANNOTATION).and_then(|port| port.parse().ok());
        port.map_or(Self::FIRST, |controller_port| Self { controller_port, is_first: false })
    }

    /// Returns the ports that client listeners must not use.
    pub(crate) fn reserved_ports(self) -> [i32; 3] {
        [REPLICATION_PORT, self.controller_port.into(), HTTP_PORT]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controller_port_avoids_client_listener_ports() {
        let listener = |port| Listener { name: "a".to_owned(), port, ..Listener::default() };
        assert_eq!(Layout::for_new_cluster(&[]).controller_port, 9090);
        assert_eq!(Layout::for_new_cluster(&[listener(9092), listener(9093)]).controller_port, 9090);
        assert_eq!(Layout::for_new_cluster(&[listener(9092), listener(9090)]).controller_port, 9093);
    }

    #[test]
    fn layout_is_read_from_pvc_annotations() {
        let new = Layout::for_new_cluster(&[]);
        let annotations = [(CONTROLLER_PORT_ANNOTATION.to_owned(), new.controller_port.to_string())].into();
        assert_eq!(Layout::from_pvc_annotations(&annotations), new);
        assert_eq!(Layout::from_pvc_annotations(&BTreeMap::new()), Layout::FIRST);
    }
}
