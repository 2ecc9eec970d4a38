//! Tests how the planned Secrets change as time passes and pods load them.

use std::sync::LazyLock;

use milena_client::security::TlsSettings;

use super::bundle::{FORMER_UNTIL, GENERATION};
use super::*;
use crate::cluster::certificates::reports::Report;

const DAY: i64 = 86_400;

/// Returns the time `day` days from now. It is based on the real time because some tests verify certificates.
fn at(day: i64) -> Timestamp {
    static NOW: LazyLock<i64> = LazyLock::new(|| Timestamp::now().as_second());
    Timestamp::from_second(*NOW + day * DAY).unwrap()
}

struct Fixture {
    key: ClusterKey,
    policy: ClusterCa,
    imported: Option<Ca>,
    names: Vec<String>,
    secrets: Secrets,
}

impl Fixture {
    fn new() -> Self {
        let mut fixture = Self {
            key: ClusterKey::new("ns", "demo"),
            policy: ClusterCa::default(),
            imported: None,
            names: vec!["demo-broker-0.ns.svc".to_owned()],
            secrets: Secrets::new(),
        };
        assert_eq!(fixture.reconcile(0, None), None, "a new cluster has no pods to wait for");
        fixture
    }

    /// Plans and stores the Secrets. Returns the condition that the next step is waiting for.
    fn reconcile(&mut self, day: i64, reports: Option<&Reports>) -> Option<String> {
        let certificate_plan = self.plan(day, reports);
        self.secrets = certificate_plan.secrets;
        certificate_plan.waits_for
    }

    /// Reconciles until no step waits for the pods.
    fn settle(&mut self, day: i64) {
        assert!((0..5).any(|_| self.reconcile(day, Some(&reports([&self.loaded(); 2]))).is_none()));
    }

    /// Sets a new CA of the user that is valid for `days`, and returns it.
    fn import(&mut self, days: u32) -> Ca {
        let ca = Ca::new("company", at(0), days).unwrap();
        self.imported = Some(Ca::import(ca.certificate(), &ca.key(), &self.names, at(0)).unwrap());
        self.policy.secret_name = Some("company".to_owned());
        ca
    }

    fn plan(&self, day: i64, reports: Option<&Reports>) -> CertificatePlan {
        let desired = DesiredCerts {
            key: &self.key,
            ca: &self.policy,
            imported_ca: self.imported.as_ref(),
            pools: [(Role::Broker, Some(self.names.clone()))].into(),
            provided_cas: Some("other"),
            keeps_provided_cas: false,
            provided_listeners: BTreeSet::new(),
        };
        plan(&desired, &self.secrets, reports, at(day)).unwrap()
    }

    fn file(&self, secret: &str, name: &str) -> &str {
        &self.secrets[secret][name]
    }

    fn ca(&self) -> Ca {
        Ca::from_pem(self.file("demo-ca", CA_CERTIFICATE), self.file("demo-ca", CA_KEY)).unwrap()
    }

    fn node(&self) -> Certificate {
        Certificate::read(self.file("demo-broker", CERTIFICATE)).unwrap()
    }

    /// Returns the report of a pod that has loaded the current Secrets.
    fn loaded(&self) -> Report {
        let trusted = self.file("demo-broker", CA_CERTIFICATE).split_inclusive(END);
        let trusted = trusted.map(|pem| Certificate::read(pem).unwrap().fingerprint).collect();
        Report { presented: [self.node().fingerprint].into(), trusted }
    }
}

fn reports(pods: [&Report; 2]) -> Reports {
    [("a", pods[0]), ("b", pods[1])].map(|(name, report)| (name.to_owned(), Some(report.clone()))).into()
}

#[test]
fn a_new_cluster_gets_everything_and_keeps_it() {
    let mut fixture = Fixture::new();
    let node = fixture.node();
    assert!(node.is_signed_by(&fixture.ca()));
    assert_eq!(node.names, fixture.names);
    assert_eq!(fixture.file("demo-ca-cert", CA_CERTIFICATE), format!("{}other", fixture.ca().certificate()));
    assert_eq!(fixture.file("demo-broker", CA_CERTIFICATE), fixture.ca().certificate());
    let later = fixture.plan(240, None);
    assert_eq!(later.secrets, fixture.secrets);
    assert_eq!((later.waits_for, later.next_at < at(244)), (None, true));
    assert_eq!(later.expiries["demo-broker"], at(365));

    fixture.reconcile(244, None);
    assert_eq!(fixture.node().not_after, at(244 + 365), "renewed when a third of its validity is left");
    assert!(fixture.node().is_signed_by(&fixture.ca()));
}

#[test]
fn a_certificate_gets_the_names_that_it_lacks() {
    let mut fixture = Fixture::new();
    let (before, ca) = (fixture.node(), fixture.ca().fingerprint());
    fixture.names.push("demo-broker-1.ns.svc".to_owned());
    fixture.reconcile(1, None);
    assert_eq!(fixture.node().names, fixture.names);
    assert_ne!(fixture.node().fingerprint, before.fingerprint);
    assert_eq!(fixture.ca().fingerprint(), ca);
    let node = fixture.node();
    fixture.names.pop();
    fixture.reconcile(2, None);
    assert_eq!(fixture.node(), node, "an extra name does not cause a renewal");
}

#[test]
fn ca_rotation_waits_for_all_pods_at_each_step() {
    let mut fixture = Fixture::new();
    let (old, first, node) = (fixture.ca(), fixture.loaded(), fixture.node());
    fixture.policy.generation = 1;
    assert!(fixture.reconcile(1, None).is_some());
    let announced = fixture.loaded();
    assert_eq!((announced.trusted.len(), fixture.ca().fingerprint()), (2, old.fingerprint()));

    let waiting = fixture.reconcile(1, Some(&reports([&announced, &first])));
    assert_eq!(waiting.as_deref(), Some("b to trust the next CA"));
    assert_eq!(fixture.node(), node);
    assert_eq!(fixture.reconcile(1, Some(&reports([&announced, &announced]))), None);
    let new = fixture.ca();
    assert_ne!(new.fingerprint(), old.fingerprint());
    assert!(fixture.node().is_signed_by(&new));
    assert_eq!(fixture.loaded().trusted, announced.trusted, "both are trusted");
    assert_eq!(
        fixture.file("demo-broker", CERTIFICATE).split_inclusive(END).count(),
        2,
        "includes the cross-signed CA"
    );

    assert_eq!(fixture.reconcile(30, None), None);
    assert_eq!(fixture.loaded().trusted.len(), 2, "the old CA is trusted during the overlap");
    assert!(fixture.reconcile(31, None).is_some());
    let waiting = fixture.reconcile(31, Some(&reports([&fixture.loaded(), &announced])));
    assert_eq!(waiting.as_deref(), Some("b to present a certificate signed by the new CA"));
    assert_eq!(fixture.reconcile(31, Some(&reports([&fixture.loaded(); 2]))), None);
    assert_eq!(fixture.loaded().trusted, [new.fingerprint()].into());
    assert_eq!(fixture.file("demo-broker", CERTIFICATE).split_inclusive(END).count(), 1);
    assert_eq!(fixture.plan(32, None).secrets, fixture.secrets, "one rotation per CA generation");
}

#[test]
fn clients_that_trust_any_previous_ca_keep_working() {
    let mut fixture = Fixture::new();
    let first = fixture.ca();
    for generation in 1..=3 {
        fixture.policy.generation = generation;
        while fixture.reconcile(0, Some(&reports([&fixture.loaded(); 2]))).is_some() {}
    }
    assert!(!fixture.node().is_signed_by(&first));
    let keys = [
        ("ssl.keystore.key", fixture.file("demo-broker", KEY)),
        ("ssl.keystore.certificate.chain", fixture.file("demo-broker", CERTIFICATE)),
        ("ssl.truststore.certificates", first.certificate()),
    ];
    let settings = TlsSettings::read(&|key| Some(keys.iter().find(|(name, _)| *name == key)?.1.to_owned()));
    settings.unwrap().check_among_equals().unwrap();
}

#[test]
fn ca_is_replaced_before_it_expires() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.ca().not_after(), at(3650));
    for day in (0..3619).step_by(100) {
        assert_eq!(fixture.reconcile(day, None), None);
    }
    assert!(fixture.reconcile(3621, None).is_some());
    fixture.reconcile(3621, Some(&reports([&fixture.loaded(); 2])));
    assert_eq!(fixture.ca().not_after(), at(3621 + 3650));

    fixture.policy = ClusterCa {
        validity_days: 10,
        renewal_days: 30,
        generation: 1,
        overlap_days: Some(0),
        ..ClusterCa::default()
    };
    while fixture.reconcile(3700, Some(&reports([&fixture.loaded(); 2]))).is_some() {}
    assert_eq!(fixture.ca().not_after(), at(3710));
    assert_eq!(
        fixture.reconcile(3704, Some(&reports([&fixture.loaded(); 2]))),
        None,
        "a short-lived CA is kept for half of its validity"
    );
}

/// After the CA Secret is lost, no CA that the nodes trust can sign certificates.
#[test]
fn nodes_keep_their_certificates_until_all_trust_a_recreated_ca() {
    let mut fixture = Fixture::new();
    let (before, node) = (fixture.loaded(), fixture.node());
    fixture.secrets.remove("demo-ca");
    assert!(fixture.reconcile(1, None).is_some());
    assert_eq!(fixture.node(), node);
    let both = fixture.loaded();
    assert!(both.trusted.is_superset(&before.trusted) && both.trusted.len() == 2);
    assert_eq!(
        fixture.reconcile(1, Some(&reports([&both, &before]))).as_deref(),
        Some("b to trust the new CA")
    );
    assert_eq!(fixture.reconcile(1, Some(&reports([&both; 2]))), None);
    fixture.settle(30);
    assert_eq!(fixture.node(), node, "clients have the overlap to load the new CA");
    assert_eq!(fixture.plan(30, None).lost_ca_until, Some(at(31)));
    fixture.reconcile(31, Some(&reports([&both, &before])));
    assert_eq!(fixture.node(), node, "one pod does not trust the new CA");
    fixture.settle(31);
    assert!(fixture.node().is_signed_by(&fixture.ca()));
}

#[test]
fn unreadable_ca_is_not_silently_replaced() {
    for file in [CA_KEY, GENERATION, FORMER_UNTIL] {
        let mut fixture = Fixture::new();
        fixture.secrets.get_mut("demo-ca").unwrap().insert(file.to_owned(), "x".to_owned());
        let desired = DesiredCerts {
            key: &fixture.key,
            ca: &fixture.policy,
            imported_ca: None,
            pools: BTreeMap::new(),
            provided_cas: None,
            keeps_provided_cas: false,
            provided_listeners: BTreeSet::new(),
        };
        let result = plan(&desired, &fixture.secrets, None, at(1));
        assert!(matches!(result, Err(CaError::Unusable(_))), "{file}");
    }
}

#[test]
fn imported_ca_signs_after_clients_had_the_overlap_to_load_it() {
    let mut fixture = Fixture::new();
    let (node, ca) = (fixture.node(), fixture.import(1000));
    for day in [0, 29] {
        fixture.settle(day);
        assert_eq!(fixture.node(), node);
        assert!(fixture.file("demo-ca-cert", CA_CERTIFICATE).contains(ca.certificate()));
    }
    fixture.settle(30);
    assert!(fixture.node().is_signed_by(&ca));
    assert_eq!(fixture.loaded().trusted.len(), 2);
    fixture.settle(60);
    assert_eq!(fixture.loaded().trusted, [ca.fingerprint()].into());
}

#[test]
fn reverting_the_spec_cancels_an_import() {
    let mut fixture = Fixture::new();
    let before = fixture.secrets.clone();
    fixture.import(1000);
    fixture.settle(0);
    (fixture.imported, fixture.policy) = (None, ClusterCa::default());
    fixture.settle(1);
    assert_eq!(fixture.secrets, before);
}

#[test]
fn expired_imported_ca_causes_no_writes_and_can_be_replaced() {
    let mut fixture = Fixture::new();
    fixture.secrets.clear();
    fixture.import(10);
    fixture.reconcile(0, None);
    for day in [9, 11] {
        assert_eq!(fixture.plan(day, None).secrets, fixture.secrets);
    }
    let next = fixture.import(1000);
    fixture.reconcile(11, None);
    fixture.reconcile(11, None);
    assert!(fixture.node().is_signed_by(&next));
}

/// Returns a cluster in which an imported CA started signing on day 30, and the generated CA that it replaced.
fn after_import() -> (Fixture, Ca) {
    let mut fixture = Fixture::new();
    let (old, new) = (fixture.ca(), fixture.import(1000));
    fixture.settle(0);
    fixture.settle(30);
    assert!(fixture.node().is_signed_by(&new));
    (fixture, old)
}

#[test]
fn reverting_during_the_overlap_restores_the_previous_ca_at_once() {
    let (mut fixture, generated) = after_import();
    let (imported, name) = (fixture.imported.take().unwrap(), fixture.policy.secret_name.take());
    fixture.settle(31);
    assert!(fixture.node().is_signed_by(&generated));
    (fixture.imported, fixture.policy.secret_name) = (Some(imported.clone()), name);
    fixture.settle(31);
    assert!(fixture.node().is_signed_by(&imported));
    assert_eq!(fixture.file("demo-broker", CA_CERTIFICATE).split_inclusive(END).count(), 2);
    fixture.settle(61);
    assert!(fixture.secrets["demo-ca"].values().all(|contents| *contents != generated.key()));
}

#[test]
fn deleting_the_ca_secret_does_not_end_the_overlap_of_an_import() {
    let (mut fixture, _) = after_import();
    let before = fixture.loaded();
    fixture.secrets.remove("demo-ca");
    fixture.settle(31);
    assert_eq!(fixture.loaded(), before);
    assert!(!fixture.plan(31, None).is_ca_lost);
}

#[test]
fn ca_that_is_lost_with_the_node_certificates_is_reported_and_can_be_restored() {
    let mut fixture = Fixture::new();
    let (old, backup) = (fixture.ca(), fixture.secrets["demo-ca"].clone());
    fixture.secrets.retain(|name, _| name == "demo-ca-cert");
    fixture.reconcile(1, None);
    fixture.settle(1);
    let both = [fixture.ca().certificate(), old.certificate()].concat();
    assert_eq!(fixture.file("demo-broker", CA_CERTIFICATE), both);
    assert_eq!(fixture.file("demo-ca-cert", CA_CERTIFICATE), both + "other");
    assert!(fixture.plan(2, None).is_ca_lost);
    fixture.secrets.get_mut("demo-ca").unwrap().extend(backup);
    fixture.settle(2);
    assert!(fixture.node().is_signed_by(&old));
    assert!(!fixture.plan(2, None).is_ca_lost);
}

#[test]
fn name_that_a_lost_ca_cannot_sign_is_missing() {
    let mut fixture = Fixture::new();
    fixture.names.push("new".to_owned());
    assert_eq!(fixture.plan(1, None).missing_name, None);
    fixture.secrets.remove("demo-ca");
    assert_eq!(fixture.plan(1, None).missing_name.as_deref(), Some("new"));
}
