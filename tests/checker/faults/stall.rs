//! Freezes the only disk of the first node, until the round ends or the node is killed.

use std::time::Duration;

use milena_tests::{Random, within};

use super::{Chaos, Fault};

/// The node whose disk can be frozen.
pub(crate) const FROZEN_NODE: i32 = 1;
const STALLED_LOG_LINE: &str = "log directory is stalled";
/// How long to wait for the node to detect the stall. Other faults can prevent all of its writes.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(4);

/// Returns the node if its disk was frozen. The first stall, and half of the later ones, last until the node detects them.
/// The first one counts only if it is detected.
pub(super) fn freeze(chaos: &mut Chaos, random: &mut Random) -> Vec<i32> {
    let is_possible = chaos.frozen.is_none() && chaos.up().contains(&FROZEN_NODE);
    let Some(disk) = chaos.loop_disk.as_ref().filter(|_| is_possible) else { return Vec::new() };
    let node = chaos.cluster.node(FROZEN_NODE);
    let stalls = || node.lines().iter().filter(|line| line.contains(STALLED_LOG_LINE)).count();
    let before = stalls();
    chaos.frozen = Some(disk.freeze());
    let is_first = chaos.missing_faults().any(|fault| fault == Fault::StallDisk);
    let is_detected = (random.percent(50) || is_first)
        && within(DETECTION_TIMEOUT, || (stalls() > before).then_some(())).is_some();
    if is_first && !is_detected { Vec::new() } else { vec![FROZEN_NODE] }
}
