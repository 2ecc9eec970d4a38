//! The last step of a reconcile: the health of the cluster, and the time of the next reconcile.

use std::time::Instant;

use k8s_openapi::jiff::Timestamp;

use super::{Applied, Reconciler};
use crate::cluster::apply::ApplyError;
use crate::cluster::observe::{pod_events, service_probe};
use crate::cluster::plan::approval;
use crate::cluster::plan::roll::Roll;
use crate::cluster::plan::scale_up::ScalingPlan;
use crate::cluster::status::{self, StatusInputs, scale_down};
use crate::cluster::{REQUEUE_DELAY, REQUEUE_DELAY_FACTOR, REQUEUE_DELAY_MIN, ReconcileOutcome};
use crate::conditions::{self, Health};
use crate::crd::KafkaCluster;
use crate::queue::Requeue;

impl Reconciler<'_> {
    pub(super) async fn assess(&self, applied: Applied, started_at: Instant) -> ReconcileOutcome {
        let (operator, cluster, observed, view) = (self.operator, self.cluster, self.observed, self.view());
        let progress =
            approval::Progress { view, scaling: applied.scaling.as_ref(), migration: &applied.migration };
        let plan = approval::plan(self.target, &self.pods, self.current, progress);
        let inputs = StatusInputs {
            roll: &applied.roll,
            view: self.response.as_ref(),
            scaling: applied.scaling.as_ref(),
            failure: applied.step_error.clone(),
            pod_creation_error: pod_events::reason(&operator.client, &cluster.key, observed).await,
            migration: applied.migration.clone(),
            expansion_error: applied.expansion_error.clone(),
            pending_addresses: &applied.pending_addresses,
            failed_writes: &applied.failures,
            is_stopped: self.is_stopped,
            pvcs: &applied.pvcs,
            deferred_restarts: self.deferred_restarts,
            certificates: &applied.certificates,
            pending_approval: self.pending_approval().filter(|_| plan.is_some()),
        };
        let health = self.apply_features(status::assess(cluster, observed, &inputs)).await;
        let health =
            if was_ready(self.resource) { health } else { service_probe::confirm(health, cluster).await };
        let before = self.resource.status.as_ref().and_then(|status| status.leaving.as_ref());
        let leaving = applied.scaling.as_ref().and(view);
        let leaving = leaving
            .and_then(|view| scale_down::status(cluster, view, self.current, before, Timestamp::now()));
        let requeue = self.requeue(&applied, &health, inputs.pending_approval.is_some(), started_at);
        let certificates = applied.certificates.status;
        ReconcileOutcome {
            scaling: applied.scaling,
            leaving,
            plan,
            certificates,
            ..ReconcileOutcome::new(health, requeue)
        }
    }

    fn requeue(
        &self,
        applied: &Applied,
        health: &Health,
        awaits_approval: bool,
        started_at: Instant,
    ) -> Requeue {
        if applied.failures.iter().any(ApplyError::is_namespace_terminating) {
            return Requeue::Never;
        }
        if !applied.failures.is_empty() || applied.certificates.failure.is_some() {
            // A rolling restart continues despite the failure, and no watch shows when a broker has caught up.
            let is_rolling = matches!(applied.roll, Roll::Waiting { reason: "Rolling", .. });
            return if is_rolling { Requeue::After(REQUEUE_DELAY) } else { Requeue::Backoff };
        }
        let is_settled =
            awaits_approval || health.is_ready() && applied.scaling.as_ref().is_none_or(ScalingPlan::is_done);
        let soon = (started_at.elapsed() * REQUEUE_DELAY_FACTOR).clamp(REQUEUE_DELAY_MIN, REQUEUE_DELAY);
        let later = self.operator.options.drift_interval;
        let requeue = match applied.requeue {
            _ if self.is_stopped => later,
            Requeue::Never
                if self.is_single && matches!(health, Health::Progressing { reason: "Applying", .. }) =>
            {
                soon
            }
            Requeue::Never if service_probe::is_waiting_for_services(health) => soon,
            Requeue::Never if pod_events::has_missing_pods(self.observed) => REQUEUE_DELAY,
            Requeue::Never if applied.failed_to_add_voter => REQUEUE_DELAY,
            Requeue::Never if applied.step_error.is_some() => return Requeue::Backoff,
            Requeue::Never if is_settled || self.is_single || matches!(health, Health::Rejected { .. }) => {
                later
            }
            Requeue::Never => soon,
            Requeue::After(delay) => delay,
            Requeue::Backoff => return Requeue::Backoff,
        };
        Requeue::After(applied.certificates.requeue_after.map_or(requeue, |delay| delay.min(requeue)))
    }
}

fn was_ready(cluster: &KafkaCluster) -> bool {
    let conditions = cluster.status.as_ref().map_or(&[][..], |status| &status.conditions);
    conditions::find(conditions, "Ready").is_some_and(|ready| ready.status == "True")
}
