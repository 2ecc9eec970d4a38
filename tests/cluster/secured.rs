//! Nodes that speak TLS to each other and show certificates, while keys and authorities change.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use milena_client::admin::NewTopic;
use milena_client::security::{Tls, TlsSettings};
use milena_client::{Admin, Options, Producer, ProducerOptions, ProducerRecord, Security};
use milena_tests::ca::{Authority, Format};
use milena_tests::ports::free_port;
use milena_tests::{Flavor, Role, TestCluster, eventually};
use tempfile::TempDir;

use crate::PATIENCE;

const TOPIC: &str = "secured";
/// Changes of keys and authorities; `MILENA_ROTATIONS` makes them more.
const ROTATIONS: usize = 2;
/// What a node says of each listener whose keys or trust have changed.
const TAKEN_OVER: &str = "new connections use the changed keys and certificates";

/// Three nodes whose only open way is that of the test's own questions.
struct Secured {
    cluster: TestCluster,
    addresses: Vec<String>,
    keys: TempDir,
    /// That of the clients.
    tls: Tls,
}

impl Secured {
    fn start(authority: &Authority) -> Self {
        let keys = TempDir::new().unwrap();
        let at = |name: &str| keys.path().join(name).to_string_lossy().into_owned();
        trust(keys.path(), &[authority]);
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
            renew(authority, keys.path(), &format!("node-{id}"));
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
        renew(authority, keys.path(), "client");
        cluster.launch_all().unwrap();
        cluster.await_all();
        let tls = Tls::new(&of_clients(keys.path())).unwrap();
        Self { cluster, addresses, keys, tls }
    }

    /// A client that follows the files, too.
    fn admin(&self) -> Admin {
        let security = Security { tls: Some(self.tls.clone()), ..Security::default() };
        Admin::new(self.addresses.clone(), Options { security, ..Options::default() })
    }

    /// Does what changes files, and waits until every node has taken it over for both of its listeners.
    fn change(&self, act: impl FnOnce(&Path)) {
        let taken =
            |id: i32| self.cluster.node(id).lines().iter().filter(|line| line.contains(TAKEN_OVER)).count();
        let before: Vec<_> = (1..=3).map(taken).collect();
        act(self.keys.path());
        eventually("nodes that use the changed files", PATIENCE, || {
            (1..=3).zip(&before).all(|(id, before)| taken(id) >= before + 2).then_some(())
        });
        self.tls.replace(&of_clients(self.keys.path())).unwrap();
    }
}

fn of_clients(folder: &Path) -> TlsSettings {
    let path = |name: &str| Some(folder.join(name).to_string_lossy().into_owned());
    let location = |key: &str| match key {
        "ssl.keystore.location" => path("client"),
        "ssl.truststore.location" => path("trust"),
        _ => None,
    };
    TlsSettings::read(&location).unwrap()
}

/// Whom everybody trusts.
fn trust(folder: &Path, authorities: &[&Authority]) {
    let certificates: Vec<&str> =
        authorities.iter().map(|authority| authority.certificate.as_str()).collect();
    fs::write(folder.join("trust.next"), certificates.concat()).unwrap();
    fs::rename(folder.join("trust.next"), folder.join("trust")).unwrap();
}

fn renew(authority: &Authority, folder: &Path, name: &str) {
    let issued = authority.issue(name, &["localhost", "127.0.0.1"]).unwrap();
    issued.key_store(folder, name, Format::Pem).unwrap();
}

fn record(number: usize) -> ProducerRecord {
    ProducerRecord { topic: TOPIC.to_owned(), value: Some(number.to_string().into()), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_authorities_change_under_load_without_a_failed_send() {
    let rotations = std::env::var("MILENA_ROTATIONS").ok().and_then(|count| count.parse().ok());
    let mut authority = Authority::new("first").unwrap();
    let secured = Secured::start(&authority);
    let topic = NewTopic {
        name: TOPIC.to_owned(),
        partitions: Some(3),
        replication_factor: Some(3),
        configs: BTreeMap::new(),
    };
    secured.admin().create_topics(&[topic], false).await.unwrap().remove(TOPIC).unwrap().unwrap();
    let (is_over, sent) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let producer = Producer::new(Arc::new(secured.admin()), ProducerOptions::default());
    let load = tokio::spawn({
        let (is_over, sent) = (is_over.clone(), sent.clone());
        async move {
            while !is_over.load(Ordering::Relaxed) {
                let number = sent.fetch_add(1, Ordering::Relaxed);
                producer.send(record(number)).await.unwrap().outcome().await.expect("a failed send");
            }
        }
    });
    for rotation in 0..rotations.unwrap_or(ROTATIONS) {
        let next = Authority::new(&format!("authority {rotation}")).unwrap();
        tokio::task::block_in_place(|| {
            secured.change(|folder| trust(folder, &[&authority, &next]));
            secured.change(|folder| {
                ["node-1", "node-2", "node-3", "client"].iter().for_each(|name| renew(&next, folder, name));
            });
            secured.change(|folder| trust(folder, &[&next]));
        });
        // A client of now, which trusts the new authority alone.
        let producer = Producer::new(Arc::new(secured.admin()), ProducerOptions::default());
        producer.send(record(0)).await.unwrap().outcome().await.unwrap();
        authority = next;
    }
    is_over.store(true, Ordering::Relaxed);
    load.await.unwrap();
    eprintln!("{} records sent", sent.load(Ordering::Relaxed));
}

#[test]
fn a_node_that_the_others_would_refuse_does_not_start() {
    let (ours, others) = (Authority::new("ours").unwrap(), Authority::new("others").unwrap());
    let mut secured = Secured::start(&ours);
    renew(&others, secured.keys.path(), "node-3");
    secured.cluster.launch(3).unwrap();
    eventually("its end", PATIENCE, || secured.cluster.has_ended(3).then_some(()));
    let said = secured.cluster.node(3).lines().join("\n");
    assert!(said.contains("other nodes would not trust the certificate of this one"), "{said}");
}
