//! ACLs and a broker that would ignore them.

use milena_protocol::ErrorCode;
use milena_protocol::messages::CreateAclsRequest;
use milena_tests::{Flavor, Role, TestCluster, eventually, request};

use crate::TIMEOUT;

const AUTHORIZER: &[(&str, &str)] = &[
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("super.users", "User:ANONYMOUS"),
];

#[test]
fn broker_without_an_authorizer_prevents_acls_or_stops() {
    let nodes = [Role::Controller, Role::Broker, Role::Broker].map(|role| (role, Flavor::Milena));
    let settings = [("broker.session.timeout.ms", "3000"), ("broker.heartbeat.interval.ms", "300")];
    let mut cluster = TestCluster::prepare(&nodes, &settings).unwrap();
    for id in [1, 2] {
        cluster.configure(id, AUTHORIZER).unwrap();
    }
    cluster.start_all().unwrap();
    let request = CreateAclsRequest { creations: vec![request::allow("User:alice", 3, (2, "secrets"))] };
    let create = || cluster.node(2).send(3, &request).unwrap().results[0].error_code;
    assert_eq!(create(), ErrorCode::PolicyViolation.code());

    cluster.node(3).process().unwrap().signal("STOP");
    eventually("an ACL while the broker is fenced", TIMEOUT, || (create() == 0).then_some(()));
    cluster.node(3).process().unwrap().signal("CONT");
    eventually("the exit of the broker", TIMEOUT, || cluster.has_ended(3).then_some(()));
    assert!(cluster.node(3).lines().iter().any(|line| line.contains("allow.unenforced.acls=true")));
}
