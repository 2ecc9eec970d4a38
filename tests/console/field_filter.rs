//! Tests that the field filter never omits a matching record silently.

use std::process::Command;

use milena_protocol::records::Compression;

use crate::fixture::{Fixture, record};

#[tokio::test(flavor = "multi_thread")]
async fn filtered_export_is_complete_or_fails() {
    let fixture = Fixture::open(1, &[]);
    fixture.topic("orders", 1, 1).await;
    let order = |note: &str| format!(r#"{{"id":1,"note":"{note}"}}"#);
    let values = [format!("\u{feff}{}", order("")), order(&"\u{85}".repeat(20)), order(&"x".repeat(300_000))];
    fixture.write(Compression::None, values.map(|value| record("orders", "key", value))).await;
    let export = "export?topic=orders&field=id%3D1";
    let without_large = format!("{export}&skip_large=true");
    assert_eq!(fixture.console.get(&without_large).body.lines().count(), 2);

    // The client of the fixture uses HTTP/1.0, which cannot detect an aborted response.
    let downloads = |path: &str| {
        let url = format!("http://{}/{path}", fixture.console.address);
        Command::new("curl").args(["-sf", "--noproxy", "*", url.as_str()]).output().unwrap().status.success()
    };
    assert!(downloads(&without_large));
    assert!(!downloads(export));
}
