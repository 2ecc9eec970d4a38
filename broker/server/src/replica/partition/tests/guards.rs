//! Tests of the verification guards of transactions.

use milena_core::partition::Marker;

use super::*;

const ID: ProducerId = ProducerId(7);

fn produce_guarded(
    partition: &Arc<Partition>,
    epoch: ProducerEpoch,
    guard: Option<u64>,
) -> Result<(), ErrorCode> {
    let mut batch = BatchBuilder::default().producer(ID, epoch, 0).transactional();
    batch.push(NewRecord { timestamp: now(), ..NewRecord::default() });
    let transaction = TransactionCheck { guard, is_unchecked: false, ..UNCHECKED };
    let produced = partition.produce(batch.build().into_bytes(), ProduceOptions { transaction, ..ACKS_ALL });
    produced.map(drop).map_err(|rejection| rejection.code)
}

#[test]
fn fenced_producer_does_not_displace_the_guard_of_its_successor() {
    let partition = mk_partition(&MemDisk::new(), |_| {});
    let (fenced, successor) = (ProducerEpoch(0), ProducerEpoch(1));
    let guard = partition.guard((ID, successor), 0, false).unwrap();
    let stale = partition.guard((ID, fenced), 0, false).unwrap();
    assert_eq!(produce_guarded(&partition, successor, stale), Err(ErrorCode::InvalidTxnState));
    assert_eq!(produce_guarded(&partition, successor, guard), Ok(()));
    assert_eq!(produce_guarded(&partition, fenced, stale), Err(ErrorCode::InvalidProducerEpoch));
}

/// A coordinator of Kafka 4.0 or 4.1 bumps the epoch, but does not send the transaction version.
#[test]
fn marker_without_a_transaction_version_keeps_the_guard_of_the_next_transaction() {
    for (bumps_epoch, expected) in [(true, Ok(())), (false, Err(ErrorCode::InvalidTxnState))] {
        let (partition, epoch) = (mk_partition(&MemDisk::new(), |_| {}), ProducerEpoch(1));
        let guard = partition.guard((ID, epoch), 0, bumps_epoch).unwrap();
        let value = EndTxnMarker { coordinator_epoch: 0 }.to_versioned_bytes(0);
        let commit = BatchBuilder::control(ControlRecordType::Commit, now(), &value).producer(ID, epoch, -1);
        let marker = Marker { coordinator_epoch: 0, has_own_epoch: false };
        partition.append_marker(&commit.transactional().build(), marker).unwrap();
        assert_eq!(produce_guarded(&partition, epoch, guard), expected);
    }
}
