//! Places the replicas of new partitions, spreading them first over racks and then evenly over brokers.
//!
//! The least loaded broker becomes the leader of a partition. Each further replica goes to the least loaded broker in the rack
//! that has the fewest replicas of this partition. Load counts only the partitions placed in the same call, so a broker that has
//! just joined does not receive all new replicas. Ties are broken in broker order, from a random start. Fenced brokers never
//! lead, and get replicas only if there are not enough unfenced brokers.

use bytestring::ByteString;
use milena_protocol::NodeId;

#[cfg(test)]
mod tests;

/// A broker that may get replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// The broker id.
    pub id: NodeId,
    /// The broker's rack. All brokers without a rack count as one rack.
    pub rack: Option<ByteString>,
    /// Whether the broker is fenced.
    pub fenced: bool,
}

/// The reason why replicas cannot be placed, with Apache Kafka's message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    /// There are fewer brokers than replicas.
    #[error(
        "Unable to replicate the partition {requested} time(s): The target replication factor of {requested} cannot be reached \
         because only {registered} broker(s) are registered or some brokers have all their log directories cordoned."
    )]
    TooFewBrokers {
        /// The requested replication factor.
        requested: usize,
        /// The number of brokers that accept replicas.
        registered: usize,
    },
    /// No broker could lead.
    #[error(
        "Unable to replicate the partition {requested} time(s): All brokers are currently fenced, or have all their log directories cordoned."
    )]
    AllFenced {
        /// The requested replication factor.
        requested: usize,
    },
}

#[derive(Debug, Clone, Copy, Default)]
struct Load {
    leaders: usize,
    replicas: usize,
}

/// Places `partitions` partitions with `replicas` replicas each. `random` rotates the order in which ties are broken.
pub fn place(
    candidates: &[Candidate],
    partitions: usize,
    replicas: usize,
    random: u64,
) -> Result<Vec<Vec<NodeId>>, PlacementError> {
    if candidates.iter().all(|candidate| candidate.fenced) {
        return Err(PlacementError::AllFenced { requested: replicas });
    }
    if candidates.len() < replicas {
        return Err(PlacementError::TooFewBrokers { requested: replicas, registered: candidates.len() });
    }
    let order = interleaved(candidates, random);
    let mut loads = vec![Load::default(); order.len()];
    Ok((0..partitions).map(|_| place_one(&order, &mut loads, replicas)).collect())
}

/// Orders the candidates so that their racks alternate, and rotates the order by `random`.
fn interleaved(candidates: &[Candidate], random: u64) -> Vec<&Candidate> {
    let mut ranked: Vec<(usize, &Candidate)> = Vec::with_capacity(candidates.len());
    for candidate in candidates {
        let rank = ranked.iter().filter(|(_, other)| other.rack == candidate.rack).count();
        ranked.push((rank, candidate));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    let start = usize::try_from(random % (ranked.len() as u64)).expect("the remainder is less than a length");
    ranked.rotate_left(start);
    ranked.into_iter().map(|(_, candidate)| candidate).collect()
}

fn place_one(order: &[&Candidate], loads: &mut [Load], replicas: usize) -> Vec<NodeId> {
    let mut chosen: Vec<usize> = Vec::with_capacity(replicas);
    while chosen.len() < replicas {
        let free = (0..order.len()).filter(|index| !chosen.contains(index));
        let next = free.min_by_key(|index| {
            let rack_uses = chosen.iter().filter(|other| order[**other].rack == order[*index].rack).count();
            let leaders = if chosen.is_empty() { loads[*index].leaders } else { 0 };
            (order[*index].fenced, rack_uses, leaders, loads[*index].replicas)
        });
        let next = next.expect("there are at least as many candidates as replicas");
        loads[next].replicas += 1;
        loads[next].leaders += usize::from(chosen.is_empty());
        chosen.push(next);
    }
    chosen.into_iter().map(|index| order[index].id).collect()
}
