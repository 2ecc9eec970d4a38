//! Tests SASL authentication between nodes. Only authorized principals may perform cluster operations.

use std::fs;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use milena_client::security::jaas::Module;
use milena_client::security::scram::Hash;
use milena_client::security::{Login, Mechanism};
use milena_client::{Admin, Connection, Options, Producer, ProducerOptions, Security};
use milena_protocol::ErrorCode;
use milena_protocol::messages::{CreateDelegationTokenRequest, ExpireDelegationTokenRequest};
use milena_tests::ports::free_port;
use milena_tests::{Flavor, Role, TestCluster, client, eventually, request};

use crate::TIMEOUT;
use crate::requests::create;

const TOPIC: &str = "replicated";
const USER: &str = "node";
const PASSWORD: &str = "secret";

/// A cluster whose clients are anonymous and whose nodes authenticate with each other.
struct SaslCluster {
    cluster: TestCluster,
    /// The addresses of the inter-broker listeners.
    addresses: Vec<String>,
    mechanism: Mechanism,
}

impl SaslCluster {
    fn prepare(nodes: &[(Role, Flavor)], mechanism: Mechanism) -> Self {
        let name = mechanism.name();
        let mut cluster = TestCluster::prepare(
            nodes,
            &[
                (
                    "listener.security.protocol.map",
                    "PLAINTEXT:PLAINTEXT,INTERNAL:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
                ),
                ("sasl.enabled.mechanisms", name),
                ("sasl.mechanism.inter.broker.protocol", name),
                ("sasl.mechanism.controller.protocol", name),
                ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
                ("super.users", &format!("User:{USER}")),
                ("offsets.topic.replication.factor", "1"),
                ("transaction.state.log.replication.factor", "1"),
                ("transaction.state.log.num.partitions", "3"),
            ],
        )
        .unwrap();
        let mut addresses = Vec::new();
        for (id, (role, _)) in (1..).zip(nodes) {
            let controller = format!("CONTROLLER://{}", cluster.node(id).controller_address());
            if *role == Role::Controller {
                cluster.configure(id, &[("listeners", &controller)]).unwrap();
            } else {
                let address = format!("127.0.0.1:{}", free_port().unwrap());
                let open = format!("PLAINTEXT://{},INTERNAL://{address}", cluster.node(id).bootstrap());
                let listeners =
                    if *role == Role::Broker { open.clone() } else { format!("{open},{controller}") };
                // Apache Kafka's nodes are formatted before they have this listener.
                let settings = [
                    ("listeners", &*listeners),
                    ("advertised.listeners", &*open),
                    ("inter.broker.listener.name", "INTERNAL"),
                ];
                cluster.configure(id, &settings).unwrap();
                addresses.push(address);
            }
        }
        Self { cluster, addresses, mechanism }
    }

    /// Starts the nodes, each with its password.
    fn launch(&mut self, passwords: &[&str]) {
        let name = self.mechanism.name().to_lowercase();
        let key = |listener: &str| format!("listener.name.{listener}.{name}.sasl.jaas.config");
        for (id, password) in (1..).zip(passwords) {
            let entry = entry(self.mechanism, password);
            let settings = [(&*key("internal"), &*entry), (&*key("controller"), &*entry)];
            self.cluster.configure(id, &settings).unwrap();
        }
        self.cluster.launch_all().unwrap();
    }

    /// Returns an admin client that authenticates with the credentials of a node.
    fn admin(&self) -> Admin {
        let (user, password) = (USER.to_owned(), PASSWORD.to_owned());
        let login = Some(Login::new(self.mechanism, user, password));
        let security = Security { login, ..Security::default() };
        Admin::new(self.addresses.clone(), Options { security, ..Options::default() })
    }

    /// Checks that only the node principal may create a topic, and that records reach every replica.
    async fn check(&mut self, replicas: i16) {
        tokio::task::block_in_place(|| self.cluster.await_all());
        let broker = self.cluster.nodes().last().unwrap();
        assert_eq!(create(broker, "refused", 1, 1), ErrorCode::TopicAuthorizationFailed);
        let topic =
            client::topic(TOPIC, 1, Some(replicas), &[("min.insync.replicas", &replicas.to_string())]);
        let created = self.admin().create_topics(&[topic], false).await.unwrap().remove(TOPIC);
        created.unwrap().unwrap();
        let producer = Producer::new(Arc::new(self.admin()), ProducerOptions::default());
        producer.send(client::record(TOPIC, "all have it")).await.unwrap().outcome().await.unwrap();
        self.check_coordinators().await;
    }

    /// Checks that a client without permission to create topics can trigger creation of the coordinators' internal topics. At
    /// most one of the brokers that it contacts is the active controller.
    async fn check_coordinators(&self) {
        const DESCRIBE: i8 = 8;
        // Pairs of coordinator key type and ACL resource type.
        let kinds = [(0, 3), (1, 5)];
        let acl = |(_, resource)| client::allow("User:ANONYMOUS", DESCRIBE, (resource, "shop"));
        let created = self.admin().create_acls(&kinds.map(acl)).await.unwrap();
        assert!(created.iter().all(Result::is_ok), "{created:?}");
        for (broker, (key_type, _)) in self.cluster.nodes().iter().rev().zip(kinds) {
            let request = request::find_coordinator(key_type, "shop");
            eventually(&format!("a coordinator of type {key_type}"), TIMEOUT, || {
                (broker.send(4, &request).ok()?.coordinators[0].error_code == 0).then_some(())
            });
        }
    }
}

/// Returns the JAAS entry with the credentials that a node uses and accepts.
fn entry(mechanism: Mechanism, password: &str) -> String {
    let users = match mechanism {
        Mechanism::Plain => format!(" user_{USER}=\"{PASSWORD}\""),
        _ => String::new(),
    };
    let class = mechanism.login_module();
    format!("{class} required username=\"{USER}\" password=\"{password}\"{users};")
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_authenticate_from_the_first_start() {
    let mut fixture =
        SaslCluster::prepare(&[(Role::Combined, Flavor::Milena); 3], Mechanism::Scram(Hash::Sha512));
    fixture.launch(&[PASSWORD; 3]);
    fixture.check(3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_authenticate_with_apache_kafka_nodes() {
    for [controller, broker] in [[Flavor::Kafka, Flavor::Milena], [Flavor::Milena, Flavor::Kafka]] {
        let nodes = [(Role::Controller, controller), (Role::Broker, broker), (Role::Broker, Flavor::Milena)];
        let mut fixture = SaslCluster::prepare(&nodes, Mechanism::Plain);
        fixture.launch(&[PASSWORD; 3]);
        fixture.check(2).await;
    }
}

/// One broker forwards the token creation to the controller, and the other broker also accepts the token.
#[tokio::test(flavor = "multi_thread")]
async fn delegation_tokens_work_on_all_brokers() {
    for [controller, broker] in
        [[Flavor::Milena; 2], [Flavor::Kafka, Flavor::Milena], [Flavor::Milena, Flavor::Kafka]]
    {
        let nodes = [(Role::Controller, controller), (Role::Broker, broker), (Role::Broker, Flavor::Milena)];
        let mut fixture = SaslCluster::prepare(&nodes, Mechanism::Plain);
        let scram = format!("{} required;", Mechanism::Scram(Hash::Sha256).login_module());
        for id in 1..=3 {
            let settings = [
                ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256"),
                ("listener.name.internal.scram-sha-256.sasl.jaas.config", &*scram),
                ("listener.name.controller.scram-sha-256.sasl.jaas.config", &*scram),
                ("delegation.token.secret.key", "open sesame"),
            ];
            fixture.cluster.configure(id, &settings).unwrap();
        }
        fixture.launch(&[PASSWORD; 3]);
        tokio::task::block_in_place(|| fixture.cluster.await_all());
        let connect = async |at: usize, login: Login| {
            let security = Security { login: Some(login), ..Security::default() };
            Connection::dial(&fixture.addresses[at], Options { security, ..Options::default() }).await
        };
        let node = || Login::new(Mechanism::Plain, USER.to_owned(), PASSWORD.to_owned());
        let request = CreateDelegationTokenRequest { max_lifetime_ms: -1, ..Default::default() };
        let token = connect(0, node()).await.unwrap().send(&request).await.unwrap();
        assert_eq!((token.error_code, &*token.principal_name), (0, USER), "{controller:?} {broker:?}");
        let by_token = || {
            let password = BASE64_STANDARD.encode(&token.hmac);
            let options = [("username", &*token.token_id), ("password", &password), ("tokenauth", "true")];
            let options = options.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
            let module = Module { class: String::new(), options: options.collect() };
            Login::of_module(Mechanism::Scram(Hash::Sha256), &module).unwrap()
        };
        let runtime = tokio::runtime::Handle::current();
        for at in [0, 1] {
            let connection = tokio::task::block_in_place(|| {
                eventually("authentication with the token", TIMEOUT, || {
                    runtime.block_on(connect(at, by_token())).ok()
                })
            });
            let error_code = connection.send(&request).await.unwrap().error_code;
            assert_eq!(error_code, ErrorCode::DelegationTokenRequestNotAllowed.code());
        }
        let expire = ExpireDelegationTokenRequest { hmac: token.hmac.clone(), expiry_time_period_ms: -1 };
        let connection = connect(1, node()).await.unwrap();
        tokio::task::block_in_place(|| {
            // Kafka's controller can learn of the token later than the brokers.
            let error_code = eventually("a controller that knows the token", TIMEOUT, || {
                let error_code = runtime.block_on(connection.send(&expire)).unwrap().error_code;
                (error_code != ErrorCode::DelegationTokenNotFound.code()).then_some(error_code)
            });
            assert_eq!(error_code, 0);
            eventually("an authentication failure", TIMEOUT, || {
                runtime.block_on(connect(0, by_token())).err()
            })
        });
    }
}

#[test]
fn a_node_with_a_wrong_password_cannot_join() {
    let nodes =
        [(Role::Controller, Flavor::Milena), (Role::Broker, Flavor::Milena), (Role::Broker, Flavor::Milena)];
    let mut fixture = SaslCluster::prepare(&nodes, Mechanism::Plain);
    fixture.launch(&[PASSWORD, PASSWORD, "wrong"]);
    fixture.cluster.await_brokers(2, &[2]);
    eventually("the reason in its log", TIMEOUT, || {
        let lines = fixture.cluster.node(3).lines();
        lines.iter().any(|line| line.contains("Authentication failed")).then_some(())
    });
    assert!(!fixture.cluster.node(2).brokers().unwrap().contains(&3));
}

#[tokio::test(flavor = "multi_thread")]
async fn jaas_entries_can_come_from_a_jaas_file() {
    let mut fixture = SaslCluster::prepare(&[(Role::Combined, Flavor::Milena)], Mechanism::Plain);
    let file = fixture.cluster.node(1).dir().join("jaas.conf");
    let text =
        format!("// Of both listeners.\nKafkaServer {{\n  {}\n}};\n", entry(Mechanism::Plain, PASSWORD));
    fs::write(&file, text).unwrap();
    let options = format!("-Xmx1g -Djava.security.auth.login.config={}", file.display());
    fixture.cluster.launch_with(1, &[("KAFKA_OPTS", &options)]).unwrap();
    fixture.check(1).await;
}
