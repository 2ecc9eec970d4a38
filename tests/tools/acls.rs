//! Tests `kafka-acls` and the SCRAM credentials of `kafka-configs` on a broker with authorization. The output must have the same
//! lines as that of Apache Kafka's tools, in any order.

use std::process::Command;

use milena_tests::{Flavor, TestBroker, java, paths};

const CALLS: &[&str] = &[
    "--add --allow-principal User:alice --operation Read --topic orders",
    "--add --allow-principal User:alice --operation Read --topic orders",
    "--add --deny-principal User:bob --deny-host 10.0.0.1 --topic or --resource-pattern-type prefixed",
    "--add --allow-principal User:carol --consumer --topic orders --group readers",
    "--add --allow-principal User:dave --producer --idempotent --topic orders --transactional-id t",
    "--add --allow-principal User:erin --operation DescribeConfigs --cluster",
    "--add --topic orders",
    "--add --allow-principal erin --topic orders",
    "--list",
    "--list --topic orders",
    "--list --topic orders --resource-pattern-type match",
    "--list --principal User:alice",
    "--remove --force --allow-principal User:alice --operation Read --topic orders",
    "--list --topic orders",
    "--remove --force --topic orders --resource-pattern-type any",
    "--list",
];

fn start() -> TestBroker {
    let class = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let settings = [("authorizer.class.name", class), ("super.users", "User:ANONYMOUS")];
    TestBroker::start_with(Flavor::Milena, &settings).unwrap()
}

fn milena(tool: &str, bootstrap: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new(paths::binary("milena"));
    command.args([tool, "--bootstrap-server", bootstrap]).args(arguments);
    java::run(command, "")
}

/// Returns the trimmed, non-empty lines in sorted order.
fn sorted(printed: &str) -> Vec<String> {
    let lines = printed.lines().map(str::trim).filter(|line| !line.is_empty());
    let mut lines: Vec<_> = lines.map(ToOwned::to_owned).collect();
    lines.sort();
    lines
}

#[test]
fn acls_are_shown_and_changed_as_by_kafka() {
    let (theirs, ours) = (start(), start());
    for call in CALLS {
        let arguments: Vec<&str> = call.split(' ').collect();
        let bootstrap = theirs.bootstrap();
        let expected = java::tool(
            "org.apache.kafka.tools.AclCommand",
            &[&["--bootstrap-server", &bootstrap], &arguments[..]].concat(),
        );
        match (milena("kafka-acls", &ours.bootstrap(), &arguments), expected) {
            (Ok(found), Ok(expected)) => assert_eq!(sorted(&found), sorted(&expected), "{call}"),
            (Err(_), Err(_)) => {}
            (found, expected) => panic!("{call}: {found:?}, Apache Kafka: {expected:?}"),
        }
    }
}

#[test]
fn passwords_of_users_are_set_and_shown() {
    let broker = start();
    let user = ["--entity-type", "users", "--entity-name", "alice"];
    let configs =
        |further: &[&str]| milena("kafka-configs", &broker.bootstrap(), &[&user[..], further].concat());
    for password in ["SCRAM-SHA-256=[iterations=8192,password=a b]", "SCRAM-SHA-512=[password=c]"] {
        let done = configs(&["--alter", "--add-config", password]).unwrap();
        assert_eq!(done, "Completed updating config for user alice.\n");
    }
    let output = configs(&["--describe"]).unwrap();
    let expected = "SCRAM credential configs for user-principal 'alice' are SCRAM-SHA-256=iterations=8192, \
                    SCRAM-SHA-512=iterations=4096\n";
    assert_eq!(output, expected);
    configs(&["--alter", "--delete-config", "SCRAM-SHA-256,SCRAM-SHA-512"]).unwrap_err();
    configs(&["--alter", "--delete-config", "SCRAM-SHA-256"]).unwrap();
    assert_eq!(configs(&["--describe"]).unwrap(), expected.replace("SCRAM-SHA-256=iterations=8192, ", ""));
}
