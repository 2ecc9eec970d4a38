//! The memory budget and its use.

use std::fmt;
use std::sync::atomic::Ordering;

use milena_core::config::budget::{ENTRY_BYTES, UNLIMITED};
use strum::VariantArray as _;

use super::state::number;
use crate::broker::Broker;
use crate::memory::Purpose;
use crate::metrics::{Family, Page, family};

const LIMIT: Family = family(
    "milena_memory_limit_bytes",
    "Limit from which the memory budgets are derived; 0 if there is none",
);
const POOLS: Family = family("milena_memory_pool_bytes", "Size of each limited pool that clients share");
const USED: Family = family("milena_memory_used_bytes", "Estimated memory for each purpose");
const REJECTIONS: Family =
    family("milena_memory_rejections", "Connections and new state that a full pool has rejected");
const IN_FLIGHT: Family =
    family("milena_requests_in_flight_bytes", "Memory held by large requests that have no response yet");
const RESPONSES: Family =
    family("milena_responses_in_flight_bytes", "Memory that finished responses hold until they are sent");

pub(super) fn write(broker: Option<&Broker>, page: &mut Page<'_>) -> fmt::Result {
    let memory = broker.map(|broker| broker.memory.clone()).unwrap_or_default();
    let pools = Vec::from_iter(Purpose::VARIANTS.iter().map(|it| (it.name(), memory.pool(*it))));
    let series = |(name, bytes)| ([("purpose", name)], number(bytes));
    page.gauge(LIMIT, number(memory.budget().limit().unwrap_or_default()))?;
    let limits = pools.iter().map(|(name, pool)| (*name, pool.limit));
    page.gauges(POOLS, limits.filter(|(_, limit)| *limit < UNLIMITED).map(series))?;
    let used = pools.iter().map(|(name, pool)| (*name, pool.used()));
    page.gauges(USED, used.chain(broker.into_iter().flat_map(outside_pools)).map(series))?;
    let rejections =
        pools.iter().map(|(name, pool)| ([("purpose", *name)], pool.rejections.load(Ordering::Relaxed)));
    page.counters(REJECTIONS, rejections)?;
    page.gauge(IN_FLIGHT, number(memory.pool(Purpose::Requests).used()))?;
    page.gauge(RESPONSES, number(memory.pool(Purpose::Responses).used()))
}

fn outside_pools(broker: &Broker) -> [(&'static str, usize); 5] {
    let bucket = broker.quorum.bucket_metrics();
    [
        ("write_queues", broker.disk_io.all().iter().map(|dir| dir.backlog.bytes.get()).sum()),
        ("fetch_sessions", broker.fetch_sessions.lock().partitions() * ENTRY_BYTES),
        ("cleaner", broker.metrics.storage.cleaner.reserved_bytes.get()),
        ("bucket_cache", bucket.cache_bytes.load(Ordering::Relaxed) as usize),
        ("bucket_uploads", bucket.uploading_bytes.get()),
    ]
}
