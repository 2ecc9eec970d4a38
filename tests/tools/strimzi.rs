//! Tests `milena migrate strimzi`. The operator's and the end-to-end tests apply its output.

use milena_tests::ca::TestCa;
use milena_tests::strimzi::{Converted, MANIFESTS, ca_secrets, convert, manifest};
use serde_json::json;

/// Converts a manifest after replacing the first `old` with `new`.
fn edited(name: &str, old: &str, new: &str) -> Converted {
    let text = manifest(name).unwrap();
    assert!(text.contains(old), "{old}");
    convert(text.replacen(old, new, 1) + &ca_secrets(&TestCa::new("old").unwrap()), &[]).unwrap()
}

fn assert_findings(converted: &Converted, code: i32, parts: &[&str]) {
    let findings = &converted.findings;
    assert!(
        converted.code == Some(code) && parts.iter().all(|it| findings.contains(it)),
        "{parts:?}\n{findings}"
    );
}

#[test]
fn zookeeper_becomes_controllers_and_each_dropped_field_is_named() {
    let converted = edited("zookeeper", "", "");
    let dropped = [
        "spec.kafka.version",
        "jvmOptions",
        "inter.broker.protocol.version",
        "message.format.version",
        "consumer-offsets",
    ];
    assert_findings(&converted, 0, &dropped);
    let storage = json!({"size": "1Pi", "ephemeral": true});
    let expected = json!({
        "brokers": 1, "storage": storage, "controllers": {"replicas": 1, "storage": storage},
        "listeners": [{"name": "plain", "port": 9092, "tls": false}], "bootstrapAliases": ["shop-kafka-bootstrap"],
        "config": {"log.retention.ms": "604800000", "num.partitions": 2}, "console": {"enabled": false},
    });
    assert_eq!(*converted.spec("KafkaCluster"), expected);
    let expected = json!({"clusterRef": {"name": "shop-milena"}, "partitions": 2, "config": {"cleanup.policy": "delete"}});
    assert_eq!(*converted.spec("KafkaTopic"), expected);
    let renamed = edited("zookeeper", "name: orders", "name: Old_orders").resources.pop().unwrap();
    assert_eq!([&renamed["metadata"]["name"], &renamed["spec"]["topicName"]], ["old--orders", "Old_orders"]);
}

#[test]
fn addresses_and_selectors_follow_the_new_brokers() {
    let converted = edited("pools", "", "");
    assert_findings(&converted, 0, &["volumes[1].size: raised", "brokers[0].broker: changed to 1"]);
    let spec = converted.spec("KafkaCluster");
    assert_eq!(spec["storage"], json!({"size": "1Gi", "volumes": 2}));
    let advertised = |listener: usize| &spec["listeners"][listener]["advertised"]["brokers"][0];
    assert_eq!(*advertised(1), json!({"broker": 1, "host": "four.example.org", "port": 19094}));
    assert_eq!(*advertised(2), json!({"broker": 0, "host": "b3.example.org", "port": 443}));
    let rule = &converted.spec("Ingress")["rules"][0];
    assert_eq!(
        [&rule["host"], &rule["http"]["paths"][0]["backend"]["service"]["name"]],
        ["b5.example.org", "shop-milena-broker-2"]
    );
    assert!(spec["podTemplate"].to_string().contains(r#""kafka.milena.dev/cluster":"shop-milena""#));
    let same_name = convert(manifest("pools").unwrap(), &["--suffix="]).unwrap();
    assert_findings(&same_name, 1, &["PVCs"]);
    assert!(same_name.spec("KafkaCluster").is_null());
}

#[test]
fn output_beside_strimzi_takes_none_of_its_names_and_needs_its_secrets() {
    let secrets = ca_secrets(&TestCa::new("old").unwrap());
    let beside = |name, secrets: &str| convert(manifest(name).unwrap() + secrets, &["--mirror"]).unwrap();
    let pools = beside("pools", &secrets);
    assert_findings(&pools, 0, &[]);
    for taken in ["NodePort", "Ingress", "bootstrapAliases", "name: shop-cluster-ca-cert"] {
        assert!(!pools.yaml.contains(taken), "{taken}");
    }
    let source = json!({
        "bootstrapServers": "shop-kafka-bootstrap:9092", "secretName": "kafka-shop-milena-mirror", "caSecretName": "shop-cluster-ca-cert",
    });
    assert_eq!(beside("secured", &secrets).spec("KafkaMirror")["source"], source);
    assert_findings(&beside("secured", ""), 1, &["lacks the Secret shop-cluster-ca"]);
}

#[test]
fn mirrored_topics_never_get_a_single_replica() {
    let beside = |old, new| convert(manifest("pools").unwrap().replace(old, new), &["--mirror"]).unwrap();
    for (new, expected) in [("", json!(null)), ("default.replication.factor: 1,", json!(3))] {
        let converted = beside("default.replication.factor: 3,", new);
        assert_eq!(converted.spec("KafkaCluster")["config"]["default.replication.factor"], expected);
    }
}

#[test]
fn topics_and_users_are_paused_until_the_switch() {
    for (options, expected) in [(&["--mirror"][..], &["KafkaTopic", "KafkaUser"][..]), (&[], &[])] {
        let mut resources = convert(manifest("secured").unwrap(), options).unwrap().resources;
        resources.retain(|it| it["metadata"]["annotations"]["kafka.milena.dev/paused"] == "true");
        assert_eq!(Vec::from_iter(resources.iter().map(|it| it["kind"].clone())), expected);
    }
}

#[test]
fn settings_without_an_effect_in_strimzi_get_none() {
    let rejected = "replicas: 3}\nstatus: {conditions: [{type: Ready, status: 'False'}]}";
    for converted in [
        edited("zookeeper", "__consumer_offsets", "orders"),
        edited("pools", "replicas: 3}", rejected),
        edited("pools", "orders,", "orders, annotations: {strimzi.io/pause-reconciliation: 'True'},"),
    ] {
        assert!(converted.code == Some(1) && converted.spec("KafkaTopic").is_null(), "{converted:?}");
    }
    let ignored =
        edited("zookeeper", "num.partitions: 2", "listener.name.plain-9092.ssl.enabled.protocols: TLSv1.2");
    assert!(ignored.code == Some(0) && !ignored.yaml.contains("TLS"), "{ignored:?}");
}

#[test]
fn exported_topic_is_converted_only_if_strimzi_has_applied_all_of_it() {
    let plain = manifest("pools").unwrap();
    let export = |status: &str| plain.replace("orders,", "orders, generation: 2,") + status;
    let ready = "status: {observedGeneration: 2, conditions: [{type: Ready, status: 'True'}]}";
    assert_findings(&convert(export(ready), &[]).unwrap(), 0, &[]);
    let throttled = "}, {type: Warning, status: 'True', message: may conflict with throttled rebalances}]";
    assert_findings(&convert(export(&ready.replace("}]", throttled)), &[]).unwrap(), 0, &[]);
    let filter =
        "template: {topicOperatorContainer: {env: [{name: STRIMZI_ALTERABLE_TOPIC_CONFIG}]}}, topicOperator:";
    for input in [
        export(&ready.replace("}]", "}, {type: Warning, status: 'True'}]")),
        export(&ready.replace("Ready", "ReconciliationPaused")),
        export(&ready.replace('2', "1")),
        export(""),
        export("---\n") + &plain,
        plain.replace("topicOperator:", filter),
    ] {
        let converted = convert(input, &[]).unwrap();
        assert_findings(&converted, 1, &["KafkaTopic orders: left out"]);
        assert!(converted.spec("KafkaTopic").is_null());
    }
}

#[test]
fn cluster_that_strimzi_has_not_applied_is_a_blocker() {
    let with =
        |conditions: &str| edited("secured", "status: {", &format!("status: {{conditions: [{conditions}], "));
    let ready = "{type: Ready, status: 'True'}, {type: Warning, status: 'True', reason: DeprecatedFields}";
    assert_findings(&with(ready), 0, &[]);
    assert_findings(&with("{type: NotReady, status: 'True'}"), 1, &["Kafka shop: spec: in Strimzi"]);
    assert_findings(&with(&ready.replace("DeprecatedFields", "KafkaStorage")), 1, &["of the storage"]);
    let single = "KafkaStorage, message: A Kafka cluster with a single broker node and ephemeral storage will lose topic messages";
    assert_findings(&with(&ready.replace("DeprecatedFields", single)), 0, &[]);
}

#[test]
fn export_in_a_version_that_omits_fields_is_a_blocker() {
    for (strimzi, code) in [("0.50.1", 1), ("1.0.0", 0)] {
        let status = format!("status: {{operatorLastSuccessfulVersion: {strimzi}}}\nspec:\n  kafka:");
        let converted = edited("pools", "spec:\n  kafka:", &status);
        assert_findings(&converted, code, &["export all resources as v1beta2"][..usize::from(code == 1)]);
    }
}

#[test]
fn added_controllers_are_smaller_than_the_brokers() {
    let input =
        manifest("pools").unwrap().replace("1Gi", "4Ti").replace("deleteClaim", "class: fast, deleteClaim");
    let five = "replicas: 5\n  resources: {requests: {memory: 32Gi}}\n";
    let converted = convert(input.replacen("replicas: 3\n", five, 1), &[]).unwrap();
    let spec = converted.spec("KafkaCluster");
    assert_eq!([&spec["storage"]["size"], &spec["resources"]["requests"]["memory"]], ["4Ti", "32Gi"]);
    assert_eq!(
        spec["controllers"],
        json!({"replicas": 5, "storage": {"size": "10Gi", "storageClassName": "fast"}})
    );
}

#[test]
fn pods_get_the_metrics_port_and_a_user_that_openshift_chooses() {
    let annotated = edited(
        "pools",
        "    pod:\n",
        "    pod:\n      metadata: {annotations: {prometheus.io/port: '9404'}}\n",
    );
    let template = &annotated.spec("KafkaCluster")["podTemplate"];
    assert!(template["annotations"]["prometheus.io/port"] == "9644" && template["securityContext"].is_null());
    let routed =
        convert(manifest("pools").unwrap().replace("ingress", "route").replace("class: nginx, ", ""), &[])
            .unwrap();
    assert_eq!(routed.spec("KafkaCluster")["podTemplate"]["securityContext"], json!({"runAsNonRoot": true}));
}

#[test]
fn annotation_that_publishes_an_address_is_a_blocker_and_is_printed_first() {
    let metadata = "{metadata: {annotations: {external-dns.alpha.kubernetes.io/hostname: shop.example.org}}}";
    for (name, kind, code) in [
        ("externalBootstrapService", "cluster-ip", 1),
        ("bootstrapService", "internal", 1),
        ("perPodService", "internal", 0),
    ] {
        let template = format!("template: {{{name}: {metadata}}}\n    rack:");
        let input = manifest("pools").unwrap().replace("nodeport", kind).replace("rack:", &template);
        let converted = convert(input, &[]).unwrap();
        assert_findings(&converted, code, &[name]);
        let mut ranks =
            Vec::from_iter(converted.findings.lines().filter_map(|it| Some(it.split_once(": ")?.0)));
        ranks.retain(|it| ["blocker", "action", "note"].contains(it));
        ranks.dedup();
        assert_eq!(ranks, ["blocker", "action", "note"][usize::from(code == 0)..]);
    }
}

#[test]
fn users_that_match_the_ignored_pattern_are_converted() {
    let template = "template: {userOperatorContainer: {env: [{name: STRIMZI_IGNORED_USERS_PATTERN}]}}";
    let converted = edited("secured", "topicOperator:", &format!("{template}, topicOperator:"));
    assert!(converted.code == Some(0) && converted.spec("KafkaUser").is_object(), "{converted:?}");
}

#[test]
fn mirror_changes_no_access_that_depends_on_missing_acls() {
    for (super_user, code) in [("admin", 1), ("shop-milena-mirror", 0)] {
        let new = format!("[{super_user}]}}\n        config: {{allow.everyone.if.no.acl.found: true}}");
        let input = manifest("secured").unwrap().replace("[admin]}", &new);
        let converted = convert(input + &ca_secrets(&TestCa::new("old").unwrap()), &["--mirror"]).unwrap();
        assert_findings(&converted, code, &["allow.everyone.if.no.acl.found: false"]);
        assert_eq!(converted.spec("KafkaCluster")["config"]["allow.everyone.if.no.acl.found"], false);
        let switched = edited("secured", "[admin]}", &new);
        assert_findings(&switched, 0, &["keep it false until all ACLs exist"]);
        assert!(!switched.yaml.contains("shop-milena-mirror"), "{switched:?}");
        let user = converted.resources.iter().find(|it| it["metadata"]["name"] == "shop-milena-mirror");
        assert_eq!(user.unwrap()["spec"], json!({"authentication": {"type": "scram-sha-512"}}));
    }
}

#[test]
fn export_replaces_its_manifest_without_a_namespace() {
    let plain = manifest("pools").unwrap();
    let metadata = "orders, namespace: k, generation: 1, annotations: {strimzi.io/managed: 'false'},";
    for (replicas, code) in [("replicas: 3}", 0), ("replicas: 2}", 1)] {
        let export = plain.replace("orders,", metadata).replace("replicas: 3}", replicas);
        let converted = convert(format!("{export}---\n{plain}"), &[]).unwrap();
        assert!(converted.code == Some(code) && converted.spec("KafkaTopic").is_null(), "{converted:?}");
    }
    let other = plain.rsplit("---").next().unwrap().replace("shop", "other");
    let converted = convert(format!("{}---{other}", plain.replace("orders,", metadata)), &[]).unwrap();
    assert_findings(&converted, 1, &["different definitions"]);
}

#[test]
fn only_managed_topics_can_collide() {
    let first = manifest("pools").unwrap();
    for (managed, code, finding) in [("false", 0, "does not manage"), ("False", 1, "also be called orders")] {
        let metadata = format!("Orders, annotations: {{strimzi.io/managed: '{managed}'}},");
        let second = first.rsplit("---").next().unwrap().replace("orders,", &metadata);
        assert_findings(&convert(format!("{first}---{second}"), &[]).unwrap(), code, &[finding]);
    }
}

#[test]
fn user_that_could_gain_access_is_left_out() {
    for converted in [
        edited("secured", "{type: scram-sha-512}\n      authorization", "{}\n      authorization"),
        edited("secured", "operation: Read", "operation: Read, host: 10.0.0.0/8"),
    ] {
        assert_findings(&converted, 1, &["KafkaUser alice: left out"]);
        assert!(converted.spec("KafkaUser").is_null());
    }
}

#[test]
fn pods_keep_inherited_labels_and_selectors_of_other_pods() {
    assert_eq!(
        edited("secured", "", "").spec("KafkaCluster")["podTemplate"]["labels"],
        json!({"reviewed": "yes"})
    );
    let other = "app.kubernetes.io/name: postgres";
    assert!(edited("pools", "strimzi.io/name: shop-kafka", other).yaml.contains(other));
}

#[test]
fn password_in_a_secret_that_strimzi_deletes_is_copied() {
    let own =
        ", password: {valueFrom: {secretKeyRef: {name: kafka-alice, key: password}}}}\n      authorization";
    assert_eq!(
        edited("secured", "}\n      authorization", own).spec("KafkaUser"),
        edited("secured", "", "").spec("KafkaUser")
    );
    assert_findings(&convert(manifest("secured").unwrap(), &[]).unwrap(), 1, &["lacks the Secret"]);
}

#[test]
fn access_that_cannot_be_converted_is_closed() {
    assert_findings(&edited("secured", "", ""), 0, &[]);
    for (old, new, kind) in [
        ("{type: scram-sha-512}", "{type: custom, sasl: true}", "KafkaCluster"),
        ("{type: scram-sha-512}", "{}", "KafkaCluster"),
        (
            "{type: scram-sha-512}",
            "{type: oauth, validIssuerUri: a, jwksEndpointUri: b, customClaimCheck: c}",
            "KafkaCluster",
        ),
        ("tls: true", "tls: 'true'", "KafkaCluster"),
        ("networkPolicyPeers", "networkPolicyPeer", "KafkaCluster"),
        ("[{podSelector: {}}]", "{podSelector: {}}", "KafkaCluster"),
        ("operation: Read", "operation: Read, hosts: [192.0.2.1]", "KafkaUser"),
        (", userOperator: {secretPrefix: kafka-}", "", "KafkaUser"),
    ] {
        let converted = edited("secured", old, new);
        assert!(converted.code == Some(1) && converted.spec(kind).is_null(), "{new}: {converted:#?}");
    }
    let custom = "config: {allow.everyone.if.no.acl.found: true}\n        authorization: {type: opa";
    let converted = edited("secured", "authorization: {type: simple", custom);
    assert_findings(&converted, 1, &["spec.kafka.authorization"]);
    assert!(
        converted.spec("KafkaCluster")["authorization"].is_object()
            && !converted.yaml.contains("allow.everyone")
    );
}

#[test]
fn custom_authentication_with_the_validator_of_strimzi_is_oauth() {
    let custom = |options: &str| {
        let entry = format!(
            "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub=\"a\" \
             oauth.valid.issuer.uri=\"https://a\" oauth.jwks.endpoint.uri=\"https://a/keys\" \
             oauth.check.access.token.type=\"false\" {options};"
        );
        let config = json!({
            "sasl.enabled.mechanisms": "OAUTHBEARER",
            "oauthbearer.sasl.server.callback.handler.class": "io.strimzi.kafka.oauth.server.JaasServerOauthValidatorCallbackHandler",
            "oauthbearer.sasl.jaas.config": entry,
        });
        let new = json!({"type": "custom", "sasl": true, "listenerConfig": config});
        edited("secured", "{type: scram-sha-512}", &new.to_string())
    };
    let converted = custom("oauth.username.claim=\"email\"");
    assert_findings(&converted, 0, &[]);
    assert_eq!(
        converted.spec("KafkaCluster")["listeners"][0]["authentication"],
        json!({"type": "oauth", "validIssuerUri": "https://a", "jwksEndpointUri": "https://a/keys", "userNameClaim": "email"})
    );
    assert_findings(&custom("oauth.custom.claim.check=\"@.a\""), 1, &["customClaimCheck"]);
    assert_findings(&custom("oauth.username.claim=\"${strimzienv:CLAIM}\""), 1, &["authentication"]);
}

#[test]
fn setting_that_would_be_lost_is_a_blocker() {
    for (old, new, field) in [
        ("topology.kubernetes.io/zone", "example.org/rack", "spec.kafka.rack"),
        ("four.example.org", "shop-broker-4.shop-kafka-brokers.kafka.svc", "is deleted with"),
        (
            "    pod:",
            "    perPodService: {loadBalancerSourceRanges: [192.0.2.0/24]}\n    pod:",
            "loadBalancerSourceRanges",
        ),
        ("kind: KafkaTopic", "kind: Topic", "no such resource"),
        ("500Mi", "500Mi, class: encrypted", "volumes[1].class"),
        ("min.insync.replicas: 2", "min.insync.replicas: '${env:ISR}'", "min.insync.replicas"),
        ("min.insync.replicas: 2", "create.topic.policy.class.name: a.B", "create.topic.policy"),
        ("rack:", "tieredStorage: {type: custom}\n    rack:", "tieredStorage"),
        ("replicas: 3}", "replicas: 3, config: {retention.ms: forever}}", "retention.ms"),
        ("replicas: 3}", "replicas: '3'}", "spec.replicas"),
    ] {
        let converted = edited("pools", old, new);
        let is_named =
            converted.findings.lines().any(|line| line.starts_with("blocker") && line.contains(field));
        assert!(converted.code == Some(1) && is_named, "{new}: {}", converted.findings);
    }
}

#[test]
fn files_as_editors_save_them_give_the_same_result() {
    for name in MANIFESTS {
        let text = manifest(name).unwrap();
        let windows = format!("\u{feff}{}", text.replace('\n', " # note\r\n"));
        let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
        let mixed = format!(
            "# Caf\u{e9} \u{2014} note\n---\n---\n{{apiVersion: example.org/v1, kind: Kafka}}\n---\n{text}---\n{text}"
        );
        for variant in [windows.into_bytes(), utf16, mixed.into_bytes()] {
            assert_eq!(convert(variant, &[]).unwrap(), convert(&text, &[]).unwrap(), "{name}");
        }
    }
}

#[test]
fn unreadable_input_gives_no_output_and_shows_no_secret() {
    for (text, cause) in
        [("", "no resource"), ("password: hush\n a: [", "line 2"), ("a: hush\na: 2", "duplicate")]
    {
        let converted = convert(text, &[]).unwrap();
        assert_findings(&converted, 1, &[cause]);
        assert!(converted.yaml.is_empty() && !converted.findings.contains("hush"), "{converted:?}");
    }
}
