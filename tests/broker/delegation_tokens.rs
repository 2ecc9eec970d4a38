//! Tests creating, describing, renewing and expiring delegation tokens, and authenticating with them.

use milena_client::security::jaas::Module;
use milena_client::security::{Login, Mechanism};
use milena_client::{ClientError, Connection, Options, Security};
use milena_protocol::messages::create_delegation_token::CreatableRenewers;
use milena_protocol::messages::describe_delegation_token::{
    DescribeDelegationTokenOwner, DescribedDelegationToken,
};
use milena_protocol::messages::*;
use milena_protocol::{Bytes, ErrorCode};
use milena_tests::{Flavor, TestBroker, eventually, listener, request};

use crate::TIMEOUT;

const SCRAM: [&str; 2] = ["SCRAM-SHA-256", "SCRAM-SHA-512"];
/// Apache Kafka requires a JAAS entry for each mechanism.
const MODULE: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required;";
const USER: i8 = 7;
const CREATE_TOKENS: i8 = 13;

struct Fixture {
    broker: TestBroker,
    address: String,
}

impl Fixture {
    fn start(flavor: Flavor) -> Self {
        let class = "org.apache.kafka.common.security.plain.PlainLoginModule";
        let users = ["alice", "bob", "carol"].map(|user| format!("user_{user}=\"{user}\""));
        let settings = [
            ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512"),
            ("listener.name.login.plain.sasl.jaas.config", &format!("{class} required {};", users.join(" "))),
            ("listener.name.login.scram-sha-256.sasl.jaas.config", MODULE),
            ("listener.name.login.scram-sha-512.sasl.jaas.config", MODULE),
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("super.users", "User:ANONYMOUS"),
            ("delegation.token.secret.key", "open sesame"),
        ];
        let (broker, address) =
            listener::start_broker(flavor, ("LOGIN", "SASL_PLAINTEXT"), &settings).unwrap();
        Self { broker, address }
    }

    async fn connect(&self, login: Login) -> Result<Connection, ClientError> {
        let security = Security { login: Some(login), ..Security::default() };
        Connection::dial(&self.address, Options { security, ..Options::default() }).await
    }

    async fn connect_as(&self, user: &str) -> Connection {
        self.connect(Login::new(Mechanism::Plain, user.to_owned(), user.to_owned())).await.unwrap()
    }

    async fn connect_with_token(
        &self,
        mechanism: &str,
        id: &str,
        secret: &Bytes,
    ) -> Result<Connection, ClientError> {
        use base64::Engine as _;
        let password = base64::prelude::BASE64_STANDARD.encode(secret);
        let options = [("username", id), ("password", &password), ("tokenauth", "true")];
        let options = options.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
        let module = Module { class: String::new(), options: options.collect() };
        let mechanism = Mechanism::from_name(mechanism).unwrap();
        self.connect(Login::of_module(mechanism, &module).unwrap()).await
    }

    fn connect_with_new_token(&self, mechanism: &str, token: &CreateDelegationTokenResponse) -> Connection {
        let connect = async || self.connect_with_token(mechanism, &token.token_id, &token.hmac).await;
        wait_for("authentication with a token", connect, Result::is_ok).unwrap()
    }

    async fn admin(&self) -> Connection {
        Connection::dial(&self.broker.bootstrap(), Options::default()).await.unwrap()
    }
}

/// Repeats the request until the response meets the condition. Apache Kafka responds to a change before it updates its caches.
fn wait_for<T>(what: &str, request: impl AsyncFn() -> T, condition: impl Fn(&T) -> bool) -> T {
    let runtime = tokio::runtime::Handle::current();
    let request = || Some(runtime.block_on(request())).filter(&condition);
    tokio::task::block_in_place(|| eventually(what, TIMEOUT, request))
}

async fn create(connection: &Connection, owner: Option<&str>) -> CreateDelegationTokenResponse {
    let request = CreateDelegationTokenRequest {
        owner_principal_type: owner.map(|_| "User".into()),
        owner_principal_name: owner.map(Into::into),
        renewers: vec![CreatableRenewers { principal_type: "User".into(), principal_name: "bob".into() }],
        max_lifetime_ms: -1,
    };
    connection.send(&request).await.unwrap()
}

async fn renew(connection: &Connection, secret: &Bytes) -> (ErrorCode, i64) {
    let request = RenewDelegationTokenRequest { hmac: secret.clone(), renew_period_ms: 60_000 };
    let response = connection.send(&request).await.unwrap();
    (response.error_code.into(), response.expiry_timestamp_ms)
}

async fn expire(connection: &Connection, secret: &Bytes, period_ms: i64) -> ErrorCode {
    let request = ExpireDelegationTokenRequest { hmac: secret.clone(), expiry_time_period_ms: period_ms };
    connection.send(&request).await.unwrap().error_code.into()
}

async fn describe(connection: &Connection, owners: Option<&[&str]>) -> Vec<DescribedDelegationToken> {
    let owner = |name: &&str| DescribeDelegationTokenOwner {
        principal_type: "User".into(),
        principal_name: (*name).into(),
    };
    let owners = owners.map(|owners| owners.iter().map(owner).collect());
    let response = connection.send(&DescribeDelegationTokenRequest { owners }).await.unwrap();
    assert_eq!(response.error_code, 0);
    response.tokens
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_authenticates_its_owner_until_it_expires() {
    let fixture = Fixture::start(Flavor::from_env());
    let (alice, bob, carol) = (
        fixture.connect_as("alice").await,
        fixture.connect_as("bob").await,
        fixture.connect_as("carol").await,
    );
    let token = create(&alice, None).await;
    assert_eq!((token.error_code, &*token.principal_name), (0, "alice"));
    assert_eq!(token.max_timestamp_ms - token.issue_timestamp_ms, 7 * 24 * 60 * 60 * 1000);
    let (id, secret) = (&*token.token_id, &token.hmac);
    for mechanism in SCRAM {
        let by_token = fixture.connect_with_new_token(mechanism, &token);
        let rejected = create(&by_token, None).await;
        assert_eq!(rejected.error_code, ErrorCode::DelegationTokenRequestNotAllowed.code(), "{mechanism}");
        assert_eq!(&*rejected.principal_name, "alice");
        let wrong = fixture.connect_with_token(mechanism, id, &Bytes::from_static(b"wrong")).await;
        assert!(wrong.unwrap_err().to_string().contains("SASL_AUTHENTICATION_FAILED"));
    }
    let listings =
        [describe(&alice, None).await, describe(&bob, None).await, describe(&bob, Some(&["alice"])).await];
    for tokens in listings {
        assert_eq!(tokens.iter().map(|token| &token.hmac).collect::<Vec<_>>(), [secret]);
    }
    assert!(describe(&carol, None).await.is_empty() && describe(&alice, Some(&["carol"])).await.is_empty());
    assert!(describe(&alice, Some(&[])).await.is_empty());
    assert_eq!(renew(&carol, secret).await.0, ErrorCode::DelegationTokenOwnerMismatch);
    let (code, expires_at) = renew(&bob, secret).await;
    assert!(code == ErrorCode::None && expires_at < token.expiry_timestamp_ms);
    assert_eq!(renew(&bob, &Bytes::from_static(b"wrong")).await.0, ErrorCode::DelegationTokenNotFound);
    assert_eq!(expire(&carol, secret, -1).await, ErrorCode::DelegationTokenOwnerMismatch);
    assert_eq!(expire(&alice, secret, -1).await, ErrorCode::None);
    let gone = |code: &ErrorCode| *code == ErrorCode::DelegationTokenNotFound;
    wait_for("token expiry", async || expire(&alice, secret, -1).await, gone);
    wait_for(
        "authentication to fail",
        async || fixture.connect_with_token(SCRAM[0], id, secret).await,
        Result::is_err,
    )
    .unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn expiring_a_token_closes_only_its_connections() {
    let fixture = Fixture::start(Flavor::Milena);
    let alice = fixture.connect_as("alice").await;
    let other = fixture.connect_with_new_token(SCRAM[0], &create(&alice, None).await);
    let request = request::metadata("orders", false);
    // A negative period deletes the token, and another one changes its expiry time.
    for period_ms in [-1, 0] {
        let token = create(&alice, None).await;
        let connection = fixture.connect_with_new_token(SCRAM[0], &token);
        connection.send(&request).await.unwrap();
        assert_eq!(expire(&alice, &token.hmac, period_ms).await, ErrorCode::None);
        wait_for("a closed connection", async || connection.send(&request).await, Result::is_err)
            .unwrap_err();
        other.send(&request).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_need_authentication_and_tokens_for_others_need_an_acl() {
    let fixture = Fixture::start(Flavor::from_env());
    let (admin, bob) = (fixture.admin().await, fixture.connect_as("bob").await);
    let not_allowed = ErrorCode::DelegationTokenRequestNotAllowed;
    assert_eq!(ErrorCode::from(create(&admin, None).await.error_code), not_allowed, "in plain text");
    assert_eq!(renew(&admin, &Bytes::new()).await, (not_allowed, -1));
    assert_eq!(expire(&admin, &Bytes::new(), -1).await, not_allowed);
    let rejected = create(&bob, Some("alice")).await;
    assert_eq!(rejected.error_code, ErrorCode::DelegationTokenAuthorizationFailed.code());
    assert_eq!((&*rejected.principal_name, &*rejected.token_requester_principal_name), ("alice", "bob"));
    let acl = request::allow("User:bob", CREATE_TOKENS, (USER, "User:alice"));
    admin.send(&CreateAclsRequest { creations: vec![acl] }).await.unwrap();
    let token = wait_for(
        "a token for alice",
        async || create(&bob, Some("alice")).await,
        |token| token.error_code == 0,
    );
    fixture.connect_with_new_token(SCRAM[1], &token);
    for version in 1..=3 {
        let request = CreateDelegationTokenRequest { max_lifetime_ms: 5000, ..Default::default() };
        let token = bob.send_at(version, &request).await.unwrap();
        assert_eq!((token.error_code, &*token.principal_name), (0, "bob"), "version {version}");
        let describe =
            async || bob.send_at(version, &DescribeDelegationTokenRequest { owners: None }).await.unwrap();
        wait_for("the token", describe, |it| it.tokens.iter().any(|entry| entry.token_id == token.token_id));
        let request = RenewDelegationTokenRequest { hmac: token.hmac.clone(), renew_period_ms: -1 };
        let renewed = bob.send_at(version.min(2), &request).await.unwrap();
        assert_eq!((renewed.error_code, renewed.expiry_timestamp_ms), (0, token.max_timestamp_ms));
    }
    let request = CreateDelegationTokenRequest {
        renewers: vec![CreatableRenewers { principal_type: "Group".into(), principal_name: "x".into() }],
        ..Default::default()
    };
    let rejected = bob.send(&request).await.unwrap();
    assert_eq!(rejected.error_code, ErrorCode::InvalidPrincipalType.code());
}

/// Tokens and their secrets stay valid when a cluster migrates in either direction.
#[tokio::test(flavor = "multi_thread")]
async fn tokens_work_after_migration_from_and_to_apache_kafka() {
    for [from, to] in [[Flavor::Kafka, Flavor::Milena], [Flavor::Milena, Flavor::Kafka]] {
        let mut fixture = Fixture::start(from);
        let token = create(&fixture.connect_as("alice").await, None).await;
        assert_eq!(token.error_code, 0, "{from:?}");
        fixture.broker.stop();
        fixture.broker.restart_as(to).unwrap();
        let connection = fixture.connect_with_token(SCRAM[0], &token.token_id, &token.hmac).await;
        assert!(connection.is_ok(), "{from:?}: {connection:?}");
        assert_eq!(describe(&fixture.connect_as("alice").await, None).await[0].hmac, token.hmac);
    }
}
