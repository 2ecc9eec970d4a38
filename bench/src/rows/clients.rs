//! The main workloads with Kafka's Java client and with librdkafka. The clients share the machine, so they often limit the rate.

use super::cluster::{cpu_seconds, replicated};
use super::produce::LOAD;
use super::security::{Keys, SecuredBroker};
use super::{Bench, GIB};
use crate::cluster::Cluster;
use crate::frames::Shape;
use crate::load::client::{ClientLoad, FAMILIES};
use crate::load::produce::Produce;
use crate::report::Goal;
use crate::server::{Peer, touch_memory};

const PARTITIONS: usize = 4;
/// The records of a keyed workload go to more partitions, so that its batches are small.
const KEYED_PARTITIONS: usize = 10;
const KEYS: usize = 10_000;
const ONE_KILOBYTE: ClientLoad = ClientLoad {
    consumes: false,
    records: 600_000,
    record_bytes: 1024,
    producers: 1,
    keys: 0,
    rate: 0,
    properties: &["batch.size=65536"],
};
const HUNDRED_KILOBYTES: ClientLoad = ClientLoad { records: 6000, record_bytes: 100_000, ..ONE_KILOBYTE };
const CONSUME: ClientLoad =
    ClientLoad { consumes: true, records: 1_000_000, properties: &[], ..ONE_KILOBYTE };
/// By default, both clients wait 5 ms for more records, which would hide the broker's latency.
const PACED: ClientLoad =
    ClientLoad { records: 400_000, rate: 20_000, properties: &["linger.ms=0"], ..ONE_KILOBYTE };

type Workload = (&'static str, ClientLoad);

const PRODUCE_WORKLOADS: [Workload; 6] = [
    ("produce 1 KB", ONE_KILOBYTE),
    ("produce 100 B", ClientLoad { records: 3_000_000, record_bytes: 100, ..ONE_KILOBYTE }),
    ("produce 100 KB", HUNDRED_KILOBYTES),
    (
        "produce 1 KB, zstd",
        ClientLoad {
            records: 300_000,
            properties: &["batch.size=65536", "compression.type=zstd"],
            ..ONE_KILOBYTE
        },
    ),
    (
        "produce batches of 1.5 KB",
        ClientLoad {
            records: 100_000,
            record_bytes: 1400,
            keys: KEYS,
            properties: &["batch.size=1536"],
            ..ONE_KILOBYTE
        },
    ),
    (
        "400 producers, keyed records of 100 B",
        ClientLoad {
            records: 400_000,
            record_bytes: 100,
            producers: 400,
            keys: KEYS,
            properties: &[],
            ..ONE_KILOBYTE
        },
    ),
];
const CONSUME_WORKLOADS: [Workload; 2] = [
    ("consume 1 KB", CONSUME),
    ("consume 100 KB", ClientLoad { records: 10_000, record_bytes: 100_000, ..CONSUME }),
];
const TLS_WORKLOADS: [Workload; 2] =
    [("produce 1 KB over TLS", ONE_KILOBYTE), ("consume 1 KB over TLS", CONSUME)];
const CLUSTER_WORKLOADS: [Workload; 2] = [
    ("three brokers, produce 1 KB", ClientLoad { records: 300_000, ..ONE_KILOBYTE }),
    ("three brokers, produce 5k/s of 1 KB", ClientLoad { records: 100_000, rate: 5000, ..PACED }),
];

/// One run of a client program.
#[derive(Debug, Clone, Copy)]
struct Outcome {
    seconds: f64,
    /// The p50, p99 and p99.9.
    latency_ms: [f64; 3],
    broker_cpu_seconds: f64,
}

pub(super) fn produce(bench: &mut Bench) -> anyhow::Result<()> {
    with_one_broker(bench, &PRODUCE_WORKLOADS)
}

pub(super) fn consume(bench: &mut Bench) -> anyhow::Result<()> {
    with_one_broker(bench, &CONSUME_WORKLOADS)
}

pub(super) fn latency(bench: &mut Bench) -> anyhow::Result<()> {
    with_one_broker(bench, &[("produce 20k/s of 1 KB", PACED)])
}

fn with_one_broker(bench: &mut Bench, workloads: &[Workload]) -> anyhow::Result<()> {
    for (family, workload @ (_, load)) in with_families(workloads) {
        let partitions = if load.keys > 0 { KEYED_PARTITIONS } else { PARTITIONS };
        let results = bench.each(partitions, |broker, topic| {
            run(broker.broker()?, topic, family, &load, &[format!("bootstrap.servers={}", broker.address)])
        })?;
        record(bench, family, workload, &results);
    }
    Ok(())
}

pub(super) fn tls(bench: &mut Bench) -> anyhow::Result<()> {
    let keys = Keys::new()?;
    for (family, workload @ (_, load)) in with_families(&TLS_WORKLOADS) {
        let results = keys.each(bench, "SSL", |SecuredBroker { server, address }| {
            let mut connection =
                vec![format!("bootstrap.servers={address}"), "security.protocol=SSL".to_owned()];
            if family == "java" {
                connection.push("ssl.truststore.type=PEM".to_owned());
                connection.push(format!("ssl.truststore.certificates={}", keys.ca.certificate));
            } else {
                connection.push(format!("ssl.ca.pem={}", keys.ca.certificate));
            }
            run(server.broker()?, "secured", family, &load, &connection)
        })?;
        record(bench, family, workload, &results);
    }
    Ok(())
}

pub(super) fn three_brokers(bench: &mut Bench) -> anyhow::Result<()> {
    bench.stop_brokers();
    let (workloads, mut results) = (with_families(&CLUSTER_WORKLOADS), Vec::new());
    for peer in bench.peers() {
        let cluster = Cluster::start(peer, &bench.data)?;
        let connection = [format!("bootstrap.servers={}", cluster.bootstrap())];
        let outcomes = workloads.iter().enumerate().map(|(index, (family, (_, load)))| {
            let topic = format!("clients-{index}");
            replicated(&cluster, &topic)?;
            run(&cluster, &topic, family, load, &connection)
        });
        results.push((peer, outcomes.collect::<anyhow::Result<Vec<_>>>()?));
    }
    for (index, (family, workload)) in workloads.into_iter().enumerate() {
        let results: Vec<_> = results.iter().map(|(peer, outcomes)| (*peer, outcomes[index])).collect();
        record(bench, family, workload, &results);
    }
    Ok(())
}

fn with_families(workloads: &[Workload]) -> Vec<(&'static str, Workload)> {
    workloads.iter().flat_map(|workload| FAMILIES.map(|family| (family, *workload))).collect()
}

fn run(
    cluster: &Cluster,
    topic: &str,
    family: &str,
    load: &ClientLoad,
    connection: &[String],
) -> anyhow::Result<Outcome> {
    if load.consumes {
        let shape = Shape::new(load.record_bytes, 64 << 10);
        let requests = load.records.div_ceil(shape.batch_records);
        Produce { shape, requests, partitions: PARTITIONS, ..LOAD }.run(&cluster.addresses(), topic)?;
    }
    let mut client = load.warm_up(family, topic, connection)?;
    if !load.consumes {
        touch_memory(
            cluster.node(1).dir(),
            load.records * (load.record_bytes * cluster.nodes().len()) as u64,
        )?;
    }
    rustix::fs::sync();
    let before = cpu_seconds(cluster)?;
    let [seconds, latency_ms @ ..] = client.run()?;
    Ok(Outcome { seconds, latency_ms, broker_cpu_seconds: cpu_seconds(cluster)? - before })
}

fn record(bench: &mut Bench, family: &str, (name, load): Workload, results: &[(Peer, Outcome)]) {
    let records = load.records as f64;
    let gib = records * load.record_bytes as f64 / GIB;
    let mut record = |measure: &str, value: &dyn Fn(&Outcome) -> f64, goal: Goal| {
        bench.record(&format!("{name}, {family}: {measure}"), results, None, value, goal);
    };
    if load.rate == 0 {
        record("records/s", &|it| records / it.seconds, Goal::AtLeastTimesKafka(1.0));
    } else {
        for (index, measure) in ["p50 ms", "p99 ms", "p99.9 ms"].into_iter().enumerate() {
            record(measure, &|it| it.latency_ms[index], Goal::AtMostTimesKafka(1.0));
        }
    }
    record("CPU s per GiB", &|it| it.broker_cpu_seconds / gib, Goal::AtMostTimesKafka(0.5));
}
