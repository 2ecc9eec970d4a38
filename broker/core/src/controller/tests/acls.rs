//! Tests of the creation of ACLs.

use milena_protocol::messages::create_acls::AclCreation;

use super::*;
use crate::controller::CreateAcls;

#[test]
fn new_cidr_host_must_be_valid_and_needs_its_metadata_version() {
    let mut quorum = Quorum::new();
    for (feature_level, host, error, record_count) in [
        (31, "10.0.0.1", None, 1),
        (31, "10.0.0.0/8", Some(ErrorCode::UnsupportedVersion), 0),
        (32, "10.0.0.0/33", Some(ErrorCode::InvalidRequest), 0),
        (32, "10.0.0.0/8", None, 1),
        // The ACL exists already.
        (31, "10.0.0.0/8", None, 0),
    ] {
        quorum.0.replay(&FeatureLevelRecord { name: "metadata.version".into(), feature_level }.into());
        let acl = AclCreation {
            resource_type: 2,
            resource_name: "orders".into(),
            resource_pattern_type: 3,
            principal: "User:alice".into(),
            host: host.into(),
            operation: 3,
            permission_type: 3,
        };
        let (records, reply) = quorum.send(ControllerRequest::CreateAcls(CreateAcls { rules: vec![acl; 2] }));
        let ControllerReply::AclsCreated(results) = reply else { panic!("{reply:?}") };
        let errors = Vec::from_iter(results.into_iter().map(|result| result.err().map(|it| it.code)));
        assert_eq!((errors, records.len()), (vec![error; 2], record_count), "{host} at {feature_level}");
    }
}
