//! ACLs and a broker that would ignore them.

use milena_protocol::ErrorCode;
use milena_protocol::messages::CreateAclsRequest;
use milena_tests::{Flavor, Role, TestCluster, request};

const AUTHORIZER: &[(&str, &str)] = &[
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("super.users", "User:ANONYMOUS"),
];

#[test]
fn no_acl_is_created_while_a_broker_has_no_authorizer() {
    let nodes = [Role::Controller, Role::Broker, Role::Broker].map(|role| (role, Flavor::Milena));
    let mut cluster = TestCluster::prepare(&nodes, &[]).unwrap();
    for id in [1, 2] {
        cluster.configure(id, AUTHORIZER).unwrap();
    }
    cluster.start_all().unwrap();
    let request = CreateAclsRequest { creations: vec![request::allow("User:alice", 3, (2, "secrets"))] };
    let create = |cluster: &TestCluster| cluster.node(2).send(3, &request).unwrap().results[0].error_code;
    assert_eq!(create(&cluster), ErrorCode::PolicyViolation.code());

    cluster.stop(3);
    cluster.configure(3, AUTHORIZER).unwrap();
    cluster.restart(3).unwrap();
    assert_eq!(create(&cluster), 0);
}
