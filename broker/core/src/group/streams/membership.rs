//! Finds the member that a heartbeat belongs to, and checks its member epoch and its instance id.
//!
//! A static member that leaves with epoch -2 keeps its tasks until its session expires. The next member that joins with the same
//! instance id gets these tasks without a rebalance.
//!
//! Differences from Kafka's `GroupMetadataManager`:
//!
//! - A static member can rejoin with its own member id, as it does after a lost response or a fenced epoch. Kafka returns
//!   UNRELEASED_INSTANCE_ID, which stops the client.
//! - A member of the group cannot replace another member, because its own tasks would have no owner.

use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::ErrorCode;
use milena_protocol::messages::StreamsGroupHeartbeatRequest as Request;

use super::pending_changes::PendingChanges;
use super::reconcile::CurrentAssignment;
use super::record::Change;
use super::tasks::Tasks;
use super::validate::{JOIN_EPOCH, STATIC_LEAVE_EPOCH};
use super::{Member, StreamsGroup};
use crate::controller::Rejection;
use crate::group::StepContext;
use crate::group::settings::STREAMS_MEMBERS_MAX;

impl Member {
    /// Returns true for a static member that has left and keeps its tasks.
    pub(super) fn has_left(&self) -> bool {
        self.current.epoch == STATIC_LEAVE_EPOCH
    }
}

impl PendingChanges {
    /// Returns the state of a joining or staying member before its heartbeat.
    pub(super) fn admit(
        &mut self,
        context: &StepContext<'_>,
        request: &Request,
        reported: Option<&Tasks>,
    ) -> Result<Member, Rejection> {
        let id = &request.member_id;
        if request.member_epoch != JOIN_EPOCH {
            check_instance(&self.group, request)?;
            return known_member(&self.group, request, reported);
        }
        if let Some(instance) = &request.instance_id
            && let Some(owner) = instance_owner(&self.group, instance, id)
            && owner != *id
        {
            return self.replace(&owner, instance, id);
        }
        joining_member(&self.group, context, id)
    }

    /// Moves the state of the static member `owner` to the member id `id`. The owner's session timer continues, so that the owner
    /// expires if the records cannot be appended.
    fn replace(&mut self, owner: &ByteString, instance: &str, id: &ByteString) -> Result<Member, Rejection> {
        let (mut member, target) = (self.group.member(owner)?.clone(), self.group.target(owner));
        if !member.has_left() || self.group.members.contains_key(id) {
            let message = format!(
                "Static member {id} with instance id {instance} cannot join the group because the instance id is owned by \
                 {owner} member."
            );
            return Err(Rejection::new(ErrorCode::UnreleasedInstanceId, message));
        }
        let current = Arc::make_mut(&mut member.current);
        (current.epoch, current.previous_epoch) = (JOIN_EPOCH, JOIN_EPOCH);
        self.remove(owner);
        self.write(Change::Member(id.clone(), Some(member.metadata.clone())));
        self.write(Change::Target(id.clone(), Some(target)));
        self.write(Change::Current(id.clone(), Some(member.current.clone())));
        Ok(member)
    }

    /// Removes a member. With epoch -2, releases only its instance id and the tasks that it is revoking.
    pub(super) fn leave(
        &mut self,
        context: &mut StepContext<'_>,
        request: &Request,
    ) -> Result<(), Rejection> {
        let id = &request.member_id;
        check_instance(&self.group, request)?;
        if request.member_epoch != STATIC_LEAVE_EPOCH {
            return self.fence(context, id);
        }
        let current = &*self.group.member(id)?.current;
        let left = CurrentAssignment {
            epoch: STATIC_LEAVE_EPOCH,
            assigned: current.assigned.clone(),
            revoking: Tasks::default(),
            active_since: current.assigned.active.iter().map(|task| (task.clone(), JOIN_EPOCH)).collect(),
            ..*current
        };
        self.write(Change::Current(id.clone(), Some(Arc::new(left))));
        Ok(())
    }
}

/// Returns the id of the member with this instance id. `sender` is tried first, so a steady heartbeat visits only one member.
fn instance_owner(group: &StreamsGroup, instance: &str, sender: &ByteString) -> Option<ByteString> {
    let mut members = group.members.get_key_value(sender).into_iter().chain(group.members.iter());
    members
        .find(|(_, member)| member.metadata.instance_id.as_deref() == Some(instance))
        .map(|(id, _)| id.clone())
}

/// Checks that the request's instance id, if it has one, belongs to its member id.
fn check_instance(group: &StreamsGroup, request: &Request) -> Result<(), Rejection> {
    let Some(instance) = &request.instance_id else { return Ok(()) };
    let id = &request.member_id;
    match instance_owner(group, instance, id) {
        Some(owner) if owner == *id => Ok(()),
        Some(owner) => {
            let message =
                format!("Static member {id} with instance id {instance} was fenced by member {owner}.");
            Err(Rejection::new(ErrorCode::FencedInstanceId, message))
        }
        None => {
            Err(Rejection::new(ErrorCode::UnknownMemberId, format!("Instance id {instance} is unknown.")))
        }
    }
}

/// Returns the stored member, or a new one if the group is not full.
fn joining_member(
    group: &StreamsGroup,
    context: &StepContext<'_>,
    id: &ByteString,
) -> Result<Member, Rejection> {
    let max = context.settings.group_streams_max_size.min(STREAMS_MEMBERS_MAX);
    let member = group.members.get(id);
    if member.is_some() || group.len() < max {
        return Ok(member.cloned().unwrap_or_default());
    }
    let message = format!("The streams group has reached its maximum capacity of {max} members.");
    Err(Rejection::new(ErrorCode::GroupMaxSizeReached, message))
}

/// Returns the stored member, unless the request's epoch is fenced.
fn known_member(
    group: &StreamsGroup,
    request: &Request,
    reported: Option<&Tasks>,
) -> Result<Member, Rejection> {
    let member = group.member(&request.member_id)?;
    let (epoch, current) = (request.member_epoch, &member.current);
    let has_missed_response = epoch < current.epoch
        && epoch == current.previous_epoch
        && reported.is_some_and(|reported| reported.are_kept_in(&current.assigned.union(&current.revoking)));
    if epoch == current.epoch || has_missed_response {
        return Ok(member.clone());
    }
    let relation = if epoch > current.epoch { "greater" } else { "smaller" };
    let message = format!(
        "The streams group member has a {relation} member epoch ({epoch}) than the one known by the group coordinator ({}). The \
         member must abandon all its partitions and rejoin.",
        current.epoch
    );
    Err(Rejection::new(ErrorCode::FencedMemberEpoch, message))
}
