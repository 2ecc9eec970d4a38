//! Listeners that speak TLS: every format of stores, mistakes on either side, keys that change while the broker runs.

use std::collections::BTreeMap;
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::path::Path;

use milena_client::security::{Tls, TlsSettings};
use milena_client::{Connection, Options, Security};
use milena_protocol::messages::{ApiVersionsRequest, MetadataRequest};
use milena_tests::ca::{Authority, Format, Issued, PASSWORD};
use milena_tests::ports::free_port;
use milena_tests::{Flavor, TestBroker, eventually, frame};
use tempfile::TempDir;

use crate::PATIENCE;

const HOSTS: &[&str] = &["localhost", "127.0.0.1"];

/// A broker that speaks TLS on a port of its own, beside plain text.
struct Secured {
    broker: TestBroker,
    address: String,
}

impl Secured {
    fn start(settings: &[(&str, &str)]) -> Self {
        let address = format!("127.0.0.1:{}", free_port().unwrap());
        let listeners = format!("PLAINTEXT://{{client}},SSL://{address},CONTROLLER://{{controller}}");
        let advertised = format!("PLAINTEXT://{{client}},SSL://{address}");
        let of_listener = [("listeners", &*listeners), ("advertised.listeners", &*advertised)];
        let settings: Vec<_> = of_listener.into_iter().chain(settings.iter().copied()).collect();
        Self { broker: TestBroker::start_with(Flavor::Milena, &settings).unwrap(), address }
    }

    fn metric(&self, name: &str) -> i64 {
        let page = self.broker.metrics().unwrap();
        let line =
            page.lines().find(|line| line.starts_with(name)).unwrap_or_else(|| panic!("{name}: {page}"));
        line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as i64
    }
}

/// Connects as a client with these `ssl.*` keys and asks for the metadata; yields what went wrong.
async fn ask(address: &str, keys: &[(&str, &str)]) -> Result<Connection, String> {
    let keys: BTreeMap<_, _> = keys.iter().copied().collect();
    let settings = TlsSettings::read(&|key| keys.get(key).map(|value| (*value).to_owned()));
    let tls = Tls::new(&settings.map_err(|error| error.to_string())?).map_err(|error| error.to_string())?;
    let options =
        Options { security: Security { tls: Some(tls), ..Security::default() }, ..Options::default() };
    let connection = Connection::dial(address, options).await.map_err(|error| error.to_string())?;
    let metadata = connection.send(&MetadataRequest { topics: None, ..Default::default() }).await;
    metadata.map_err(|error| error.to_string())?;
    Ok(connection)
}

fn on_one_line(pem: &str) -> String {
    pem.trim().replace('\n', " ")
}

fn path(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn stores_of_every_format_are_read_by_both_sides() {
    let (authority, folder) = (Authority::new("ours").unwrap(), TempDir::new().unwrap());
    let issued = authority.issue("broker", HOSTS).unwrap();
    let stores = [Format::Jks, Format::Pkcs12, Format::OpenSsl, Format::Pem].map(|format| {
        let keys = issued.key_store(folder.path(), &format!("keys.{format:?}"), format).unwrap();
        (format, keys, authority.trust_store(folder.path(), format).unwrap())
    });
    let inline =
        [on_one_line(&issued.key), on_one_line(&issued.certificate), on_one_line(&authority.certificate)];
    for (format, keys, trust) in &stores {
        let mut settings = vec![
            ("ssl.keystore.location", path(keys)),
            ("ssl.truststore.location", path(trust)),
            ("ssl.client.auth", "required"),
        ];
        let mut client = settings[..2].to_vec();
        if *format != Format::Pem {
            // The type is what people forget to set.
            settings.extend([("ssl.keystore.password", PASSWORD), ("ssl.truststore.password", PASSWORD)]);
            client.push(("ssl.keystore.password", PASSWORD));
            // Java also opens the certificates of a JKS store without one.
            client.extend((*format != Format::Jks).then_some(("ssl.truststore.password", PASSWORD)));
        }
        let secured = Secured::start(&settings);
        let asked = ask(&secured.address, &client).await;
        asked.unwrap_or_else(|error| panic!("{format:?}: {error}"));
        let written = [
            ("ssl.keystore.key", &*inline[0]),
            ("ssl.keystore.certificate.chain", &*inline[1]),
            ("ssl.truststore.certificates", &*inline[2]),
        ];
        ask(&secured.address, &written).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mistakes_on_either_side_are_named_soon() {
    let (authority, folder) = (Authority::new("ours").unwrap(), TempDir::new().unwrap());
    let trust = authority.trust_store(folder.path(), Format::Pem).unwrap();
    let trusts = ("ssl.truststore.location", path(&trust));
    let store = |issued: Issued, name: &str| issued.key_store(folder.path(), name, Format::Pem).unwrap();
    let elsewhere = store(authority.issue("broker", &["elsewhere"]).unwrap(), "elsewhere");
    let mut secured = Secured::start(&[
        ("ssl.keystore.location", path(&elsewhere)),
        trusts,
        ("ssl.client.auth", "required"),
    ]);
    let expired = store(authority.issue_until("late", &[], 2020).unwrap(), "expired");
    let foreign = store(Authority::new("others").unwrap().issue("foreign", &[]).unwrap(), "foreign");
    let valid = store(authority.issue("client", &[]).unwrap(), "valid");
    let any_name = ("ssl.endpoint.identification.algorithm", "");
    let key = |store| ("ssl.keystore.location", path(store));
    ask(&secured.address, &[trusts, any_name, key(&valid)]).await.unwrap();
    for (keys, expected) in [
        (vec![trusts, key(&valid)], "NotValidForName"),
        (vec![any_name, key(&valid)], "UnknownIssuer"),
        (vec![trusts, any_name], "CertificateRequired"),
        (vec![trusts, any_name, key(&expired)], "CertificateExpired"),
        (vec![trusts, any_name, key(&foreign)], "UnknownCA"),
    ] {
        let error = ask(&secured.address, &keys).await.expect_err(expected);
        assert!(error.replace([' ', '_'], "").to_lowercase().contains(&expected.to_lowercase()), "{error}");
    }
    // Java reads an alert as the length of an answer, so there is none.
    let request = frame::request_bytes(1, 3, &ApiVersionsRequest::default());
    let mut plain = frame::connect(&secured.address).unwrap();
    plain.write_all(&request).unwrap();
    let mut answer = Vec::new();
    let read = plain.read_to_end(&mut answer);
    assert!(read.is_ok() || read.is_err_and(|error| error.kind() == ErrorKind::ConnectionReset));
    assert_eq!(answer, b"");
    let error = ask(&secured.broker.bootstrap(), &[trusts]).await.expect_err("plain text");
    assert!(!error.is_empty());
    for line in ["the client speaks plain text", "the client speaks TLS"] {
        secured.broker.process().line_with(line, PATIENCE);
    }
    drop(frame::connect(&secured.address).unwrap());
    assert!(secured.metric("milena_connections_unauthenticated_total{listener=\"SSL\"}") >= 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_keys_hold_for_new_connections_and_bad_ones_change_nothing() {
    const EXPIRY: &str = "milena_certificate_expiry_timestamp_seconds{listener=\"SSL\"}";
    const STALE: &str = "milena_certificate_stale{listener=\"SSL\"}";
    let (authority, folder) = (Authority::new("ours").unwrap(), TempDir::new().unwrap());
    let trust = authority.trust_store(folder.path(), Format::Pem).unwrap();
    let trusts = ("ssl.truststore.location", path(&trust));
    let issue = |year| authority.issue_until("broker", HOSTS, year).unwrap();
    let store = issue(2050).key_store(folder.path(), "keys", Format::Pem).unwrap();
    let secured = Secured::start(&[("ssl.keystore.location", path(&store))]);
    let before = secured.metric(EXPIRY);
    let connection = ask(&secured.address, &[trusts]).await.unwrap();

    issue(2060).key_store(folder.path(), "keys", Format::Pem).unwrap();
    eventually("the new certificate", PATIENCE, || (secured.metric(EXPIRY) > before).then_some(()));
    ask(&secured.address, &[trusts]).await.unwrap();
    connection.send(&MetadataRequest::default()).await.expect("a connection that stands");

    let after = secured.metric(EXPIRY);
    fs::write(&store, "no certificate").unwrap();
    eventually("a warning", PATIENCE, || (secured.metric(STALE) == 1).then_some(()));
    ask(&secured.address, &[trusts]).await.expect("the former certificate");
    issue(2070).key_store(folder.path(), "keys", Format::Pem).unwrap();
    eventually("a good certificate", PATIENCE, || (secured.metric(STALE) == 0).then_some(()));
    assert!(secured.metric(EXPIRY) > after);
}

/// A folder as the kubelet fills it: names that lead through a link, which is replaced as a whole.
fn mount(folder: &Path, version: &str, files: &[(&str, &str)]) {
    let data = folder.join(version);
    fs::create_dir(&data).unwrap();
    for (name, contents) in files {
        fs::write(data.join(name), contents).unwrap();
        std::os::unix::fs::symlink(format!("..data/{name}"), folder.join(name)).ok();
    }
    std::os::unix::fs::symlink(version, folder.join("..next")).unwrap();
    fs::rename(folder.join("..next"), folder.join("..data")).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mounted_secret_is_a_store_and_is_followed() {
    let (first, second, folder) =
        (Authority::new("first").unwrap(), Authority::new("second").unwrap(), TempDir::new().unwrap());
    let secret = |version: &str, authority: &Authority, trusted: &str| {
        let issued = authority.issue("broker", HOSTS).unwrap();
        let files = [("tls.key", &*issued.key), ("tls.crt", &issued.certificate), ("ca.crt", trusted)];
        mount(folder.path(), version, &files);
    };
    secret("..1", &first, &first.certificate);
    let location = path(folder.path());
    let secured = Secured::start(&[
        ("ssl.keystore.location", location),
        ("ssl.truststore.location", location),
        ("ssl.client.auth", "required"),
        ("ssl.allow.san.changes", "true"),
    ]);
    let of = |authority: &Authority| authority.issue("client", &[]).unwrap();
    let ask_as = async |client: &Issued, trusted: &str| {
        let keys = [
            ("ssl.keystore.key", &*client.key),
            ("ssl.keystore.certificate.chain", &client.certificate),
            ("ssl.truststore.certificates", trusted),
        ];
        ask(&secured.address, &keys).await.map(drop)
    };
    ask_as(&of(&first), &first.certificate).await.unwrap();
    ask_as(&of(&second), &first.certificate).await.expect_err("nobody trusts the second");

    let known = |name: &str| {
        let page = secured.broker.metrics().unwrap();
        page.lines().filter(|line| line.starts_with(name)).map(str::to_owned).collect::<Vec<_>>()
    };
    let before = known("milena_certificate_info{");
    let both = format!("{}{}", first.certificate, second.certificate);
    secret("..2", &second, &both);
    eventually("both are trusted", PATIENCE, || {
        (known("milena_trusted_certificate_expiry_timestamp_seconds{").len() == 2).then_some(())
    });
    assert_ne!(known("milena_certificate_info{"), before);
    for authority in [&first, &second] {
        ask_as(&of(authority), &second.certificate).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_can_take_tls_and_plain_text_alike() {
    let (authority, folder) = (Authority::new("ours").unwrap(), TempDir::new().unwrap());
    let trust = authority.trust_store(folder.path(), Format::Pem).unwrap();
    let keys = authority.issue("broker", HOSTS).unwrap().key_store(folder.path(), "keys", Format::Pem);
    let trusts = ("ssl.truststore.location", path(&trust));
    let keys = keys.unwrap();
    // Both kinds of listeners: one whose peers speak TLS, and one whose peers do not yet.
    let secured = Secured::start(&[
        ("ssl.keystore.location", path(&keys)),
        trusts,
        ("tls.optional.listeners", "ssl, PLAINTEXT"),
    ]);
    for address in [&secured.address, &secured.broker.bootstrap()] {
        ask(address, &[trusts]).await.unwrap_or_else(|error| panic!("{address}: {error}"));
        let connection = Connection::dial(address, Options::default()).await.unwrap();
        connection.send(&MetadataRequest { topics: None, ..Default::default() }).await.unwrap();
    }
}
