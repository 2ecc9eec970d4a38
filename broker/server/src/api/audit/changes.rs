//! Audit lines for requests that change the cluster. Lists these requests and extracts the resources that they affect.

use std::any::Any;

use bytestring::ByteString;
use milena_core::acl::AclText;
use milena_core::balance::messages::BalanceRequest;
use milena_core::check_logs::CheckLogsRequest;
use milena_core::metadata::ResourceType;
use milena_protocol::messages::{alter_configs, incremental_alter_configs, *};

use super::{Line, error_names};
use crate::logging::AuditLog;
use crate::request::RequestContext;

/// Maximum number of resources in one line. Further resources are only counted.
const RESOURCES_MAX: usize = 100;
/// Maximum length of a resource name in characters. Clients choose the names, and a line that is too long for the output would be
/// lost.
const RESOURCE_CHARS_MAX: usize = 1000;
/// The resource name for requests that apply to the whole cluster.
const CLUSTER: &str = "Cluster:kafka-cluster";

/// The audit data of a request that changes the cluster, kept until the response is ready.
pub(crate) struct PendingAudit {
    log: AuditLog,
    context: RequestContext,
    request: &'static str,
    resources: Vec<String>,
}

impl PendingAudit {
    /// Writes the audit line with the request and the errors in its response.
    pub(crate) fn complete(self, errors: impl Iterator<Item = i16>) {
        let principal = self.context.principal.to_string();
        let line = Line::new("change", &principal, &self.context);
        let errors = Some(error_names(errors));
        Line { request: self.request, resources: &self.resources, errors, ..line }.write_to(&self.log);
    }
}

impl AuditLog {
    /// Starts to audit a client request. Returns `None` if the request needs no audit line.
    pub(crate) fn begin_change(
        &self,
        context: &RequestContext,
        name: &'static str,
        request: &dyn Any,
    ) -> Option<PendingAudit> {
        if !self.is_enabled() || !context.session.is_direct() {
            return None;
        }
        let resources = truncate_resources(resources(request)?);
        Some(PendingAudit { log: self.clone(), context: context.clone(), request: name, resources })
    }
}

/// Limits the number of resources and the length of each name, so that they fit in one line.
fn truncate_resources(mut resources: Vec<String>) -> Vec<String> {
    let rest = resources.len().saturating_sub(RESOURCES_MAX);
    resources.truncate(RESOURCES_MAX);
    for resource in &mut resources {
        if let Some((end, _)) = resource.char_indices().nth(RESOURCE_CHARS_MAX) {
            resource.truncate(end);
        }
    }
    if rest > 0 {
        resources.push(format!("{rest} more"));
    }
    resources
}

macro_rules! changing {
    ($($request:ty: $resources:expr;)*) => {
        /// Returns the resources that a request changes, or `None` if this type of request is not audited.
        fn resources(request: &dyn Any) -> Option<Vec<String>> {
            if let Some(CheckLogsRequest { accepted_losses: losses, .. }) = request.downcast_ref() {
                return (!losses.is_empty()).then(|| topics(losses.iter().map(|it| &it.topic)));
            }
            if let Some(request) = request.downcast_ref::<BalanceRequest>() {
                let topics = topics(request.factors.iter().map(|it| &it.topic));
                return request.alters().then(|| [vec!["Cluster:kafka-cluster".to_owned()], topics].concat());
            }
            $(if let Some(request) = request.downcast_ref::<$request>() {
                let resources: fn(&$request) -> Vec<String> = $resources;
                return Some(resources(request));
            })*
            None
        }

        #[cfg(test)]
        const AUDITED_APIS: &[(i16, std::ops::RangeInclusive<i16>)] =
            &[$((<$request as milena_protocol::Request>::KEY, <$request as milena_protocol::Message>::VERSIONS)),*];
    };
}

changing! {
    CreateTopicsRequest: |it| topics(it.topics.iter().map(|topic| &topic.name));
    DeleteTopicsRequest: |it| {
        let ids = it.topics.iter().map(|topic| topic.name.clone().unwrap_or_else(|| topic.topic_id.to_string().into()));
        topics(ids.collect::<Vec<_>>().iter().chain(&it.topic_names))
    };
    DeleteRecordsRequest: |it| topics(it.topics.iter().map(|topic| &topic.name));
    CreatePartitionsRequest: |it| topics(it.topics.iter().map(|topic| &topic.name));
    AlterReplicaLogDirsRequest: |it| topics(it.dirs.iter().flat_map(|dir| &dir.topics).map(|topic| &topic.name));
    AlterPartitionReassignmentsRequest: |it| topics(it.topics.iter().map(|topic| &topic.name));
    ElectLeadersRequest: |it| match &it.topic_partitions {
        Some(chosen) => topics(chosen.iter().map(|topic| &topic.topic)),
        None => vec!["Topic:*".to_owned()],
    };
    DeleteGroupsRequest: |it| it.groups_names.iter().map(|group| format!("Group:{group}")).collect();
    AlterShareGroupOffsetsRequest: |it| vec![format!("Group:{}", it.group_id)];
    DeleteShareGroupOffsetsRequest: |it| vec![format!("Group:{}", it.group_id)];
    OffsetDeleteRequest: |it| vec![format!("Group:{}", it.group_id)];
    alter_configs::AlterConfigsRequest: |it| {
        it.resources.iter().map(|entry| {
            config(entry.resource_type, &entry.resource_name, entry.configs.iter().map(|config| &config.name))
        }).collect()
    };
    incremental_alter_configs::IncrementalAlterConfigsRequest: |it| {
        it.resources.iter().map(|entry| {
            config(entry.resource_type, &entry.resource_name, entry.configs.iter().map(|config| &config.name))
        }).collect()
    };
    CreateAclsRequest: |it| it.creations.iter().map(|rule| AclText {
        permission: rule.permission_type,
        principal: &rule.principal,
        host: &rule.host,
        operation: rule.operation,
        kind: rule.resource_type,
        pattern: rule.resource_pattern_type,
        name: &rule.resource_name,
    }.to_string()).collect();
    DeleteAclsRequest: |it| it.filters.iter().map(|filter| AclText {
        permission: filter.permission_type,
        principal: filter.principal_filter.as_deref().unwrap_or("anybody"),
        host: filter.host_filter.as_deref().unwrap_or("anywhere"),
        operation: filter.operation,
        kind: filter.resource_type_filter,
        pattern: filter.pattern_type_filter,
        name: filter.resource_name_filter.as_deref().unwrap_or("any name"),
    }.to_string()).collect();
    AlterUserScramCredentialsRequest: |it| {
        let (removed, set) = (it.deletions.iter().map(|it| &it.name), it.upsertions.iter().map(|it| &it.name));
        removed.chain(set).map(|user| format!("User:{user}")).collect()
    };
    AlterClientQuotasRequest: |it| it.entries.iter().map(|entry| {
        let parts = entry.entity.iter().map(|part| {
            format!("{}={}", part.entity_type, part.entity_name.as_deref().unwrap_or("<default>"))
        });
        format!("Quota:{}", parts.collect::<Vec<_>>().join(","))
    }).collect();
    CreateDelegationTokenRequest: |it| {
        vec![format!("DelegationToken:{}", it.owner_principal_name.as_deref().unwrap_or("own"))]
    };
    RenewDelegationTokenRequest: |_| vec!["DelegationToken".to_owned()];
    ExpireDelegationTokenRequest: |_| vec!["DelegationToken".to_owned()];
    UpdateFeaturesRequest: |it| {
        it.feature_updates.iter().map(|it| format!("Feature:{}={}", it.feature, it.max_version_level)).collect()
    };
    UnregisterBrokerRequest: |it| vec![format!("Broker:{}", it.broker_id)];
    UnregisterControllerRequest: |it| vec![format!("Controller:{}", it.controller_id)];
    AddRaftVoterRequest: |it| vec![format!("Voter:{}", it.voter_id)];
    RemoveRaftVoterRequest: |it| vec![format!("Voter:{}", it.voter_id)];
}

fn topics<'a>(names: impl Iterator<Item = &'a ByteString>) -> Vec<String> {
    names.map(|name| format!("Topic:{name}")).collect()
}

/// Formats a resource and its configuration keys. The values are omitted because they may be secret.
fn config<'a>(kind: i8, name: &str, keys: impl Iterator<Item = &'a ByteString>) -> String {
    let kind = ResourceType::from_repr(kind).map_or(CLUSTER.to_owned(), |kind| format!("{kind:?}:{name}"));
    let keys: Vec<&str> = keys.map(|key| &**key).collect();
    format!("{kind} {}", keys.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::dispatch;

    /// Name prefixes of the requests that change state.
    const VERBS: [&str; 12] = [
        "Add",
        "Alter",
        "Create",
        "Delete",
        "Elect",
        "Expire",
        "Incremental",
        "Remove",
        "Renew",
        "Unregister",
        "Update",
        "Offset",
    ];
    /// Requests that have such a prefix but are routine traffic of producers, group members or nodes.
    const ROUTINE: [&str; 6] = [
        "AddOffsetsToTxn",
        "AddPartitionsToTxn",
        "AlterPartition",
        "OffsetCommit",
        "OffsetFetch",
        "OffsetForLeaderEpoch",
    ];

    #[test]
    fn every_request_that_changes_the_cluster_is_audited() {
        for api in dispatch::advertised() {
            let is_verb = VERBS.iter().any(|verb| api.name.starts_with(verb)) && !ROUTINE.contains(&api.name);
            let is_inter_node = ["UpdateRaftVoter", "DeleteShareGroupState"].contains(&api.name);
            // An API can have two request types. Only the type with the served versions reaches the audit log.
            let is_audited = AUDITED_APIS
                .iter()
                .any(|(key, versions)| *key == api.key && versions.contains(api.versions.end()));
            assert_eq!(is_audited, is_verb && !is_inter_node, "{}", api.name);
        }
    }

    #[test]
    fn long_lists_and_names_are_truncated() {
        let topics = (0..RESOURCES_MAX + 3).map(|_| "é".repeat(RESOURCE_CHARS_MAX).into());
        let request = DeleteTopicsRequest { topic_names: topics.collect(), ..Default::default() };
        let truncated = truncate_resources(resources(&request).unwrap());
        assert_eq!((truncated.len(), truncated.last().unwrap().as_str()), (RESOURCES_MAX + 1, "3 more"));
        assert_eq!(truncated[0].chars().count(), RESOURCE_CHARS_MAX);
    }
}
