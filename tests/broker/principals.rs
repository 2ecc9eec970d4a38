//! Tests the mapping from client certificates to principals.

use std::path::Path;

use milena_client::security::{Tls, TlsSettings};
use milena_client::{Connection, Options, Security};
use milena_protocol::ErrorCode;
use milena_tests::ca::{Format, TestCa};
use milena_tests::{Flavor, listener, request};
use tempfile::TempDir;

/// Certificate common names and the principals that Java derives from their subjects. A mapping rule converts simple names to
/// upper case.
const USERS: [(&str, &str); 4] = [
    ("alice", "ALICE"),
    ("Müller, Anna", r"CN=Müller\, Anna,O=Milena"),
    (" a+b=c  #1 ", r"CN=\ a\+b\=c  \#1\ ,O=Milena"),
    (r#"back\slash "<x>""#, r#"CN=back\\slash \"\<x\>\",O=Milena"#),
];

/// Escapes a value for a Java properties file.
fn property(value: &str) -> String {
    let letter = |letter: char| match letter {
        '\\' => r"\\".to_owned(),
        _ if letter.is_ascii() => letter.to_string(),
        _ => format!("\\u{:04x}", u32::from(letter)),
    };
    value.chars().map(letter).collect()
}

/// Creates a topic, authenticating with the certificate in the key store `name`.
async fn create(address: &str, dir: &Path, name: &str, topic: &str) -> ErrorCode {
    let location = |key: &str| match key {
        "ssl.keystore.location" => Some(dir.join(name).to_string_lossy().into_owned()),
        "ssl.truststore.location" => Some(dir.join("authority.pem").to_string_lossy().into_owned()),
        _ => None,
    };
    let tls = Tls::new(&TlsSettings::read(&location).unwrap()).unwrap();
    let security = Security { tls: Some(tls), ..Security::default() };
    let connection = Connection::dial(address, Options { security, ..Options::default() }).await.unwrap();
    let request = request::create_topics([request::topic(topic, 1, 1, &[])], 30_000);
    connection.send(&request).await.unwrap().topics[0].error_code.into()
}

#[tokio::test]
async fn subjects_of_certificates_are_users() {
    let dir = TempDir::new().unwrap();
    let ca = TestCa::new("ours").unwrap();
    let trust = ca.trust_store(dir.path(), Format::Pem).unwrap();
    let issued = ca.issue("broker", &["localhost", "127.0.0.1"]).unwrap();
    let keys = issued.key_store(dir.path(), "broker", Format::Pem).unwrap();
    let users = USERS.map(|(_, user)| format!("User:{user}")).join(";");
    let settings = [
        ("ssl.client.auth", "required"),
        ("ssl.keystore.type", "PEM"),
        ("ssl.keystore.location", &keys.to_string_lossy()),
        ("ssl.truststore.type", "PEM"),
        ("ssl.truststore.location", &trust.to_string_lossy()),
        ("ssl.principal.mapping.rules", "RULE:^CN=([a-z]+),O=Milena$/$1/U,DEFAULT"),
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("super.users", &format!("User:ANONYMOUS;{}", property(&users))),
    ];
    let (_broker, address) =
        listener::start_broker(Flavor::from_env(), ("CERTIFIED", "SSL"), &settings).unwrap();
    for (number, (name, user)) in USERS.into_iter().enumerate() {
        let (store, topic) = (format!("client-{number}"), format!("topic-{number}"));
        ca.issue(name, &[]).unwrap().key_store(dir.path(), &store, Format::Pem).unwrap();
        assert_eq!(create(&address, dir.path(), &store, &topic).await, ErrorCode::None, "{user}");
    }
    ca.issue("stranger", &[]).unwrap().key_store(dir.path(), "stranger", Format::Pem).unwrap();
    let rejected = create(&address, dir.path(), "stranger", "refused").await;
    assert_eq!(rejected, ErrorCode::TopicAuthorizationFailed);
}
