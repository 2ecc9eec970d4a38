//! Tests mirrors between two clusters through `milena mirror`.

mod copying;
pub(crate) mod data;
mod divergence;
mod kafka;
mod pair;
mod promotion;
mod replication;
mod retention;
mod settings;
mod share_groups;
mod verify;

/// The topic of most tests.
const TOPIC: &str = "orders";
const PARTITION: (&str, i32) = (TOPIC, 0);

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing in:\n{text}");
}
