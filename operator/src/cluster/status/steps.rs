//! Lists the pending changes to a running cluster for `status.plan`.

use milena_core::quantity::format_bytes;
use milena_protocol::NodeId;

use crate::cluster::approve::plan_id::{self, pod_templates};
use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::observe::nodes::CurrentNodes;
use crate::cluster::plan::balance::{MOVING, OFFERED};
use crate::cluster::plan::quorum::surplus_voters;
use crate::cluster::plan::restart::pods::{PodView, Reason, describe};
use crate::cluster::plan::scale_up::{ScalingPlan, Step};
use crate::cluster::plan::{ClusterPlan, PlanInputs, scale_down};
use crate::cluster::validate::Spec;
use crate::cluster::volumes::migration::VolumeMigration;
use crate::crd::Plan;
use crate::names::Role;

/// Lists the pending steps in order, or returns `None` if there are none.
pub(crate) fn plan(
    inputs: &PlanInputs<'_>,
    plan: &ClusterPlan,
    scaling: Option<&ScalingPlan>,
) -> Option<Plan> {
    let PlanInputs { target, view, current, .. } = *inputs;
    let cluster = target.desired();
    let templates = target.proposed.as_ref().map(|new| [&*target.cluster, new].map(pod_templates));
    let will_change = |role: &Role| {
        templates.as_ref().is_some_and(|[old, new]| new.contains_key(role) && old.get(role) != new.get(role))
    };
    let reason = |pod: &PodView| pod.reason.or(will_change(&pod.role).then_some(Reason::Spec));
    let mut steps = describe(plan.pods.all.iter().filter_map(|pod| Some((pod, reason(pod)?))));
    if let Some(view) = view {
        steps.extend(quorum_steps(cluster, view, current));
        let leaving = scale_down::leaving(cluster, view, current);
        if !leaving.is_empty() {
            let brokers = view.balance.iter().flat_map(|it| &it.brokers);
            let bytes = brokers
                .filter(|it| leaving.contains(&NodeId(it.id)))
                .map(|it| it.size_bytes.max(0).unsigned_abs())
                .sum();
            let size = if bytes > 0 { format!(" ({})", format_bytes(bytes)) } else { String::new() };
            let (names, count) = (scale_down::names(&leaving), view.partitions_on(&leaving));
            steps.push(format!(
                "stop brokers {names}, once {count} partitions{size} have moved to the others"
            ));
        }
    }
    match scaling {
        Some(ScalingPlan { progress: Some((_, message)), .. }) if steps.is_empty() => {
            steps.push(message.clone())
        }
        Some(ScalingPlan { step: Some(Step::SetMinInSync(count)), .. }) => {
            steps.push(format!("set min.insync.replicas of all brokers to {count}"));
        }
        _ => {}
    }
    let is_balancing = plan.balance.as_ref().is_some_and(|it| [MOVING, OFFERED].contains(&it.reason));
    if let Some(report) = view
        .and_then(|it| it.balance.as_ref())
        .filter(|_| is_balancing && cluster.rebalance && steps.is_empty())
    {
        steps.push(format!("move {} partitions, to balance the brokers", report.moves_left));
    }
    if let VolumeMigration::Next { message, .. } | VolumeMigration::Waiting(message) = &plan.volumes.migration
    {
        steps.push(message.clone());
    }
    steps.extend(target.proposed.iter().flat_map(|new| plan_id::changes(&target.cluster, new)));
    steps.extend(
        (cluster.object_storage != target.cluster.object_storage).then(|| "change objectStorage".to_owned()),
    );
    steps.extend(target.destructive.iter().flat_map(|plan| plan.steps.clone()));
    let id = || target.destructive.as_ref().map_or_else(|| plan_id::id(cluster), |plan| plan.id.clone());
    (!steps.is_empty() || target.proposed.is_some()).then(|| Plan { id: id(), steps })
}

fn quorum_steps(cluster: &Spec, view: &ClusterView, current: CurrentNodes) -> Vec<String> {
    let names = |ids: &[String]| ids.join(", ");
    let to_add: Vec<_> =
        cluster.voters().filter(|id| !view.voters.keys().any(|voter| voter.0 == *id)).collect();
    let to_add: Vec<_> = to_add.iter().map(ToString::to_string).collect();
    let to_remove: Vec<_> = surplus_voters(cluster, view, current).map(|id| id.to_string()).collect();
    let mut steps = Vec::new();
    if !to_add.is_empty() {
        steps.push(format!("add nodes {} as voters to the metadata quorum", names(&to_add)));
    }
    if !to_remove.is_empty() {
        steps.push(format!("remove nodes {} from the metadata quorum", names(&to_remove)));
    }
    steps
}
