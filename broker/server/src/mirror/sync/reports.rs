//! Builds this broker's report on its mirrors, and collects the reports of all brokers.

use std::collections::BTreeMap;
use std::time::Duration;

use bytestring::ByteString;
use futures::future::join_all;
use milena_client::Refused;
use milena_core::mirror::IoError;
use milena_core::mirror::sync::describe::{self, FAILED, Progress, Reports};
use milena_core::mirror::sync::{Findings, copies};
use milena_protocol::messages::describe_mirrors::{
    DescribeMirrorsRequest, DescribedMirror, DescribedPartition,
};
use milena_protocol::{NodeId, Offset};
use tokio::time::timeout;

use super::SyncContext;
use crate::mirror::log::MirroredLog;
use crate::mirror::{MirrorError, PartitionStatus};

/// The time limit for the report of another broker.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Reports the partitions that this broker leads, and its sync status.
pub(crate) fn local(context: &SyncContext, names: &[ByteString]) -> Vec<DescribedMirror> {
    let image = context.quorum.image();
    let mut led: BTreeMap<ByteString, Progress> = BTreeMap::new();
    let mut missed: BTreeMap<ByteString, Findings> = BTreeMap::new();
    for status in context.mirrors.partitions().into_iter().filter(|it| names.contains(&it.mirror)) {
        if let count @ 1.. = status.missed_count {
            let (topic, index) = (status.partition.topic(), status.partition.index());
            let warning =
                format!("the source deleted {count} offset(s) of {topic}-{index} before they were copied");
            missed.entry(status.mirror.clone()).or_default().warn(warning);
        }
        let topics = led.entry(status.mirror.clone()).or_default();
        topics.entry(status.partition.topic().clone()).or_default().extend(partition(status));
    }
    let report = |name: &ByteString| {
        let (copies, led) = (copies(&image, name), led.remove(name).unwrap_or_default());
        let mut report = context.mirrors.sync.read(name, |state| describe::report(name, &copies, led, state));
        report.warnings.extend(missed.remove(name).unwrap_or_default().warnings.into_iter().map(Into::into));
        report
    };
    names.iter().map(report).collect()
}

fn partition(status: PartitionStatus) -> Option<DescribedPartition> {
    let PartitionStatus { partition, source_end, error, failure, .. } = status;
    let state = if failure.is_some() { FAILED } else { partition.config().mirror.as_ref()?.state.as_str() };
    let log = MirroredLog(&partition);
    let final_end = log.final_end();
    // The error is older than a final end, and would exclude the partition from the last commit of group offsets.
    let error = error.filter(|_| final_end.is_none());
    Some(DescribedPartition {
        index: partition.index(),
        state: ByteString::from_static(state),
        source_end: source_end.unwrap_or(Offset::NONE),
        // The end is read first, so that the count includes each transaction that is still open at that end.
        end: final_end.unwrap_or_else(|| log.replicated_end()),
        open_transactions: i32::try_from(log.open_transaction_count()).unwrap_or(i32::MAX),
        is_final: final_end.is_some(),
        error: failure.or(error).map(Into::into),
    })
}

/// Describes mirrors with the reports of all unfenced brokers.
pub(crate) async fn merged(context: &SyncContext, names: &[ByteString]) -> Vec<DescribedMirror> {
    let image = context.quorum.image();
    let nodes: Vec<NodeId> = image.brokers().filter(|it| !it.fenced).map(|it| it.id).collect();
    let requests: Vec<_> = nodes.iter().map(|node| report_of(context, *node, names)).collect();
    let responses = join_all(requests).await;
    let reports: Reports = nodes.into_iter().zip(responses).collect();
    names.iter().map(|name| describe::merge(&image, name, &reports)).collect()
}

/// Returns the progress of all partitions of one mirror.
pub(super) async fn progress(context: &SyncContext, name: &ByteString) -> Progress {
    let mirrors = merged(context, std::slice::from_ref(name)).await;
    mirrors.into_iter().flat_map(|it| it.topics).map(|it| (it.name, it.partitions)).collect()
}

async fn report_of(
    context: &SyncContext,
    node: NodeId,
    names: &[ByteString],
) -> Result<Vec<DescribedMirror>, IoError> {
    if node == context.config.node_id {
        return Ok(local(context, names));
    }
    let request =
        DescribeMirrorsRequest { names: Some(names.to_vec()), local_only: true, topic_to_detach: None };
    let response = timeout(REPORT_TIMEOUT, context.channel.send(node, &request)).await;
    let response = response.map_err(|_| MirrorError::Timeout)??;
    Refused::check(response.error_code, response.error_message.as_ref())?;
    Ok(response.mirrors)
}
