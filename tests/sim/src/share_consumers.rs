//! Members of a share group (KIP-932) that accept, release, reject and drop records.
//!
//! - A finished record stays finished. A leader that is isolated by a network partition may deliver it again, but cannot store an
//!   acknowledgement for it.
//! - No record is skipped. After the faults have ended, the lag falls to zero. Every record below the start offset was accepted,
//!   was rejected, or may have reached the delivery limit.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use milena_client::admin::{ConfigChange, ConfigResource, NewTopic, ResourceType};
use milena_client::{AcknowledgeType, Acquired, Admin, ShareConsumer};
use milena_protocol::{PartitionIndex, Uuid};
use milena_sim_runtime::Random;
use tokio::time::{Instant, sleep};

use crate::clients::Client;
use crate::counters::count;
use crate::history::PartitionName;

pub(crate) mod dead_letters;

use dead_letters::{Contents, Observed};

const GROUP: &str = "shared";
pub(crate) const MEMBERS: u64 = 4;
/// A record that was seen with this delivery count may have reached the limit of ten, because later deliveries can be lost in the
/// network.
const DELIVERIES_SEEN_MIN: i16 = 5;
/// One of this many records is always released, so that it reaches the delivery limit.
const RELEASED_INTERVAL: i64 = 256;

/// The observations of all members. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Finished {
    times: Arc<Mutex<FinishTimes>>,
    observed: Arc<Mutex<Observed>>,
}

/// The records that may be finished. Each maps to the time from which it is certainly finished, if known.
type FinishTimes = BTreeMap<RecordKey, Option<Instant>>;
type RecordKey = (PartitionIndex, i64);

impl Finished {
    fn lock(&self) -> MutexGuard<'_, FinishTimes> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn observed(&self) -> MutexGuard<'_, Observed> {
        self.observed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Configures the group to start at the earliest offset. Call it before the topic is created, so that every leader uses the
/// setting. Returns the dead-letter topic to create, if the group has one.
pub(crate) async fn configure(admin: &Admin, seed: u64) -> Option<NewTopic> {
    let contents = Contents::select(seed);
    let configs: BTreeMap<_, _> = contents
        .into_iter()
        .flat_map(Contents::group_configs)
        .chain([("share.auto.offset.reset", "earliest")])
        .map(|(key, value)| (key.to_owned(), ConfigChange::Set(value.to_owned())))
        .collect();
    let changes = [(ConfigResource { kind: ResourceType::Group, name: GROUP.to_owned() }, configs)];
    while !admin
        .incremental_alter_configs(&changes, false)
        .await
        .is_ok_and(|all| all.values().all(Result::is_ok))
    {
        sleep(Duration::from_millis(200)).await;
    }
    contents.map(|_| dead_letters::topic())
}

/// Runs one member until the faults have ended and every record is finished.
pub(crate) async fn member(client: Client, finished: Finished, number: u64, partitions: Vec<PartitionName>) {
    let (admin, mut random) =
        (Arc::new(client.admin("sharer")), Random::new(client.seed ^ 0x932 ^ number << 40));
    let mut member =
        ShareConsumer::new(admin.clone(), GROUP, Uuid::from_u64_pair(1, number), &partitions[0].0);
    while !(client.stop.is_cancelled() && is_drained(&client, &admin, &finished, partitions.len()).await) {
        let polled_at = Instant::now();
        let polled = member.poll(i32::try_from(random.between(1, 300)).unwrap_or(1)).await;
        for acquired in polled
            .map_err(|error| client.history.violated(format!("a poll fails: {error}")))
            .unwrap_or_default()
        {
            let ack_types = choose_acknowledgements(&acquired, &finished, &mut random);
            if member.acknowledge(&acquired, &ack_types).await.is_ok() {
                confirm(&client, &finished, &acquired, &ack_types, polled_at);
            }
        }
        sleep(Duration::from_millis(random.between(1, if client.stop.is_cancelled() { 20 } else { 600 })))
            .await;
    }
}

/// Selects an acknowledgement type for each record. An empty result lets the acquisition locks expire.
fn choose_acknowledgements(
    acquired: &Acquired,
    finished: &Finished,
    random: &mut Random,
) -> Vec<AcknowledgeType> {
    let is_dropped = random.one_in(15);
    let ack_types = acquired.records.iter().filter_map(|it| {
        let record = (it.partition, it.record.offset.0);
        let ack_type = (!is_dropped).then(|| match random.below(12) {
            _ if record.1 % RELEASED_INTERVAL == 1 => AcknowledgeType::Release,
            0 => AcknowledgeType::Release,
            1 => AcknowledgeType::Reject,
            _ => AcknowledgeType::Accept,
        });
        if ack_type == Some(AcknowledgeType::Accept) {
            finished.observed().accepted.insert(record);
        } else if ack_type == Some(AcknowledgeType::Reject) {
            finished.observed().rejected.insert(record);
        }
        if it.delivery_count > Some(1) {
            count("shared records delivered again", 1);
        }
        if ack_type.is_some_and(|it| it != AcknowledgeType::Release)
            || it.delivery_count >= Some(DELIVERIES_SEEN_MIN)
        {
            finished.lock().entry(record).or_default();
        }
        ack_type
    });
    ack_types.collect()
}

fn confirm(
    client: &Client,
    finished: &Finished,
    acquired: &Acquired,
    ack_types: &[AcknowledgeType],
    polled_at: Instant,
) {
    for (it, _) in
        acquired.records.iter().zip(ack_types).filter(|(_, ack_type)| **ack_type != AcknowledgeType::Release)
    {
        let record = (it.partition, it.record.offset.0);
        count("shared records finished", 1);
        if *finished.lock().entry(record).or_default().get_or_insert_with(Instant::now) < polled_at {
            client.history.violated(format!("the finished record {record:?} was delivered again"));
        }
    }
}

async fn is_drained(client: &Client, admin: &Admin, finished: &Finished, partitions: usize) -> bool {
    let starts = admin.share_group_offsets(GROUP).await.unwrap_or_default();
    if starts.values().filter(|at| at.unfinished == Some(0)).count() < partitions {
        return false;
    }
    finished.observed().starts.extend(starts.iter().map(|((_, index), at)| (*index, at.offset.0)));
    let mut records =
        starts.iter().flat_map(|((_, index), at)| (0..at.offset.0).map(|offset| (*index, offset)));
    if let Some(skipped) = records.find(|record| !finished.lock().contains_key(record)) {
        client.history.violated(format!("the share group has skipped the record {skipped:?}"));
    }
    true
}
