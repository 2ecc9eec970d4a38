//! Tests that a deleted user loses its open connections and its delegation tokens, and that other users keep theirs.

use std::io::{Read as _, Write as _};
use std::time::Duration;

use base64::Engine as _;
use milena_client::security::jaas::Module;
use milena_client::security::scram::Hash;
use milena_client::security::{Login, Mechanism};
use milena_client::{ClientError, Connection, Options, Security};
use milena_protocol::messages::{CreateDelegationTokenRequest, FetchRequest};
use milena_tests::{Flavor, frame, listener, request, within};

use crate::authentication::count_brokers;
use crate::reconfiguration::configs;

/// The time within which the connections of a deleted user close.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(10);
const SCRAM: Mechanism = Mechanism::Scram(Hash::Sha512);

async fn connect(address: &str, login: Login) -> Result<Connection, ClientError> {
    let security = Security { login: Some(login), ..Security::default() };
    Connection::dial(address, Options { security, ..Options::default() }).await
}

/// Returns the login of a new delegation token.
async fn create_token(owner: &Connection) -> Login {
    let request = CreateDelegationTokenRequest { max_lifetime_ms: -1, ..Default::default() };
    let token = owner.send(&request).await.unwrap();
    assert_eq!(token.error_code, 0);
    let password = base64::prelude::BASE64_STANDARD.encode(&token.hmac);
    let options = [("username", &*token.token_id), ("password", &*password), ("tokenauth", "true")];
    let options = options.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
    Login::of_module(SCRAM, &Module { class: String::new(), options: options.collect() }).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_scram_user_loses_its_connections_and_tokens() {
    let settings = [
        ("sasl.enabled.mechanisms", "SCRAM-SHA-512"),
        ("create.users", "alice:secret,bob:secret"),
        ("delegation.token.secret.key", "open sesame"),
    ];
    let (broker, address) =
        listener::start_broker(Flavor::Milena, ("LOGIN", "SASL_PLAINTEXT"), &settings).unwrap();
    let login = |user: &str| Login::new(SCRAM, user.to_owned(), "secret".to_owned());
    let alice = connect(&address, login("alice")).await.unwrap();
    let bob = connect(&address, login("bob")).await.unwrap();
    let token = create_token(&alice).await;
    let as_alice = connect(&address, token.clone()).await.unwrap();
    let as_bob = connect(&address, create_token(&bob).await).await.unwrap();

    for change in [
        "bob --add-config SCRAM-SHA-512=[password=new]",
        "alice --delete-config SCRAM-SHA-256",
        "alice --delete-config SCRAM-SHA-512",
    ] {
        configs(&format!("--bootstrap-server {} --alter --user {change}", broker.bootstrap())).unwrap();
    }
    let late = alice.send(&CreateDelegationTokenRequest { max_lifetime_ms: -1, ..Default::default() }).await;
    assert!(!late.is_ok_and(|it| it.error_code == 0), "the deleted user has a new token");
    let request = request::metadata("orders", false);
    let runtime = tokio::runtime::Handle::current();
    for (name, connection) in [("password", &alice), ("token", &as_alice)] {
        let close = || within(CLOSE_TIME_MAX, || runtime.block_on(connection.send(&request)).err());
        assert!(tokio::task::block_in_place(close).is_some(), "the {name} of the deleted user still works");
    }
    assert!(connect(&address, token).await.is_err());
    for connection in [bob, as_bob] {
        connection.send(&request).await.expect("a changed password closes no connection at once");
    }
}

#[test]
fn deleted_plain_user_loses_idle_connections_and_waiting_fetches() {
    let jaas = |users: &str| format!("{} required {users};", Mechanism::Plain.login_module());
    let key = "listener.name.login.plain.sasl.jaas.config";
    let both = jaas(r#"user_alice="secret" user_bob="secret""#);
    let settings = [("sasl.enabled.mechanisms", "PLAIN"), (key, &*both)];
    let (broker, address) =
        listener::start_broker(Flavor::Milena, ("LOGIN", "SASL_PLAINTEXT"), &settings).unwrap();
    let mut admin = frame::connect(&broker.bootstrap()).unwrap();
    let create = request::create_topics([request::topic("orders", 1, 1, &[])], 30_000);
    assert_eq!(frame::exchange(&mut admin, 7, &create).unwrap().topics[0].error_code, 0);
    let [mut bob, idle, mut waiting] =
        ["bob", "alice", "alice"].map(|user| frame::connect_as(&address, user, "secret").unwrap());
    let fetch = FetchRequest { max_wait_ms: 600_000, min_bytes: 1, ..request::fetch(("orders", 0), 0, 1000) };
    waiting.write_all(&frame::request_bytes(1, 11, &fetch)).unwrap();

    let change = request::set_config(4, "1", key, &jaas(r#"user_bob="secret""#));
    assert_eq!(frame::exchange(&mut admin, 1, &change).unwrap().responses[0].error_code, 0);
    for mut stream in [idle, waiting] {
        stream.set_read_timeout(Some(CLOSE_TIME_MAX)).unwrap();
        assert_eq!(stream.read(&mut [0]).ok(), Some(0), "the connection must close without a response");
    }
    assert_eq!(count_brokers(&mut bob).unwrap(), 1);
}
