//! Sends a mirror's changes to the active controller, which authorizes them with this node's principal.
//!
//! A rejected item becomes a warning and does not affect the others. The next round plans it again.

use std::time::Duration;

use bytestring::ByteString;
use milena_client::{ClientError, Refused};
use milena_core::clamp;
use milena_core::mirror::sync::acls::AclPlan;
use milena_core::mirror::sync::topics::TopicPlan;
use milena_core::mirror::sync::{Findings, in_requests};
use milena_protocol::ErrorCode;
use milena_protocol::messages::create_acls::AclCreation;
use milena_protocol::messages::incremental_alter_configs::AlterConfigsResource;
use milena_protocol::messages::{
    CreateAclsRequest, CreatePartitionsRequest, CreateTopicsRequest, IncrementalAlterConfigsRequest,
};

use crate::mirror::MirrorError;
use crate::rpc::controller_channel::ControllerChannel;

/// The time limit for creating topics and partitions.
const CREATE_TIMEOUT_MS: i32 = 20_000;
/// The time limit for changing topic keys. It is short, because the facts that justify a change become outdated.
const ALTER_TIMEOUT: Duration = Duration::from_secs(3);

/// Applies `plan`. Returns true if there are new topics, which this broker's image may still lack.
pub(super) async fn apply_topics(
    controller: &ControllerChannel,
    plan: TopicPlan,
    findings: &mut Findings,
) -> Result<bool, ClientError> {
    alter(controller, plan.alter, findings).await?;
    let mut has_created = false;
    let requests = in_requests(plan.create, |it| 1 + clamp::count(it.num_partitions) + it.configs.len());
    for topics in requests {
        let request = CreateTopicsRequest { topics, timeout_ms: CREATE_TIMEOUT_MS, validate_only: false };
        for it in controller.send(&request).await?.topics {
            has_created |= it.error_code == ErrorCode::TopicAlreadyExists.code()
                || check(&format!("create topic {}", it.name), it.error_code, it.error_message, findings);
        }
    }
    let requests = in_requests(plan.grow, |it| clamp::count(it.count));
    for topics in requests {
        let request = CreatePartitionsRequest { topics, timeout_ms: CREATE_TIMEOUT_MS, validate_only: false };
        for it in controller.send(&request).await?.results {
            check(&format!("add partitions to topic {}", it.name), it.error_code, it.error_message, findings);
        }
    }
    Ok(has_created)
}

/// Stores mirror keys of topics. Returns the first error, after all changes were tried.
pub(super) async fn store_states(
    controller: &ControllerChannel,
    changes: Vec<AlterConfigsResource>,
) -> Result<(), MirrorError> {
    let mut findings = Findings::default();
    alter(controller, changes, &mut findings).await.map_err(MirrorError::StoreFailed)?;
    findings.warnings.pop_first().map(MirrorError::StoreRejected).map_or(Ok(()), Err)
}

pub(super) async fn alter(
    controller: &ControllerChannel,
    changes: Vec<AlterConfigsResource>,
    findings: &mut Findings,
) -> Result<(), ClientError> {
    let requests = in_requests(changes, |it| it.configs.len());
    for resources in requests {
        let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
        for it in controller.send_within(&request, ALTER_TIMEOUT).await?.responses {
            check(
                &format!("configure topic {}", it.resource_name),
                it.error_code,
                it.error_message,
                findings,
            );
        }
    }
    Ok(())
}

/// Creates the DENY ACLs, and then each ALLOW ACL that needs none of the rejected ones. Returns the DENY and the ALLOW
/// ACLs that are still missing.
pub(super) async fn apply_acls(
    controller: &ControllerChannel,
    mut plan: AclPlan,
    findings: &mut Findings,
) -> Result<(Vec<AclCreation>, Vec<AclCreation>), ClientError> {
    let deny = create_acls(controller, std::mem::take(&mut plan.deny), findings).await?;
    plan.withhold(&deny, findings);
    let mut allow = create_acls(controller, plan.allow, findings).await?;
    allow.extend(plan.withheld);
    Ok((deny, allow))
}

/// Returns the rejected ACLs.
async fn create_acls(
    controller: &ControllerChannel,
    acls: Vec<AclCreation>,
    findings: &mut Findings,
) -> Result<Vec<AclCreation>, ClientError> {
    let (requests, mut rejected) = (in_requests(acls, |_| 1), Vec::new());
    for creations in requests {
        let request = CreateAclsRequest { creations };
        let response = controller.send(&request).await?;
        for (acl, result) in request.creations.into_iter().zip(response.results) {
            let action = format!("create an ACL for {} on {}", acl.principal, acl.resource_name);
            if !check(&action, result.error_code, result.error_message, findings) {
                rejected.push(acl);
            }
        }
    }
    Ok(rejected)
}

/// Returns true if the item succeeded. A rejection that the item did not cause is also an error of the mirror.
fn check(action: &str, code: i16, message: Option<ByteString>, findings: &mut Findings) -> bool {
    use ErrorCode::{
        ClusterAuthorizationFailed, InvalidReplicationFactor, RequestTimedOut, SecurityDisabled,
        TopicAuthorizationFailed, UnsupportedVersion,
    };
    let Err(rejection) = Refused::check(code, message.as_ref()) else { return true };
    let problem = format!("the broker cannot {action} in this cluster: {rejection}");
    if matches!(
        rejection.code,
        ClusterAuthorizationFailed
            | InvalidReplicationFactor
            | RequestTimedOut
            | SecurityDisabled
            | TopicAuthorizationFailed
            | UnsupportedVersion
    ) {
        findings.fail(&problem);
    }
    findings.warn(problem);
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_permission_or_feature_level_is_an_error_of_the_mirror() {
        for (code, is_error) in [
            (ErrorCode::TopicAuthorizationFailed, true),
            (ErrorCode::UnsupportedVersion, true),
            (ErrorCode::InvalidConfig, false),
        ] {
            let mut findings = Findings::default();
            assert!(!check("create topic a", code.code(), None, &mut findings));
            assert_eq!(findings.error.is_some(), is_error);
        }
    }
}
