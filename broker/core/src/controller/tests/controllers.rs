//! Tests of UnregisterController.

use super::*;
use crate::controller::UnregisterController;
use crate::metadata::features::{METADATA_VERSION, UNREGISTER_CONTROLLER_LEVEL};

/// Returns a cluster with the active controller 1 and the registered controller 2.
fn at_level(feature_level: i16) -> Quorum {
    let mut quorum = Quorum::empty(1);
    quorum.0.replay(&FeatureLevelRecord { name: METADATA_VERSION.into(), feature_level }.into());
    register(&mut quorum, 2);
    quorum
}

fn register(quorum: &mut Quorum, controller_id: i32) {
    let record = RegisterControllerRecord { controller_id, ..Default::default() };
    quorum.send(ControllerRequest::RegisterController(record));
}

fn unregister(quorum: &mut Quorum, id: i32) -> (Vec<MetadataRecord>, ControllerReply) {
    quorum.send(ControllerRequest::UnregisterController(UnregisterController { controller: NodeId(id) }))
}

#[test]
fn unregistered_controller_leaves_no_record_in_snapshots() {
    let mut quorum = at_level(UNREGISTER_CONTROLLER_LEVEL);
    let before = quorum.image().to_records();
    register(&mut quorum, 3);
    assert_ne!(quorum.image().to_records(), before);
    let record = MetadataRecord::from(UnregisterControllerRecord { controller_id: 3 });
    assert_eq!(unregister(&mut quorum, 3), (vec![record], ControllerReply::Done(Ok(()))));
    assert_eq!(quorum.image().to_records(), before);
}

#[test]
fn rejected_unregistration_writes_nothing() {
    for (level, id, code) in [
        (UNREGISTER_CONTROLLER_LEVEL - 1, 1, ErrorCode::InvalidRequest),
        (UNREGISTER_CONTROLLER_LEVEL - 1, 2, ErrorCode::UnsupportedVersion),
        (UNREGISTER_CONTROLLER_LEVEL, 3, ErrorCode::ControllerIdNotRegistered),
    ] {
        let (records, reply) = unregister(&mut at_level(level), id);
        let ControllerReply::Done(Err(rejection)) = reply else { panic!("{reply:?}") };
        assert_eq!((records.len(), rejection.code), (0, code));
    }
}
