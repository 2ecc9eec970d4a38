//! Writers that use the protocol directly, one batch at a time: with and without idempotence, with every codec and every `acks`
//! value. A writer survives broker restarts. If it is idempotent, it retries its unacknowledged batch after the restart.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use milena_protocol::messages::produce::PartitionProduceResponse;
use milena_protocol::records::{BatchBuilder, Compression};
use milena_protocol::{ErrorCode, ProducerEpoch, ProducerId};
use milena_tests::{Random, now_ms};

use crate::client::{Client, PartitionRef};
use crate::content::{self, Content};
use crate::events::{Event, Events};
use crate::ledger::{BatchId, Ledger};
use crate::topics::Model;

const CODECS: [Compression; 5] =
    [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

/// A batch that may or may not have been appended.
#[derive(Debug)]
struct Pending {
    partition: PartitionRef,
    ledger: Arc<Ledger>,
    batch_id: BatchId,
    batch: Bytes,
}

/// A producer whose state survives broker restarts.
#[derive(Debug)]
pub(crate) struct Writer {
    id: u32,
    number: u64,
    producer: Option<ProducerId>,
    sequences: HashMap<PartitionRef, i32>,
    pending: Option<Pending>,
}

/// The state that all writers share.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fixture<'a> {
    pub(crate) address: &'a str,
    pub(crate) model: &'a Model,
    pub(crate) events: &'a Events,
    pub(crate) is_over: &'a AtomicBool,
}

impl Fixture<'_> {
    pub(crate) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }
}

impl Writer {
    pub(crate) fn new(id: u32) -> Self {
        Self { id, number: 0, producer: None, sequences: HashMap::new(), pending: None }
    }

    /// Writes until the stage is over or the connection to the broker fails.
    pub(crate) fn run(&mut self, fixture: Fixture<'_>, mut random: Random) -> io::Result<()> {
        let mut client = Client::connect(fixture.address)?;
        while !fixture.is_over() {
            if self.pending.is_some() {
                self.send_pending(fixture, &mut client)?;
            } else if random.percent(70) {
                self.write_idempotent(fixture, &mut random, &mut client)?;
            } else {
                self.write_non_idempotent(fixture, &mut random, &mut client)?;
            }
        }
        Ok(())
    }

    fn write_idempotent(
        &mut self,
        fixture: Fixture<'_>,
        random: &mut Random,
        client: &mut Client,
    ) -> io::Result<()> {
        if random.percent(1) {
            self.producer = None;
            self.sequences.clear();
        }
        let producer = match self.producer {
            Some(producer) => producer,
            None => *self.producer.insert(client.producer_id()?),
        };
        let (partition, ledger) = fixture.model.any(random, |_| true);
        let sequence = self.sequences.entry(partition).or_default();
        let builder = BatchBuilder::default().producer(producer, ProducerEpoch(0), *sequence);
        let (batch_id, batch, count) = self.fill(builder, random, &ledger, true);
        self.sequences.entry(partition).and_modify(|sequence| *sequence += count);
        self.pending = Some(Pending { partition, ledger, batch_id, batch: batch.clone() });
        let base = self.send_pending(fixture, client)?;
        if base.is_some() && random.percent(5) {
            let again = client.produce(partition, -1, batch)?;
            if let ProduceOutcome::Appended(offset) = classify(partition, &again, fixture.model) {
                assert_eq!(Some(offset), base, "a retry is stored once");
            }
        }
        Ok(())
    }

    /// Sends the pending batch and returns its offset if it is acknowledged. The batch stays pending until it is acknowledged or
    /// its topic is deleted.
    fn send_pending(&mut self, fixture: Fixture<'_>, client: &mut Client) -> io::Result<Option<i64>> {
        let Some(pending) = &self.pending else { return Ok(None) };
        let response = client.produce(pending.partition, -1, pending.batch.clone())?;
        match classify(pending.partition, &response, fixture.model) {
            ProduceOutcome::Appended(base) => {
                pending.ledger.acknowledge(pending.batch_id, base);
                fixture.events.count(Event::Acknowledged);
                self.pending = None;
                return Ok(Some(base));
            }
            ProduceOutcome::TopicDeleted => {
                self.sequences.remove(&pending.partition);
                self.pending = None;
            }
            ProduceOutcome::NotReady => {}
        }
        Ok(None)
    }

    fn write_non_idempotent(
        &mut self,
        fixture: Fixture<'_>,
        random: &mut Random,
        client: &mut Client,
    ) -> io::Result<()> {
        let acks = random.choose(&[1, -1, 0]);
        // With `acks=0`, the broker closes the connection if the append fails, so avoid topics that are recreated.
        let (partition, ledger) = fixture.model.any(random, |kind| acks != 0 || !kind.is_recreated);
        if ledger.policy().compacts && random.percent(5) {
            return assert_rejected_without_key(fixture, partition, client);
        }
        let (batch_id, batch, _) = self.fill(BatchBuilder::default(), random, &ledger, false);
        if acks == 0 {
            return client.produce_without_ack(partition, batch);
        }
        let response = client.produce(partition, acks, batch)?;
        match classify(partition, &response, fixture.model) {
            ProduceOutcome::Appended(base) => {
                ledger.acknowledge(batch_id, base);
                fixture.events.count(Event::Acknowledged);
            }
            // A leader that resigns may still have appended the batch.
            ProduceOutcome::TopicDeleted | ProduceOutcome::NotReady => {}
        }
        Ok(())
    }

    /// Builds a batch of random records and registers it in the ledger.
    fn fill(
        &mut self,
        builder: BatchBuilder,
        random: &mut Random,
        ledger: &Ledger,
        is_retried: bool,
    ) -> (BatchId, Bytes, i32) {
        let (mut builder, now_ms) = (builder.compression(random.choose(&CODECS)), now_ms());
        let (mut sent, options) = (Vec::new(), (random.percent(2), now_ms));
        for _ in 0..content::batch_size(random) {
            self.number += 1;
            let content = Content::new(random, &ledger.policy(), self.id, self.number, options);
            content.push_to(&mut builder);
            sent.push(content.sent(self.id, self.number));
            if content::is_full(&builder, &ledger.policy()) {
                break;
            }
        }
        let count = builder.count();
        let batch_id = ledger.send(sent, is_retried);
        (batch_id, builder.build().into_bytes(), count)
    }
}

/// Checks that a compacted topic rejects a record without a key.
fn assert_rejected_without_key(
    fixture: Fixture<'_>,
    partition: PartitionRef,
    client: &mut Client,
) -> io::Result<()> {
    let mut builder = BatchBuilder::default();
    builder.push(Default::default());
    let response = client.produce(partition, -1, builder.build().into_bytes())?;
    assert_ne!(response.error_code, 0);
    fixture.events.count(Event::Rejected);
    Ok(())
}

enum ProduceOutcome {
    Appended(i64),
    TopicDeleted,
    NotReady,
}

fn classify(partition: PartitionRef, response: &PartitionProduceResponse, model: &Model) -> ProduceOutcome {
    match ErrorCode::from(response.error_code) {
        ErrorCode::None => ProduceOutcome::Appended(response.base_offset),
        ErrorCode::UnknownTopicId | ErrorCode::UnknownTopicOrPartition | ErrorCode::NotLeaderOrFollower => {
            if model.exists(partition) {
                ProduceOutcome::NotReady
            } else {
                ProduceOutcome::TopicDeleted
            }
        }
        code => panic!("{code} from {partition:?}: {response:?}"),
    }
}
