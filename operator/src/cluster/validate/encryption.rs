//! The TLS stages of the traffic between nodes. `plan::tls_migration` moves a cluster through them.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

/// Pod annotation with the pod's stage. It is absent for the plain stage.
pub(crate) const ENCRYPTION_ANNOTATION: &str = "kafka.milena.dev/encryption";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum Encryption {
    #[default]
    Plain,
    Offered,
    Spoken,
    Required,
}

impl Encryption {
    const ALL: [Self; 4] = [Self::Plain, Self::Offered, Self::Spoken, Self::Required];

    /// Returns the value of the pod annotation.
    pub(crate) fn name(self) -> &'static str {
        self.into()
    }

    pub(crate) fn from_annotations(annotations: Option<&BTreeMap<String, String>>) -> Self {
        let name = annotations.and_then(|all| all.get(ENCRYPTION_ANNOTATION));
        Self::ALL.into_iter().find(|stage| name.is_some_and(|name| name == stage.name())).unwrap_or_default()
    }

    pub(crate) fn from_pod(pod: &Pod) -> Self {
        Self::from_annotations(Some(pod.annotations()))
    }

    /// Whether nodes have certificates.
    pub(crate) fn has_certificates(self) -> bool {
        self != Self::Plain
    }

    /// Returns true if nodes connect to each other with TLS. The operator does the same, because all nodes accept TLS in these
    /// stages.
    pub(crate) fn connects_with_tls(self) -> bool {
        self >= Self::Spoken
    }

    /// Returns the next stage in the direction of `target`.
    pub(crate) fn toward(self, target: Self) -> Self {
        let at = Self::ALL.iter().position(|stage| *stage == self).unwrap_or_default();
        match self.cmp(&target) {
            std::cmp::Ordering::Less => Self::ALL[at + 1],
            std::cmp::Ordering::Equal => self,
            std::cmp::Ordering::Greater => Self::ALL[at - 1],
        }
    }
}
