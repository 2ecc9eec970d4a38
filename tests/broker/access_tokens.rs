//! Tests each step of OAUTHBEARER authentication. An identity provider on loopback signs the tokens.

use std::net::TcpStream;
use std::time::{SystemTime, UNIX_EPOCH};

use milena_protocol::messages::SaslAuthenticateResponse;
use milena_tests::identity::{AUDIENCE, ISSUER};
use milena_tests::{Flavor, IdentityProvider, TestBroker, eventually, frame, listener};
use serde_json::{Value, json};

use crate::TIMEOUT;
use crate::authentication::{SASL_AUTHENTICATION_FAILED, authenticate, count_brokers, handshake};

const INVALID_TOKEN: &[u8] = br#"{"status":"invalid_token"}"#;
const PACKAGE: &str = "org.apache.kafka.common.security.oauthbearer";

/// Starts a broker with a listener that requires an access token.
fn start(settings: &[(&str, &str)]) -> (TestBroker, String) {
    let own = [("sasl.enabled.mechanisms", "OAUTHBEARER")];
    let settings: Vec<_> = own.iter().chain(settings).copied().collect();
    listener::start_broker(Flavor::from_env(), ("LOGIN", "SASL_PLAINTEXT"), &settings).unwrap()
}

fn start_with(provider: &IdentityProvider) -> (TestBroker, String) {
    start_with_audience(provider, AUDIENCE, "false")
}

fn start_with_audience(
    provider: &IdentityProvider,
    audience: &str,
    allow_unverified: &str,
) -> (TestBroker, String) {
    let handler = format!("{PACKAGE}.OAuthBearerValidatorCallbackHandler");
    let jaas = format!("{PACKAGE}.OAuthBearerLoginModule required;");
    start(&[
        ("listener.name.login.oauthbearer.sasl.server.callback.handler.class", &handler),
        ("listener.name.login.oauthbearer.sasl.jaas.config", &jaas),
        ("sasl.oauthbearer.jwks.endpoint.url", &provider.keys_url()),
        ("sasl.oauthbearer.expected.audience", audience),
        ("sasl.oauthbearer.allow.unverified.audience", allow_unverified),
        ("sasl.oauthbearer.expected.issuer", ISSUER),
    ])
}

fn send_token(stream: &mut TcpStream, token: &str) -> SaslAuthenticateResponse {
    assert_eq!(handshake(stream, 1, "OAUTHBEARER").unwrap(), 0);
    authenticate(stream, format!("n,,\u{1}auth=Bearer {token}\u{1}\u{1}").as_bytes()).unwrap()
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// Pitfall 47: the client reads the error and acknowledges it.
#[test]
fn an_invalid_token_fails_with_an_invalid_token_error() {
    let provider = IdentityProvider::start().unwrap();
    let (_broker, address) = start_with(&provider);
    let other_provider = IdentityProvider::start().unwrap();
    for (token, reason) in [
        (other_provider.token(&json!({})), "a wrong key"),
        (provider.token(&json!({"exp": now() - 60, "iat": now() - 600})), "expired"),
        (provider.token(&json!({"aud": "others"})), "another audience"),
        (provider.token(&json!({"iss": "https://others"})), "another issuer"),
        (provider.token(&json!({"iat": null})), "no time of issue"),
        (provider.token(&json!({"sub": null})), "no user"),
        (Ok("garbage".to_owned()), "no token"),
        (Ok("eyJhbGciOiJub25lIn0.eyJzdWIiOiJhbGljZSIsImV4cCI6OTk5OTk5OTk5OX0.".to_owned()), "unsigned"),
    ] {
        let mut stream = frame::connect(&address).unwrap();
        let rejected = send_token(&mut stream, &token.unwrap());
        assert_eq!((rejected.error_code, &*rejected.auth_bytes), (0, INVALID_TOKEN), "{reason}");
        let ended = authenticate(&mut stream, b"\x01").unwrap();
        let message = ended.error_message.unwrap_or_default();
        assert_eq!(
            (ended.error_code, message.as_bytes().as_ref()),
            (SASL_AUTHENTICATION_FAILED, INVALID_TOKEN),
            "{reason}"
        );
        assert!(count_brokers(&mut stream).is_err(), "the connection must be closed: {reason}");
    }
    let mut stream = frame::connect(&address).unwrap();
    handshake(&mut stream, 1, "OAUTHBEARER").unwrap();
    assert_eq!(authenticate(&mut stream, b"\x01").unwrap().error_code, SASL_AUTHENTICATION_FAILED);
}

#[test]
fn audience_is_ignored_only_if_that_is_allowed_and_none_is_expected() {
    let provider = IdentityProvider::start().unwrap();
    for (audience, allow_unverified, expected) in [
        ("", "true", [true, true, false]),
        (AUDIENCE, "true", [false, false, false]),
        ("", "false", [false, true, false]),
    ] {
        // Apache Kafka does not start with these settings.
        if allow_unverified == "false" && Flavor::from_env() == Flavor::Kafka {
            continue;
        }
        let (_broker, address) = start_with_audience(&provider, audience, allow_unverified);
        let claims = [json!({"aud": "others"}), json!({"aud": null}), json!({"iss": "https://others"})];
        let accepted = claims.map(|claims| {
            let response =
                send_token(&mut frame::connect(&address).unwrap(), &provider.token(&claims).unwrap());
            response.error_code == 0 && response.auth_bytes.is_empty()
        });
        assert_eq!(accepted, expected, "{audience:?} {allow_unverified}");
    }
}

#[test]
fn a_session_expires_with_its_token() {
    let provider = IdentityProvider::start().unwrap();
    let (_broker, address) = start_with(&provider);
    let mut stream = frame::connect(&address).unwrap();
    let response = send_token(&mut stream, &provider.token(&json!({})).unwrap());
    assert!((590_000..=600_000).contains(&response.session_lifetime_ms), "{response:?}");
    assert_eq!(count_brokers(&mut stream).unwrap(), 1);
    let other = provider.token(&json!({"sub": "bob"})).unwrap();
    // The broker rejects re-authentication within one second of the previous authentication.
    eventually("re-authentication", TIMEOUT, || {
        (handshake(&mut stream, 1, "OAUTHBEARER").unwrap() == 0).then_some(())
    });
    let changed =
        authenticate(&mut stream, format!("n,,\u{1}auth=Bearer {other}\u{1}\u{1}").as_bytes()).unwrap();
    let message = changed.error_message.unwrap_or_default();
    assert_eq!(message, "Cannot change principals during re-authentication from User.alice: User.bob");
    let mut short = frame::connect(&address).unwrap();
    let response = send_token(&mut short, &provider.token(&json!({"exp": now() + 3})).unwrap());
    assert!((1..=3000).contains(&response.session_lifetime_ms), "{response:?}");
    eventually("token expiry", TIMEOUT, || count_brokers(&mut short).is_err().then_some(()));
}

/// Apache Kafka differs: it rejects the first token with a new key, and reloads the keys for the next token.
#[test]
fn a_new_key_is_read_for_the_first_token_and_an_unknown_one_once() {
    if Flavor::from_env() == Flavor::Kafka {
        eprintln!("skipped: this test is only for Milena, and MILENA_TEST_BROKER=kafka is set");
        return;
    }
    let provider = IdentityProvider::start().unwrap();
    let (_broker, address) = start_with(&provider);
    let log_in =
        |token: &str| send_token(&mut frame::connect(&address).unwrap(), token).auth_bytes.is_empty();
    let former = provider.token(&json!({})).unwrap();
    assert!(log_in(&former));
    provider.change_key().unwrap();
    assert!(log_in(&provider.token(&json!({})).unwrap()), "the new key");
    assert!(log_in(&former), "the old key is still published");
    let reads = provider.key_reads();
    assert_eq!(reads, 2);
    let other_provider = IdentityProvider::start().unwrap();
    for _ in 0..5 {
        other_provider.change_key().unwrap();
        assert!(!log_in(&other_provider.token(&json!({})).unwrap()));
    }
    assert_eq!(provider.key_reads(), reads, "unknown keys trigger at most one reload per minute");
}

#[test]
fn unsigned_tokens_are_accepted_if_configured() {
    let handler = format!("{PACKAGE}.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler");
    // Apache Kafka requires a subject for the broker itself.
    let options = "unsecuredLoginStringClaim_sub=\"broker\" unsecuredValidatorRequiredScope=\"write\"";
    let jaas = format!("{PACKAGE}.OAuthBearerLoginModule required {options};");
    let (_broker, address) = start(&[
        ("listener.name.login.oauthbearer.sasl.server.callback.handler.class", &handler),
        ("listener.name.login.oauthbearer.sasl.jaas.config", &jaas),
    ]);
    let token = |claims: &Value| {
        use base64::Engine as _;
        let encode = |text: &str| base64::prelude::BASE64_URL_SAFE_NO_PAD.encode(text);
        format!("{}.{}.", encode(r#"{"alg":"none"}"#), encode(&claims.to_string()))
    };
    let claims = json!({"sub": "alice", "exp": now() + 60, "scope": ["write", "read"]});
    let mut stream = frame::connect(&address).unwrap();
    assert_eq!(&*send_token(&mut stream, &token(&claims)).auth_bytes, b"");
    assert_eq!(count_brokers(&mut stream).unwrap(), 1);
    let claims = json!({"sub": "alice", "exp": now() + 60, "scope": ["read"]});
    let rejected = send_token(&mut frame::connect(&address).unwrap(), &token(&claims));
    assert_eq!(&*rejected.auth_bytes, br#"{"status":"insufficient_scope", "scope":"[write]"}"#);
}
