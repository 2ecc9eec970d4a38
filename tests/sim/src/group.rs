//! Members of a consumer group that share the partitions of the topic and commit increasing offsets.
//!
//! An acknowledged commit is never lost. After SyncGroup, the partition's owner in that generation or a later one must fetch that
//! offset or a higher one, and never an offset that no member sent. A commit without a response may still arrive. The member then
//! rejoins with different metadata, so that the generation of the late commit ends before it commits again.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use milena_client::{Admin, Connection};
use milena_protocol::messages::join_group::{JoinGroupRequestProtocol, JoinGroupResponse};
use milena_protocol::messages::offset_commit::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use milena_protocol::messages::offset_fetch::OffsetFetchRequestTopic;
use milena_protocol::messages::sync_group::SyncGroupRequestAssignment;
use milena_protocol::messages::{
    FindCoordinatorRequest, JoinGroupRequest, OffsetCommitRequest, OffsetFetchRequest, SyncGroupRequest,
};
use milena_protocol::{ErrorCode, NodeId};
use milena_sim_runtime::Random;
use tokio::time::sleep;

use crate::clients::Client;
use crate::counters::count;
use crate::history::PartitionName;

/// The group id and the number of its members.
const GROUP: &str = "readers";
pub(crate) const MEMBERS: u64 = 2;
const SESSION_MS: i32 = 2_000;
const RETRY_PAUSE: Duration = Duration::from_millis(80);
/// Maximum number of commits before an undisturbed member rejoins.
const COMMITS_MAX: u64 = 12;
/// With a probability of one in this many, a member pauses for longer than its session timeout before it rejoins.
const AWAY_ONE_IN: u64 = 8;
/// The last API versions that identify topics by name instead of id.
const COMMIT_VERSION: i16 = 9;
const FETCH_VERSION: i16 = 7;

/// A member's state in one generation, and its connection to the coordinator that completed the SyncGroup.
struct Membership {
    coordinator: Connection,
    generation: i32,
    owned: Vec<i32>,
}

/// One member of the group.
pub(crate) struct Member {
    client: Client,
    admin: Admin,
    random: Random,
    places: Vec<PartitionName>,
    id: ByteString,
    joins: u64,
    last_coordinator: Option<i32>,
}

impl Member {
    pub(crate) fn new(client: Client, number: u64, partitions: Vec<PartitionName>) -> Self {
        let random = Random::new(client.seed ^ 0x6e0b ^ number << 40);
        let admin = client.admin("member");
        let id = ByteString::default();
        Self { client, admin, random, places: partitions, id, joins: 0, last_coordinator: None }
    }

    /// Commits until the client is stopped, which happens after all faults are healed. Then verifies the committed offsets.
    pub(crate) async fn run(mut self) {
        while !self.client.stop.is_cancelled() {
            let is_disturbed = self.one_generation().await.is_none();
            let pause_ms = match (is_disturbed, self.random.one_in(AWAY_ONE_IN)) {
                (_, true) => 2 * u64::from(SESSION_MS.unsigned_abs()),
                (true, false) => self.random.between(20, 200),
                (false, false) => 0,
            };
            sleep(Duration::from_millis(pause_ms)).await;
        }
        while self.compare().await.is_none() {
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Joins the group, fetches the committed offsets and commits higher ones. Returns `None` if a request fails.
    async fn one_generation(&mut self) -> Option<()> {
        let membership = self.join().await?;
        count("generations joined", 1);
        let mut offsets = self.owned_offsets(&membership).await?;
        for _ in 0..self.random.between(1, COMMITS_MAX) {
            if self.client.stop.is_cancelled() || membership.owned.is_empty() {
                break;
            }
            sleep(Duration::from_millis(self.random.between(5, 250))).await;
            for offset in offsets.values_mut() {
                *offset += i64::try_from(self.random.between(1, 5)).unwrap_or(1);
            }
            self.commit(&membership, &offsets).await?;
        }
        Some(())
    }

    async fn coordinator(&mut self) -> Option<Connection> {
        let request = FindCoordinatorRequest {
            key_type: 0,
            coordinator_keys: vec![GROUP.into()],
            ..Default::default()
        };
        let response = self.admin.connection().await.ok()?.send(&request).await.ok()?;
        let found = response.coordinators.first().filter(|found| found.error_code == 0)?.node_id;
        if self.last_coordinator.replace(found) != Some(found) {
            count("coordinators found", 1);
        }
        self.admin.broker(NodeId(found)).await.ok()
    }

    async fn join(&mut self) -> Option<Membership> {
        let coordinator = self.coordinator().await?;
        self.joins += 1;
        let joined = match self.send_join(&coordinator).await? {
            response if ErrorCode::from(response.error_code) == ErrorCode::MemberIdRequired => {
                self.id = response.member_id;
                self.send_join(&coordinator).await?
            }
            response => response,
        };
        match ErrorCode::from(joined.error_code) {
            ErrorCode::None => self.id = joined.member_id.clone(),
            ErrorCode::UnknownMemberId => {
                self.id = ByteString::default();
                return None;
            }
            _ => return None,
        }
        let request = SyncGroupRequest {
            group_id: GROUP.into(),
            generation_id: joined.generation_id,
            member_id: self.id.clone(),
            protocol_type: joined.protocol_type.clone(),
            protocol_name: joined.protocol_name.clone(),
            assignments: self.assignments(&joined),
            ..Default::default()
        };
        let synced = coordinator.send(&request).await.ok().filter(|synced| synced.error_code == 0)?;
        let owned = synced.assignment.iter().map(|index| i32::from(*index)).collect();
        Some(Membership { coordinator, generation: joined.generation_id, owned })
    }

    /// Sends a JoinGroup request. Each join has different metadata, so that it starts a new generation.
    async fn send_join(&self, coordinator: &Connection) -> Option<JoinGroupResponse> {
        let metadata = Bytes::copy_from_slice(&self.joins.to_be_bytes());
        let request = JoinGroupRequest {
            group_id: GROUP.into(),
            session_timeout_ms: SESSION_MS,
            rebalance_timeout_ms: SESSION_MS,
            member_id: self.id.clone(),
            protocol_type: "simulation".into(),
            protocols: vec![JoinGroupRequestProtocol { name: "in turn".into(), metadata }],
            ..Default::default()
        };
        coordinator.send(&request).await.ok()
    }

    /// Assigns the partitions round-robin. Each partition is encoded as one byte, because only the members read the assignment.
    fn assignments(&self, joined: &JoinGroupResponse) -> Vec<SyncGroupRequestAssignment> {
        let partitions_for = |at: usize| {
            let mine = self.places.iter().skip(at).step_by(joined.members.len().max(1));
            mine.filter_map(|(_, index)| u8::try_from(*index).ok()).collect::<Vec<u8>>()
        };
        let members = joined.members.iter().enumerate();
        members
            .map(|(at, member)| SyncGroupRequestAssignment {
                member_id: member.member_id.clone(),
                assignment: partitions_for(at).into(),
            })
            .collect()
    }

    /// Returns the committed offsets of the member's partitions, with 0 for a partition without a commit.
    async fn owned_offsets(&self, membership: &Membership) -> Option<BTreeMap<i32, i64>> {
        let floor = |partition_key: &PartitionName| {
            self.client.history.committed_until(partition_key, membership.generation)
        };
        self.fetch(&membership.coordinator, &membership.owned, floor).await
    }

    /// The final check: the committed offsets are at least the acknowledged ones.
    async fn compare(&mut self) -> Option<()> {
        let coordinator = self.coordinator().await?;
        let all: Vec<i32> = self.places.iter().map(|(_, index)| *index).collect();
        let floor =
            |partition_key: &PartitionName| self.client.history.committed_until(partition_key, i32::MAX);
        self.fetch(&coordinator, &all, floor).await.map(drop)
    }

    async fn fetch(
        &self,
        coordinator: &Connection,
        indexes: &[i32],
        floor: impl Fn(&PartitionName) -> i64,
    ) -> Option<BTreeMap<i32, i64>> {
        let floors: BTreeMap<i32, i64> =
            indexes.iter().map(|index| (*index, floor(&self.place(*index)))).collect();
        let topic = OffsetFetchRequestTopic { name: self.topic(), partition_indexes: indexes.to_vec() };
        let request =
            OffsetFetchRequest { group_id: GROUP.into(), topics: Some(vec![topic]), ..Default::default() };
        let response = coordinator.send_at(FETCH_VERSION, &request).await.ok()?;
        if response.error_code != 0 {
            return None;
        }
        let mut offsets = BTreeMap::new();
        for result in response.topics.into_iter().flat_map(|topic| topic.partitions) {
            if result.error_code != 0 {
                return None;
            }
            let (partition_key, offset) =
                (self.place(result.partition_index), result.committed_offset.max(0));
            let floor = floors.get(&result.partition_index).copied().unwrap_or(0);
            self.client.history.check_committed(&partition_key, offset, floor);
            count("committed offsets read", 1);
            offsets.insert(result.partition_index, offset);
        }
        (offsets.len() == indexes.len()).then_some(offsets)
    }

    /// Commits offsets. Returns `None` if the generation has ended or the outcome of the commit is unknown.
    async fn commit(&mut self, membership: &Membership, offsets: &BTreeMap<i32, i64>) -> Option<()> {
        let partition = |(index, offset): (&i32, &i64)| OffsetCommitRequestPartition {
            partition_index: *index,
            committed_offset: *offset,
            ..Default::default()
        };
        for (index, offset) in offsets {
            self.client.history.commits(&self.place(*index), *offset);
        }
        let topic = OffsetCommitRequestTopic {
            name: self.topic(),
            partitions: offsets.iter().map(partition).collect(),
            ..Default::default()
        };
        let request = OffsetCommitRequest {
            group_id: GROUP.into(),
            generation_id_or_member_epoch: membership.generation,
            member_id: self.id.clone(),
            topics: vec![topic],
            ..Default::default()
        };
        let response = membership.coordinator.send_at(COMMIT_VERSION, &request).await.ok()?;
        let mut is_acknowledged = true;
        for result in response.topics.into_iter().flat_map(|topic| topic.partitions) {
            let code = ErrorCode::from(result.error_code);
            is_acknowledged &= code == ErrorCode::None;
            if let Some(offset) = offsets.get(&result.partition_index).filter(|_| code == ErrorCode::None) {
                let partition_key = self.place(result.partition_index);
                self.client.history.committed(&partition_key, membership.generation, *offset);
                count("offsets committed", 1);
            }
            if code == ErrorCode::UnknownMemberId {
                self.id = ByteString::default();
            }
        }
        is_acknowledged.then_some(())
    }

    fn topic(&self) -> ByteString {
        self.places.first().map(|(topic, _)| topic.as_str().into()).unwrap_or_default()
    }

    fn place(&self, index: i32) -> PartitionName {
        (self.topic().to_string(), index)
    }
}
