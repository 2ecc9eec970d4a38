//! Tests that searches, exports and imports neither lose nor duplicate records, and that bad requests change nothing.

use milena_client::ProducerRecord;
use milena_protocol::Timestamp;
use milena_protocol::records::Compression;
use milena_tests::transactional;
use serde_json::{Value, json};

use crate::fixture::{ConsoleClient, Fixture, WRITES, column, record};

/// Returns the record values on all pages of a search, parsed as numbers.
fn all_pages(console: &ConsoleClient, search: &str) -> Vec<i64> {
    let (mut found, mut at) = (Vec::new(), Value::from(""));
    while let Some(position) = at.as_str() {
        let page = console.data(&format!("records?{search}&at={position}"));
        found.extend(
            column(&page["records"], "/value/text")
                .iter()
                .map(|it| it.as_str().unwrap().parse::<i64>().unwrap()),
        );
        at = page["next"].clone();
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pages_of_a_search_have_every_match_once() {
    let fixture = Fixture::open(3, &[]);
    for (topic, compression, step) in
        [("ordered", Compression::None, 1), ("shuffled", Compression::Zstd, 389)]
    {
        fixture.topic(topic, 5, 1).await;
        let numbered = |number: i64| ProducerRecord {
            timestamp: Some(Timestamp(number * step % 700 * 1000)),
            headers: vec![("third".to_owned(), Some(["a", "b", "c"][number as usize % 3].into()))],
            ..record(topic, &"k".repeat(number as usize % 9 + 1), number.to_string())
        };
        fixture.write(compression, (0..700).map(numbered)).await;
    }
    let matching = |predicate: fn(&i64) -> bool| (0..700).filter(predicate).collect::<Vec<_>>();
    for (filter, expected) in [
        ("", matching(|_| true)),
        ("key=kk", matching(|number| number % 9 == 1)),
        ("header=third%3Db", matching(|number| number % 3 == 1)),
        ("text=69", matching(|number| number.to_string().contains("69"))),
    ] {
        let search = |rest: &str| all_pages(&fixture.console, &format!("{filter}&{rest}"));
        assert_eq!(search("topic=ordered&from=oldest"), expected, "{filter}");
        assert!(search("topic=ordered").iter().rev().eq(&expected), "{filter}");
        for mut found in [search("topic=shuffled&from=oldest"), search("topic=shuffled")] {
            found.sort_unstable();
            assert_eq!(found, expected, "{filter}");
        }
    }
    let since = |time: &str| all_pages(&fixture.console, &format!("topic=ordered&from=time&start={time}"));
    assert_eq!(
        (since("1970-01-01T00:10"), since("2100-01-01")),
        (matching(|number| *number >= 600), Vec::new())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_of_60_mb_is_cut_on_pages_and_whole_in_its_download() {
    let fixture = Fixture::open(1, &[]);
    fixture.topic("large", 1, 1).await;
    let value = "0123456789".repeat(6_000_000) + "needle";
    let large = ProducerRecord {
        headers: vec![("behind".to_owned(), None)],
        ..record("large", "large", value.clone())
    };
    fixture
        .write(Compression::None, [record("large", "before", "1"), large, record("large", "after", "2")])
        .await;
    let listed = fixture.console.data("records?topic=large");
    assert_eq!(column(&listed["records"], "/value/text"), ["2", &value[..2000], "1"]);
    let record_page = fixture.console.data("record?topic=large&partition=0&offset=1");
    assert_eq!(
        record_page["value"],
        json!({"text": value[..65_536], "format": "text", "size_bytes": value.len(), "is_cut": true})
    );
    assert_eq!(record_page["headers"][0][0]["text"], "behind");
    let metrics = fixture.cluster.node(1).page("/metrics").unwrap().1;
    let sent = metrics.lines().find_map(|line| line.strip_prefix("milena_sent_bytes_total ")).unwrap();
    assert!(sent.parse::<usize>().unwrap() < 1 << 20, "the pages fetched {sent} bytes");

    assert_eq!(column(&fixture.console.data("records?topic=large&text=needle")["records"], "/offset"), [1]);
    assert!(fixture.console.get("download?topic=large&partition=0&offset=1").body == value);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_imports_to_the_same_bytes_however_it_was_saved() {
    let fixture = Fixture::open(1, &[WRITES]);
    fixture.topic("source", 2, 1).await;
    let headers = vec![("h".to_owned(), None), ("h".to_owned(), Some(vec![0xff].into()))];
    let empty = ProducerRecord { key: None, value: None, headers, ..record("source", "", "") };
    let all_bytes = record("source", "", (0..=255).collect::<Vec<u8>>());
    fixture.write(Compression::Lz4, [record("source", "größe", "line\r\n\"two\""), all_bytes, empty]).await;
    let file = fixture.console.get("export?topic=source").body;
    assert!(
        file.lines().count() == 3 && file.contains(r#""key":"größe","value":"line\r\n\"two\"""#),
        "{file}"
    );

    let form = fixture.console.request("GET /produce?topic=source", "").body;
    let token = &form.split("name=\"token\" value=\"").nth(1).unwrap()[..64];
    let windows_text = format!("\u{feff}{}\r\n", file.replace('\n', " \r\n"));
    let wide: Vec<u8> = windows_text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (topic, saved) in
        [("plain", file.trim_end().as_bytes()), ("windows", windows_text.as_bytes()), ("wide", &wide)]
    {
        fixture.topic(topic, 2, 1).await;
        let body = [b"--x\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\n", saved, b"\r\n--x--\r\n"]
            .concat();
        let uploader = fixture.console.with("Content-Type: multipart/form-data; boundary=x");
        let response = uploader.request(&format!("POST /import?topic={topic}&keep=on&token={token}"), body);
        assert_eq!(response.status, 303, "{response:?}");
        assert_eq!(fixture.console.get(&format!("export?topic={topic}")).body, file, "{topic}");
    }
    for bad in ["{\"value\":", "{\"value_base64\":\"!\"}", "{\"partition\":2}"] {
        let response = fixture
            .console
            .post("import", &json!({"topic": "source", "keep": true, "file": format!("{file}{bad}")}));
        assert!(response.status == 400 && response.body.contains("Nothing was written."), "{response:?}");
    }
    assert_eq!(fixture.console.get("export?topic=source").body, file);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_under_a_quota_is_whole() {
    let fixture = Fixture::open(1, &[WRITES]);
    fixture.topic("orders", 1, 1).await;
    fixture.write(Compression::None, (0..1200).map(|_| record("orders", "k", "x".repeat(1000)))).await;
    fixture.console.change(
        "quotas",
        &json!({"client-id": "milena-console", "key": "consumer_byte_rate", "limit": 100_000}),
    );
    assert_eq!(fixture.console.get("export?topic=orders").body.lines().count(), 1200);
}

#[tokio::test(flavor = "multi_thread")]
async fn open_and_aborted_transactions_show_only_on_request() {
    let fixture = Fixture::open(1, &[]);
    fixture.topic("orders", 1, 1).await;
    let producer = fixture.begin("payer", "orders");
    fixture.write(Compression::None, [record("orders", "k", "plain")]).await;
    let running = fixture.console.data("transactions")["transactions"][0].clone();
    assert_eq!((&running["id"], &running["partitions"]), (&json!("payer"), &json!({"orders": [0]})));
    assert_eq!(fixture.console.data("records?topic=orders")["records"], json!([]));

    assert_eq!(
        fixture.cluster.node(1).send(5, &transactional::end("payer", producer, false)).unwrap().error_code,
        0
    );
    fixture.console.wait_for_data("transactions", |page| page["count"] == 0);
    assert_eq!(column(&fixture.console.data("records?topic=orders")["records"], "/value/text"), ["plain"]);
    assert_eq!(
        fixture.console.data("records?topic=orders&uncommitted=on&from=oldest")["records"][0]["offset"],
        0
    );
    let state =
        fixture.console.data("records?topic=__transaction_state")["records"][0]["value"]["text"].to_string();
    assert!(state.contains("CompleteAbort"), "{state}");
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_name_their_cause_and_create_nothing() {
    let fixture = Fixture::open(1, &[]);
    fixture.topic("orders", 1, 1).await;
    for (path, status, cause) in [
        ("record?topic=other&partition=0&offset=0", 404, "no topic other"),
        ("record?topic=orders&partition=0&offset=0", 404, "no record with offset 0"),
        ("record?topic=orders&partition=0&offset=9223372036854775807", 404, "no record"),
        ("record?topic=orders&partition=0&offset=-9", 404, "OFFSET_OUT_OF_RANGE"),
        ("records?topic=orders&partition=x", 400, "x is not a valid partition"),
        ("records?topic=orders&partition=7", 404, "no partition 7"),
        ("records?topic=orders&at=1", 400, "at must be PARTITION-OFFSET pairs"),
        ("records?topic=orders&at=0--9223372036854775808&after=0-9223372036854775807", 200, "[]"),
        ("records?topic=orders&from=time&start=noon", 400, "noon is not a valid time"),
        ("topics?sort=colour", 400, "sort must be one of name"),
        ("topics?part=18446744073709551615", 200, "[]"),
        ("group?id=absent", 404, "no group absent"),
        (&format!("group?id={}", "x".repeat(40_000)), 400, "more than 32767 bytes"),
        ("configuration?broker=9", 404, "no broker 9"),
        ("nothing", 404, "no such page"),
    ] {
        let response = fixture.console.get(path);
        assert!(response.status == status && response.body.contains(cause), "{path:.100}: {response:?}");
    }
    assert_eq!(column(&fixture.console.data("topics")["topics"], "/name"), ["orders"]);
}
