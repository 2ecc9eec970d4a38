//! Authorization of configuration requests. Topic and group configs use the ACLs of the topic or group. All other configs use the
//! cluster ACLs.

use bytestring::ByteString;
use milena_core::acl::Operation;
use milena_core::metadata::ResourceType;
use milena_protocol::messages::{alter_configs, describe_configs, incremental_alter_configs};

use super::{
    Access, CLUSTER_DENIED, GROUP_DENIED, Guard, GuardOutcome, TOPIC_DENIED, message, remove_denied,
};

/// Returns the authorization error code if the operation on the resource is denied.
fn denial_code(access: &Access, operation: Operation, kind: i8, name: &ByteString) -> Option<i16> {
    let (is_allowed, code) = match ResourceType::from_code(kind) {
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

macro_rules! alter {
    ($($module:ident::$request:ident -> $response:ident;)*) => {
        $(impl Guard for $module::$request {
            fn guard(&mut self, access: &Access) -> GuardOutcome<$module::$response> {
                let mut responses = Vec::new();
                remove_denied(&mut self.resources, |it| {
                    let code = denial_code(access, Operation::AlterConfigs, it.resource_type, &it.resource_name);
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
    alter_configs::AlterConfigsRequest -> AlterConfigsResponse;
    incremental_alter_configs::IncrementalAlterConfigsRequest -> IncrementalAlterConfigsResponse;
}
