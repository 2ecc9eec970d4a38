//! Checks that tiered storage completes its work after the faults and the writes have ended.
//!
//! - Each replica deletes all local records.
//! - The bucket keeps no chunk of a deleted topic, and none below the log start of all replicas, unless it has a pin.

use milena_broker::inspect::Replica;

use super::{Nodes, RECOVERY_TIMEOUT, eventually};
use crate::faults::Faults;
use crate::node::Node;
use crate::storage::Tier;

/// Returns the violation, if there is one.
pub(super) async fn await_idle(nodes: &Nodes, tier: &Tier, faults: &mut Faults) -> Result<(), String> {
    let Some(topic) = &tier.topic else { return Ok(()) };
    // A clock that is behind would only make the wait for local retention longer.
    nodes.borrow().iter().for_each(|node| milena_sim_runtime::skew(node.host, 0));
    let replicas = || replicas_of(&nodes.borrow(), topic);
    let lowest = replicas().into_iter().min_by_key(|replica| replica.log_start);
    let lowest = lowest.ok_or_else(|| format!("{topic} has no replica"))?;
    let is_offloaded = || replicas().iter().all(|replica| replica.local_start == replica.log_end);
    if !eventually(RECOVERY_TIMEOUT, faults, is_offloaded).await {
        return Err(format!("records stay local after the local retention: {:?}", replicas()));
    }
    if tier.has_pins() {
        return Ok(());
    }
    let image = nodes.borrow().iter().find_map(Node::probe).ok_or("no node is running")?.image();
    let garbage = || {
        tier.find_chunk(|chunk| {
            let is_expired = chunk.topic_id == lowest.topic_id && chunk.end <= lowest.log_start;
            is_expired || image.topic_by_id(chunk.topic_id).is_none()
        })
    };
    eventually(RECOVERY_TIMEOUT, faults, || garbage().is_none()).await;
    garbage().map_or(Ok(()), |key| Err(format!("the chunk {key} is not deleted: {:?}", replicas())))
}

fn replicas_of(nodes: &[Node], topic: &str) -> Vec<Replica> {
    let all = nodes.iter().filter_map(Node::probe).flat_map(|probe| probe.replicas());
    all.filter(|replica| *replica.topic == *topic).collect()
}
