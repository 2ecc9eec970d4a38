//! Reconciles one KafkaCluster. Data flows through the stages in this order, and a stage imports only earlier ones:
//!
//! | stage | result |
//! |---|---|
//! | `objects` | the kinds, manifests and annotations that all stages use |
//! | `validate` | the `DesiredSpec` |
//! | `template` | the pod template and the configuration of any spec |
//! | `observe` | the `ObservedCluster` and the `ClusterView` |
//! | `approve` | the `ApprovedSpec` |
//! | `writes` | single writes, for the later stages |
//! | `volumes` | the changes to PVCs |
//! | `plan` | the `ClusterPlan`, with the `RunningSpec` and the pods that restart |
//! | `resources` | the manifests |
//! | `certificates`, `apply` | the writes, and what came of them |
//! | `status` | the status |
//!
//! `reconcile` calls them. Progress is read back from the cluster, so an operator that is killed resumes at the next reconcile.

pub(crate) mod apply;
mod approve;
pub(crate) mod certificates;
pub(crate) mod objects;
pub(crate) mod observe;
pub(crate) mod plan;
mod reconcile;
pub(crate) mod resources;
mod status;
pub(crate) mod template;
pub(crate) mod validate;
mod volumes;
mod writes;

pub(crate) use self::reconcile::reconcile;
pub(crate) use self::status::object_storage::restored_at;
