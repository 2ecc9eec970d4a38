//! Tests of the topology descriptions of streams groups.

use milena_protocol::messages::streams_group_topology_description_update::{
    StreamsGroupTopologyDescriptionUpdateRequest as Update, TopologyDescriptionNode,
    TopologyDescriptionSubtopology,
};

use super::*;
use crate::config::unsupported::IN_MEMORY_TOPOLOGY_PLUGIN;
use crate::group::settings::{ALL_DESCRIPTIONS_BYTES_MAX, DESCRIPTION_BYTES_MAX};

const NODE_BYTES: usize = 16 * 1024;

fn with_plugin() -> Fixture {
    with_topics(&[("topology.description.plugin.class", IN_MEMORY_TOPOLOGY_PLUGIN)])
}

fn store(fixture: &mut Fixture, group: &str, node_count: usize) -> Result<(), ErrorCode> {
    let node =
        TopologyDescriptionNode { name: "x".repeat(NODE_BYTES).into(), node_type: 1, ..Default::default() };
    let subtopology =
        TopologyDescriptionSubtopology { subtopology_id: "0".into(), nodes: vec![node; node_count] };
    let mut update = Update { group_id: group.into(), member_id: "a".into(), ..Default::default() };
    update.topology_description.subtopologies.push(subtopology);
    match fixture.call(Request::StoreDescription(StoreDescription(update))) {
        Reply::StoreDescription(result) => result.map_err(|rejection| rejection.code),
        other => panic!("not an update: {other:?}"),
    }
}

fn is_requested(fixture: &mut Fixture, after_ms: i64) -> bool {
    fixture.pass_ms(after_ms);
    accepted(fixture, joining("a")).topology_description_required
}

#[test]
fn descriptions_are_disabled_by_default() {
    let mut fixture = with_topics(&[]);
    assert!(!is_requested(&mut fixture, 0));
    assert_eq!(store(&mut fixture, GROUP, 1), Err(ErrorCode::UnsupportedVersion));
}

#[test]
fn description_is_requested_with_backoff_while_the_coordinator_has_none() {
    let mut fixture = with_plugin();
    assert_eq!(
        [0, 29_999, 1, 30_000, 30_000].map(|ms| is_requested(&mut fixture, ms)),
        [true, false, true, false, true]
    );
    assert_eq!(store(&mut fixture, GROUP, 1), Ok(()));
    assert!(!is_requested(&mut fixture, TIMEOUT_MS));
    assert_eq!(described(&mut fixture).topology_description_status, 3);
    fixture.fail_over();
    assert_eq!(described(&mut fixture).topology_description_status, 1);
    assert!(is_requested(&mut fixture, 0));
}

#[test]
fn description_is_not_requested_from_a_member_with_a_stale_topology() {
    let mut fixture = with_plugin();
    let newer = HeartbeatRequest { topology: Some(topology(1, SOURCE)), ..joining("b") };
    accepted(&mut fixture, newer.clone());
    fixture.fail_over();
    assert!(!is_requested(&mut fixture, 0));
    assert!(accepted(&mut fixture, newer).topology_description_required);
}

#[test]
fn descriptions_are_limited_and_are_removed_with_their_groups() {
    let (mut fixture, fitting) = (with_plugin(), DESCRIPTION_BYTES_MAX / NODE_BYTES - 1);
    let failed = Err(ErrorCode::PolicyViolation);
    accepted(&mut fixture, joining("a"));
    assert_eq!(store(&mut fixture, GROUP, fitting + 1), failed);
    for number in 0..ALL_DESCRIPTIONS_BYTES_MAX / DESCRIPTION_BYTES_MAX {
        let group = number.to_string();
        accepted(&mut fixture, HeartbeatRequest { group_id: group.as_str().into(), ..joining("a") });
        assert_eq!(store(&mut fixture, &group, fitting), Ok(()));
    }
    assert_eq!(["0", GROUP].map(|group| store(&mut fixture, group, fitting)), [Ok(()), failed]);
    accepted(&mut fixture, HeartbeatRequest { group_id: "0".into(), ..leaving("a") });
    fixture.call(Request::Delete(vec!["0".into()]));
    assert_eq!(store(&mut fixture, GROUP, fitting), Ok(()));
}
