//! Converts forwarded requests for a controller of an older Kafka release.
//!
//! | request | first release with that version |
//! |---|---|
//! | UpdateFeatures 2 | 4.0 |
//! | AlterPartitionReassignments 1 | 4.1 |
//! | AddRaftVoter 1 | 4.2 |
//! | UnregisterController 0 | 4.4 |
//!
//! Kafka's brokers advertise only the versions of the active controller, and disconnect a client that uses another one. With a
//! conversion, the versions that a client has negotiated stay valid when the active controller changes.

use bytes::Bytes;
use bytestring::ByteString;
use milena_protocol::messages::add_raft_voter::{AddRaftVoterRequest, AddRaftVoterResponse};
use milena_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
};
use milena_protocol::messages::unregister_controller::{
    UnregisterControllerRequest, UnregisterControllerResponse,
};
use milena_protocol::messages::update_features::UpdateFeaturesRequest;
use milena_protocol::{ErrorCode, Message, Request, frames};

/// Returns true if the error of an Envelope means that the controller lacks the API or its version.
pub(super) fn is_unsupported<R: Request>(error: ErrorCode) -> bool {
    // A Milena controller returns INVALID_REQUEST for an API that it does not know.
    error == ErrorCode::UnsupportedVersion
        || (error == ErrorCode::InvalidRequest && R::KEY == UnregisterControllerRequest::KEY)
}

/// Returns the version that all supported controllers have instead of `requested`, if it can express `request`.
pub(super) fn version<R: Request>(request: &R, requested: i16) -> Option<i16> {
    let lower = match (R::KEY, requested) {
        (UpdateFeaturesRequest::KEY, 2) => 1,
        (AlterPartitionReassignmentsRequest::KEY | AddRaftVoterRequest::KEY, 1) => 0,
        _ => return None,
    };
    let converted: R = recode(request, lower)?;
    (converted.to_bytes(requested) == request.to_bytes(requested)).then_some(lower)
}

/// Returns the response to a request that uses an API or a field which the controller lacks.
pub(super) fn rejection<R: Request>(requested: i16) -> Option<R::Response> {
    let error_code = ErrorCode::UnsupportedVersion.code();
    let error_message =
        Some(ByteString::from_static("The active controller is too old for an option of this request."));
    match R::KEY {
        AlterPartitionReassignmentsRequest::KEY => recode(
            &AlterPartitionReassignmentsResponse { error_code, error_message, ..Default::default() },
            requested,
        ),
        AddRaftVoterRequest::KEY => {
            recode(&AddRaftVoterResponse { error_code, error_message, ..Default::default() }, requested)
        }
        UnregisterControllerRequest::KEY => {
            let error_message = Some("The active controller is too old to unregister controllers.".into());
            recode(
                &UnregisterControllerResponse { error_code, error_message, ..Default::default() },
                requested,
            )
        }
        _ => None,
    }
}

/// Decodes a response of the version `sent` for a client that uses the version `requested`.
pub(super) fn decode<R: Request>(frame: Bytes, sent: i16, requested: i16) -> Option<R::Response> {
    if R::KEY != UpdateFeaturesRequest::KEY || sent == requested {
        return frames::decode_response::<R>(frame, sent).ok();
    }
    // Kafka 3.9 reports errors by feature, and version 2 has only a top-level error.
    let mut response = frames::decode_response::<UpdateFeaturesRequest>(frame, sent).ok()?;
    if let Some(failed) =
        std::mem::take(&mut response.results).into_iter().find(|result| result.error_code != 0)
    {
        (response.error_code, response.error_message) = (failed.error_code, failed.error_message);
    }
    recode(&response, requested)
}

fn recode<M: Message>(message: &impl Message, version: i16) -> Option<M> {
    M::from_bytes(message.to_bytes(version), version).ok()
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::update_features::{UpdatableFeatureResult, UpdateFeaturesResponse};

    use super::*;

    #[test]
    fn request_is_converted_only_if_it_keeps_its_meaning() {
        assert_eq!(version(&UpdateFeaturesRequest { validate_only: true, ..Default::default() }, 2), Some(1));
        assert_eq!(version(&AddRaftVoterRequest::default(), 1), Some(0));
        assert_eq!(version(&AlterPartitionReassignmentsRequest::default(), 1), Some(0));
        let guarded = AlterPartitionReassignmentsRequest {
            allow_replication_factor_change: false,
            ..Default::default()
        };
        assert_eq!(version(&guarded, 1), None);
        let response = rejection::<AlterPartitionReassignmentsRequest>(1).unwrap();
        assert_eq!(response.error_code, ErrorCode::UnsupportedVersion.code());
    }

    #[test]
    fn api_that_the_controller_lacks_is_rejected() {
        assert!(is_unsupported::<UnregisterControllerRequest>(ErrorCode::InvalidRequest));
        assert!(!is_unsupported::<AddRaftVoterRequest>(ErrorCode::InvalidRequest));
        assert_eq!(version(&UnregisterControllerRequest::default(), 0), None);
        let response = rejection::<UnregisterControllerRequest>(0).unwrap();
        assert_eq!(response.error_code, ErrorCode::UnsupportedVersion.code());
    }

    #[test]
    fn error_of_a_feature_becomes_the_error_of_the_response() {
        let error_code = ErrorCode::InvalidUpdateVersion.code();
        let results = vec![UpdatableFeatureResult { error_code, ..Default::default() }];
        let (header, body) =
            ([0_u8; 5], UpdateFeaturesResponse { results, ..Default::default() }.to_bytes(1));
        let frame = Bytes::from([&header[..], &body[..]].concat());
        assert_eq!(decode::<UpdateFeaturesRequest>(frame.clone(), 1, 1).unwrap().error_code, 0);
        assert_eq!(decode::<UpdateFeaturesRequest>(frame, 1, 2).unwrap().error_code, error_code);
    }
}
