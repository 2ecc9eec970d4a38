//! Kills a coordinator after it has decided a transaction and before all partitions have the marker. The next coordinator must
//! complete the transaction with the same result.
//!
//! One broker is paused, so that the partitions that it leads get no markers.

use std::time::Duration;

use milena_protocol::messages::ListTransactionsRequest;
use milena_tests::{Node, Random, within};

use super::Chaos;

/// How long to wait for a decision before the fault is abandoned. Leaders move when the session of the paused broker expires.
const DECISION_TIMEOUT: Duration = Duration::from_secs(5);

/// Pauses one broker and kills a coordinator. Returns both broker ids.
pub(super) fn coordinator(chaos: &mut Chaos, random: &mut Random) -> Vec<i32> {
    if !chaos.is_healthy() {
        return Vec::new();
    }
    let up = chaos.up();
    let silent = random.choose(&up);
    chaos.signal(silent, "STOP");
    chaos.paused.insert(silent);
    let others: Vec<_> = up.into_iter().filter(|id| *id != silent).collect();
    let decided =
        within(DECISION_TIMEOUT, || others.iter().copied().find(|id| has_decided(chaos.cluster.node(*id))));
    // Without a decision, the pause is the only fault.
    let Some(decided) = decided else { return Vec::new() };
    chaos.cluster.kill(decided);
    chaos.down.insert(decided);
    vec![silent, decided]
}

/// Returns true if the broker coordinates a transaction whose markers are still being written.
fn has_decided(node: &Node) -> bool {
    let states = ["PrepareCommit", "PrepareAbort"].map(Into::into).to_vec();
    let request = ListTransactionsRequest { state_filters: states, ..Default::default() };
    node.send(0, &request).is_ok_and(|response| !response.transaction_states.is_empty())
}
