//! Test fixture: a cluster whose first broker serves the console, and an HTTP client for that console.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use milena_client::{Admin, Options, Producer, ProducerOptions, ProducerRecord, patiently};
use milena_protocol::records::Compression;
use milena_protocol::{Bytes, PartitionIndex, ProducerEpoch, ProducerId};
use milena_tests::cluster::{Role, TestCluster};
use milena_tests::http::{self, HttpResponse};
use milena_tests::ports::free_port;
use milena_tests::{Flavor, client, eventually, request, transactional};
use serde_json::Value;

use crate::TIMEOUT;

pub(crate) const WRITES: (&str, &str) = ("MILENA_CONSOLE_WRITES", "true");

pub(crate) struct Fixture {
    pub(crate) cluster: TestCluster,
    /// An admin client with super user permissions.
    pub(crate) admin: Arc<Admin>,
    /// A console client without credentials.
    pub(crate) console: ConsoleClient,
}

pub(crate) struct ConsoleClient {
    pub(crate) address: String,
    headers: String,
}

impl Fixture {
    /// Starts brokers without authentication.
    pub(crate) fn open(brokers: usize, variables: &[(&str, &str)]) -> Self {
        Self::launch(prepare(brokers), variables)
    }

    /// Starts one broker with additional settings and without authentication.
    pub(crate) fn configured(settings: &[(&str, &str)]) -> Self {
        let mut cluster = prepare(1);
        cluster.configure(1, settings).unwrap();
        Self::launch(cluster, &[])
    }

    /// Starts one broker that enforces ACLs, with a SASL listener for the user `alice` and the super user `root`. Both have the
    /// password `secret`.
    pub(crate) fn secured(protocol: &str, settings: &[(&str, &str)], variables: &[(&str, &str)]) -> Self {
        let mut cluster = prepare(1);
        let advertised =
            format!("PLAINTEXT://{},LOGIN://localhost:{}", cluster.bootstrap(), free_port().unwrap());
        let listeners = format!("{advertised},CONTROLLER://{}", cluster.node(1).controller_address());
        let protocols = format!("PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LOGIN:{protocol}");
        let own = [
            ("listeners", &*listeners),
            ("advertised.listeners", &advertised),
            ("listener.security.protocol.map", &protocols),
            ("sasl.enabled.mechanisms", "SCRAM-SHA-512"),
            ("create.users", "alice:secret,root:secret"),
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("super.users", "User:ANONYMOUS;User:root"),
        ];
        cluster.configure(1, &[&own, settings].concat()).unwrap();
        Self::launch(cluster, variables)
    }

    fn launch(mut cluster: TestCluster, variables: &[(&str, &str)]) -> Self {
        let address = format!("127.0.0.1:{}", free_port().unwrap());
        cluster.launch_with(1, &[&[("MILENA_CONSOLE_LISTEN", &*address)], variables].concat()).unwrap();
        (2..).take(cluster.nodes().len() - 1).for_each(|id| cluster.launch(id).unwrap());
        cluster.await_all();
        eventually("a log line about the console", TIMEOUT, || {
            cluster.node(1).lines().into_iter().find(|line| line.contains(" console"))
        });
        let admin = Arc::new(Admin::new([cluster.node(1).bootstrap()], Options::default()));
        Self { cluster, admin, console: ConsoleClient { address, headers: String::new() } }
    }

    pub(crate) async fn topic(&self, name: &str, partitions: i32, replicas: i16) {
        let configs = [("max.message.bytes", "70000000"), ("retention.ms", "-1")];
        let topic = client::topic(name, partitions, Some(replicas), &configs);
        self.admin.create_topics(&[topic], false).await.unwrap().remove(name).unwrap().unwrap();
    }

    pub(crate) async fn write(
        &self,
        compression: Compression,
        records: impl IntoIterator<Item = ProducerRecord>,
    ) {
        let options = ProducerOptions { compression, buffer_bytes: 128 << 20, ..ProducerOptions::default() };
        let (producer, mut deliveries) = (Producer::new(self.admin.clone(), options), Vec::new());
        for record in records {
            deliveries.push(producer.send(record).await.unwrap());
        }
        for delivery in deliveries {
            delivery.outcome().await.unwrap();
        }
    }

    /// Commits an offset in partition 0.
    pub(crate) async fn commit(&self, group: &str, topic: &str, offset: i64) {
        let offsets = [((topic.to_owned(), PartitionIndex(0)), offset)].into();
        let commit = async || {
            Ok(self
                .admin
                .alter_group_offsets(group, &offsets)
                .await?
                .into_values()
                .try_for_each(|done| done)?)
        };
        patiently(TIMEOUT, commit).await.unwrap();
    }

    /// Leaves a transaction open in partition 0.
    pub(crate) fn begin(&self, id: &'static str, topic: &'static str) -> transactional::Producer {
        let node = self.cluster.node(1);
        let find = request::find_coordinator(1, id);
        let init_response = eventually("a producer id", TIMEOUT, || {
            node.send(3, &find).unwrap();
            Some(node.send(5, &transactional::init(id, 900_000)).unwrap())
                .filter(|response| response.error_code == 0)
        });
        let producer = (ProducerId(init_response.producer_id), ProducerEpoch(init_response.producer_epoch));
        let written = node.send(12, &transactional::produce(id, topic, producer, 0)).unwrap();
        assert_eq!(written.responses[0].partition_responses[0].error_code, 0);
        producer
    }
}

fn prepare(brokers: usize) -> TestCluster {
    let replicas = brokers.to_string();
    let settings = [
        ("offsets.topic.replication.factor", &*replicas),
        ("transaction.state.log.replication.factor", "1"),
        ("transaction.state.log.min.isr", "1"),
        ("share.coordinator.state.topic.replication.factor", "1"),
        ("share.coordinator.state.topic.num.partitions", "1"),
        ("transaction.state.log.num.partitions", "1"),
    ];
    TestCluster::prepare(&vec![(Role::Combined, Flavor::Milena); brokers], &settings).unwrap()
}

impl ConsoleClient {
    /// Returns a copy of this client that sends one more header.
    pub(crate) fn with(&self, header: &str) -> Self {
        Self { address: self.address.clone(), headers: format!("{header}\r\n{}", self.headers) }
    }

    /// Returns a copy of this client that uses Basic authentication. `credentials` is `user:password`.
    pub(crate) fn logged_in(&self, credentials: &str) -> Self {
        self.with(&format!("Authorization: Basic {}", BASE64_STANDARD.encode(credentials)))
    }

    pub(crate) fn request(&self, call: &str, body: impl AsRef<[u8]>) -> HttpResponse {
        http::send_request(&self.address, call, &self.headers, body.as_ref()).unwrap()
    }

    pub(crate) fn get(&self, path: &str) -> HttpResponse {
        self.with("Accept: application/json").request(&format!("GET /{path}"), "")
    }

    pub(crate) fn post(&self, path: &str, fields: &Value) -> HttpResponse {
        self.with("Content-Type: application/json").request(&format!("POST /{path}"), fields.to_string())
    }

    pub(crate) fn data(&self, path: &str) -> Value {
        json_of(path, &self.get(path))
    }

    /// Makes a change, and returns the data of the page that shows it.
    pub(crate) fn change(&self, path: &str, fields: &Value) -> Value {
        self.data(json_of(path, &self.post(path, fields))["see"].as_str().unwrap())
    }

    /// Polls the page until `holds` is true, because statistics are collected in the background.
    pub(crate) fn wait_for_data(&self, path: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let found = milena_tests::within(TIMEOUT * 3, || {
            serde_json::from_str(&self.get(path).body).ok().filter(&holds)
        });
        found.unwrap_or_else(|| panic!("timed out waiting for {path}; last response: {:?}", self.get(path)))
    }
}

fn json_of(path: &str, response: &HttpResponse) -> Value {
    assert_eq!(response.status, 200, "{path}: {response:?}");
    serde_json::from_str(&response.body).unwrap()
}

pub(crate) fn record(topic: &str, key: &str, value: impl Into<Bytes>) -> ProducerRecord {
    ProducerRecord { key: Some(key.to_owned().into()), ..client::record(topic, value) }
}

/// Returns the value at the JSON pointer in each row.
pub(crate) fn column(rows: &Value, pointer: &str) -> Vec<Value> {
    rows.as_array().unwrap().iter().map(|row| row.pointer(pointer).unwrap().clone()).collect()
}
