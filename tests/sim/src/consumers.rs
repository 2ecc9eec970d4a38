//! Members of a consumer group (KIP-848) that join, leave and stop sending heartbeats.
//!
//! - A partition has one owner; see `ownership`.
//! - Once the faults have ended, every partition gets an owner and all members reach one epoch.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use milena_client::{Admin, ClientError};
use milena_protocol::ErrorCode;
use milena_protocol::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest as Request, ConsumerGroupHeartbeatResponse as Response,
    RequestTopicPartitions,
};
use milena_sim_runtime::Random;
use tokio::time::sleep;

use crate::clients::Client;
use crate::counters::count;
use crate::history::PartitionName;
use crate::ownership::Ownership;

const GROUP: &str = "assigned";
pub(crate) const MEMBERS: usize = 3;
/// How long a member stops sending heartbeats. Longer than the session timeout.
pub(crate) const SILENCE: Duration = Duration::from_secs(4);

/// The views of all members, and whether the group became stable after the faults.
#[derive(Debug, Clone, Default)]
pub(crate) struct Owners(Arc<Mutex<(Ownership<i32>, bool)>>);

impl Owners {
    fn lock(&self) -> MutexGuard<'_, (Ownership<i32>, bool)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn assigned(&self, client: &Client, member: usize, epoch: i32, partitions: &[i32]) {
        let views = &mut self.lock().0;
        let partitions: BTreeSet<i32> = partitions.iter().copied().collect();
        views.owned(member).difference(&partitions).for_each(|_| count("partitions revoked", 1));
        if let Err(views) = views.update(member, epoch, &partitions) {
            client.history.violated(format!("a partition has two owners: {views}"));
        }
    }

    fn were_stable(&self, partitions: usize) -> bool {
        let (views, were_stable) = &mut *self.lock();
        *were_stable |= (0..MEMBERS).all(|member| {
            views.epoch(member) == views.epoch(0) && views.owned(member).len() == partitions / MEMBERS
        });
        *were_stable
    }
}

/// Runs one member until the group is stable after the faults.
pub(crate) async fn member(client: Client, owners: Owners, number: usize, partitions: Vec<PartitionName>) {
    let (admin, mut random) =
        (client.admin("consumer"), Random::new(client.seed ^ 0x848 ^ (number as u64) << 40));
    let first = |random: &mut Random| {
        owners.lock().0.release_all(number);
        let (topic, by_pattern) = (partitions[0].0.as_str(), random.one_in(4));
        Request {
            group_id: GROUP.into(),
            member_id: format!("{number}-{}", random.below(u64::MAX)).into(),
            rebalance_timeout_ms: 2_000,
            subscribed_topic_names: (!by_pattern).then(|| vec![topic.into()]),
            subscribed_topic_regex: by_pattern.then(|| topic.into()),
            topic_partitions: Some(Vec::new()),
            ..Request::default()
        }
    };
    let mut request = first(&mut random);
    while !(client.stop.is_cancelled() && owners.were_stable(partitions.len())) {
        match heartbeat(&admin, &request)
            .await
            .map(|response| (ErrorCode::from(response.error_code), response))
        {
            Ok((ErrorCode::None, response)) => {
                let topic =
                    response.assignment.and_then(|mut all| all.topic_partitions.pop()).unwrap_or_default();
                owners.assigned(&client, number, response.member_epoch, &topic.partitions);
                request.member_epoch = response.member_epoch;
                request.topic_partitions = Some(vec![RequestTopicPartitions {
                    topic_id: topic.topic_id,
                    partitions: topic.partitions,
                }]);
            }
            Ok((ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch, _)) => {
                count("consumers fenced", 1);
                request = first(&mut random);
            }
            Ok((code, _)) if !code.retriable() => {
                client.history.violated(format!("a heartbeat fails with {code}"))
            }
            // Rejoin, because the heartbeat may still arrive with an outdated list of partitions.
            Err(ClientError::Timeout { .. }) => request = first(&mut random),
            _ => {}
        }
        match random.below(25) {
            0 if !client.stop.is_cancelled() => sleep(SILENCE).await,
            1 if !client.stop.is_cancelled() => {
                let last = std::mem::replace(&mut request, first(&mut random));
                heartbeat(&admin, &Request { member_epoch: -1, ..last }).await.ok();
            }
            _ => sleep(Duration::from_millis(random.between(50, 700))).await,
        }
    }
}

async fn heartbeat(admin: &Admin, request: &Request) -> Result<Response, ClientError> {
    admin.broker(admin.coordinator(GROUP).await?.id).await?.send(request).await
}
