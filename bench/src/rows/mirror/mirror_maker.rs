//! Starts MirrorMaker 2 in its dedicated mode, tuned for throughput.

use std::process::Command;

use anyhow::ensure;
use milena_tests::{Process, paths};

use super::TOPIC;
use crate::server::{KAFKA_JVM, Server};

/// The heap that `connect-mirror-maker.sh` sets.
const HEAP: [&str; 2] = ["-Xms256M", "-Xmx2G"];
const SETTINGS: &str = "\
clusters=from,to
from->to.enabled=true
replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy
replication.factor=1
checkpoints.topic.replication.factor=1
heartbeats.topic.replication.factor=1
offset-syncs.topic.replication.factor=1
offset.storage.replication.factor=1
status.storage.replication.factor=1
config.storage.replication.factor=1
emit.heartbeats.enabled=false
sync.topic.acls.enabled=false
offset.lag.max=10000
from.consumer.max.poll.records=2000
from.consumer.receive.buffer.bytes=-1
to.producer.batch.size=262144
to.producer.linger.ms=5
to.producer.max.request.size=4194304
to.producer.send.buffer.bytes=-1
to.producer.enable.idempotence=true
to.producer.max.in.flight.requests.per.connection=5
";

pub(super) fn start(source: &Server, target: &Server) -> anyhow::Result<Process> {
    let libs = paths::cache().join("ecosystem/libs");
    ensure!(libs.exists(), "{} is missing: make bench ROWS=mirror", libs.display());
    let (from, to, tasks) = (&source.address, &target.address, std::thread::available_parallelism()?);
    let text = format!(
        "{SETTINGS}from.bootstrap.servers={from}\nto.bootstrap.servers={to}\nfrom->to.topics={TOPIC}\ntasks.max={tasks}\n"
    );
    let properties = target.directory().join("mirror-maker.properties");
    std::fs::write(&properties, text)?;
    let mut command = Command::new("java");
    command.args(HEAP).args(KAFKA_JVM.iter().filter(|option| !option.starts_with("-Xm")));
    command.args(["-Dlog4j2.level=ERROR", "-cp"]).arg(libs.join("*"));
    command.arg("org.apache.kafka.connect.mirror.MirrorMaker").arg(properties);
    Ok(Process::start(command)?)
}
