//! Compares Kafka's command-line tools with Milena's. Standard output, exit code and the resulting cluster state must be the
//! same, except that Milena's tool exits with 1 where Kafka's prints an error and exits with 0.
//!
//! Each line of `calls.txt` runs with Apache Kafka's tool against one broker, and with Milena's tool against another broker in
//! the same state.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue has failed")]

use milena_tests::{Flavor, TestBroker};

mod acls;
mod calls;
mod commands;
mod consumers;
mod delegation_tokens;
mod members;
mod producers;
mod program;
mod security_page;
mod sides;
mod state;
mod streams_members;
mod strimzi;
mod system_properties;

use calls::Call;
use sides::{Kafka, Ours, Side};

#[test]
fn every_call_does_what_it_does_in_kafka() {
    let start = || TestBroker::start_with(Flavor::Milena, &[]).unwrap();
    let (theirs, ours) = (start(), start());
    let (mut kafka, mut milena) = (Kafka::start(&theirs), Ours::new(&ours, &theirs.data()));
    let mut failures = Vec::new();
    let calls = calls::read(include_str!("calls.txt"));
    for call in &calls {
        let (expected, found) = (kafka.run(call), milena.run(call));
        let (before, after) = (state::for_broker(&theirs), state::for_broker(&ours));
        let Call { text, difference, .. } = call;
        match difference {
            None if expected != found => {
                failures.push(format!("{text}\n--- Apache Kafka: {expected}\n--- Milena: {found}"));
            }
            // A difference that no longer exists must be removed from the table.
            Some(reason) if expected == found => {
                failures.push(format!("{text}\n--- no difference: {reason}"))
            }
            _ => {}
        }
        if before != after {
            let [theirs, ours] = [only(&before, &after), only(&after, &before)];
            failures.push(format!("{text}\n--- after Apache Kafka's tool: {theirs}\n--- after ours: {ours}"));
        }
    }
    assert!(calls.len() >= 150, "{} calls", calls.len());
    assert!(failures.is_empty(), "{} of {} calls:\n\n{}", failures.len(), calls.len(), failures.join("\n\n"));
}

/// Returns the lines of `text` that are not in `other`.
fn only(text: &str, other: &str) -> String {
    let lines = text.lines().filter(|line| other.lines().all(|other| other != *line));
    lines.collect::<Vec<_>>().join("; ")
}
