//! Describes the consumer groups and streams groups of one broker, to find those that exceed a limit of Milena.

use std::collections::BTreeMap;

use milena_client::{ClientError, Connection, Refused};
use milena_core::migrate::Report;
use milena_protocol::ErrorCode;
use milena_protocol::messages::list_groups::ListedGroup;
use milena_protocol::messages::{
    ConsumerGroupDescribeRequest, MetadataResponse, StreamsGroupDescribeRequest,
};

use super::requests;

/// Each request has one group, because a description can be large. The error of one group is a finding.
pub(super) async fn check(
    connection: &Connection,
    groups: &[ListedGroup],
    metadata: &MetadataResponse,
    report: &mut Report,
) -> Result<(), ClientError> {
    let partition_counts: BTreeMap<_, _> =
        metadata.topics.iter().filter_map(|it| Some((it.name.clone()?, it.partitions.len()))).collect();
    for listed in groups {
        let group_ids = vec![listed.group_id.clone()];
        let result = if listed.group_type.eq_ignore_ascii_case("consumer") {
            let request = ConsumerGroupDescribeRequest { group_ids, include_authorized_operations: false };
            let group = connection.send(&request).await?.groups.pop().ok_or_else(requests::omitted)?;
            Refused::check(group.error_code, None).map(|()| report.check_consumer_group(&group))
        } else if listed.group_type.eq_ignore_ascii_case("streams") {
            let request = StreamsGroupDescribeRequest { group_ids, ..Default::default() };
            let group = connection.send(&request).await?.groups.pop().ok_or_else(requests::omitted)?;
            Refused::check(group.error_code, None)
                .map(|()| report.check_streams_group(&group, &partition_counts))
        } else {
            continue;
        };
        // A group can be deleted or become a classic group after it was listed.
        if !matches!(result, Err(Refused { code: ErrorCode::GroupIdNotFound, .. })) {
            report.observed(format!("limits of group {}", listed.group_id), result);
        }
    }
    Ok(())
}
