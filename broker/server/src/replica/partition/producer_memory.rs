//! Charges the state of each producer to the client that has caused it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use milena_protocol::ProducerId;
use milena_sync::Mutex;

use super::Partition;
use crate::memory::{Account, Charge, OverBudget, Purpose};
use crate::runtime::turn::Turn;

/// The estimated memory of one producer in one partition.
const PRODUCER_BYTES: usize = 512;

/// Its lock is taken after that of the replica's state.
#[derive(Default)]
pub(super) struct ProducerCharges(Mutex<BTreeMap<ProducerId, Charge>>);

impl Partition {
    /// Charges `account` unless the partition knows the producer.
    pub(crate) fn admit_producer(
        &self,
        id: ProducerId,
        account: impl FnOnce() -> Account,
    ) -> Result<(), OverBudget> {
        if !self.lock().producers().contains(id) {
            let mut charges = self.producer_charges.0.lock();
            if let Entry::Vacant(entry) = charges.entry(id) {
                entry.insert(account().try_charge(Purpose::Producers, PRODUCER_BYTES)?);
            }
        }
        Ok(())
    }
}

/// Releases the charges of producers without state. Returns the bytes of the loaded and replicated ones, which have none.
pub(crate) async fn recount_producers(partitions: impl IntoIterator<Item = Arc<Partition>>) -> usize {
    let (mut uncharged, mut turn) = (0, Turn::default());
    for partition in partitions {
        turn.step().await;
        let (state, mut charges) = (partition.lock(), partition.producer_charges.0.lock());
        charges.retain(|id, _| state.producers().contains(*id));
        uncharged += state.producers().len().saturating_sub(charges.len());
    }
    uncharged * PRODUCER_BYTES
}
