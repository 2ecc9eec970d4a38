//! DescribeLogDirs (key 35, versions 1-5): the log directories, their volumes, and the size of the logs in them (KIP-113).
//!
//! - A null topic list selects all partitions on this broker. Partitions that are not on this broker are omitted, and so are
//!   topics without a partition here.
//! - The size of a log is the size of its segments, without indexes. The lag is 0, except for a future log (see below).
//! - A log that is being moved into the directory is reported as a future log. Its lag is the number of offsets that remain to be
//!   copied.
//! - A full or failed directory has KAFKA_STORAGE_ERROR. A full directory still reports the sizes of its logs.
//! - The metadata log is omitted because it is not a topic partition.
//! - Version 3 adds a top-level error code, version 4 the total and usable bytes of the volume (KIP-827), and version 5 the
//!   cordoned flag (KIP-1066).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_log_dirs::{
    DescribableLogDirTopic, DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeLogDirsResult, DescribeLogDirsTopic,
};

use crate::broker::Broker;
use crate::replica::registry::{LogDir, absolute, volume_bytes};
use crate::request::HandlerResult;
use crate::request::RequestContext;
use crate::runtime::task;

/// The requested topic names and partition indexes. `None` selects all partitions.
type PartitionFilter = Option<BTreeSet<(ByteString, i32)>>;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: DescribeLogDirsRequest,
) -> HandlerResult<DescribeLogDirsResponse> {
    let broker = broker.clone();
    let described = task::spawn_blocking(move || describe(&broker, request.topics)).await;
    let Ok(results) = described else {
        return HandlerResult::Close("DescribeLogDirs task failed".to_owned());
    };
    HandlerResult::Send(DescribeLogDirsResponse { results, ..DescribeLogDirsResponse::default() })
}

fn describe(broker: &Broker, topics: Option<Vec<DescribableLogDirTopic>>) -> Vec<DescribeLogDirsResult> {
    let requested: PartitionFilter = topics.map(|topics| {
        let partitions = |topic: DescribableLogDirTopic| {
            topic.partitions.into_iter().map(move |index| (topic.topic.clone(), index))
        };
        topics.into_iter().flat_map(partitions).collect()
    });
    let cordoned = broker.partitions.cordoned();
    let describe = |dir: &Arc<LogDir>| DescribeLogDirsResult {
        is_cordoned: cordoned.contains(&dir.id),
        ..describe_one(broker, dir, &requested)
    };
    broker.partitions.dirs().iter().map(describe).collect()
}

fn describe_one(broker: &Broker, dir: &LogDir, requested: &PartitionFilter) -> DescribeLogDirsResult {
    let path = absolute(&dir.path);
    let empty =
        DescribeLogDirsResult { log_dir: path.to_string_lossy().as_ref().into(), ..Default::default() };
    let error_code = dir.health.check_write().err().unwrap_or(ErrorCode::None).code();
    if !dir.is_online() {
        return DescribeLogDirsResult { error_code, ..empty };
    }
    match volume_bytes(&path) {
        Ok((total_bytes, usable_bytes)) => DescribeLogDirsResult {
            error_code,
            topics: logs(broker, dir, requested),
            total_bytes,
            usable_bytes,
            ..empty
        },
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "cannot read the volume size of a log directory");
            DescribeLogDirsResult { error_code: ErrorCode::KafkaStorageError.code(), ..empty }
        }
    }
}

fn logs(broker: &Broker, dir: &LogDir, requested: &PartitionFilter) -> Vec<DescribeLogDirsTopic> {
    let mut by_topic = BTreeMap::<ByteString, Vec<DescribeLogDirsPartition>>::new();
    for partition in broker.partitions.all() {
        let key = (partition.topic.clone(), partition.index.0);
        if partition.is_in(dir) && requested.as_ref().is_none_or(|requested| requested.contains(&key)) {
            by_topic.entry(key.0).or_default().push(DescribeLogDirsPartition {
                partition_index: key.1,
                partition_size: signed(partition.size_bytes()),
                ..DescribeLogDirsPartition::default()
            });
            continue;
        }
        let future = partition.future_log().filter(|future| std::ptr::eq(&*future.dir, dir));
        if let Some(future) =
            future.filter(|_| requested.as_ref().is_none_or(|requested| requested.contains(&key)))
        {
            by_topic.entry(key.0).or_default().push(DescribeLogDirsPartition {
                partition_index: key.1,
                partition_size: signed(future.size_bytes),
                offset_lag: future.lag,
                is_future_key: true,
            });
        }
    }
    by_topic.into_iter().map(|(name, partitions)| DescribeLogDirsTopic { name, partitions }).collect()
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
