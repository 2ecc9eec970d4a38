//! A member of a classic group: its metadata, its assignment and its pending requests.

use bytes::Bytes;
use bytestring::ByteString;
use milena_protocol::messages::group_records::group_metadata::MemberMetadata;

use super::request::{DescribedMember, JoinGroup, JoinedMember, Protocol};
use crate::machine::CallId;

/// Copies the string. Group state lives long, and a slice would keep the whole request or log buffer in memory.
pub(super) fn owned(text: &ByteString) -> ByteString {
    ByteString::from(&**text)
}

fn copied(protocols: Vec<Protocol>) -> Vec<Protocol> {
    let copy = |Protocol { name, metadata }: Protocol| Protocol {
        name: owned(&name),
        metadata: Bytes::copy_from_slice(&metadata),
    };
    protocols.into_iter().map(copy).collect()
}

/// A member of a classic group. Only the fields in [`MemberMetadata`] survive a coordinator change.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Member {
    pub(super) id: ByteString,
    pub(super) instance: Option<ByteString>,
    pub(super) client_id: ByteString,
    pub(super) client_host: ByteString,
    pub(super) rebalance_timeout_ms: i32,
    pub(super) session_timeout_ms: i32,
    pub(super) protocols: Vec<Protocol>,
    pub(super) assignment: Bytes,
    /// The JoinGroup that waits for the rebalance to complete.
    pub(super) awaiting_join: Option<CallId>,
    /// The SyncGroup that waits for the leader's assignment.
    pub(super) awaiting_sync: Option<CallId>,
    /// True until the member's first join phase completes. While this is true, the session can expire even if the member is
    /// waiting for its JoinGroup response.
    pub(super) is_new: bool,
}

impl Member {
    /// Creates a member from its JoinGroup request.
    pub(super) fn joining(id: ByteString, request: JoinGroup, call_id: CallId) -> Self {
        Self {
            id,
            instance: request.instance.as_ref().map(owned),
            client_id: owned(&request.client_id),
            client_host: request.client_host,
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            session_timeout_ms: request.session_timeout_ms,
            protocols: copied(request.protocols),
            assignment: Bytes::new(),
            awaiting_join: Some(call_id),
            awaiting_sync: None,
            is_new: true,
        }
    }

    /// Replaces the member's supported protocols.
    pub(super) fn set_protocols(&mut self, protocols: Vec<Protocol>) {
        self.protocols = copied(protocols);
    }

    /// Returns the replacement of this static member, with a new id and the settings from `request`. The assignment is kept.
    pub(super) fn replacement(&self, id: ByteString, request: &JoinGroup) -> Self {
        Self {
            id,
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            session_timeout_ms: request.session_timeout_ms,
            protocols: copied(request.protocols.clone()),
            awaiting_join: None,
            awaiting_sync: None,
            is_new: false,
            ..self.clone()
        }
    }

    /// Creates a member from its record. The record contains only the protocol that the group selected.
    pub(super) fn from_record(record: &MemberMetadata, protocol: Option<&ByteString>) -> Self {
        let name = protocol.cloned().unwrap_or_default();
        Self {
            id: owned(&record.member_id),
            instance: record.group_instance_id.as_ref().map(owned),
            client_id: owned(&record.client_id),
            client_host: owned(&record.client_host),
            rebalance_timeout_ms: match record.rebalance_timeout {
                -1 => record.session_timeout,
                timeout => timeout,
            },
            session_timeout_ms: record.session_timeout,
            protocols: copied(vec![Protocol { name, metadata: record.subscription.clone() }]),
            assignment: Bytes::copy_from_slice(&record.assignment),
            awaiting_join: None,
            awaiting_sync: None,
            is_new: false,
        }
    }

    /// Merges the member from the log with the state that exists only in memory: pending requests, and the protocols that were
    /// not selected.
    pub(super) fn merge(self, recorded: Self, protocol: Option<&ByteString>) -> Self {
        let is_current = self.metadata(protocol) == recorded.metadata(protocol);
        Self {
            protocols: if is_current { self.protocols } else { recorded.protocols },
            awaiting_join: self.awaiting_join,
            awaiting_sync: self.awaiting_sync,
            is_new: self.is_new,
            ..recorded
        }
    }

    /// Returns the member's record with this assignment.
    pub(super) fn record(&self, protocol: Option<&ByteString>, assignment: Bytes) -> MemberMetadata {
        MemberMetadata {
            member_id: self.id.clone(),
            group_instance_id: self.instance.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            rebalance_timeout: self.rebalance_timeout_ms,
            session_timeout: self.session_timeout_ms,
            subscription: self.metadata(protocol),
            assignment,
        }
    }

    /// Returns the member's metadata for `protocol`, or empty bytes if the member does not support it.
    pub(super) fn metadata(&self, protocol: Option<&ByteString>) -> Bytes {
        let supported = self.protocols.iter().find(|supported| Some(&supported.name) == protocol);
        supported.map(|supported| supported.metadata.clone()).unwrap_or_default()
    }

    pub(super) fn supports(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|supported| supported.name == protocol)
    }

    /// Returns true if the member is waiting for a JoinGroup or SyncGroup response, so that its session must not expire. Always
    /// returns false for a new member (`is_new`).
    pub(super) fn is_awaiting_response(&self) -> bool {
        !self.is_new && (self.awaiting_join.is_some() || self.awaiting_sync.is_some())
    }

    pub(super) fn is_static(&self) -> bool {
        self.instance.is_some()
    }

    /// Returns the member's entry in the leader's JoinGroup response.
    pub(super) fn joined(&self, protocol: Option<&ByteString>) -> JoinedMember {
        JoinedMember {
            member: self.id.clone(),
            instance: self.instance.clone(),
            metadata: self.metadata(protocol),
        }
    }

    /// Returns the member's entry in a DescribeGroups response. `protocol` is set only for a stable group, so the metadata is
    /// empty otherwise.
    pub(super) fn described(&self, protocol: Option<&ByteString>) -> DescribedMember {
        DescribedMember {
            member: self.id.clone(),
            instance: self.instance.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            metadata: self.metadata(protocol),
            assignment: self.assignment.clone(),
        }
    }
}
