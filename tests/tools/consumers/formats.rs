//! The options and output formats of `milena consume`, and the formatters for internal topics.

use std::collections::BTreeMap;

use milena_protocol::{Offset, PartitionIndex, ProducerEpoch, ProducerId};
use milena_tests::wait::eventually;
use milena_tests::{frame, request, transactional};
use serde_json::Value;

use super::{Fixture, TIMEOUT, TOPIC};
use crate::calls;
use crate::sides::{Kafka, Ours, Side as _};

const READ_ALL: &str = "consume events --offset start --exit-at-end";

/// Writes the value `10` in a transaction, and aborts the transaction.
fn abort_record(fixture: &Fixture) {
    abort_record_after(fixture, || {});
}

/// Like [`abort_record`], and calls `while_open` before the abort.
fn abort_record_after(fixture: &Fixture, while_open: impl FnOnce()) {
    let mut stream = frame::connect(&fixture.broker.bootstrap()).unwrap();
    let find = request::find_coordinator(1, "id");
    let producer = eventually("a producer id", TIMEOUT, || {
        frame::exchange(&mut stream, 3, &find).unwrap();
        let response = frame::exchange(&mut stream, 4, &transactional::init("id", 60_000)).unwrap();
        (response.error_code == 0)
            .then_some((ProducerId(response.producer_id), ProducerEpoch(response.producer_epoch)))
    });
    frame::exchange(&mut stream, 12, &transactional::produce("id", TOPIC, producer, 0)).unwrap();
    while_open();
    assert_eq!(
        frame::exchange(&mut stream, 5, &transactional::end("id", producer, false)).unwrap().error_code,
        0
    );
}

#[test]
fn consume_prints_yaml_and_escapes() {
    let fixture = Fixture::new(&["one", "true", "007", "two\nlines\n\n", " - a: b", ""]);
    let json: Vec<Value> =
        fixture.run(&format!("{READ_ALL} -o json")).lines().map(|line| line.parse().unwrap()).collect();
    let yaml = fixture.run(&format!("{READ_ALL} -o yaml"));
    assert_eq!(serde_saphyr::from_str::<Vec<Value>>(&yaml).unwrap(), json, "{yaml}");
    let table = [
        (r"%v\n", "one\n"),
        (r"%o\t%v\r\n", "0\tone\r\n"),
        (r"\x25v\\n", "%v\\n\n"),
        (r"ü\q\xZ%z%", "ü\\q\\xZ%z%\n"),
    ];
    for (format, expected) in table {
        assert_eq!(fixture.run(&format!("{READ_ALL} -n 1 --format '{format}'")), expected);
    }
}

#[test]
fn consume_selects_records_by_group_isolation_and_offset() {
    let fixture = Fixture::new(&["one", "two"]);
    assert_eq!(fixture.run(&format!("{READ_ALL} --group readers -n 1")), "one\n");
    assert_eq!(fixture.run(&format!("{READ_ALL} --group readers")), "two\n");
    assert_eq!(fixture.committed("readers"), 2);
    abort_record(&fixture);
    fixture.produce(0, &["three"]);
    eventually("the abort marker", TIMEOUT, || fixture.run(READ_ALL).contains("three").then_some(()));
    assert_eq!(fixture.run(READ_ALL), "one\ntwo\nthree\n");
    assert_eq!(fixture.run(&format!("{READ_ALL} --read-uncommitted")), "one\ntwo\n10\nthree\n");
    assert_eq!(fixture.run("consume events --offset start --read-committed -n 3"), "one\ntwo\nthree\n");
    let before = BTreeMap::from([((TOPIC.to_owned(), PartitionIndex(0)), Offset(1))]);
    fixture.runtime.block_on(fixture.admin.delete_records(&before)).unwrap();
    assert_eq!(fixture.run("consume events --offset -100 --exit-at-end --read-committed"), "two\nthree\n");
    for (options, code) in [("-g readers --offset 1", 2), ("-g readers --grep a", 2), ("--partition 7", 1)] {
        let output = fixture.command(&format!("consume events --exit-at-end {options}")).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{options}");
    }
}

#[test]
fn copy_has_no_record_of_an_open_or_aborted_transaction() {
    let fixture = Fixture::new(&["one"]);
    abort_record_after(&fixture, || {
        fixture.produce(0, &["two"]);
        let output = fixture.command(READ_ALL).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "one\n");
        assert!(String::from_utf8_lossy(&output.stderr).contains("events-0 from offset 1 on"), "{output:?}");
        assert_eq!(output.status.code(), Some(1));
    });
    eventually("the abort marker", TIMEOUT, || fixture.run(READ_ALL).contains("two").then_some(()));
    fixture.run("topic create copy --partitions 1");
    fixture.run(&format!("{READ_ALL} -o json | \"$0\" produce copy --json"));
    assert_eq!(fixture.run("consume copy --offset start --exit-at-end"), "one\ntwo\n");
}

#[test]
fn internal_topics_are_formatted_as_in_kafka() {
    let fixture = Fixture::new(&["one"]);
    let (mut kafka, mut milena) =
        (Kafka::start(&fixture.broker), Ours::new(&fixture.broker, &fixture.broker.data()));
    abort_record(&fixture);
    fixture.run(&format!("{READ_ALL} --group readers"));
    fixture.run("group delete readers --yes");
    fixture.set_offset("share", 0, 0);
    fixture.run("kafka-console-share-consumer {b} --topic events --group share --max-messages 1");
    for (topic, class) in [
        ("__consumer_offsets", "Offsets"),
        ("__consumer_offsets", "GroupMetadata"),
        ("__consumer_offsets", "ShareGroup"),
        ("__transaction_state", "TransactionLog"),
        ("__share_group_state", "group.share.ShareGroupState"),
    ] {
        let partitions = fixture.run(&format!("consume {topic} --offset start --exit-at-end --format %p"));
        let (partition, count) = (partitions.lines().next().unwrap(), partitions.lines().count());
        let call = calls::parse_line(&format!(
            "kafka-console-consumer --bootstrap-server {{b}} --topic {topic} --partition {partition} --from-beginning \
             --max-messages {count} --timeout-ms 30000 --command-property enable.auto.commit=false \
             --formatter org.apache.kafka.tools.consumer.{class}MessageFormatter"
        ));
        let expected = kafka.run(&call).to_string();
        assert!(expected.contains(r#""value":{"version":"#), "{class}: {expected}");
        // Kafka prints no line breaks between the objects.
        assert_eq!(milena.run(&call).to_string().replace("}\n{", "}{"), expected, "{class}");
    }
}
