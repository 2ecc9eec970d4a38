//! Tests TLS listeners: all store formats, misconfiguration on either side, and key changes at runtime.

use std::collections::BTreeMap;
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::path::Path;

use milena_client::security::{Tls, TlsSettings};
use milena_client::{Connection, Options, Security};
use milena_protocol::messages::{ApiVersionsRequest, MetadataRequest};
use milena_tests::ca::{Format, IssuedCert, PASSWORD, TestCa};
use milena_tests::ports::free_port;
use milena_tests::{Flavor, TestBroker, eventually, frame};
use tempfile::TempDir;

use crate::TIMEOUT;

const HOSTS: &[&str] = &["localhost", "127.0.0.1"];

/// A broker with a TLS listener in addition to its plaintext listener.
struct TlsBroker {
    broker: TestBroker,
    address: String,
}

impl TlsBroker {
    fn start(settings: &[(&str, &str)]) -> Self {
        let address = format!("127.0.0.1:{}", free_port().unwrap());
        let listeners = format!("PLAINTEXT://{{client}},SSL://{address},CONTROLLER://{{controller}}");
        let advertised = format!("PLAINTEXT://{{client}},SSL://{address}");
        let listener_settings = [("listeners", &*listeners), ("advertised.listeners", &*advertised)];
        let settings: Vec<_> = listener_settings.into_iter().chain(settings.iter().copied()).collect();
        Self { broker: TestBroker::start_with(Flavor::Milena, &settings).unwrap(), address }
    }

    fn metric(&self, name: &str) -> i64 {
        let page = self.broker.metrics().unwrap();
        let line =
            page.lines().find(|line| line.starts_with(name)).unwrap_or_else(|| panic!("{name}: {page}"));
        line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as i64
    }
}

/// Connects with these `ssl.*` settings and sends a Metadata request. Returns the connection or the error text.
async fn connect(address: &str, keys: &[(&str, &str)]) -> Result<Connection, String> {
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
    let (ca, dir) = (TestCa::new("ours").unwrap(), TempDir::new().unwrap());
    let issued = ca.issue("broker", HOSTS).unwrap();
    let stores = [Format::Jks, Format::Pkcs12, Format::OpenSsl, Format::Pem].map(|format| {
        let keys = issued.key_store(dir.path(), &format!("keys.{format:?}"), format).unwrap();
        (format, keys, ca.trust_store(dir.path(), format).unwrap())
    });
    let inline = [on_one_line(&issued.key), on_one_line(&issued.certificate), on_one_line(&ca.certificate)];
    for (format, keys, trust) in &stores {
        let mut settings = vec![
            ("ssl.keystore.location", path(keys)),
            ("ssl.truststore.location", path(trust)),
            ("ssl.client.auth", "required"),
        ];
        let mut client = settings[..2].to_vec();
        if *format != Format::Pem {
            // The store type is left unset, because users often forget it.
            settings.extend([("ssl.keystore.password", PASSWORD), ("ssl.truststore.password", PASSWORD)]);
            client.push(("ssl.keystore.password", PASSWORD));
            // Java can also read the certificates of a JKS store without a password.
            client.extend((*format != Format::Jks).then_some(("ssl.truststore.password", PASSWORD)));
        }
        let tls_broker = TlsBroker::start(&settings);
        let result = connect(&tls_broker.address, &client).await;
        result.unwrap_or_else(|error| panic!("{format:?}: {error}"));
        let written = [
            ("ssl.keystore.key", &*inline[0]),
            ("ssl.keystore.certificate.chain", &*inline[1]),
            ("ssl.truststore.certificates", &*inline[2]),
        ];
        connect(&tls_broker.address, &written).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn misconfiguration_on_either_side_is_reported_quickly() {
    let (ca, dir) = (TestCa::new("ours").unwrap(), TempDir::new().unwrap());
    let trust = ca.trust_store(dir.path(), Format::Pem).unwrap();
    let trusts = ("ssl.truststore.location", path(&trust));
    let store = |issued: IssuedCert, name: &str| issued.key_store(dir.path(), name, Format::Pem).unwrap();
    let elsewhere = store(ca.issue("broker", &["elsewhere"]).unwrap(), "elsewhere");
    let mut tls_broker = TlsBroker::start(&[
        ("ssl.keystore.location", path(&elsewhere)),
        trusts,
        ("ssl.client.auth", "required"),
    ]);
    let expired = store(ca.issue_until("late", &[], 2020).unwrap(), "expired");
    let foreign = store(TestCa::new("others").unwrap().issue("foreign", &[]).unwrap(), "foreign");
    let valid = store(ca.issue("client", &[]).unwrap(), "valid");
    let any_name = ("ssl.endpoint.identification.algorithm", "");
    let key = |store| ("ssl.keystore.location", path(store));
    connect(&tls_broker.address, &[trusts, any_name, key(&valid)]).await.unwrap();
    for (keys, expected) in [
        (vec![trusts, key(&valid)], "NotValidForName"),
        (vec![any_name, key(&valid)], "UnknownIssuer"),
        (vec![trusts, any_name], "CertificateRequired"),
        (vec![trusts, any_name, key(&expired)], "CertificateExpired"),
        (vec![trusts, any_name, key(&foreign)], "UnknownCA"),
    ] {
        let error = connect(&tls_broker.address, &keys).await.expect_err(expected);
        assert!(error.replace([' ', '_'], "").to_lowercase().contains(&expected.to_lowercase()), "{error}");
    }
    // The broker sends no TLS alert, because a Java client would read it as the size of a response.
    let request = frame::request_bytes(1, 3, &ApiVersionsRequest::default());
    let mut plain = frame::connect(&tls_broker.address).unwrap();
    plain.write_all(&request).unwrap();
    let mut response = Vec::new();
    let read = plain.read_to_end(&mut response);
    assert!(read.is_ok() || read.is_err_and(|error| error.kind() == ErrorKind::ConnectionReset));
    assert_eq!(response, b"");
    let error = connect(&tls_broker.broker.bootstrap(), &[trusts]).await.expect_err("plain text");
    assert!(!error.is_empty());
    for line in ["the client uses plaintext", "the client uses TLS"] {
        tls_broker.broker.process().line_with(line, TIMEOUT);
    }
    drop(frame::connect(&tls_broker.address).unwrap());
    assert!(tls_broker.metric("milena_connections_unauthenticated_total{listener=\"SSL\"}") >= 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_keys_apply_to_new_connections_and_invalid_keys_are_ignored() {
    const EXPIRY: &str = "milena_certificate_expiry_timestamp_seconds{listener=\"SSL\"}";
    const STALE: &str = "milena_certificate_stale{listener=\"SSL\"}";
    let (ca, dir) = (TestCa::new("ours").unwrap(), TempDir::new().unwrap());
    let trust = ca.trust_store(dir.path(), Format::Pem).unwrap();
    let trusts = ("ssl.truststore.location", path(&trust));
    let issue = |year| ca.issue_until("broker", HOSTS, year).unwrap();
    let store = issue(2050).key_store(dir.path(), "keys", Format::Pem).unwrap();
    let tls_broker = TlsBroker::start(&[("ssl.keystore.location", path(&store))]);
    let before = tls_broker.metric(EXPIRY);
    let connection = connect(&tls_broker.address, &[trusts]).await.unwrap();

    issue(2060).key_store(dir.path(), "keys", Format::Pem).unwrap();
    eventually("the new certificate", TIMEOUT, || (tls_broker.metric(EXPIRY) > before).then_some(()));
    connect(&tls_broker.address, &[trusts]).await.unwrap();
    connection.send(&MetadataRequest::default()).await.expect("an existing connection stays usable");

    let after = tls_broker.metric(EXPIRY);
    fs::write(&store, "no certificate").unwrap();
    eventually("a warning", TIMEOUT, || (tls_broker.metric(STALE) == 1).then_some(()));
    connect(&tls_broker.address, &[trusts]).await.expect("the former certificate");
    issue(2070).key_store(dir.path(), "keys", Format::Pem).unwrap();
    eventually("a good certificate", TIMEOUT, || (tls_broker.metric(STALE) == 0).then_some(()));
    assert!(tls_broker.metric(EXPIRY) > after);
}

/// Writes files as the kubelet does: each name is a symlink through `..data`, which is replaced atomically.
fn mount(dir: &Path, version: &str, files: &[(&str, &str)]) {
    let data = dir.join(version);
    fs::create_dir(&data).unwrap();
    for (name, contents) in files {
        fs::write(data.join(name), contents).unwrap();
        std::os::unix::fs::symlink(format!("..data/{name}"), dir.join(name)).ok();
    }
    std::os::unix::fs::symlink(version, dir.join("..next")).unwrap();
    fs::rename(dir.join("..next"), dir.join("..data")).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mounted_secret_works_as_a_store_and_is_reloaded() {
    let (first, second, dir) =
        (TestCa::new("first").unwrap(), TestCa::new("second").unwrap(), TempDir::new().unwrap());
    let secret = |version: &str, ca: &TestCa, trusted: &str| {
        let issued = ca.issue("broker", HOSTS).unwrap();
        let files = [("tls.key", &*issued.key), ("tls.crt", &issued.certificate), ("ca.crt", trusted)];
        mount(dir.path(), version, &files);
    };
    secret("..1", &first, &first.certificate);
    let location = path(dir.path());
    let tls_broker = TlsBroker::start(&[
        ("ssl.keystore.location", location),
        ("ssl.truststore.location", location),
        ("ssl.client.auth", "required"),
        ("ssl.allow.san.changes", "true"),
    ]);
    let client_certificate = |ca: &TestCa| ca.issue("client", &[]).unwrap();
    let connect_as = async |client: &IssuedCert, trusted: &str| {
        let keys = [
            ("ssl.keystore.key", &*client.key),
            ("ssl.keystore.certificate.chain", &client.certificate),
            ("ssl.truststore.certificates", trusted),
        ];
        connect(&tls_broker.address, &keys).await.map(drop)
    };
    connect_as(&client_certificate(&first), &first.certificate).await.unwrap();
    connect_as(&client_certificate(&second), &first.certificate)
        .await
        .expect_err("the second CA is not trusted");

    let metric_lines = |name: &str| {
        let page = tls_broker.broker.metrics().unwrap();
        page.lines().filter(|line| line.starts_with(name)).map(str::to_owned).collect::<Vec<_>>()
    };
    let before = metric_lines("milena_certificate_info{");
    let both = format!("{}{}", first.certificate, second.certificate);
    secret("..2", &second, &both);
    eventually("both are trusted", TIMEOUT, || {
        (metric_lines("milena_trusted_certificate_expiry_timestamp_seconds{").len() == 2).then_some(())
    });
    assert_ne!(metric_lines("milena_certificate_info{"), before);
    for ca in [&first, &second] {
        connect_as(&client_certificate(ca), &second.certificate).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_can_take_tls_and_plain_text_alike() {
    let (ca, dir) = (TestCa::new("ours").unwrap(), TempDir::new().unwrap());
    let trust = ca.trust_store(dir.path(), Format::Pem).unwrap();
    let keys = ca.issue("broker", HOSTS).unwrap().key_store(dir.path(), "keys", Format::Pem);
    let trusts = ("ssl.truststore.location", path(&trust));
    let keys = keys.unwrap();
    // Covers both cases: a TLS listener that also accepts plaintext, and a plaintext listener that also accepts TLS.
    let tls_broker = TlsBroker::start(&[
        ("ssl.keystore.location", path(&keys)),
        trusts,
        ("tls.optional.listeners", "ssl, PLAINTEXT"),
    ]);
    for address in [&tls_broker.address, &tls_broker.broker.bootstrap()] {
        connect(address, &[trusts]).await.unwrap_or_else(|error| panic!("{address}: {error}"));
        let connection = Connection::dial(address, Options::default()).await.unwrap();
        connection.send(&MetadataRequest { topics: None, ..Default::default() }).await.unwrap();
    }
}
