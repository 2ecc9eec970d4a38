//! Starts a broker with records, groups and a transaction, and runs `journeys.mjs` against its console in Chromium.

use std::process::Command;

use milena_client::ProducerRecord;
use milena_protocol::records::Compression;
use milena_protocol::{PartitionIndex, Timestamp};
use milena_tests::ports::free_port;
use milena_tests::{Process, paths};

use crate::fixture::{Fixture, record};

/// Untrusted input that every page must display as plain text.
const MARKUP: &str =
    "=1+1\"><script>document.title='taken'</script><img src=x onerror=alert(1)>\u{1b}[2J\u{202e}";
/// 2026-05-04 09:00 UTC.
const MORNING_MS: i64 = 1_777_885_200_000;

async fn fill(fixture: &Fixture) {
    for (topic, partitions) in [("orders", 2), ("encoded", 1), ("hostile", 1), ("payments", 1)] {
        fixture.topic(topic, partitions, 1).await;
    }
    let order = |number: i32| {
        let item = ["tyres", "diesel", "brake pads", "wipers", "coolant"][number as usize % 5];
        let value =
            format!(r#"{{"order":{number},"item":"{item}","cents":{}}}"#, 990 + number * 7919 % 20_000);
        ProducerRecord {
            partition: Some(PartitionIndex(number % 2)),
            timestamp: Some(Timestamp(MORNING_MS + i64::from(number) * 1000)),
            headers: vec![("origin".to_owned(), Some(format!("shop-{number}").into()))],
            ..record("orders", &format!("truck-{number}"), value)
        }
    };
    fixture.write(Compression::None, (0..200).map(order)).await;
    // After the schema ids come the examples from the Avro specification and from the Protobuf encoding guide.
    let encoded: [&[u8]; 4] = [
        b"\0\0\0\0\x01\x36\x06foo",
        b"\0\0\0\0\x02\x02\x02\x1a\x03\x08\x96\x01",
        b"\0\0\0\0\x03\0\x12\x07testing",
        b"\xff\xfe",
    ];
    fixture.write(Compression::Gzip, encoded.map(|value| record("encoded", "k", value))).await;
    let headers = vec![(MARKUP.to_owned(), Some(MARKUP.into()))];
    fixture.write(Compression::None, [ProducerRecord { headers, ..record("hostile", MARKUP, MARKUP) }]).await;
    fixture.commit("billing", "orders", 30).await;
    fixture.commit(MARKUP, "hostile", 0).await;
    fixture.begin(MARKUP, "payments");
}

#[tokio::test(flavor = "multi_thread")]
async fn user_journeys_work_in_a_browser() {
    let registry_port = free_port().unwrap().to_string();
    let registry = format!("http://key:se%2Fcret@127.0.0.1:{registry_port}/api/");
    let fixture = Fixture::secured("SASL_PLAINTEXT", &[], &[("MILENA_CONSOLE_SCHEMA_REGISTRY", &registry)]);
    fill(&fixture).await;
    let mut member = Command::new("kcat");
    member.args([
        "-b",
        &fixture.cluster.bootstrap(),
        "-X",
        &format!("client.id={MARKUP}"),
        "-G",
        "dashboards",
        "encoded",
    ]);
    let _member = Process::start(member).unwrap();
    let root = fixture.console.logged_in("root:secret");
    root.wait_for_data("group?id=dashboards", |page| page["state"] == "Stable");
    root.wait_for_data("groups", |page| page["count"] == 3);

    run_script("journeys.mjs", &fixture, &[("REGISTRY_PORT", &registry_port), ("MARKUP", MARKUP)]);
}

/// Runs a file of browser tests against the console of `fixture`.
pub(crate) fn run_script(name: &str, fixture: &Fixture, variables: &[(&str, &str)]) {
    let mut script = Command::new("node");
    script.arg(paths::repository().join("tests/console").join(name));
    script.env("CONSOLE", &fixture.console.address).envs(variables.iter().copied());
    let output = script.env("MODULES", paths::cache().join("console/node_modules")).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));
    eprintln!("{printed}");
}
