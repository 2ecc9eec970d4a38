//! Tests that the console writes exactly the bytes of a request, or nothing.

use serde_json::json;

use crate::fixture::{Fixture, WRITES};

#[tokio::test(flavor = "multi_thread")]
async fn produce_rejects_unknown_fields_and_keeps_the_bytes_of_a_value() {
    let fixture = Fixture::open(1, &[WRITES]);
    fixture.topic("orders", 1, 1).await;
    let (console, script) = (&fixture.console, fixture.console.with("Content-Type: application/json"));
    for (route, body, cause) in [
        ("produce", r#"{"key":"a","payload":"x"}"#, "payload is unknown"),
        ("produce", r#"{"payload":null}"#, "payload is unknown"),
        ("produce", r#"{"value":"\ud800"}"#, "value is not valid Unicode"),
        ("produce", r#"{"headers":[{"key":"a","value":"b=c"}]}"#, "one name=value per line"),
        ("import", r#"{"file":"{}","partition":0}"#, "partition is unknown"),
        ("replay", r#"{"partition":0,"offset":0,"target":"other"}"#, "target is unknown"),
    ] {
        let response = script.request(&format!("POST /{route}?topic=orders"), body);
        assert!(response.status == 400 && response.body.contains(cause), "{body}: {response:?}");
    }
    let form = console.request("GET /produce?topic=orders", "").body;
    let token = &form.split("name=\"token\" value=\"").nth(1).unwrap()[..64];
    let submit = format!("POST /produce?topic=orders&token={token}");
    assert_eq!(console.request(&submit, "value=%FF").status, 400);
    assert_eq!(console.data("topic?name=orders")["records"], 0);

    let value = r#"{"z": 12345678901234567890123, "a":1.10,"a":"\u00e4"}"#;
    assert_eq!(script.request("POST /produce?topic=orders", format!(r#"{{"value":{value}}}"#)).status, 200);
    let upload = "--x\r\nContent-Disposition: form-data; name=\"value\"\r\n\r\n\u{feff}a\r\n--x--\r\n";
    assert_eq!(
        console.with("Content-Type: multipart/form-data; boundary=x").request(&submit, upload).status,
        303
    );
    let stored =
        [0, 1].map(|offset| console.get(&format!("download?topic=orders&partition=0&offset={offset}")).body);
    assert_eq!(stored, [value, "\u{feff}a"]);

    let imported =
        console.post("import", &json!({"topic": "orders", "file": "{\"value\":1}\n{\"value\":2}"}));
    assert_eq!(imported.body, r#"{"see":"records?topic=orders","imported":2}"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_field_neither_resets_nor_deletes_anything() {
    let fixture = Fixture::open(1, &[WRITES]);
    fixture.topic("orders", 2, 1).await;
    for (route, fields) in [
        ("configuration", json!({"topic": "orders", "key": "retention.ms", "new_value": -1})),
        ("quotas", json!({"user": "alice", "value": 1000})),
        ("create-topic", json!({"name": "archive", "configs": "retention.ms=-1"})),
        ("delete-topic", json!({"name": "orders", "confirm": "orders", "partition": 1})),
        ("rules", json!({"principal": "User:a", "operation": "Read", "name": "a", "type": "Deny"})),
        ("delete-rule", json!({"principal": "User:a", "operation": "Read", "name": "a", "type": "Deny"})),
        ("users", json!({"name": "a", "password": "b", "iterations": 8192})),
        ("delete-user", json!({"name": "a", "type": "SCRAM-SHA-256"})),
        ("grow-topic", json!({"name": "orders", "partitions": 3, "validate_only": true})),
        ("reset", json!({"id": "shop", "offsets": "orders:0:0", "dry_run": true})),
        ("delete-group", json!({"id": "shop", "confirm": "shop", "topic": "orders"})),
    ] {
        let response = fixture.console.post(route, &fields);
        assert!(response.status == 400 && response.body.contains("is unknown"), "{route}: {response:?}");
    }
    assert_eq!(fixture.console.data("topic?name=orders")["retention"]["ms"], -1);
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_user_keeps_no_password() {
    let fixture = Fixture::open(1, &[WRITES]);
    let console = &fixture.console;
    for mechanism in ["SCRAM-SHA-256", "SCRAM-SHA-512"] {
        console.change("users", &json!({"name": "alice", "password": "x", "mechanism": mechanism}));
    }
    console.wait_for_data("users", |page| page["users"][1].is_object());
    console.change("delete-user", &json!({"name": "alice"}));
    console.wait_for_data("users", |page| page["users"] == json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn uncommitted_record_is_replayed_only_on_request() {
    let fixture = Fixture::open(1, &[WRITES]);
    fixture.topic("orders", 1, 1).await;
    fixture.topic("copies", 1, 1).await;
    fixture.begin("payer", "orders");
    let mut fields = json!({"topic": "orders", "partition": 0, "offset": 0, "to": "copies"});
    let response = fixture.console.post("replay", &fields);
    assert!(response.status == 404 && response.body.contains("no committed record"), "{response:?}");
    fields["uncommitted"] = json!("on");
    assert_eq!(fixture.console.change("replay", &fields)["offset"], 0);
}
