//! Reads the groups that one source broker coordinates: their offsets and, for a promotion, their members.

use bytestring::ByteString;
use futures::future::try_join_all;
use milena_client::{ClientError, Connection, Refused};
use milena_core::mirror::MirrorSettings;
use milena_core::mirror::sync::groups::{SourceGroups, single_group};
use milena_core::mirror::sync::offsets::OFFSETS_MAX;
use milena_core::mirror::sync::share_groups::{describe_request, start_offsets};
use milena_protocol::messages::list_groups::ListedGroup;
use milena_protocol::messages::offset_fetch::{OffsetFetchRequestGroup, OffsetFetchResponseGroup};
use milena_protocol::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, DescribeShareGroupOffsetsRequest, ListGroupsRequest,
    OffsetFetchRequest, ShareGroupDescribeRequest, StreamsGroupDescribeRequest,
};
use milena_protocol::{ErrorCode, Request as _};

use crate::mirror::MirrorError;

/// Maximum number of groups in one request.
pub(super) const GROUPS_PER_REQUEST_MAX: usize = 200;
/// The versions of OffsetFetch that have several groups (KIP-709), and topic names.
const BATCH_VERSIONS: std::ops::RangeInclusive<i16> = 8..=9;

pub(super) async fn read(
    broker: Result<Connection, MirrorError>,
    settings: &MirrorSettings,
    is_promoting: bool,
) -> Result<SourceGroups, MirrorError> {
    let (broker, mut groups) = (broker?, SourceGroups::default());
    let mut listed = broker.send(&ListGroupsRequest::default()).await?;
    Refused::check(listed.error_code, None)?;
    let excluded = listed.groups.extract_if(.., |group| !settings.includes_group(&group.group_id));
    groups.excluded.extend(excluded.map(|group| group.group_id));
    let mut count = 0;
    for chunk in listed.groups.chunks(GROUPS_PER_REQUEST_MAX) {
        if is_promoting {
            read_members(&broker, chunk, &mut groups).await?;
        }
        let (share_groups, others) = split_share_groups(chunk);
        let share_offsets = read_start_offsets(&broker, share_groups).await?;
        let offsets = read_offsets(&broker, others, is_promoting).await?;
        count += entry_count(&offsets) + entry_count(&share_offsets);
        if count > OFFSETS_MAX {
            return Err(MirrorError::TooManyOffsets);
        }
        groups.offsets.extend(offsets);
        groups.share_offsets.extend(share_offsets);
    }
    Ok(groups)
}

/// Returns the ids of the share groups, and those of the other groups.
pub(super) fn split_share_groups(groups: &[ListedGroup]) -> (Vec<ByteString>, Vec<ByteString>) {
    (ids(groups, |it| has_type(it, "share")), ids(groups, |it| !has_type(it, "share")))
}

fn entry_count(groups: &[OffsetFetchResponseGroup]) -> usize {
    groups.len() + groups.iter().flat_map(|it| &it.topics).map(|it| it.partitions.len().max(1)).sum::<usize>()
}

async fn read_start_offsets(
    broker: &Connection,
    ids: Vec<ByteString>,
) -> Result<Vec<OffsetFetchResponseGroup>, ClientError> {
    match broker.versions().highest(DescribeShareGroupOffsetsRequest::KEY, 0..=0) {
        Some(version) if !ids.is_empty() => {
            let request = describe_request(ids);
            Ok(start_offsets(broker.send_at(version, &request).await?))
        }
        // An error of the whole broker would also stop the copy of its other groups.
        _ => {
            let error_code = ErrorCode::UnsupportedVersion.code();
            let unreadable = |group_id| OffsetFetchResponseGroup { group_id, topics: Vec::new(), error_code };
            Ok(ids.into_iter().map(unreadable).collect())
        }
    }
}

async fn read_members(
    broker: &Connection,
    listed: &[ListedGroup],
    groups: &mut SourceGroups,
) -> Result<(), ClientError> {
    let active: Vec<ListedGroup> =
        listed.iter().filter(|it| !matches!(&*it.group_state, "Empty" | "Dead")).cloned().collect();
    groups.active.extend(active.iter().map(|it| (it.group_id.clone(), None)));
    let classic = ids(&active, |it| it.group_type.is_empty() || has_type(it, "classic"));
    if !classic.is_empty() {
        let response = broker.send(&DescribeGroupsRequest { groups: classic, ..Default::default() }).await?;
        response.groups.into_iter().for_each(|group| groups.add_classic(group));
    }
    let group_ids = ids(&active, |it| has_type(it, "consumer"));
    if !group_ids.is_empty() {
        let response = broker.send(&ConsumerGroupDescribeRequest { group_ids, ..Default::default() }).await?;
        response.groups.into_iter().for_each(|group| groups.add_consumer(group));
    }
    let group_ids = ids(&active, |it| has_type(it, "share"));
    if !group_ids.is_empty() {
        let response = broker.send(&ShareGroupDescribeRequest { group_ids, ..Default::default() }).await?;
        response.groups.into_iter().for_each(|group| groups.add_share(group));
    }
    let group_ids = ids(&active, |it| has_type(it, "streams"));
    if !group_ids.is_empty() {
        let response = broker.send(&StreamsGroupDescribeRequest { group_ids, ..Default::default() }).await?;
        response.groups.into_iter().for_each(|group| groups.add_streams(group));
    }
    Ok(())
}

async fn read_offsets(
    broker: &Connection,
    ids: Vec<ByteString>,
    require_stable: bool,
) -> Result<Vec<OffsetFetchResponseGroup>, ClientError> {
    match broker.versions().highest(OffsetFetchRequest::KEY, BATCH_VERSIONS) {
        Some(version) if !ids.is_empty() => {
            let groups = ids
                .into_iter()
                .map(|group_id| OffsetFetchRequestGroup { group_id, topics: None, ..Default::default() })
                .collect();
            let request = OffsetFetchRequest { groups, require_stable, ..Default::default() };
            Ok(broker.send_at(version, &request).await?.groups)
        }
        _ => {
            let sent: Vec<_> = ids.into_iter().map(|id| read_single(broker, id, require_stable)).collect();
            try_join_all(sent).await
        }
    }
}

async fn read_single(
    broker: &Connection,
    group_id: ByteString,
    require_stable: bool,
) -> Result<OffsetFetchResponseGroup, ClientError> {
    let request = OffsetFetchRequest { group_id, topics: None, groups: Vec::new(), require_stable };
    let response = broker.send_up_to(BATCH_VERSIONS.start() - 1, &request).await?;
    Ok(single_group(request.group_id, response))
}

fn ids(groups: &[ListedGroup], is_wanted: impl Fn(&ListedGroup) -> bool) -> Vec<ByteString> {
    groups.iter().filter(|it| is_wanted(it)).map(|it| it.group_id.clone()).collect()
}

fn has_type(group: &ListedGroup, name: &str) -> bool {
    group.group_type.eq_ignore_ascii_case(name)
}
