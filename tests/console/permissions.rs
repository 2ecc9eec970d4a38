//! Tests that every request has exactly its user's permissions: with a password, with an access token, over TLS, and without
//! authentication.

use milena_protocol::records::Compression;
use milena_tests::ca::{Format, TestCa};
use milena_tests::identity::IdentityProvider;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::fixture::{Fixture, WRITES, column, record};

/// Returns every change request, with fields that succeed for a super user.
fn changes() -> Vec<(&'static str, Value)> {
    let acl = json!({"principal": "User:bob", "operation": "all", "name": "*"});
    vec![
        ("create-topic", json!({"name": "new"})),
        ("grow-topic", json!({"name": "orders", "partitions": 2})),
        ("configuration", json!({"topic": "orders", "key": "retention.ms"})),
        ("configuration", json!({"key": "log.retention.ms", "value": 86_400_000, "all": true})),
        ("produce", json!({"topic": "orders", "partition": 0, "value": "x"})),
        ("replay", json!({"topic": "orders", "partition": 0, "offset": 0})),
        ("import", json!({"topic": "orders", "file": "{}"})),
        ("reset", json!({"id": "shop", "offsets": "orders:0:1"})),
        ("delete-group", json!({"id": "shop", "confirm": "shop"})),
        ("empty-topic", json!({"name": "orders", "confirm": "orders"})),
        ("delete-topic", json!({"name": "orders", "confirm": "orders"})),
        ("users", json!({"name": "bob", "password": "x"})),
        ("delete-user", json!({"name": "bob"})),
        ("rules", acl.clone()),
        ("delete-rule", acl),
        ("quotas", json!({"user": "<default>", "limit": 1_000_000})),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn user_sees_and_changes_only_what_the_acls_allow() {
    let fixture = Fixture::secured("SASL_PLAINTEXT", &[], &[]);
    for topic in ["orders", "secrets"] {
        fixture.topic(topic, 1, 1).await;
        // The record is so large that pages read it from the local file, so no broker authorizes a fetch.
        fixture.write(Compression::None, [record(topic, "k", "x".repeat(1 << 20))]).await;
        fixture.commit("shop", topic, 0).await;
        fixture.commit("secret-service", topic, 0).await;
    }
    fixture.begin("secret-payer", "secrets");
    let (root, alice) = (fixture.console.logged_in("root:secret"), fixture.console.logged_in("alice:secret"));
    for (operation, resource, name) in [("read", "topic", "orders"), ("describe", "group", "shop")] {
        root.change(
            "rules",
            &json!({"principal": "User:alice", "operation": operation, "resource": resource, "name": name}),
        );
    }
    root.wait_for_data("groups", |page| page["count"] == 2);

    for page in ["topics", "groups", "group?id=shop", "reset?id=shop", "topic?name=orders", "transactions"] {
        assert!(root.data(page).to_string().contains("secret"), "{page}");
        assert!(!alice.data(page).to_string().contains("secret"), "{page}");
        assert_eq!(fixture.console.get(page).status, 401, "{page}");
    }
    assert_eq!(column(&alice.data("groups")["groups"], "/lag"), [1]);
    assert_eq!((&alice.data("")["topics"], &alice.data("")["charts"]), (&json!(1), &json!([])));
    for page in ["records", "record", "download", "export"] {
        let status = |topic| alice.get(&format!("{page}?topic={topic}&partition=0&offset=0")).status;
        assert_eq!(["orders", "secrets", "missing"].map(status), [200, 403, 403], "{page}");
    }
    let others = ["topic?name=secrets", "group?id=secret-service", "configuration?topic=orders"];
    for page in others.into_iter().chain(["configuration", "graphs", "moves", "users", "rules", "quotas"]) {
        assert_eq!((alice.get(page).status, root.get(page).status), (403, 200), "{page}");
    }
    for (change, fields) in changes() {
        assert_eq!(
            (fixture.console.post(change, &fields).status, alice.post(change, &fields).status),
            (401, 403),
            "{change}"
        );
        root.change(change, &fields);
    }
}

#[test]
fn a_session_ends_with_its_logout_or_its_password() {
    let fixture = Fixture::secured("SASL_PLAINTEXT", &[], &[]);
    assert_eq!(fixture.console.request("POST /login", "user=alice&password=wrong").status, 401);
    let [leaving, staying] = [(); 2].map(|()| {
        let head = fixture.console.request("POST /login", "user=alice&password=secret").head;
        fixture.console.with(&format!(
            "Cookie: {}",
            head.split("set-cookie: ").nth(1).unwrap().split(';').next().unwrap()
        ))
    });
    leaving.request("POST /logout", "");
    assert_eq!((leaving.get("topics").status, staying.get("topics").status), (401, 200));
    fixture
        .console
        .logged_in("root:secret")
        .change("users", &json!({"name": "alice", "password": "another"}));
    assert_eq!(staying.get("topics").status, 401);
}

#[test]
fn a_session_ends_when_its_plain_user_is_deleted() {
    let key = "listener.name.login.plain.sasl.jaas.config";
    let jaas = |user: &str| {
        format!("org.apache.kafka.common.security.plain.PlainLoginModule required user_{user}=\"secret\";")
    };
    let entry = jaas("carol");
    let fixture =
        Fixture::secured("SASL_PLAINTEXT", &[("sasl.enabled.mechanisms", "PLAIN"), (key, &*entry)], &[]);
    let carol = fixture.console.logged_in("carol:secret");
    assert_eq!(carol.get("topics").status, 200);
    let change = milena_tests::request::set_config(4, "1", key, &jaas("dave"));
    assert_eq!(fixture.cluster.node(1).send(1, &change).unwrap().responses[0].error_code, 0);
    milena_tests::eventually("the end of the session", std::time::Duration::from_secs(10), || {
        (carol.get("topics").status == 401).then_some(())
    });
}

#[test]
fn passwords_and_tokens_work_over_tls_but_client_certificates_do_not() {
    let (dir, provider) = (TempDir::new().unwrap(), IdentityProvider::start().unwrap());
    let issued = TestCa::new("test").unwrap().issue("root", &["localhost"]).unwrap();
    let store = issued.key_store(dir.path(), "broker", Format::Pem).unwrap();
    let keys = [("ssl.keystore.location", store.to_str().unwrap()), ("ssl.keystore.type", "PEM")];
    let url = provider.keys_url();
    let tokens = [
        ("sasl.enabled.mechanisms", "SCRAM-SHA-512,OAUTHBEARER"),
        ("sasl.oauthbearer.jwks.endpoint.url", &*url),
        ("sasl.oauthbearer.expected.issuer", milena_tests::identity::ISSUER),
        ("sasl.oauthbearer.expected.audience", milena_tests::identity::AUDIENCE),
    ];
    let fixture = Fixture::secured("SASL_SSL", &[&keys[..], &tokens].concat(), &[]);
    assert_eq!(fixture.console.logged_in("root:secret").get("configuration").status, 200);
    let status = |claims: Value| {
        fixture
            .console
            .with(&format!("Authorization: Bearer {}", provider.token(&claims).unwrap()))
            .get("configuration")
            .status
    };
    assert_eq!(
        [json!({"sub": "root"}), json!({"sub": "alice"}), json!({"sub": "root", "exp": 1})].map(status),
        [200, 403, 401]
    );

    let trust = TestCa::new("clients").unwrap().trust_store(dir.path(), Format::Pem).unwrap();
    let certificates = [
        ("listener.name.login.ssl.client.auth", "required"),
        ("ssl.truststore.location", trust.to_str().unwrap()),
    ];
    for protocol in ["SSL", "SASL_SSL"] {
        let fixture = Fixture::secured(protocol, &[&keys[..], &certificates].concat(), &[]);
        assert!(
            fixture
                .cluster
                .node(1)
                .lines()
                .iter()
                .any(|line| line.contains("cannot start the console: this broker requires certificates"))
        );
        assert!(std::net::TcpStream::connect(&fixture.console.address).is_err());
    }
}

#[test]
fn console_without_authentication_is_read_only_by_default() {
    let fixture = Fixture::open(1, &[]);
    for (change, fields) in changes() {
        let response = fixture.console.post(change, &fields);
        assert!(
            response.status == 403 && response.body.contains("MILENA_CONSOLE_WRITES"),
            "{change}: {response:?}"
        );
    }
}

#[test]
fn each_guard_alone_stops_a_cross_site_request() {
    let fixture = Fixture::open(1, &[WRITES, ("MILENA_CONSOLE_HOSTS", "kafka.example")]);
    let console = &fixture.console;
    assert_eq!(
        ["other", "kafka"]
            .map(|name| console.with(&format!("Host: {name}.example")).request("GET /topics", "").status),
        [403, 200]
    );
    for header in [
        "Sec-Fetch-Site: cross-site",
        "Sec-Fetch-Site: same-site",
        "Origin: http://other.example",
        "Origin: null",
    ] {
        assert_eq!(
            console.with(header).post("create-topic", &json!({"name": "new"})).status,
            403,
            "{header}"
        );
    }
    for kind in ["application/x-www-form-urlencoded", "text/plain; application/json"] {
        assert_eq!(
            console
                .with(&format!("Content-Type: {kind}"))
                .request("POST /create-topic", "name=new&token=")
                .status,
            403
        );
    }
    assert_eq!(console.data("create-topic?name=new")["partitions"], "1");
    assert_eq!(console.data("topics")["count"], 0);
}
