//! Tests `milena mirror`: its errors, its output, the cancellation of a promotion, and the stores of its source.

use milena_tests::ca::{Format, PASSWORD, TestCa};
use milena_tests::wait::eventually;
use milena_tests::{Flavor, Process, TestBroker};
use serde_json::{Value, json};

use super::{Shell, TIMEOUT, free_address};

/// Writes two records to the topics `a` and `b` of `source`, and starts the broker that the shell uses by default.
fn start_target(shell: &Shell, source: &TestBroker) -> TestBroker {
    for topic in ["a", "b"] {
        shell.check(&format!("topic create {topic} --partitions 1 -b {}", source.bootstrap()), 0, "");
        shell.check(&format!("produce {topic} -b {} << 1\n2", source.bootstrap()), 0, "");
    }
    let settings = [("mirror.config.dir", shell.0.path().to_str().unwrap())];
    let target = TestBroker::start_with(Flavor::Milena, &settings).unwrap();
    shell.check(&format!("profile set target {}", target.bootstrap()), 0, "");
    target
}

fn rows(shell: &Shell) -> Value {
    serde_json::from_str(&shell.check("mirror describe m -o json", 0, "")).unwrap()
}

#[test]
fn wrong_arguments_are_explained_and_leave_no_mirror() {
    let (shell, source) = (Shell::new(), TestBroker::start().unwrap());
    let _target = start_target(&shell, &source);
    let create = format!("mirror create m --source {}", source.bootstrap());
    shell.check(&format!("mirror create m --source {}", free_address()), 1, "cannot connect");
    shell.check(&format!("{create} --topics ("), 1, "not a valid regular expression");
    shell.check(&format!("{create} --topics c"), 1, "matches no topic");
    shell.check(&format!("{create} --rate 0"), 2, "--rate");
    shell.check(&format!("{create} --topics a"), 0, "Created mirror m. Topics: 1.");
    shell.check(&create, 1, "--replace");
    for command in ["describe", "promote", "failover", "delete"] {
        shell.check(
            &format!("mirror {command} n"),
            1,
            "Mirror n does not exist. Mirrors of this cluster: m.",
        );
    }
    shell.check("mirror failover m --topics b", 1, "No topic of mirror m matches b");
    shell.check(&format!("{create} --replace --rate 1000000"), 0, "Changed mirror m. Topics: 2.");
}

#[test]
fn unfinished_promotion_is_cancelled_and_failover_needs_no_source() {
    let (shell, source) = (Shell::new(), TestBroker::start().unwrap());
    let _target = start_target(&shell, &source);
    shell.check(&format!("mirror create m --source {}", source.bootstrap()), 0, "");
    let row = json!({"topic": "b", "partition": 0, "state": "following", "sourceEnd": 2, "end": 2, "lag": 0, "error": null});
    eventually("a complete copy", TIMEOUT, || (rows(&shell)[1] == row).then_some(()));
    shell.check("mirror promote m --topics a", 0, "Writable topics: 1.");
    shell.check("mirror delete m", 1, "");

    drop(source);
    shell.check("mirror promote m --timeout 1", 1, "the promotion timed out");
    let mut promote = Process::start(shell.command("mirror promote m --timeout 600")).unwrap();
    eventually("a promotion", TIMEOUT, || (rows(&shell)[1]["state"] == "promoting").then_some(()));
    promote.signal("INT");
    assert_eq!(eventually("the exit", TIMEOUT, || promote.ended()).code(), Some(130));
    assert_eq!(rows(&shell)[1]["state"], "following");

    for command in ["failover", "failover", "promote"] {
        shell.check(&format!("mirror {command} m"), 0, "Writable topics: 2.");
    }
    shell.check("produce b << 3", 0, "");
    shell.check("mirror delete m", 0, "Deleted mirror m.");
}

#[test]
fn brokers_read_the_stores_of_the_source_config() {
    let (shell, ca, ssl) = (Shell::new(), TestCa::new("ca").unwrap(), free_address());
    let (dir, issued) = (shell.0.path(), ca.issue("node", &["127.0.0.1"]).unwrap());
    let stores = |format: Format| {
        [issued.key_store(dir, &format!("keys.{format:?}"), format), ca.trust_store(dir, format)]
            .map(|path| path.unwrap().display().to_string())
    };
    let ([keys, trust], advertised) = (stores(Format::Pem), format!("PLAINTEXT://{{client}},SSL://{ssl}"));
    let listeners = format!("{advertised},CONTROLLER://{{controller}}");
    let settings = [
        ("listeners", &*listeners),
        ("advertised.listeners", &*advertised),
        ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT"),
        ("ssl.client.auth", "required"),
        ("ssl.keystore.type", "PEM"),
        ("ssl.keystore.location", &*keys),
        ("ssl.truststore.type", "PEM"),
        ("ssl.truststore.location", &*trust),
    ];
    let source = TestBroker::start_with(Flavor::Milena, &settings).unwrap();
    let _target = start_target(&shell, &source);
    let create = format!("mirror create m --replace --source {ssl} --source-config source.properties");
    for [keys, trust] in [Format::Jks, Format::Pkcs12].map(stores) {
        for (password, code, note) in [("wrong", 1, "password"), (PASSWORD, 0, "Topics: 2.")] {
            let text = format!(
                "bootstrap.servers={ssl}\nsecurity.protocol=SSL\nacks=all\n\
                 ssl.keystore.location={keys}\nssl.keystore.password={password}\n\
                 ssl.truststore.location={trust}\nssl.truststore.password={password}"
            );
            shell.write("source.properties", &text);
            shell.check(&create, code, note);
        }
    }
}
