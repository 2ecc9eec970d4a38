//! The commands of our own: one journey through all of them, with the results as JSON.

use std::io::Write as _;
use std::process::{Command, Stdio};

use milena_tests::{TestBroker, paths};
use serde_json::{Value, json};
use tempfile::TempDir;

/// A cluster, and a home with profiles.
struct Person {
    home: TempDir,
}

impl Person {
    fn call(&self, line: &str, input: &str) -> (i32, String) {
        let mut command = Command::new(paths::binary("milena"));
        command.args(line.split(' ')).env("XDG_CONFIG_HOME", self.home.path()).env_remove("MILENA_BROKERS");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).ok();
        let output = child.wait_with_output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    }

    fn done(&self, line: &str, input: &str) -> String {
        let (code, printed) = self.call(line, input);
        assert_eq!(code, 0, "{line}: {printed}");
        printed
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.done(&format!("{line} -o json"), "")).unwrap()
    }
}

#[test]
fn own_commands_do_what_they_say() {
    let broker = TestBroker::start().unwrap();
    let person = Person { home: TempDir::with_prefix("milena-home-").unwrap() };
    person.done(&format!("profile set test {}", broker.bootstrap()), "");
    assert_eq!(
        person.json("profile list"),
        json!([{"profile": "test", "brokers": broker.bootstrap(), "used": true}])
    );
    person.done("ready --wait 30", "");
    assert_eq!(person.json("cluster")[0]["serves"], true);
    assert_eq!(person.json("quorum")[0]["role"], "leader");

    person.done("topic create orders --partitions 1 --config retention.ms=1000000", "");
    assert_eq!(person.call("topic create orders", "").0, 1, "it is there");
    assert_eq!(person.json("topic list"), json!([{"topic": "orders", "partitions": 1, "replicas": 1}]));
    person.done("topic config orders retention.ms= cleanup.policy=compact", "");
    let config = person.json("topic config orders");
    let value = |key: &str| {
        config.as_array().unwrap().iter().find(|entry| entry["key"] == key).unwrap()["value"].clone()
    };
    assert_eq!([value("retention.ms"), value("cleanup.policy")], [json!("604800000"), json!("compact")]);

    person.done("produce orders --separator :", "a:1\nb:2\r\nc:ü\n");
    assert_eq!(
        person.done("consume orders --offset start --exit-at-end --format %o-%k-%v", ""),
        "0-a-1\n1-b-2\n2-c-ü\n"
    );
    assert_eq!(person.done("consume orders --offset -2 --exit-at-end --grep ^b", ""), "2\n");
    // What is read as JSON can be written again.
    let records = person.done("consume orders --offset start --exit-at-end -o json", "");
    person.done("produce orders --json", &records);
    assert_eq!(person.done("consume orders --offset 3 --max 3 --format %k", ""), "a\nb\nc\n");
    assert_eq!(person.call("produce orders --json", "no object").0, 1);

    let offset = |place: &str| {
        person.json(&format!("group reset readers --topic orders --to {place} --yes"))[0]["offset"].clone()
    };
    assert_eq!(
        ["start", "end", "-1", "2", "@-1h"].map(offset),
        [json!(0), json!(6), json!(5), json!(2), json!(0)]
    );
    person.done("group reset readers --topic orders --to 4 --dry-run", "");
    let described =
        json!([{"topic": "orders", "partition": 0, "committed": 0, "end": 6, "lag": 6, "member": null}]);
    assert_eq!(person.json("group describe readers"), described);
    assert_eq!(person.json("group list"), json!([{"group": "readers", "type": "classic", "state": "Empty"}]));
    assert_eq!(person.call("group delete readers", "").0, 1, "nobody can be asked");
    person.done("group delete readers --yes", "");

    assert_eq!(person.json("topic describe orders")[0]["end"], 6);
    assert!(person.done("topic describe orders", "").starts_with("TOPIC   PARTITION  LEADER"));
    assert!(person.done("topic list -o yaml", "").contains("topic: orders"));
    person.done("topic delete orders --yes", "");
    assert_eq!(person.json("topic list"), json!([]));
    assert!(person.done("completion bash", "").contains("complete"));
    for wrong in ["topic", "topic list --nonsense", "group reset g --to nowhere"] {
        assert_eq!(person.call(wrong, "").0, 2, "{wrong}");
    }
}
