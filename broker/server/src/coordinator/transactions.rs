//! Transaction coordinators, which store their state in `__transaction_state`.

use milena_core::clamp;
use milena_core::config::Properties;
use milena_core::config::broker::server;
use milena_core::metadata::topic_name;
use milena_core::partition::AppendOrigin;
use milena_core::transaction::{TransactionRecord, TransactionSettings, Transactions};
use milena_protocol::records::{BatchBuilder, BatchError, Compression, RecordBatch};
use milena_protocol::{LeaderEpoch, Timestamp};

use super::kind::{Encoded, Kind, OutcomeOf, Settings, push, read_plain};

pub(super) fn settings(properties: &Properties) -> Settings<TransactionSettings> {
    let timeout_ms = properties.int(&server::REQUEST_TIMEOUT_MS);
    Settings {
        machine: TransactionSettings::from(properties),
        commit_timeout: clamp::millis(timeout_ms),
        compression: Compression::None,
    }
}

impl Kind for Transactions {
    const TOPIC: &'static str = topic_name::TRANSACTION_STATE;
    type Settings = TransactionSettings;

    fn empty(settings: TransactionSettings) -> Self {
        Self::new(settings)
    }

    fn begin(&mut self, now: Timestamp, epoch: LeaderEpoch) -> OutcomeOf<Self> {
        self.loaded(now, epoch.0)
    }

    fn encode(records: &[TransactionRecord], now: Timestamp, compression: Compression) -> Vec<Encoded> {
        let mut batch = BatchBuilder::default().compression(compression);
        for record in records {
            let (key, value) = record.encode();
            push(&mut batch, now, &key, value.as_deref());
        }
        vec![(batch.build(), AppendOrigin::Coordinator)]
    }

    fn may_split(first: &TransactionRecord, second: &TransactionRecord) -> bool {
        first.id != second.id
    }

    fn decode(batch: &RecordBatch, take: &mut dyn FnMut(&TransactionRecord)) -> Result<(), BatchError> {
        read_plain::<Self>(batch, TransactionRecord::decode, take)
    }
}
