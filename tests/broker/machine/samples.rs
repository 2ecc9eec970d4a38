//! The sample files from `config/` in Apache Kafka 4.3, unchanged except for comments. The test replaces only the ports and the
//! data directory.

use milena_tests::ports::free_port;
use milena_tests::{Process, eventually};
use tempfile::TempDir;

use super::{await_metadata, broker};
use crate::TIMEOUT;

const COMMON: &str = "\
num.network.threads=3
num.io.threads=8
socket.send.buffer.bytes=102400
socket.receive.buffer.bytes=102400
socket.request.max.bytes=104857600
num.partitions=1
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
log.retention.hours=168
log.segment.bytes=1073741824
log.retention.check.interval.ms=300000
";

const CONTROLLER: &str = "\
process.roles=controller
node.id=1
controller.quorum.bootstrap.servers=localhost:9093
listeners=CONTROLLER://:9093
advertised.listeners=CONTROLLER://localhost:9093
controller.listener.names=CONTROLLER
log.dirs=/tmp/kraft-controller-logs
num.recovery.threads.per.data.dir=1
";

const BROKER: &str = "\
process.roles=broker
node.id=2
controller.quorum.bootstrap.servers=localhost:9093
listeners=PLAINTEXT://localhost:9092
inter.broker.listener.name=PLAINTEXT
advertised.listeners=PLAINTEXT://localhost:9092
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL
log.dirs=/tmp/kraft-broker-logs
num.recovery.threads.per.data.dir=2
";

const SERVER: &str = "\
process.roles=broker,controller
node.id=1
controller.quorum.bootstrap.servers=localhost:9093
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
inter.broker.listener.name=PLAINTEXT
advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL
log.dirs=/tmp/kraft-combined-logs
num.recovery.threads.per.data.dir=1
";

/// Starts a node from a sample file, with its data in `dir` and the two ports of its cluster.
fn start(dir: &TempDir, sample: &str, (client, controller): (u16, u16)) -> Process {
    let properties = [sample, COMMON].concat();
    let properties =
        properties.replace(":9092", &format!(":{client}")).replace(":9093", &format!(":{controller}"));
    let properties = properties.replace("/tmp", &dir.path().to_string_lossy());
    Process::start(broker(dir.path(), &properties)).unwrap()
}

/// The broker starts before its controller. No process has an HTTP address or a cluster id configured.
#[test]
fn kafkas_sample_files_start_two_clusters_on_one_machine() {
    let [a, b, c] = [(), (), ()].map(|()| TempDir::new().unwrap());
    let ports = || (free_port().unwrap(), free_port().unwrap());
    let (separate, combined) = (ports(), ports());
    let mut processes = vec![start(&a, BROKER, separate)];
    processes[0].line_with("waiting for a controller", TIMEOUT);
    processes.extend([start(&b, CONTROLLER, separate), start(&c, SERVER, combined)]);
    let clusters = [(separate.0, 2), (combined.0, 1)].map(|(port, node)| {
        let response = await_metadata(&format!("127.0.0.1:{port}"));
        let nodes: Vec<_> = response.brokers.iter().map(|it| (it.node_id, &*it.host, it.port)).collect();
        assert_eq!(nodes, [(node, "localhost", i32::from(port))]);
        response.cluster_id.unwrap()
    });
    assert_ne!(clusters[0], clusters[1]);
    for process in &mut processes {
        process.signal("TERM");
    }
    for process in &mut processes {
        assert!(eventually("the process to exit", TIMEOUT, || process.ended()).success());
    }
}
