//! Tests how the planned Secrets change as time passes and pods load them.

use std::sync::LazyLock;

use milena_client::security::TlsSettings;

use super::super::reports::Report;
use super::*;

const DAY: i64 = 86_400;

/// Returns the time `day` days from now. It is based on the real time because some tests verify certificates.
fn at(day: i64) -> Timestamp {
    static NOW: LazyLock<i64> = LazyLock::new(|| Timestamp::now().as_second());
    Timestamp::from_second(*NOW + day * DAY).unwrap()
}

struct Stage {
    key: ClusterKey,
    policy: ClusterCa,
    names: Vec<String>,
    secrets: Secrets,
}

impl Stage {
    fn new() -> Self {
        let mut fixture = Self {
            key: ClusterKey::new("ns", "demo"),
            policy: ClusterCa::default(),
            names: vec!["demo-broker-0.ns.svc".to_owned()],
            secrets: Secrets::new(),
        };
        assert_eq!(fixture.pass(0, None), None, "a new cluster has no pods to wait for");
        fixture
    }

    /// Plans and stores the Secrets. Returns the condition that the next step is waiting for.
    fn pass(&mut self, day: i64, reports: Option<&Reports>) -> Option<String> {
        let certificate_plan = self.plan(day, reports);
        self.secrets = certificate_plan.secrets;
        certificate_plan.waits_for
    }

    fn plan(&self, day: i64, reports: Option<&Reports>) -> Planned {
        let desired = Wanted {
            key: &self.key,
            authority: &self.policy,
            pools: [(Role::Broker, Some(self.names.clone()))].into(),
            others: Some("other"),
            other_listeners: BTreeSet::new(),
        };
        plan(&desired, &self.secrets, reports, at(day)).unwrap()
    }

    fn file(&self, secret: &str, name: &str) -> &str {
        &self.secrets[secret][name]
    }

    fn authority(&self) -> Authority {
        Authority::from_pem(self.file("demo-ca", AUTHORITY), self.file("demo-ca", AUTHORITY_KEY)).unwrap()
    }

    fn node(&self) -> Certificate {
        Certificate::read(self.file("demo-broker", CERTIFICATE)).unwrap()
    }

    /// Returns the report of a pod that has loaded the current Secrets.
    fn loaded(&self) -> Report {
        let trusted = self.file("demo-broker", AUTHORITY).split_inclusive(END);
        let trusted = trusted.map(|pem| Certificate::read(pem).unwrap().fingerprint).collect();
        Report { shown: [self.node().fingerprint].into(), trusted }
    }
}

fn reports(pods: [&Report; 2]) -> Reports {
    [("a", pods[0]), ("b", pods[1])].map(|(name, report)| (name.to_owned(), Some(report.clone()))).into()
}

#[test]
fn a_new_cluster_gets_everything_and_keeps_it() {
    let mut fixture = Stage::new();
    let node = fixture.node();
    assert!(node.is_of(&fixture.authority()));
    assert_eq!(node.names, fixture.names);
    assert_eq!(fixture.file("demo-ca-cert", AUTHORITY), format!("{}other", fixture.authority().certificate()));
    assert_eq!(fixture.file("demo-broker", AUTHORITY), fixture.authority().certificate());
    let later = fixture.plan(240, None);
    assert_eq!(later.secrets, fixture.secrets);
    assert_eq!((later.waits_for, later.next_at < at(244)), (None, true));
    assert_eq!(later.expiries["demo-broker"], at(365));

    fixture.pass(244, None);
    assert_eq!(fixture.node().not_after, at(244 + 365), "renewed when a third of its validity is left");
    assert!(fixture.node().is_of(&fixture.authority()));
}

#[test]
fn a_certificate_gets_the_names_that_it_lacks() {
    let mut fixture = Stage::new();
    let (before, ca) = (fixture.node(), fixture.authority().fingerprint());
    fixture.names.push("demo-broker-1.ns.svc".to_owned());
    fixture.pass(1, None);
    assert_eq!(fixture.node().names, fixture.names);
    assert_ne!(fixture.node().fingerprint, before.fingerprint);
    assert_eq!(fixture.authority().fingerprint(), ca);
    let node = fixture.node();
    fixture.names.pop();
    fixture.pass(2, None);
    assert_eq!(fixture.node(), node, "an extra name does not cause a renewal");
}

#[test]
fn another_authority_comes_in_steps_that_every_pod_has_taken() {
    let mut fixture = Stage::new();
    let (old, first, node) = (fixture.authority(), fixture.loaded(), fixture.node());
    fixture.policy.generation = 1;
    assert!(fixture.pass(1, None).is_some());
    let announced = fixture.loaded();
    assert_eq!((announced.trusted.len(), fixture.authority().fingerprint()), (2, old.fingerprint()));

    let waiting = fixture.pass(1, Some(&reports([&announced, &first])));
    assert_eq!(waiting.as_deref(), Some("b to trust the next CA"));
    assert_eq!(fixture.node(), node);
    assert_eq!(fixture.pass(1, Some(&reports([&announced, &announced]))), None);
    let new = fixture.authority();
    assert_ne!(new.fingerprint(), old.fingerprint());
    assert!(fixture.node().is_of(&new));
    assert_eq!(fixture.loaded().trusted, announced.trusted, "both are trusted");
    assert_eq!(fixture.file("demo-broker", CERTIFICATE).split_inclusive(END).count(), 2, "includes the cross-signed CA");

    assert_eq!(fixture.pass(30, None), None);
    assert_eq!(fixture.loaded().trusted.len(), 2, "the old CA is trusted during the overlap");
    assert!(fixture.pass(31, None).is_some());
    let waiting = fixture.pass(31, Some(&reports([&fixture.loaded(), &announced])));
    assert_eq!(waiting.as_deref(), Some("b to present a certificate signed by the new CA"));
    assert_eq!(fixture.pass(31, Some(&reports([&fixture.loaded(); 2]))), None);
    assert_eq!(fixture.loaded().trusted, [new.fingerprint()].into());
    assert_eq!(fixture.file("demo-broker", CERTIFICATE).split_inclusive(END).count(), 1);
    assert_eq!(fixture.plan(32, None).secrets, fixture.secrets, "one rotation per CA generation");
}

#[test]
fn clients_that_trust_any_former_authority_go_on() {
    let mut fixture = Stage::new();
    let first = fixture.authority();
    for generation in 1..=3 {
        fixture.policy.generation = generation;
        while fixture.pass(0, Some(&reports([&fixture.loaded(); 2]))).is_some() {}
    }
    assert!(!fixture.node().is_of(&first));
    let keys = [
        ("ssl.keystore.key", fixture.file("demo-broker", KEY)),
        ("ssl.keystore.certificate.chain", fixture.file("demo-broker", CERTIFICATE)),
        ("ssl.truststore.certificates", first.certificate()),
    ];
    let settings = TlsSettings::read(&|key| Some(keys.iter().find(|(name, _)| *name == key)?.1.to_owned()));
    settings.unwrap().check_among_equals().unwrap();
}

#[test]
fn an_authority_is_replaced_before_it_ends() {
    let mut fixture = Stage::new();
    assert_eq!(fixture.authority().not_after(), at(3650));
    for day in (0..3619).step_by(100) {
        assert_eq!(fixture.pass(day, None), None);
    }
    assert!(fixture.pass(3621, None).is_some());
    fixture.pass(3621, Some(&reports([&fixture.loaded(); 2])));
    assert_eq!(fixture.authority().not_after(), at(3621 + 3650));

    fixture.policy = ClusterCa { validity_days: 10, renewal_days: 30, generation: 1, overlap_days: Some(0) };
    while fixture.pass(3700, Some(&reports([&fixture.loaded(); 2]))).is_some() {}
    assert_eq!(fixture.authority().not_after(), at(3710));
    assert_eq!(
        fixture.pass(3704, Some(&reports([&fixture.loaded(); 2]))),
        None,
        "a short-lived CA is kept for half of its validity"
    );
}

/// After the CA Secret is lost, no CA that the nodes trust can sign certificates.
#[test]
fn nodes_keep_their_certificates_until_all_trust_an_authority_made_anew() {
    let mut fixture = Stage::new();
    let (before, node) = (fixture.loaded(), fixture.node());
    fixture.secrets.remove("demo-ca");
    assert!(fixture.pass(1, None).is_some());
    assert_eq!(fixture.node(), node);
    let both = fixture.loaded();
    assert!(both.trusted.is_superset(&before.trusted) && both.trusted.len() == 2);
    assert_eq!(
        fixture.pass(1, Some(&reports([&both, &before]))).as_deref(),
        Some("b to trust the new CA")
    );
    assert_eq!(fixture.pass(1, Some(&reports([&both; 2]))), None);
    assert!(fixture.node().is_of(&fixture.authority()));
}

#[test]
fn an_authority_that_cannot_be_read_is_not_replaced_in_silence() {
    let mut fixture = Stage::new();
    fixture.secrets.get_mut("demo-ca").unwrap().insert(AUTHORITY_KEY.to_owned(), "x".to_owned());
    let desired = Wanted {
        key: &fixture.key,
        authority: &fixture.policy,
        pools: BTreeMap::new(),
        others: None,
        other_listeners: BTreeSet::new(),
    };
    let result = plan(&desired, &fixture.secrets, None, at(1));
    assert!(matches!(result, Err(AuthorityError::Unusable(_))));
}
