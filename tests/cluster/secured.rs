//! Tests mutual TLS between nodes while keys and CAs are rotated.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use milena_client::security::{Tls, TlsSettings};
use milena_client::{Admin, Options, Producer, ProducerOptions, ProducerRecord, Security};
use milena_tests::ca::{Format, TestCa};
use milena_tests::ports::free_port;
use milena_tests::{Flavor, Role, TestCluster, client, eventually};
use tempfile::TempDir;

use crate::TIMEOUT;

const TOPIC: &str = "secured";
/// Default number of key and CA rotations. `MILENA_ROTATIONS` overrides it.
const ROTATIONS: usize = 2;
/// The log line that a node writes for each listener after its keys or trusted certificates change.
const RELOAD_LOG_LINE: &str = "reloaded keys and certificates for new connections";

/// Three nodes that use TLS on all listeners except the one for the test's own requests.
struct TlsCluster {
    cluster: TestCluster,
    addresses: Vec<String>,
    keys: TempDir,
    /// The TLS configuration of the clients.
    tls: Tls,
}

impl TlsCluster {
    fn start(ca: &TestCa) -> Self {
        let keys = TempDir::new().unwrap();
        let at = |name: &str| keys.path().join(name).to_string_lossy().into_owned();
        trust(keys.path(), &[ca]);
        let nodes = [(Role::Combined, Flavor::Milena); 3];
        let mut cluster = TestCluster::prepare(
            &nodes,
            &[
                ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,INTERNAL:SSL,CONTROLLER:SSL"),
                ("inter.broker.listener.name", "INTERNAL"),
                ("ssl.client.auth", "required"),
                ("ssl.truststore.location", &at("trust")),
                ("min.insync.replicas", "2"),
            ],
        )
        .unwrap();
        let mut addresses = Vec::new();
        for id in 1..=3 {
            renew(ca, keys.path(), &format!("node-{id}"));
            let address = format!("127.0.0.1:{}", free_port().unwrap());
            let open = format!("PLAINTEXT://{},INTERNAL://{address}", cluster.node(id).bootstrap());
            let listeners = format!("{open},CONTROLLER://{}", cluster.node(id).controller_address());
            let settings = [
                ("listeners", &*listeners),
                ("advertised.listeners", &*open),
                ("ssl.keystore.location", &at(&format!("node-{id}"))),
            ];
            cluster.configure(id, &settings).unwrap();
            addresses.push(address);
        }
        renew(ca, keys.path(), "client");
        cluster.start_all().unwrap();
        let tls = Tls::new(&client_tls_settings(keys.path())).unwrap();
        Self { cluster, addresses, keys, tls }
    }

    /// Returns an admin client that also picks up the rotated files.
    fn admin(&self) -> Admin {
        let security = Security { tls: Some(self.tls.clone()), ..Security::default() };
        Admin::new(self.addresses.clone(), Options { security, ..Options::default() })
    }

    /// Runs `act` to change files, and waits until every node has reloaded them for both of its TLS listeners.
    fn change(&self, act: impl FnOnce(&Path)) {
        let reloads = |id: i32| {
            self.cluster.node(id).lines().iter().filter(|line| line.contains(RELOAD_LOG_LINE)).count()
        };
        let before: Vec<_> = (1..=3).map(reloads).collect();
        act(self.keys.path());
        eventually("nodes that use the changed files", TIMEOUT, || {
            (1..=3).zip(&before).all(|(id, before)| reloads(id) >= before + 2).then_some(())
        });
        self.tls.replace(&client_tls_settings(self.keys.path())).unwrap();
    }
}

fn client_tls_settings(dir: &Path) -> TlsSettings {
    let path = |name: &str| Some(dir.join(name).to_string_lossy().into_owned());
    let location = |key: &str| match key {
        "ssl.keystore.location" => path("client"),
        "ssl.truststore.location" => path("trust"),
        _ => None,
    };
    TlsSettings::read(&location).unwrap()
}

/// Replaces the shared trust store with the certificates of these CAs.
fn trust(dir: &Path, cas: &[&TestCa]) {
    let certificates: Vec<&str> = cas.iter().map(|ca| ca.certificate.as_str()).collect();
    fs::write(dir.join("trust.next"), certificates.concat()).unwrap();
    fs::rename(dir.join("trust.next"), dir.join("trust")).unwrap();
}

fn renew(ca: &TestCa, dir: &Path, name: &str) {
    let issued = ca.issue(name, &["localhost", "127.0.0.1"]).unwrap();
    issued.key_store(dir, name, Format::Pem).unwrap();
}

fn record(number: usize) -> ProducerRecord {
    client::record(TOPIC, number.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_cas_change_under_load_without_a_failed_send() {
    let rotations = std::env::var("MILENA_ROTATIONS").ok().and_then(|count| count.parse().ok());
    let mut ca = TestCa::new("first").unwrap();
    let fixture = TlsCluster::start(&ca);
    let topic = client::topic(TOPIC, 3, Some(3), &[]);
    fixture.admin().create_topics(&[topic], false).await.unwrap().remove(TOPIC).unwrap().unwrap();
    let (is_over, sent) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let producer = Producer::new(Arc::new(fixture.admin()), ProducerOptions::default());
    let load = tokio::spawn({
        let (is_over, sent) = (is_over.clone(), sent.clone());
        async move {
            while !is_over.load(Ordering::Relaxed) {
                let number = sent.fetch_add(1, Ordering::Relaxed);
                producer.send(record(number)).await.unwrap().outcome().await.expect("the send must succeed");
            }
        }
    });
    for rotation in 0..rotations.unwrap_or(ROTATIONS) {
        let next = TestCa::new(&format!("authority {rotation}")).unwrap();
        tokio::task::block_in_place(|| {
            fixture.change(|dir| trust(dir, &[&ca, &next]));
            fixture.change(|dir| {
                ["node-1", "node-2", "node-3", "client"].iter().for_each(|name| renew(&next, dir, name));
            });
            fixture.change(|dir| trust(dir, &[&next]));
        });
        // A new client, which trusts only the new CA.
        let producer = Producer::new(Arc::new(fixture.admin()), ProducerOptions::default());
        producer.send(record(0)).await.unwrap().outcome().await.unwrap();
        ca = next;
    }
    is_over.store(true, Ordering::Relaxed);
    load.await.unwrap();
    eprintln!("{} records sent", sent.load(Ordering::Relaxed));
}

#[test]
fn a_node_with_an_untrusted_certificate_does_not_start() {
    let (ours, others) = (TestCa::new("ours").unwrap(), TestCa::new("others").unwrap());
    let mut fixture = TlsCluster::start(&ours);
    renew(&others, fixture.keys.path(), "node-3");
    fixture.cluster.launch(3).unwrap();
    eventually("the node to exit", TIMEOUT, || fixture.cluster.has_ended(3).then_some(()));
    let output = fixture.cluster.node(3).lines().join("\n");
    assert!(output.contains("other nodes would not trust this node's certificate"), "{output}");
}
