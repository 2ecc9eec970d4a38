//! Tests that the field filter never omits a matching record silently.

use std::process::Command;

use milena_protocol::records::Compression;
use milena_tests::ports::free_port;

use crate::fixture::{Fixture, record};

#[tokio::test(flavor = "multi_thread")]
async fn filtered_export_is_complete_or_fails() {
    let fixture = Fixture::open(1, &[]);
    fixture.topic("orders", 1, 1).await;
    let order = |note: &str| format!(r#"{{"id":1,"note":"{note}"}}"#);
    let values = [format!("\u{feff}{}", order("")), order(&"\u{85}".repeat(20)), order(&"x".repeat(300_000))];
    fixture.write(Compression::None, values.map(|value| record("orders", "key", value))).await;
    let export = "export?topic=orders&field=id%3D1";
    let without_large = format!("{export}&skip_unreadable=true");
    assert_eq!(fixture.console.get(&without_large).body.lines().count(), 2);

    assert!(downloads(&fixture, &without_large));
    assert!(!downloads(&fixture, export));
}

#[tokio::test(flavor = "multi_thread")]
async fn filtered_export_fails_while_the_registry_is_down() {
    let registry = format!("http://127.0.0.1:{}/", free_port().unwrap());
    let fixture = Fixture::open(1, &[("MILENA_CONSOLE_SCHEMA_REGISTRY", registry.as_str())]);
    fixture.topic("orders", 1, 1).await;
    fixture.write(Compression::None, [record("orders", "key", vec![0_u8, 0, 0, 0, 1, 2])]).await;
    assert_eq!(fixture.console.data("records?topic=orders&field=id")["undecoded"], 1);
    assert!(!downloads(&fixture, "export?topic=orders&field=id"));
    assert!(downloads(&fixture, "export?topic=orders&field=id&skip_unreadable=true"));
}

/// Uses curl, because the client of the fixture uses HTTP/1.0, which cannot detect an aborted response.
fn downloads(fixture: &Fixture, path: &str) -> bool {
    let url = format!("http://{}/{path}", fixture.console.address);
    Command::new("curl").args(["-sf", "--noproxy", "*", url.as_str()]).output().unwrap().status.success()
}
