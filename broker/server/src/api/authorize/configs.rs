//! Authorization of configuration requests. Topic and group configs use the ACLs of the topic or group. All other configs use the
//! cluster ACLs. A change of a mirror key always needs permissions on the cluster too.

use bytestring::ByteString;
use milena_core::acl::Operation;
use milena_core::config::Value;
use milena_core::config::mirror::cluster::ACLS;
use milena_core::metadata::{ConfigResource, ResourceType};
use milena_core::mirror::{copies_acls, is_mirror_key, keys};
use milena_protocol::messages::{alter_configs, describe_configs, incremental_alter_configs};

use super::{
    Access, CLUSTER_DENIED, GROUP_DENIED, Guard, GuardOutcome, TOPIC_DENIED, message, remove_denied,
};

/// Returns the authorization error code if the operation on the resource is denied.
fn denial_code(access: &Access, operation: Operation, kind: i8, name: &ByteString) -> Option<i16> {
    let (is_allowed, code) = match ResourceType::from_repr(kind) {
        Some(ResourceType::Topic) => (access.authorize_topic(operation, name), TOPIC_DENIED),
        Some(ResourceType::Group) => (access.authorize_group(operation, name), GROUP_DENIED),
        _ => (access.authorize_cluster(operation), CLUSTER_DENIED),
    };
    (!is_allowed).then_some(code)
}

impl Guard for describe_configs::DescribeConfigsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<describe_configs::DescribeConfigsResponse> {
        let mut results = Vec::new();
        remove_denied(&mut self.resources, |it| {
            let code = denial_code(access, Operation::DescribeConfigs, it.resource_type, &it.resource_name);
            results.extend(code.map(|error_code| describe_configs::DescribeConfigsResult {
                error_code,
                error_message: message(error_code),
                resource_type: it.resource_type,
                resource_name: it.resource_name.clone(),
                ..Default::default()
            }));
            code.is_none()
        });
        GuardOutcome::then(|response: &mut describe_configs::DescribeConfigsResponse| {
            response.results.extend(results)
        })
    }
}

fn incremental_denial_code(
    access: &Access,
    resource: &incremental_alter_configs::AlterConfigsResource,
) -> Option<i16> {
    denial_code(access, Operation::AlterConfigs, resource.resource_type, &resource.resource_name)
        .or_else(|| (!may_change_mirrors(access, resource)).then_some(CLUSTER_DENIED))
}

/// AlterConfigs needs no check of mirror keys, because the controller does not let it change them.
fn replacement_denial_code(access: &Access, resource: &alter_configs::AlterConfigsResource) -> Option<i16> {
    denial_code(access, Operation::AlterConfigs, resource.resource_type, &resource.resource_name)
}

fn may_change_mirrors(access: &Access, resource: &incremental_alter_configs::AlterConfigsResource) -> bool {
    if resource.resource_type != ResourceType::Broker as i8 {
        return !resource.configs.iter().any(|config| is_mirror_key(&config.name))
            || access.authorize_cluster(Operation::AlterConfigs);
    }
    // A client that chooses the source of copied ACLs can create any ACL, so it needs the permission of CreateAcls.
    let stored = access.image.config(&ConfigResource::new(ResourceType::Broker, ""));
    let affects_acls = resource.configs.iter().any(|config| {
        let Some((mirror, setting)) = keys::split(&config.name) else { return false };
        let is_true = |value: &str| ACLS.parse(value) == Ok(Value::Boolean(true));
        (setting == ACLS.name && config.value.as_deref().is_some_and(is_true))
            || stored.is_some_and(|values| copies_acls(values, mirror))
    });
    !affects_acls || access.authorize_cluster(Operation::Alter)
}

macro_rules! alter {
    ($($module:ident::$request:ident -> $response:ident, $denial_code:ident;)*) => {
        $(impl Guard for $module::$request {
            fn guard(&mut self, access: &Access) -> GuardOutcome<$module::$response> {
                let mut responses = Vec::new();
                remove_denied(&mut self.resources, |it| {
                    let code = $denial_code(access, it);
                    responses.extend(code.map(|error_code| $module::AlterConfigsResourceResponse {
                        error_code,
                        error_message: message(error_code),
                        resource_type: it.resource_type,
                        resource_name: it.resource_name.clone(),
                    }));
                    code.is_none()
                });
                GuardOutcome::then(|response: &mut $module::$response| response.responses.extend(responses))
            }
        })*
    };
}

alter! {
    alter_configs::AlterConfigsRequest -> AlterConfigsResponse, replacement_denial_code;
    incremental_alter_configs::IncrementalAlterConfigsRequest -> IncrementalAlterConfigsResponse, incremental_denial_code;
}
