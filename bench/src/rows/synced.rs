//! Latency with `flush.messages=1` and three replicas, beside three floor processes that append and sync.

use std::time::Duration;

use super::Bench;
use crate::cluster::{Cluster, SpreadTopic};
use crate::frames::Shape;
use crate::load::open_loop::OpenLoop;
use crate::report::{Goal, Measure};
use crate::server::{Peer, Server};

const TOPIC: &str = "synced";
const SLOW: OpenLoop = OpenLoop {
    shape: Shape { acks: -1, ..Shape::ONE_KILOBYTE },
    partitions: 6,
    connections: 6,
    requests_per_second: 500,
    duration: Duration::from_secs(9),
    warm_up: Duration::from_secs(1),
    checked: true,
};
const FAST: OpenLoop = OpenLoop { requests_per_second: 5000, ..SLOW };
const MEASURES: [Measure; 5] = [
    ("500/s, p50 ms", Goal::AtMostTimesFloor(1.5)),
    ("500/s, p99 ms", Goal::None),
    ("5,000/s, p50 ms", Goal::AtMostTimesFloor(1.5)),
    ("5,000/s, p99 ms", Goal::AtMostTimesFloor(2.0)),
    ("5,000/s, p99 ms against the absolute goal", Goal::AtMost(3.0)),
];

pub(super) fn synced(bench: &mut Bench) -> anyhow::Result<()> {
    let servers = Server::replicated_floor(&bench.data, &["--sync"])?;
    let floor = latencies(&[servers[0].address.as_str()], false)?;
    bench.compare("flush.messages=1, three replicas, 1 KB", &MEASURES, floor, |peer, data| {
        let cluster = Cluster::start(peer, data)?;
        let topic = |name: &str| SpreadTopic { name: name.to_owned(), numbers: 0..SLOW.partitions };
        if peer == Peer::Kafka {
            // The JVMs compile their hot code.
            topic("warm-up").create(&cluster, &[])?;
            SLOW.run(&cluster.addresses(), "warm-up")?;
        }
        topic(TOPIC).create(&cluster, &[("flush.messages", "1")])?;
        latencies(&cluster.addresses(), true)
    })
}

fn latencies(addresses: &[&str], checked: bool) -> anyhow::Result<[f64; 5]> {
    rustix::fs::sync();
    let slow = OpenLoop { checked, ..SLOW }.run(addresses, TOPIC)?;
    let fast = OpenLoop { checked, ..FAST }.run(addresses, TOPIC)?;
    Ok([slow.p50, slow.p99, fast.p50, fast.p99, fast.p99])
}
