//! Searches, exports and imports lose and double nothing, and bad requests change nothing.

use milena_client::ProducerRecord;
use milena_protocol::Timestamp;
use milena_protocol::records::Compression;
use milena_tests::transactional;
use serde_json::{Value, json};

use crate::fixture::{Stage, Visitor, WRITES, column, record};

/// The values of all pages of a search, as numbers.
fn all_pages(visitor: &Visitor, search: &str) -> Vec<i64> {
    let (mut found, mut at) = (Vec::new(), Value::from(""));
    while let Some(place) = at.as_str() {
        let page = visitor.data(&format!("records?{search}&at={place}"));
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
    let stage = Stage::open(3, &[]);
    for (topic, compression, step) in
        [("ordered", Compression::None, 1), ("shuffled", Compression::Zstd, 389)]
    {
        stage.topic(topic, 5, 1).await;
        let numbered = |number: i64| ProducerRecord {
            timestamp: Some(Timestamp(number * step % 700 * 1000)),
            headers: vec![("third".to_owned(), Some(["a", "b", "c"][number as usize % 3].into()))],
            ..record(topic, &"k".repeat(number as usize % 9 + 1), number.to_string())
        };
        stage.write(compression, (0..700).map(numbered)).await;
    }
    let those = |is_wanted: fn(&i64) -> bool| (0..700).filter(is_wanted).collect::<Vec<_>>();
    for (filter, expected) in [
        ("", those(|_| true)),
        ("key=kk", those(|number| number % 9 == 1)),
        ("header=third%3Db", those(|number| number % 3 == 1)),
        ("text=69", those(|number| number.to_string().contains("69"))),
    ] {
        let search = |rest: &str| all_pages(&stage.visitor, &format!("{filter}&{rest}"));
        assert_eq!(search("topic=ordered&from=oldest"), expected, "{filter}");
        assert!(search("topic=ordered").iter().rev().eq(&expected), "{filter}");
        for mut found in [search("topic=shuffled&from=oldest"), search("topic=shuffled")] {
            found.sort_unstable();
            assert_eq!(found, expected, "{filter}");
        }
    }
    let since = |time: &str| all_pages(&stage.visitor, &format!("topic=ordered&from=time&start={time}"));
    assert_eq!(
        (since("1970-01-01T00:10"), since("2100-01-01")),
        (those(|number| *number >= 600), Vec::new())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_of_60_mb_is_cut_on_pages_and_whole_in_its_download() {
    let stage = Stage::open(1, &[]);
    stage.topic("large", 1, 1).await;
    let value = "0123456789".repeat(6_000_000) + "needle";
    let large = ProducerRecord {
        headers: vec![("behind".to_owned(), None)],
        ..record("large", "large", value.clone())
    };
    stage
        .write(Compression::None, [record("large", "before", "1"), large, record("large", "after", "2")])
        .await;
    let listed = stage.visitor.data("records?topic=large");
    assert_eq!(column(&listed["records"], "/value/text"), ["2", &value[..2000], "1"]);
    let shown = stage.visitor.data("record?topic=large&partition=0&offset=1");
    assert_eq!(
        shown["value"],
        json!({"text": value[..65_536], "format": "text", "size_bytes": value.len(), "is_cut": true})
    );
    assert_eq!(shown["headers"][0][0]["text"], "behind");
    let metrics = stage.cluster.node(1).page("/metrics").unwrap().1;
    let sent = metrics.lines().find_map(|line| line.strip_prefix("milena_sent_bytes_total ")).unwrap();
    assert!(sent.parse::<usize>().unwrap() < 1 << 20, "the pages fetched {sent} bytes");

    assert_eq!(column(&stage.visitor.data("records?topic=large&text=needle")["records"], "/offset"), [1]);
    assert!(stage.visitor.get("download?topic=large&partition=0&offset=1").body == value);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_imports_to_the_same_bytes_however_it_was_saved() {
    let stage = Stage::open(1, &[WRITES]);
    stage.topic("source", 2, 1).await;
    let headers = vec![("h".to_owned(), None), ("h".to_owned(), Some(vec![0xff].into()))];
    let empty = ProducerRecord { key: None, value: None, headers, ..record("source", "", "") };
    let all_bytes = record("source", "", (0..=255).collect::<Vec<u8>>());
    stage.write(Compression::Lz4, [record("source", "größe", "line\r\n\"two\""), all_bytes, empty]).await;
    let file = stage.visitor.get("export?topic=source").body;
    assert!(
        file.lines().count() == 3 && file.contains(r#""key":"größe","value":"line\r\n\"two\"""#),
        "{file}"
    );

    let form = stage.visitor.ask("GET /produce?topic=source", "").body;
    let token = &form.split("name=\"token\" value=\"").nth(1).unwrap()[..64];
    let of_windows = format!("\u{feff}{}\r\n", file.replace('\n', " \r\n"));
    let wide: Vec<u8> = of_windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (topic, saved) in
        [("plain", file.trim_end().as_bytes()), ("windows", of_windows.as_bytes()), ("wide", &wide)]
    {
        stage.topic(topic, 2, 1).await;
        let body = [b"--x\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\n", saved, b"\r\n--x--\r\n"]
            .concat();
        let uploader = stage.visitor.with("Content-Type: multipart/form-data; boundary=x");
        let answer = uploader.ask(&format!("POST /import?topic={topic}&keep=on&token={token}"), body);
        assert_eq!(answer.status, 303, "{answer:?}");
        assert_eq!(stage.visitor.get(&format!("export?topic={topic}")).body, file, "{topic}");
    }
    for bad in ["{\"value\":", "{\"value_base64\":\"!\"}", "{\"partition\":2}"] {
        let answer = stage
            .visitor
            .post("import", &json!({"topic": "source", "keep": true, "file": format!("{file}{bad}")}));
        assert!(answer.status == 400 && answer.body.contains("Nothing was written."), "{answer:?}");
    }
    assert_eq!(stage.visitor.get("export?topic=source").body, file);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_under_a_quota_is_whole() {
    let stage = Stage::open(1, &[WRITES]);
    stage.topic("orders", 1, 1).await;
    stage.write(Compression::None, (0..1200).map(|_| record("orders", "k", "x".repeat(1000)))).await;
    stage.visitor.change(
        "quotas",
        &json!({"client-id": "milena-console", "key": "consumer_byte_rate", "limit": 100_000}),
    );
    assert_eq!(stage.visitor.get("export?topic=orders").body.lines().count(), 1200);
}

#[tokio::test(flavor = "multi_thread")]
async fn open_and_aborted_transactions_show_only_on_request() {
    let stage = Stage::open(1, &[]);
    stage.topic("orders", 1, 1).await;
    let producer = stage.begin("payer", "orders");
    stage.write(Compression::None, [record("orders", "k", "plain")]).await;
    let running = stage.visitor.data("transactions")["transactions"][0].clone();
    assert_eq!((&running["id"], &running["partitions"]), (&json!("payer"), &json!({"orders": [0]})));
    assert_eq!(stage.visitor.data("records?topic=orders")["records"], json!([]));

    assert_eq!(
        stage.cluster.node(1).ask(5, &transactional::end("payer", producer, false)).unwrap().error_code,
        0
    );
    stage.visitor.data_with("transactions", |page| page["count"] == 0);
    assert_eq!(column(&stage.visitor.data("records?topic=orders")["records"], "/value/text"), ["plain"]);
    assert_eq!(
        stage.visitor.data("records?topic=orders&uncommitted=on&from=oldest")["records"][0]["offset"],
        0
    );
    let state =
        stage.visitor.data("records?topic=__transaction_state")["records"][0]["value"]["text"].to_string();
    assert!(state.contains("CompleteAbort"), "{state}");
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_name_their_cause_and_create_nothing() {
    let stage = Stage::open(1, &[]);
    stage.topic("orders", 1, 1).await;
    for (path, status, cause) in [
        ("record?topic=other&partition=0&offset=0", 404, "no topic other"),
        ("record?topic=orders&partition=0&offset=0", 404, "no record with offset 0"),
        ("record?topic=orders&partition=0&offset=9223372036854775807", 404, "no record"),
        ("record?topic=orders&partition=0&offset=-9", 404, "OFFSET_OUT_OF_RANGE"),
        ("records?topic=orders&partition=x", 400, "x is no valid partition"),
        ("records?topic=orders&partition=7", 404, "no partition 7"),
        ("records?topic=orders&at=1", 400, "at is no list"),
        ("records?topic=orders&at=0--9223372036854775808&after=0-9223372036854775807", 200, "[]"),
        ("records?topic=orders&from=time&start=noon", 400, "noon is no time"),
        ("topics?sort=colour", 400, "sort is one of name"),
        ("topics?part=18446744073709551615", 200, "[]"),
        ("group?id=nobody", 404, "no group nobody"),
        (&format!("group?id={}", "x".repeat(40_000)), 400, "more than 32767 bytes"),
        ("configuration?broker=9", 404, "no broker 9"),
        ("nothing", 404, "no such page"),
    ] {
        let answer = stage.visitor.get(path);
        assert!(answer.status == status && answer.body.contains(cause), "{path:.100}: {answer:?}");
    }
    assert_eq!(column(&stage.visitor.data("topics")["topics"], "/name"), ["orders"]);
}
