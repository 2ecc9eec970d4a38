//! Tests of the offsets that a mirror copies.

use milena_protocol::messages::metadata_records::{ConfigRecord, TopicRecord};

use super::*;

const MONTH_MS: i64 = 30 * 24 * 60 * 60 * 1000;

fn set_state(fixture: &mut Fixture, state: &str) {
    let mut image = MetadataImage::default();
    image
        .replay(Offset(0), &TopicRecord { name: "truck_gps".into(), topic_id: topic_id().0 }.into())
        .unwrap();
    let config = ConfigRecord {
        resource_type: 2,
        resource_name: "truck_gps".into(),
        name: "mirror.state".into(),
        value: Some(state.into()),
    };
    image.replay(Offset(1), &config.into()).unwrap();
    fixture.coordinator.set_image(Arc::new(image));
}

/// Commits as a mirror, and returns the group's offset afterwards.
fn copy(fixture: &mut Fixture, offset: i64) -> Result<i64, ErrorCode> {
    let request = commit(caller(&ByteString::new(), MIRROR_GENERATION), offset);
    let Reply::Commit(result) = fixture.call(request) else { panic!("not a commit") };
    result.map(|_| fetch(fixture)[0].partitions[0].offset.0)
}

#[test]
fn copied_offsets_only_advance_and_only_until_the_promotion() {
    let mut fixture = Fixture::new();
    for (state, offset, expected) in
        [("following", 5, 5), ("following", 4, 5), ("stopped", 6, 6), ("promoted", 7, 6)]
    {
        set_state(&mut fixture, state);
        assert_eq!(copy(&mut fixture, offset), Ok(expected));
    }
}

#[test]
fn group_with_members_rejects_only_a_copy_that_would_change_it() {
    let mut fixture = Fixture::new();
    let member = fixture.stable(&["a"]).remove(0);
    fixture.call(commit(caller(&member, 1), 5));
    assert_eq!(copy(&mut fixture, 6), Err(ErrorCode::UnknownMemberId));
    assert_eq!(copy(&mut fixture, 5), Ok(5));
}

#[test]
fn copied_offsets_expire_only_long_after_the_promotion() {
    let mut fixture = Fixture::new();
    set_state(&mut fixture, "following");
    assert_eq!(copy(&mut fixture, 5), Ok(5));
    fixture.pass_ms(MONTH_MS);
    set_state(&mut fixture, "promoted");
    fixture.pass_ms(MONTH_MS / 5);
    assert_eq!(fetch(&mut fixture).len(), 1);
    fixture.pass_ms(MONTH_MS);
    assert_eq!(fetch(&mut fixture), Vec::new());
}
