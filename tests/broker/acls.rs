//! Every request with a permission and without: refused as by Apache Kafka's authorizer, in the same words.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use milena_client::security::{Login, Mechanism};
use milena_client::{Admin, ClientError, Connection, Options, Refused, Security, patiently};
use milena_protocol::messages::create_acls::AclCreation;
use milena_protocol::messages::delete_acls::DeleteAclsFilter;
use milena_protocol::messages::*;
use milena_protocol::{PartitionIndex, Request, Uuid};
use milena_tests::ports::free_port;
use milena_tests::{Flavor, Role, TestBroker, TestCluster, transactional, within};

use crate::PATIENCE;

mod calls;
mod modern_groups;
mod visibility;

/// Kafka's numbers of resources and operations.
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

/// APIs that need no permission. Whether a token is renewed or expired depends on its owner and renewers.
const OPEN: [i16; 5] = [
    ApiVersionsRequest::KEY,
    SaslHandshakeRequest::KEY,
    SaslAuthenticateRequest::KEY,
    RenewDelegationTokenRequest::KEY,
    ExpireDelegationTokenRequest::KEY,
];

/// The codes of refusals: topic, group, cluster, transactional id, delegation token.
const REFUSALS: [&str; 5] =
    ["error_code: 29", "error_code: 30", "error_code: 31", "error_code: 53", "error_code: 65"];
/// The code of a request that the broker failed to forward.
const NOT_CONTROLLER: &str = "error_code: 41";
/// The topics of coordinators on one broker.
const ONE_REPLICA: &[(&str, &str)] = &[
    ("offsets.topic.replication.factor", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
    ("share.coordinator.state.topic.replication.factor", "1"),
    ("share.coordinator.state.topic.min.isr", "1"),
];
/// What differs between two answers that mean the same.
const VOLATILE: [&str; 13] = [
    "throttle_time_ms",
    "controller_id",
    "brokers",
    "host: ",
    "port: ",
    // Apache Kafka shows its own insides in some messages.
    "error_message",
    "connectionId",
    "session=",
    "listenerName",
    "securityProtocol",
    "buffer=",
    "envelope=",
    "Request Request(",
];

type Need = (i8, i8, &'static str);
type Ask = Box<dyn Fn(Connection, i16) -> BoxFuture<'static, String> + Send + Sync>;

struct Call {
    name: &'static str,
    needs: Vec<Need>,
    key: i16,
    newest: i16,
    is_at_controller: bool,
    /// A name that the answer leaves out, instead of a refusal.
    listed: Option<&'static str>,
    ask: Ask,
}

impl Call {
    fn up_to(self, newest: i16) -> Self {
        Self { newest, ..self }
    }

    fn at_controller(self) -> Self {
        Self { is_at_controller: true, ..self }
    }

    fn lists(self, name: &'static str) -> Self {
        Self { listed: Some(name), ..self }
    }

    fn is_refused(&self, answer: &str) -> bool {
        // A new topic whose configuration is hidden was still created.
        let answer = answer.replace("topic_config_error_code", "");
        self.listed
            .map_or_else(|| REFUSALS.iter().any(|code| answer.contains(code)), |name| !answer.contains(name))
    }
}

fn call<R: Request + Clone + Send + Sync + 'static>(needs: &[Need], request: R) -> Call
where
    R::Response: std::fmt::Debug + Send,
{
    let ask = move |connection: Connection, newest| -> BoxFuture<'static, String> {
        let request = request.clone();
        Box::pin(async move {
            format!(
                "{:?}",
                connection
                    .send_up_to(newest, &request)
                    .await
                    .unwrap_or_else(|error| panic!("{}: {error}", R::NAME))
            )
        })
    };
    Call {
        name: R::NAME,
        needs: needs.to_vec(),
        key: R::KEY,
        newest: i16::MAX,
        is_at_controller: false,
        listed: None,
        ask: Box::new(ask),
    }
}

/// Alice may do this.
fn rule((kind, operation, name): Need) -> AclCreation {
    AclCreation {
        resource_type: kind,
        resource_name: name.into(),
        resource_pattern_type: 3,
        principal: "User:alice".into(),
        host: "*".into(),
        operation,
        permission_type: 3,
    }
}

/// Every rule about a resource of this name.
fn all_rules(name: Option<&str>) -> DeleteAclsFilter {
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

/// The nodes that are asked.
#[derive(Debug, Clone, Copy)]
enum Layout {
    Combined(Flavor),
    /// Our broker, which forwards to our controller in another process.
    Apart,
}

impl Layout {
    /// Starts nodes that take logins at these addresses. Returns them, and the address that needs no login.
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
        let of_broker = |plain: &str| format!("PLAINTEXT://{plain},LOGIN://{login}");
        let of_controller = |plain: &str| format!("CONTROLLER://{plain},INNER://{inner}");
        match self {
            Self::Combined(flavor) => {
                let advertised = of_broker("{client}");
                let listeners = format!("{advertised},{}", of_controller("{controller}"));
                let own = [("listeners", &*listeners), ("advertised.listeners", &*advertised)];
                let broker = TestBroker::start_with(flavor, &[&settings[..], &own].concat()).unwrap();
                let bootstrap = broker.bootstrap();
                (Box::new(broker), bootstrap)
            }
            Self::Apart => {
                let nodes = [Role::Broker, Role::Controller].map(|role| (role, Flavor::Milena));
                let mut cluster =
                    TestCluster::prepare(&nodes, &[&settings[..], ONE_REPLICA].concat()).unwrap();
                let bootstrap = cluster.bootstrap();
                let listeners = of_broker(&bootstrap);
                cluster
                    .configure(1, &[("listeners", &listeners), ("advertised.listeners", &listeners)])
                    .unwrap();
                let listeners = of_controller(&cluster.node(2).controller_address());
                cluster.configure(2, &[("listeners", &listeners)]).unwrap();
                cluster.launch_all().unwrap();
                cluster.await_all();
                (Box::new(cluster), bootstrap)
            }
        }
    }
}

/// Nodes with a user that may do nothing, and their administrator, who needs no login.
struct Stage {
    layout: Layout,
    _nodes: Box<dyn Send + Sync>,
    /// At the broker, and at the controller.
    alice: [Connection; 2],
    admin: Connection,
    there: Uuid,
}

impl Stage {
    async fn start(layout: Layout) -> Self {
        let [address, controller] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port().unwrap()));
        let (nodes, bootstrap) = layout.start(&address, &controller);
        let dial = async |user: &str, address: &str| {
            let login = Login::new(Mechanism::Plain, user.to_owned(), "a".to_owned());
            let security = Security { login: Some(login), ..Security::default() };
            Connection::dial(address, Options { security, ..Options::default() }).await.unwrap()
        };
        let alice = [dial("alice", &address).await, dial("alice", &controller).await];
        dial("carol", &address).await.send(&CreateDelegationTokenRequest::default()).await.unwrap();
        let admin = Connection::dial(&bootstrap, Options::default()).await.unwrap();
        let topics = ["there", "doomed"].map(|name| create_topics::CreatableTopic {
            name: name.into(),
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        });
        let request = CreateTopicsRequest { topics: topics.into(), timeout_ms: 10_000, validate_only: false };
        let made = admin.send(&request).await.unwrap().topics;
        let there = made.iter().find(|topic| topic.name == "there").unwrap().topic_id;
        let stage = Self { layout, _nodes: nodes, alice, admin, there };
        patiently(PATIENCE, || stage.use_coordinators()).await.unwrap();
        stage
    }

    /// Makes the transactional id `writer` and the group `listed`, and waits until all groups are loaded.
    async fn use_coordinators(&self) -> Result<(), ClientError> {
        let find = FindCoordinatorRequest {
            key_type: 1,
            coordinator_keys: vec!["writer".into()],
            ..Default::default()
        };
        self.admin.send(&find).await?;
        Refused::check(self.admin.send(&transactional::init("writer", 1000)).await?.error_code, None)?;
        let admin = Admin::new([self.admin.address().to_owned()], Options::default());
        let offsets = [(("there".to_owned(), PartitionIndex(0)), 0)].into();
        admin.alter_group_offsets("listed", &offsets).await?.into_values().try_for_each(|done| done)?;
        admin.list_groups().await.map(drop)
    }

    /// Gives alice exactly these permissions, and waits until the broker has them. The controller has them before.
    async fn allow(&self, needs: &[Need]) {
        self.admin.send(&DeleteAclsRequest { filters: vec![all_rules(None)] }).await.unwrap();
        // Rules take effect in their order, so this one comes last.
        let mark = AclCreation {
            resource_name: Uuid::new_v4().to_string().into(),
            ..rule((TRANSACTIONAL_ID, DESCRIBE, ""))
        };
        let transactional_ids = vec![mark.resource_name.clone()];
        let creations = needs.iter().copied().map(rule).chain([mark]).collect();
        let answer = self.admin.send(&CreateAclsRequest { creations }).await.unwrap();
        assert!(answer.results.iter().all(|result| result.error_code == 0), "{answer:?}");
        let probe = call(&[], DescribeTransactionsRequest { transactional_ids });
        assert!(!probe.is_refused(&self.ask_until(&probe, false)), "the rules do not take effect");
    }

    /// The first answer that is refused or is not, or else the last one.
    fn ask_until(&self, call: &Call, is_refused: bool) -> String {
        let ask = || (call.ask)(self.alice[usize::from(call.is_at_controller)].clone(), call.newest);
        let (handle, mut last) = (tokio::runtime::Handle::current(), String::new());
        tokio::task::block_in_place(|| {
            within(PATIENCE / 10, || {
                last = handle.block_on(ask());
                (call.is_refused(&last) == is_refused).then_some(())
            })
        });
        last
    }

    /// Asks each call without each one of its permissions, then with all. Returns the refusals, and the wrong verdicts.
    async fn judge(self) -> (BTreeMap<String, String>, Vec<String>) {
        let (mut refusals, mut wrong) = (BTreeMap::new(), Vec::new());
        for (at, call) in calls::calls(self.there).into_iter().enumerate() {
            for lacking in call.needs.iter().map(Some).chain([None]) {
                let given: Vec<_> =
                    call.needs.iter().filter(|need| Some(*need) != lacking).copied().collect();
                self.allow(&given).await;
                // In this API Kafka reveals the id of a topic that it refuses.
                let id =
                    if call.key == AlterShareGroupOffsetsRequest::KEY { Uuid::nil() } else { Uuid::max() };
                let answer = self
                    .ask_until(&call, lacking.is_some())
                    .replace(&self.there.to_string(), &id.to_string());
                let case = format!("{at:03} {} without {lacking:?}", call.name);
                if call.is_refused(&answer) != lacking.is_some() || answer.contains(NOT_CONTROLLER) {
                    wrong.push(format!("{:?}: {case}: {answer}", self.layout));
                }
                refusals.extend(lacking.map(|_| (case, steady(&answer))));
            }
        }
        (refusals, wrong)
    }

    /// Keys of the APIs that are served, and that the table lacks.
    async fn untested(&self) -> BTreeSet<i16> {
        let mut keys = BTreeSet::new();
        for connection in &self.alice {
            let served = connection.send_at(0, &ApiVersionsRequest::default()).await.unwrap().api_keys;
            keys.extend(served.iter().map(|api| api.api_key));
        }
        &keys - &calls::calls(self.there).iter().map(|call| call.key).chain(OPEN).collect()
    }
}

/// Without what may differ.
fn steady(answer: &str) -> String {
    let fields = answer.split(", ").filter(|field| !VOLATILE.iter().any(|name| field.contains(name)));
    fields.collect::<Vec<_>>().join(", ")
}

#[tokio::test(flavor = "multi_thread")]
async fn every_request_needs_what_it_needs_in_kafka() {
    let mut judged = Vec::new();
    for layout in [Layout::Combined(Flavor::Milena), Layout::Apart] {
        let stage = Stage::start(layout).await;
        assert_eq!(stage.untested().await, BTreeSet::new());
        judged.push((layout, tokio::spawn(stage.judge())));
    }
    let (theirs, mut wrong) = Stage::start(Layout::Combined(Flavor::Kafka)).await.judge().await;
    for (layout, task) in judged {
        let (ours, our_wrong) = task.await.unwrap();
        wrong.extend(our_wrong);
        for (case, answer) in ours.iter().filter(|(case, answer)| **answer != theirs[*case]) {
            wrong.push(format!("{layout:?}: {case}\n  ours:    {answer}\n  Kafka's: {}", theirs[case]));
        }
    }
    eprintln!("{} refusals compared", theirs.len());
    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong.join("\n"));
}
