//! Tests feature levels and the timeouts of controller requests. Also runs against Apache Kafka (`MILENA_TEST_BROKER=kafka`).

use std::net::TcpStream;

use milena_protocol::ErrorCode;
use milena_protocol::messages::api_versions::ApiVersionsRequest;
use milena_protocol::messages::update_features::{
    FeatureUpdateKey, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use milena_protocol::messages::{ConsumerGroupHeartbeatRequest, ShareGroupHeartbeatRequest};
use milena_tests::{Exchange as _, Flavor, TestBroker, eventually, frame, java, request};

use crate::TIMEOUT;

const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;

fn update(
    stream: &mut TcpStream,
    version: i16,
    updates: &[(&str, i16, i8)],
    validate_only: bool,
) -> UpdateFeaturesResponse {
    let update = |(feature, level, kind): &(&str, i16, i8)| FeatureUpdateKey {
        feature: (*feature).into(),
        max_version_level: *level,
        upgrade_type: if version == 0 { UPGRADE } else { *kind },
        ..Default::default()
    };
    let request = UpdateFeaturesRequest {
        timeout_ms: 30_000,
        feature_updates: updates.iter().map(update).collect(),
        validate_only,
    };
    stream.call(version, &request)
}

/// Returns the finalized level of each feature, and the finalized features epoch.
fn finalized(stream: &mut TcpStream) -> (Vec<(String, i16)>, i64) {
    let request = ApiVersionsRequest {
        client_software_name: "test".into(),
        client_software_version: "1".into(),
        ..Default::default()
    };
    let response = stream.call(4, &request);
    let levels = response.finalized_features.iter().map(|f| (f.name.to_string(), f.max_version_level));
    let mut levels: Vec<_> = levels.collect();
    levels.sort();
    (levels, response.finalized_features_epoch)
}

#[test]
fn feature_levels_change_as_far_as_they_are_supported() {
    let broker = TestBroker::start().unwrap();
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    let (metadata, same) = ("metadata.version", [("metadata.version", 33, UPGRADE)]);
    let (levels, epoch) = finalized(&mut stream);
    assert!(levels.contains(&(metadata.to_owned(), 33)), "{levels:?}");
    for version in 0..=2 {
        let response = update(&mut stream, version, &same, false);
        assert_eq!((response.error_code, response.error_message.as_deref()), (0, None), "{response:?}");
        let results: Vec<_> = response
            .results
            .iter()
            .map(|r| (&*r.feature, r.error_code, r.error_message.as_deref()))
            .collect();
        assert_eq!(results, if version < 2 { vec![(metadata, 0, Some("NONE"))] } else { vec![] });
    }
    eventually("a newer epoch", TIMEOUT, || (finalized(&mut stream).1 > epoch).then_some(()));
    let rejected = [
        (metadata, 5, SAFE_DOWNGRADE),
        (metadata, 900, UPGRADE),
        (metadata, 33, 9),
        ("kraft.version", 0, UPGRADE),
        ("nope", 1, UPGRADE),
        ("nope", 0, UPGRADE),
    ];
    for bad in rejected {
        let response = update(&mut stream, 2, &[same[0], bad], true);
        assert_eq!(ErrorCode::from(response.error_code), ErrorCode::InvalidUpdateVersion, "{response:?}");
        let message = response.error_message.unwrap_or_default();
        let start = format!(
            "The update failed for all features since the following feature had an error: Invalid update version {} for feature {}. ",
            bad.1, bad.0
        );
        assert!(message.starts_with(&start), "{message}");
    }
    assert_eq!(finalized(&mut stream).0, levels);
}

#[test]
fn kafka_features_describes_and_upgrades() {
    let broker = TestBroker::start().unwrap();
    let tool = |arguments: &[&str]| {
        let bootstrap = broker.bootstrap();
        let arguments = [&["--bootstrap-server", &bootstrap], arguments].concat();
        java::tool("org.apache.kafka.tools.FeatureCommand", &arguments)
    };
    let described = tool(&["describe"]).unwrap();
    let line = described.lines().find(|line| line.contains("metadata.version")).unwrap();
    assert!(line.contains("FinalizedVersionLevel: 4.4-IV2"), "{line}");
    let upgraded = tool(&["upgrade", "--feature", "metadata.version=33"]).unwrap();
    assert!(upgraded.contains("metadata.version was upgraded to 33."), "{upgraded}");
    if broker.flavor() == Flavor::Milena {
        let rejected = tool(&["upgrade", "--feature", "streams.version=2"]).unwrap_err();
        let rejected = format!("{rejected:#}");
        assert!(rejected.contains("only supports versions 0-1"), "{rejected}");
    }
}

#[test]
fn consumer_groups_and_share_groups_need_their_features() {
    let broker = TestBroker::start().unwrap();
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    for (level, kind) in [(0, SAFE_DOWNGRADE), (1, UPGRADE)] {
        update(&mut stream, 2, &[("group.version", level, kind), ("share.version", level, kind)], false);
        eventually("heartbeats that follow the level", TIMEOUT, || {
            let consumer = stream.call(1, &ConsumerGroupHeartbeatRequest::default());
            let share =
                stream.call(1, &ShareGroupHeartbeatRequest { member_id: "a".into(), ..Default::default() });
            let are_off = [consumer.error_code, share.error_code]
                .map(|code| code == ErrorCode::UnsupportedVersion.code());
            (are_off == [level == 0; 2]).then_some(())
        });
    }
}

#[test]
fn a_zero_or_negative_timeout_returns_request_timed_out() {
    let broker = TestBroker::start().unwrap();
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    for timeout_ms in [0, -1, 0, -1] {
        let request = request::create_topics([request::topic("impatient", 1, 1, &[])], timeout_ms);
        let response = stream.call(7, &request);
        assert_eq!(ErrorCode::from(response.topics[0].error_code), ErrorCode::RequestTimedOut);
    }
}
