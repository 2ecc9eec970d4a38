//! An administrator who turns balancing on, and drains brokers, changes the rate, pauses and cancels during the faults. Once the
//! cluster has recovered, the moves must end without a throttle: with even topics and all racks, unless some disks are too small.
//!
//! `broker/core/tests/balance` simulates many more clusters for hours, without records.

use std::collections::BTreeSet;
use std::time::Duration;

use milena_client::Admin;
use milena_client::admin::ConfigResource;
use milena_core::balance::State;
use milena_core::balance::messages::{BalanceRequest, BalanceResponse};
use milena_protocol::NodeId;
use milena_sim_runtime::Random;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::clients::Client;
use crate::counters::count;
use crate::features::{Feature, occur};
use crate::shape::Shape;

const PAUSE_MS: (u64, u64) = (500, 4_000);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A broker's metadata can be behind the controller's report, but not for this many retries.
const MISMATCHES_MAX: usize = 20;
/// The first partition gets this many times the bytes of another.
pub(crate) const SKEW: u64 = 8;

/// Changes the wish until `client` is stopped. Verifies the result once the cluster is `healed`.
pub(crate) async fn administrate(client: Client, healed: CancellationToken, shape: Shape) {
    let (admin, mut random) = (client.admin("balancer"), Random::new(client.seed ^ 0xba1a));
    while !client.stop.is_cancelled() {
        let mut request = BalanceRequest { enable: 1, pause: 0, moves_max: 100, ..BalanceRequest::default() };
        match random.below(8) {
            0..=2 => request.drain = Some(vec![random.between(1, shape.nodes as u64) as i32]),
            3 | 4 => request.drain = Some(Vec::new()),
            5 => request.cancels = true,
            _ => request.rate_bytes = 1 << random.between(10, 20),
        }
        send(&admin, &request).await;
        sleep(Duration::from_millis(random.between(PAUSE_MS.0, PAUSE_MS.1))).await;
    }
    healed.cancelled().await;
    let (enable, drain) = (i8::from(!shape.has_unequal_disks), Some(Vec::new()));
    let last = BalanceRequest { enable, pause: 0, rate_bytes: 0, drain, ..BalanceRequest::default() };
    let mut mismatches = Vec::new();
    while mismatches.len() < MISMATCHES_MAX {
        let has_ended = send(&admin, &last).await.and_then(|it| it.known_state()).is_some_and(|state| {
            state == State::Even || shape.has_unequal_disks && matches!(state, State::Off | State::Blocked)
        });
        match if has_ended { verify(&admin, &shape).await } else { None } {
            Some(Ok(())) => break,
            result => mismatches.extend(result.and_then(Result::err)),
        }
        sleep(RETRY_PAUSE).await;
    }
    mismatches.into_iter().skip(MISMATCHES_MAX - 1).for_each(|message| client.history.violated(message));
    // The later checks need leaders that stay.
    while send(&admin, &BalanceRequest { enable: 0, ..BalanceRequest::default() }).await.is_none() {
        sleep(RETRY_PAUSE).await;
    }
}

async fn send(admin: &Admin, request: &BalanceRequest) -> Option<BalanceResponse> {
    let response = admin.connection().await.ok()?.send(request).await.ok().filter(|it| it.error_code == 0)?;
    if response.known_state() == Some(State::Moving) {
        occur(Feature::Balance, "reports of running moves");
    }
    if response.moves.iter().any(|it| it.is_running && it.reason == "disk") {
        count("reports of moves off a full disk", 1);
    }
    Some(response)
}

/// Returns `None` if a request has failed, or a replica is not in sync.
async fn verify(admin: &Admin, shape: &Shape) -> Option<Result<(), String>> {
    let name = crate::scenario::TOPIC.to_owned();
    let topic = admin.describe_topics(std::slice::from_ref(&name)).await.ok()?.remove(&name)?.ok()?;
    topic.partitions.iter().all(|it| it.isr.len() == it.replicas.len()).then_some(())?;
    let resource = ConfigResource::topic(&name);
    let configs =
        admin.describe_configs(std::slice::from_ref(&resource)).await.ok()?.remove(&resource)?.ok()?;
    let is_throttled = configs
        .iter()
        .any(|(key, it)| key.contains("throttled") && it.value.as_ref().is_some_and(|it| !it.is_empty()));
    let has_racks = topic.partitions.iter().all(|it| {
        BTreeSet::from_iter(it.replicas.iter().map(|id| id.0 % 3)).len() == it.replicas.len().min(3)
    });
    let count = |id: i32| topic.partitions.iter().filter(|it| it.replicas.contains(&NodeId(id))).count();
    let is_even = (4..=shape.nodes as i32).all(|id| count(id).abs_diff(count(id - 3)) <= 1);
    let is_right = !is_throttled && (has_racks && is_even || shape.has_unequal_disks);
    Some(
        is_right
            .then_some(())
            .ok_or_else(|| format!("the balance is even with {topic:?}, throttled={is_throttled}")),
    )
}
