//! Sends every request with and without each permission. Rejections must match those of Apache Kafka's authorizer.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use milena_client::security::{Login, Mechanism};
use milena_client::{Admin, ClientError, Connection, Options, Refused, Security, patiently};
use milena_protocol::messages::create_acls::AclCreation;
use milena_protocol::messages::delete_acls::DeleteAclsFilter;
use milena_protocol::messages::*;
use milena_protocol::{PartitionIndex, Request, Uuid};
use milena_tests::ports::free_port;
use milena_tests::{Flavor, Role, TestBroker, TestCluster, request, transactional, within};

use crate::TIMEOUT;

mod calls;
mod largest;
mod mirrors;
mod modern_groups;
mod streams_groups;
mod visibility;

/// Kafka's codes for resource types and operations.
const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const CLUSTER: i8 = 4;
const TRANSACTIONAL_ID: i8 = 5;
const USER: i8 = 7;
const READ: i8 = 3;
const WRITE: i8 = 4;
const CREATE: i8 = 5;
const DELETE: i8 = 6;
const ALTER: i8 = 7;
const DESCRIBE: i8 = 8;
const CLUSTER_ACTION: i8 = 9;
const DESCRIBE_CONFIGS: i8 = 10;
const ALTER_CONFIGS: i8 = 11;
const CREATE_TOKENS: i8 = 13;
const DESCRIBE_TOKENS: i8 = 14;

/// APIs that need no ACL. Renewing or expiring a token is authorized by the token's owner and renewers.
const OPEN: [i16; 5] = [
    ApiVersionsRequest::KEY,
    SaslHandshakeRequest::KEY,
    SaslAuthenticateRequest::KEY,
    RenewDelegationTokenRequest::KEY,
    ExpireDelegationTokenRequest::KEY,
];

/// The authorization error codes for topic, group, cluster, transactional id and delegation token.
const AUTHORIZATION_ERRORS: [&str; 5] =
    ["error_code: 29", "error_code: 30", "error_code: 31", "error_code: 53", "error_code: 65"];
/// The error code of a request that the broker failed to forward.
const NOT_CONTROLLER: &str = "error_code: 41";
/// Settings that let the coordinators' internal topics work with one broker.
const ONE_REPLICA: &[(&str, &str)] = &[
    ("offsets.topic.replication.factor", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
    ("share.coordinator.state.topic.replication.factor", "1"),
    ("share.coordinator.state.topic.min.isr", "1"),
];
/// Fields that may differ between two equivalent responses.
const VOLATILE: [&str; 13] = [
    "throttle_time_ms",
    "controller_id",
    "brokers",
    "host: ",
    "port: ",
    // Apache Kafka includes internal details in some messages.
    "error_message",
    "connectionId",
    "session=",
    "listenerName",
    "securityProtocol",
    "buffer=",
    "envelope=",
    "Request Request(",
];

type Permission = (i8, i8, &'static str);
type SendFn = Box<dyn Fn(Connection, i16) -> BoxFuture<'static, String> + Send + Sync>;

struct Call {
    name: &'static str,
    permissions: Vec<Permission>,
    key: i16,
    max_version: i16,
    is_at_controller: bool,
    /// For list APIs: a name that the response omits when unauthorized, instead of returning an error.
    listed: Option<&'static str>,
    send: SendFn,
    encode: Box<dyn Fn(i16) -> bytes::Bytes + Send + Sync>,
}

impl Call {
    fn up_to(self, max_version: i16) -> Self {
        Self { max_version, ..self }
    }

    fn at_controller(self) -> Self {
        Self { is_at_controller: true, ..self }
    }

    fn lists(self, name: &'static str) -> Self {
        Self { listed: Some(name), ..self }
    }

    fn is_rejected(&self, response: &str) -> bool {
        // Ignore the config error: the topic is created even if the client may not describe its configuration.
        let response = response.replace("topic_config_error_code", "");
        self.listed.map_or_else(
            || AUTHORIZATION_ERRORS.iter().any(|code| response.contains(code)),
            |name| !response.contains(name),
        )
    }
}

fn call<R: Request + Clone + Send + Sync + 'static>(needs: &[Permission], request: R) -> Call
where
    R::Response: std::fmt::Debug + Send,
{
    let encoded = request.clone();
    let send = move |connection: Connection, max_version| -> BoxFuture<'static, String> {
        let request = request.clone();
        Box::pin(async move {
            format!(
                "{:?}",
                connection
                    .send_up_to(max_version, &request)
                    .await
                    .unwrap_or_else(|error| panic!("{}: {error}", R::NAME))
            )
        })
    };
    Call {
        name: R::NAME,
        permissions: needs.to_vec(),
        key: R::KEY,
        max_version: *R::VERSIONS.end(),
        is_at_controller: false,
        listed: None,
        send: Box::new(send),
        encode: Box::new(move |version| encoded.to_bytes(version)),
    }
}

/// Returns an ACL that gives alice this permission.
fn allow_acl((kind, operation, name): Permission) -> AclCreation {
    request::allow("User:alice", operation, (kind, name))
}

/// Returns a filter for all ACLs on resources with this name, or on all resources for `None`.
fn acl_filter(name: Option<&str>) -> DeleteAclsFilter {
    DeleteAclsFilter {
        resource_type_filter: 1,
        resource_name_filter: name.map(Into::into),
        pattern_type_filter: 1,
        principal_filter: None,
        host_filter: None,
        operation: 1,
        permission_type: 1,
    }
}

/// The arrangement of the nodes under test.
#[derive(Debug, Clone, Copy)]
enum Layout {
    Combined(Flavor),
    /// A Milena broker that forwards to a Milena controller in another process.
    Separate,
}

impl Layout {
    /// Starts nodes with SASL listeners at these addresses. Returns the nodes and the address that needs no authentication.
    fn start(self, login: &str, inner: &str) -> (Box<dyn Send + Sync>, String) {
        let jaas = format!("{} required user_alice=\"a\" user_carol=\"a\";", Mechanism::Plain.login_module());
        let settings = [
            ("controller.listener.names", "CONTROLLER,INNER"),
            (
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LOGIN:SASL_PLAINTEXT,INNER:SASL_PLAINTEXT",
            ),
            ("sasl.enabled.mechanisms", "PLAIN"),
            ("listener.name.login.plain.sasl.jaas.config", &jaas),
            ("listener.name.inner.plain.sasl.jaas.config", &jaas),
            ("delegation.token.secret.key", "key"),
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("super.users", "User:ANONYMOUS"),
        ];
        let broker_listeners = |plain: &str| format!("PLAINTEXT://{plain},LOGIN://{login}");
        let controller_listeners = |plain: &str| format!("CONTROLLER://{plain},INNER://{inner}");
        match self {
            Self::Combined(flavor) => {
                let advertised = broker_listeners("{client}");
                let listeners = format!("{advertised},{}", controller_listeners("{controller}"));
                let own = [("listeners", &*listeners), ("advertised.listeners", &*advertised)];
                let broker = TestBroker::start_with(flavor, &[&settings[..], &own].concat()).unwrap();
                let bootstrap = broker.bootstrap();
                (Box::new(broker), bootstrap)
            }
            Self::Separate => {
                let nodes = [Role::Broker, Role::Controller].map(|role| (role, Flavor::Milena));
                let mut cluster =
                    TestCluster::prepare(&nodes, &[&settings[..], ONE_REPLICA].concat()).unwrap();
                let bootstrap = cluster.bootstrap();
                let listeners = broker_listeners(&bootstrap);
                cluster
                    .configure(1, &[("listeners", &listeners), ("advertised.listeners", &listeners)])
                    .unwrap();
                let listeners = controller_listeners(&cluster.node(2).controller_address());
                cluster.configure(2, &[("listeners", &listeners)]).unwrap();
                cluster.start_all().unwrap();
                (Box::new(cluster), bootstrap)
            }
        }
    }
}

/// Running nodes, a user without permissions, and an administrator that needs no authentication.
struct Fixture {
    layout: Layout,
    _nodes: Box<dyn Send + Sync>,
    /// Alice's connections to the broker and to the controller.
    alice: [Connection; 2],
    admin: Connection,
    topic_id: Uuid,
}

impl Fixture {
    async fn start(layout: Layout) -> Self {
        let [address, controller] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port().unwrap()));
        let (nodes, bootstrap) = layout.start(&address, &controller);
        let connect = async |user: &str, address: &str| {
            let login = Login::new(Mechanism::Plain, user.to_owned(), "a".to_owned());
            let security = Security { login: Some(login), ..Security::default() };
            Connection::dial(address, Options { security, ..Options::default() }).await.unwrap()
        };
        let alice = [connect("alice", &address).await, connect("alice", &controller).await];
        connect("carol", &address).await.send(&CreateDelegationTokenRequest::default()).await.unwrap();
        let admin = Connection::dial(&bootstrap, Options::default()).await.unwrap();
        let request =
            request::create_topics(["there", "doomed"].map(|name| request::topic(name, 1, 1, &[])), 10_000);
        let created = admin.send(&request).await.unwrap().topics;
        let there = created.iter().find(|topic| topic.name == "there").unwrap().topic_id;
        let fixture = Self { layout, _nodes: nodes, alice, admin, topic_id: there };
        patiently(TIMEOUT, || fixture.use_coordinators()).await.unwrap();
        fixture
    }

    /// Creates the transactional id `writer` and the group `listed`, and waits until all groups are loaded.
    async fn use_coordinators(&self) -> Result<(), ClientError> {
        let find = request::find_coordinator(1, "writer");
        self.admin.send(&find).await?;
        Refused::check(self.admin.send(&transactional::init("writer", 1000)).await?.error_code, None)?;
        let admin = Admin::new([self.admin.address().to_owned()], Options::default());
        let offsets = [(("there".to_owned(), PartitionIndex(0)), 0)].into();
        admin.alter_group_offsets("listed", &offsets).await?.into_values().try_for_each(|done| done)?;
        admin.list_groups().await.map(drop)
    }

    /// Gives alice exactly these permissions and waits until the broker applies them. The controller applies them earlier.
    async fn allow(&self, needs: &[Permission]) {
        self.admin.send(&DeleteAclsRequest { filters: vec![acl_filter(None)] }).await.unwrap();
        // ACLs take effect in order, so this marker ACL is created last.
        let marker = AclCreation {
            resource_name: Uuid::new_v4().to_string().into(),
            ..allow_acl((TRANSACTIONAL_ID, DESCRIBE, ""))
        };
        let transactional_ids = vec![marker.resource_name.clone()];
        let creations = needs.iter().copied().map(allow_acl).chain([marker]).collect();
        let response = self.admin.send(&CreateAclsRequest { creations }).await.unwrap();
        assert!(response.results.iter().all(|result| result.error_code == 0), "{response:?}");
        let probe = call(&[], DescribeTransactionsRequest { transactional_ids });
        assert!(!probe.is_rejected(&self.send_until(&probe, false)), "the ACLs did not take effect");
    }

    /// Repeats the call until it is rejected or accepted as expected, or until a timeout. Returns the last response.
    fn send_until(&self, call: &Call, expect_rejection: bool) -> String {
        let send = || (call.send)(self.alice[usize::from(call.is_at_controller)].clone(), call.max_version);
        let (handle, mut last) = (tokio::runtime::Handle::current(), String::new());
        tokio::task::block_in_place(|| {
            within(TIMEOUT / 10, || {
                last = handle.block_on(send());
                (call.is_rejected(&last) == expect_rejection).then_some(())
            })
        });
        last
    }

    async fn run_all_calls(self) -> (BTreeMap<String, String>, Vec<String>) {
        self.run_calls(calls::calls(self.topic_id)).await
    }

    /// Sends each call once per missing permission, then with all permissions. Returns the rejections and the wrong outcomes.
    async fn run_calls(&self, calls: Vec<Call>) -> (BTreeMap<String, String>, Vec<String>) {
        let (mut rejections, mut wrong) = (BTreeMap::new(), Vec::new());
        for (at, call) in calls.into_iter().enumerate() {
            for missing in call.permissions.iter().map(Some).chain([None]) {
                let granted: Vec<_> =
                    call.permissions.iter().filter(|need| Some(*need) != missing).copied().collect();
                self.allow(&granted).await;
                // In this API, Kafka reveals the topic id even when it rejects the topic.
                let id =
                    if call.key == AlterShareGroupOffsetsRequest::KEY { Uuid::nil() } else { Uuid::max() };
                let response = self
                    .send_until(&call, missing.is_some())
                    .replace(&self.topic_id.to_string(), &id.to_string());
                let case = format!("{at:03} {} without {missing:?}", call.name);
                if call.is_rejected(&response) != missing.is_some() || response.contains(NOT_CONTROLLER) {
                    wrong.push(format!("{:?}: {case}: {response}", self.layout));
                }
                rejections.extend(missing.map(|_| (case, normalize(&response))));
            }
        }
        (rejections, wrong)
    }

    /// Returns the keys of the served APIs that are missing from the table.
    async fn untested(&self) -> BTreeSet<i16> {
        let mut keys = BTreeSet::new();
        for connection in &self.alice {
            let served = connection.send_at(0, &ApiVersionsRequest::default()).await.unwrap().api_keys;
            keys.extend(served.iter().map(|api| api.api_key));
        }
        &keys - &calls::calls(self.topic_id).iter().map(|call| call.key).chain(OPEN).collect()
    }
}

/// Removes the fields that may differ between runs.
fn normalize(response: &str) -> String {
    let fields = response.split(", ").filter(|field| !VOLATILE.iter().any(|name| field.contains(name)));
    fields.collect::<Vec<_>>().join(", ")
}

#[tokio::test(flavor = "multi_thread")]
async fn every_request_needs_the_same_acls_as_in_kafka() {
    let mut tasks = Vec::new();
    for layout in [Layout::Combined(Flavor::Milena), Layout::Separate] {
        let fixture = Fixture::start(layout).await;
        assert_eq!(fixture.untested().await, BTreeSet::new());
        tasks.push((layout, tokio::spawn(fixture.run_all_calls())));
    }
    let (theirs, mut wrong) = Fixture::start(Layout::Combined(Flavor::Kafka)).await.run_all_calls().await;
    for (layout, task) in tasks {
        let (ours, our_wrong) = task.await.unwrap();
        wrong.extend(our_wrong);
        for (case, response) in ours.iter().filter(|(case, response)| **response != theirs[*case]) {
            wrong.push(format!("{layout:?}: {case}\n  ours:    {response}\n  Kafka's: {}", theirs[case]));
        }
    }
    eprintln!("{} rejections compared", theirs.len());
    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn cidr_hosts_apply_to_forwarded_requests() {
    const DENY: i8 = 2;
    let fixture = Fixture::start(Layout::Separate).await;
    let allow = |name: &'static str, host: &str| AclCreation {
        host: host.into(),
        ..allow_acl((TOPIC, CREATE, name))
    };
    let creations = vec![
        allow("outside", "127.0.0.0/33"),
        allow("outside", "127.0.1.0/24"),
        allow("denied", "*"),
        AclCreation { permission_type: DENY, ..allow("denied", "127.0.0.0/8") },
        allow("inside", "127.0.0.0/24"),
    ];
    let results = fixture.admin.send(&CreateAclsRequest { creations }).await.unwrap().results;
    let invalid = milena_protocol::ErrorCode::InvalidRequest.code();
    assert_eq!(Vec::from_iter(results.iter().map(|it| it.error_code)), [invalid, 0, 0, 0, 0]);
    // ACLs take effect in order, so the first case waits for all of them.
    for (name, is_rejected) in [("inside", false), ("outside", true), ("denied", true)] {
        let topic = request::topic(name, 1, 1, &[]);
        let create =
            call(&[], CreateTopicsRequest { topics: vec![topic], timeout_ms: 10_000, validate_only: true });
        let response = fixture.send_until(&create, is_rejected);
        assert_eq!(create.is_rejected(&response), is_rejected, "{response}");
    }
}
