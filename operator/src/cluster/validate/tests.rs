//! Table tests: a spec in YAML is either accepted or rejected with a specific error.

use super::*;

fn check(spec: &str) -> Result<DesiredSpec, ValidationError> {
    let spec = serde_saphyr::from_str(&format!("{{storage: {{size: 1Gi}}, {spec}}}")).unwrap();
    validate(&KafkaCluster::new("demo", spec), "uid", "default-image", Layout::for_new_cluster(&[]))
}

#[test]
fn the_smallest_cluster_has_an_image_and_a_listener() {
    let cluster = check("brokers: 1").unwrap();
    assert_eq!(cluster.image, "default-image");
    let listener = Listener { name: "plain".to_owned(), port: 9092, ..Listener::default() };
    assert_eq!(cluster.listeners, [listener]);
    assert!(!cluster.delete_claims);
}

#[test]
fn config_values_are_converted_to_strings() {
    let cluster =
        check("brokers: 1, config: {log.retention.hours: 24, log.cleaner.enable: true, log.cleanup.policy: 'compact,delete', log.cleaner.io.buffer.load.factor: 0.5}")
            .unwrap();
    let values: Vec<_> = cluster.config.values().map(String::as_str).collect();
    assert_eq!(values, ["true", "0.5", "compact,delete", "24"]);
}

#[test]
fn invalid_specs_are_rejected_with_a_specific_reason() {
    for (spec, reason, expected) in [
        ("brokers: 0", "InvalidBrokers", "brokers: 0 is not between 1 and 1000"),
        ("brokers: 1001", "InvalidBrokers", "1001"),
        ("brokers: 3, controllers: {replicas: 2, storage: {size: 1Gi}}", "InvalidControllers", "odd"),
        ("brokers: 3, controllers: {storage: {size: big}}", "InvalidStorage", "big"),
        (
            "brokers: 3, config: {offsets.topic.replication.factor: 4}",
            "NotEnoughBrokers",
            "offsets.topic.replication.factor: 4 replicas need that many brokers, but the cluster has 3",
        ),
        ("brokers: 1, config: {node.id: 1}", "OperatorOwnedKey", "config: node.id is set by the operator"),
        ("brokers: 1, config: {log.dirs: /x, listeners: y}", "OperatorOwnedKey", "listeners, log.dirs are"),
        ("brokers: 1, config: {controller.quorum.voters: x}", "OperatorOwnedKey", "controller.quorum.voters"),
        ("brokers: 1, config: {'a b': x}", "InvalidConfig", "not a valid Kafka config key"),
        (
            "brokers: 1, config: {a: {b: c}}",
            "InvalidConfig",
            "the value must be a string, a number or a boolean",
        ),
        (r#"brokers: 1, config: {a: "b\nnode.id=7"}"#, "InvalidConfig", "the value must be a single line"),
        (
            "brokers: 1, config: {no.such.key: 1}",
            "InvalidConfig",
            "config: Unknown broker config name: no.such.key",
        ),
        ("brokers: 1, config: {remote.log.storage.system.enable: true}", "InvalidConfig", "storage.url"),
        ("brokers: 1, config: {create.topic.policy.class.name: a.B}", "InvalidConfig", "is not built yet"),
        ("brokers: 1, config: {log.dir.stall.timeout.ms: 5}", "InvalidConfig", "must be a number from 100"),
        ("brokers: 1, config: {log.txnindex.rebuild: once}", "InvalidConfig", "must be true or false"),
        ("brokers: 1, config: {config.providers: vault}", "InvalidConfig", "is not built yet"),
        ("brokers: 1, config: {replica.selector.class: a.B}", "InvalidConfig", "a.B is not one of"),
        ("brokers: 1, config: {max.connections.per.ip: 0}", "InvalidConfig", "can be set to zero only if"),
        (
            "brokers: 1, config: {max.connections.per.ip.overrides: a}",
            "InvalidConfig",
            "a is not host:number",
        ),
        (
            "brokers: 1, listeners: [{name: http, port: 9092}]",
            "InvalidListener",
            "http is reserved for the operator",
        ),
        ("brokers: 1, listeners: [{name: a, port: 9091}]", "InvalidListener", "port 9091 of a"),
        ("brokers: 1, listeners: [{name: a, port: 9090}]", "InvalidListener", "port 9090 of a"),
        (
            "brokers: 1, listeners: [{name: a, port: 9092}, {name: b, port: 9092}]",
            "InvalidListener",
            "a and b",
        ),
        (
            "brokers: 1, podTemplate: {env: [{name: KAFKA_LOG_DIRS, value: /x}]}",
            "OperatorOwnedVariable",
            "podTemplate: env: KAFKA_LOG_DIRS is reserved for the operator",
        ),
        ("brokers: 1, topicNames: {pattern: 'a)|(b'}", "InvalidTopicNames", "unopened group"),
        (r#"brokers: 1, topicNames: {pattern: "a\nb"}"#, "InvalidTopicNames", "each value must be one line"),
        ("brokers: 1, storage: {size: big}", "InvalidStorage", "big"),
    ] {
        let spec = spec.replace("brokers: 1, storage", "storage");
        let parsed = if spec.starts_with("storage") {
            let spec = serde_saphyr::from_str(&format!("{{brokers: 1, {spec}}}")).unwrap();
            validate(&KafkaCluster::new("demo", spec), "uid", "image", Layout::for_new_cluster(&[]))
        } else {
            check(&spec)
        };
        let error = parsed.unwrap_err();
        assert_eq!(error.reason(), reason, "{spec}");
        assert!(error.to_string().contains(expected), "{spec}: {error}");
    }
}

#[test]
fn the_first_one_to_three_brokers_vote_or_the_dedicated_controllers() {
    for (spec, voters) in [
        ("brokers: 1", 0..1),
        ("brokers: 2", 0..1),
        ("brokers: 3", 0..3),
        ("brokers: 100", 0..3),
        ("brokers: 1, controllers: {storage: {size: 1Gi}}", 1000..1003),
        ("brokers: 5, controllers: {replicas: 5, storage: {size: 1Gi}}", 1000..1005),
    ] {
        assert_eq!(check(spec).unwrap().voters(), voters, "{spec}");
    }
}

#[test]
fn recreated_cluster_adopts_all_volumes_or_none() {
    let dedicated = "brokers: 3, controllers: {storage: {size: 1Gi}}";
    for (spec, brokers, controllers, mismatch) in [
        ("brokers: 3", 0, 0, None),
        ("brokers: 3", 3, 0, None),
        ("brokers: 5", 3, 0, None),
        ("brokers: 3", 5, 0, Some((Role::Broker, 5, 3))),
        (dedicated, 3, 3, None),
        (dedicated, 0, 0, None),
        // The metadata of the earlier quorum is on the brokers' volumes.
        (dedicated, 3, 0, Some((Role::Controller, 0, 3))),
        (dedicated, 3, 5, Some((Role::Controller, 5, 3))),
        ("brokers: 3", 3, 3, Some((Role::Controller, 3, 0))),
    ] {
        let left = |role| if role == Role::Broker { brokers } else { controllers };
        let error = mismatch.map(|(role, has, wants)| ValidationError::EarlierVolumes {
            cluster: "demo".to_owned(),
            role,
            has,
            wants,
        });
        assert_eq!(
            check_adoption(&check(spec).unwrap(), left).err(),
            error,
            "{spec} {brokers} {controllers}"
        );
    }
}

#[test]
fn too_long_service_names_are_rejected() {
    let check = |cluster: &str| {
        let spec = "{brokers: 100, storage: {size: 1Gi}, listeners: [{name: abcdefghijklmno, port: 9094, \
            type: LoadBalancer}]}";
        let cluster = KafkaCluster::new(cluster, serde_saphyr::from_str(spec).unwrap());
        validate(&cluster, "uid", "image", Layout::for_new_cluster(&[]))
    };
    assert!(check("demo").is_ok());
    let error = check(&"x".repeat(40)).unwrap_err();
    assert!(error.to_string().ends_with("give abcdefghijklmno a shorter name"), "{error}");
}

#[test]
fn reserved_and_invalid_security_settings_are_rejected() {
    for (spec, reason, expected) in [
        (
            "brokers: 1, config: {listener.name.a.ssl.keystore.location: /k}",
            "OperatorOwnedKey",
            "listener.name.a.ssl.keystore.location is set by the operator",
        ),
        ("brokers: 1, config: {super.users: 'User:a'}", "OperatorOwnedKey", "super.users"),
        ("brokers: 1, config: {listener.name.CONTROLLER.ssl.protocol: a}", "OperatorOwnedKey", "CONTROLLER"),
        ("brokers: 1, nodeTls: false, authorization: {type: simple}", "InvalidAuthorization", "nodeTls"),
        (
            "brokers: 1, authorization: {type: simple, superUsers: ['a;User:b']}",
            "InvalidAuthorization",
            "not a valid user name",
        ),
        (
            "brokers: 1, listeners: [{name: a, port: 9092, alternativeNames: ['a b']}]",
            "InvalidListener",
            "neither a host name nor an address",
        ),
    ] {
        let error = check(spec).unwrap_err();
        assert_eq!(error.reason(), reason, "{spec}");
        assert!(error.to_string().contains(expected), "{spec}: {error}");
    }
    check("brokers: 1, config: {ssl.enabled.protocols: TLSv1.3, allow.everyone.if.no.acl.found: true}")
        .unwrap();
    for key in ["allow.other.cluster.id", "allow.unenforced.acls", "log.txnindex.rebuild"] {
        assert_eq!(check(&format!("brokers: 1, config: {{{key}: true}}")).unwrap().config[key], "true");
    }
}
