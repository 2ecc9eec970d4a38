//! Keys of tiered storage, backups and restores.
//!
//! Source: `KafkaConfig` of Apache Kafka 4.4.0 for names, types, defaults and bounds. Milena's own keys are marked `internal`, so
//! DescribeConfigs lists them only if they are set.

use super::super::{Valid, table::keys};

/// Returns true if `name` is a key that Apache Kafka does not have.
pub fn is_own_key(name: &str) -> bool {
    [
        "backup.",
        "delete.internal.",
        "log.flush.single.replica.",
        "log.scrub.",
        "memory.",
        "object.storage.",
        "restore.",
    ]
    .into_iter()
    .any(|prefix| name.starts_with(prefix))
}

keys! {
    /// Whether a cluster with `object.storage.url` continuously copies all topics and its metadata to the bucket.
    BACKUP_ENABLE "backup.enable" Boolean = Some("true"), Valid::Any, ReadOnly, High internal;
    /// Time between two uploads of a broker's new records.
    BACKUP_INTERVAL_MS "backup.interval.ms" Long = Some("500"), Valid::AtLeast(1), ReadOnly, Medium internal;
    /// Time for which an earlier state of the cluster can still be restored.
    BACKUP_RETENTION_MS "backup.retention.ms" Long = Some("86400000"), Valid::AtLeast(0), ReadOnly, Medium internal;
    /// Whether an empty replica starts from the last tiered offset.
    FOLLOWER_FETCH_LAST_TIERED_OFFSET_ENABLE "follower.fetch.last.tiered.offset.enable" Boolean = Some("true"), Valid::Any, ClusterWide, Medium;
    /// A timeline that the cluster must not continue. It begins a new one, or repeats a restore that ignores this one.
    OBJECT_STORAGE_ABANDON_TIMELINE "object.storage.abandon.timeline" String = None, Valid::NonEmpty, ReadOnly, Low internal;
    /// Memory for data that is read from the bucket.
    OBJECT_STORAGE_CACHE_BYTES "object.storage.cache.bytes" Long = Some("134217728"), Valid::AtLeast(16 << 20), ReadOnly, Medium internal;
    /// Source of the bucket's credentials: the provider's environment variables, or the metadata server of the instance.
    OBJECT_STORAGE_CREDENTIALS "object.storage.credentials" String = Some("environment"), Valid::OneOf(&["environment", "instance"]), ReadOnly, Medium internal;
    /// HTTP or HTTPS URL of a server that replaces the provider's. Requests to it have the bucket's name in the path.
    OBJECT_STORAGE_ENDPOINT "object.storage.endpoint" String = None, Valid::NonEmpty, ReadOnly, Medium internal;
    /// Accepted for clusters that set it. New chunks always have format 2.
    OBJECT_STORAGE_FORMAT_VERSION "object.storage.format.version" String = Some("2"), Valid::OneOf(&["1", "2"]), ClusterWide, Medium internal;
    /// Region of the bucket; the provider's default if not set.
    OBJECT_STORAGE_REGION "object.storage.region" String = None, Valid::NonEmpty, ReadOnly, Medium internal;
    /// Location of the cluster's objects, the same on all nodes: `s3://bucket/prefix`, `gs://...`, `az://...` or `file:///path`.
    OBJECT_STORAGE_URL "object.storage.url" String = None, Valid::NonEmpty, ReadOnly, High internal;
    /// Longest wait of a fetch for tiered data.
    REMOTE_FETCH_MAX_WAIT_MS "remote.fetch.max.wait.ms" Int = Some("500"), Valid::AtLeast(1), ClusterWide, Medium;
    /// Longest wait of a ListOffsets request for tiered data.
    REMOTE_LIST_OFFSETS_REQUEST_TIMEOUT_MS "remote.list.offsets.request.timeout.ms" Long = Some("30000"), Valid::AtLeast(1), ClusterWide, Medium;
    /// Space for cached indexes of tiered segments.
    REMOTE_LOG_INDEX_FILE_CACHE_TOTAL_SIZE_BYTES "remote.log.index.file.cache.total.size.bytes" Long = Some("1073741824"), Valid::AtLeast(1), ClusterWide, Low;
    /// Time for which an index of a tiered segment stays cached.
    REMOTE_LOG_INDEX_FILE_CACHE_TTL_MS "remote.log.index.file.cache.ttl.ms" Long = Some("900000"), Valid::AtLeast(-1), ReadOnly, Low internal;
    /// Threads that copy segments to remote storage.
    REMOTE_LOG_MANAGER_COPIER_THREAD_POOL_SIZE "remote.log.manager.copier.thread.pool.size" Int = Some("10"), Valid::AtLeast(1), ClusterWide, Medium;
    /// Maximum rate of copies to remote storage.
    REMOTE_LOG_MANAGER_COPY_MAX_BYTES_PER_SECOND "remote.log.manager.copy.max.bytes.per.second" Long = Some("9223372036854775807"), Valid::AtLeast(1), ClusterWide, Medium;
    /// Samples kept for the quota on copies to remote storage.
    REMOTE_LOG_MANAGER_COPY_QUOTA_WINDOW_NUM "remote.log.manager.copy.quota.window.num" Int = Some("11"), Valid::AtLeast(1), ReadOnly, Medium;
    /// Length of one sample of the quota on copies to remote storage.
    REMOTE_LOG_MANAGER_COPY_QUOTA_WINDOW_SIZE_SECONDS "remote.log.manager.copy.quota.window.size.seconds" Int = Some("1"), Valid::AtLeast(1), ReadOnly, Medium;
    /// Threads that remove expired tiered segments.
    REMOTE_LOG_MANAGER_EXPIRATION_THREAD_POOL_SIZE "remote.log.manager.expiration.thread.pool.size" Int = Some("10"), Valid::AtLeast(1), ClusterWide, Medium;
    /// Maximum rate of reads from remote storage.
    REMOTE_LOG_MANAGER_FETCH_MAX_BYTES_PER_SECOND "remote.log.manager.fetch.max.bytes.per.second" Long = Some("9223372036854775807"), Valid::AtLeast(1), ClusterWide, Medium;
    /// Samples kept for the quota on reads from remote storage.
    REMOTE_LOG_MANAGER_FETCH_QUOTA_WINDOW_NUM "remote.log.manager.fetch.quota.window.num" Int = Some("11"), Valid::AtLeast(1), ReadOnly, Medium;
    /// Length of one sample of the quota on reads from remote storage.
    REMOTE_LOG_MANAGER_FETCH_QUOTA_WINDOW_SIZE_SECONDS "remote.log.manager.fetch.quota.window.size.seconds" Int = Some("1"), Valid::AtLeast(1), ReadOnly, Medium;
    /// Threads of followers that read tiered state.
    REMOTE_LOG_MANAGER_FOLLOWER_THREAD_POOL_SIZE "remote.log.manager.follower.thread.pool.size" Int = Some("2"), Valid::AtLeast(1), ClusterWide, Medium;
    /// Time between two runs of tiering tasks.
    REMOTE_LOG_MANAGER_TASK_INTERVAL_MS "remote.log.manager.task.interval.ms" Long = Some("30000"), Valid::AtLeast(1), ReadOnly, Low;
    /// Maximum retry backoff of a failed tiering task.
    REMOTE_LOG_MANAGER_TASK_RETRY_BACKOFF_MAX_MS "remote.log.manager.task.retry.backoff.max.ms" Long = Some("30000"), Valid::AtLeast(1), ReadOnly, Low internal;
    /// Initial retry backoff of a failed tiering task.
    REMOTE_LOG_MANAGER_TASK_RETRY_BACKOFF_MS "remote.log.manager.task.retry.backoff.ms" Long = Some("500"), Valid::AtLeast(1), ReadOnly, Low internal;
    /// Random jitter of the retry backoff of a failed tiering task.
    REMOTE_LOG_MANAGER_TASK_RETRY_JITTER "remote.log.manager.task.retry.jitter" Double = Some("0.2"), Valid::Ratio(0.0, 0.5), ReadOnly, Low internal;
    /// Threads of tiering tasks.
    REMOTE_LOG_MANAGER_THREAD_POOL_SIZE "remote.log.manager.thread.pool.size" Int = Some("2"), Valid::AtLeast(1), ReadOnly, Medium;
    /// Largest custom metadata of a tiered segment.
    REMOTE_LOG_METADATA_CUSTOM_METADATA_MAX_BYTES "remote.log.metadata.custom.metadata.max.bytes" Int = Some("128"), Valid::AtLeast(0), ReadOnly, Low;
    /// Java class that stores metadata of tiered segments.
    REMOTE_LOG_METADATA_MANAGER_CLASS_NAME "remote.log.metadata.manager.class.name" String = Some("org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager"), Valid::NonEmpty, ReadOnly, Medium;
    /// Class path of the metadata store of tiered segments.
    REMOTE_LOG_METADATA_MANAGER_CLASS_PATH "remote.log.metadata.manager.class.path" String = None, Valid::Any, ReadOnly, Medium;
    /// Prefix of the keys given to the metadata store of tiered segments.
    REMOTE_LOG_METADATA_MANAGER_IMPL_PREFIX "remote.log.metadata.manager.impl.prefix" String = Some("rlmm.config."), Valid::NonEmpty, ReadOnly, Medium;
    /// Listener that the metadata store of tiered segments uses.
    REMOTE_LOG_METADATA_MANAGER_LISTENER_NAME "remote.log.metadata.manager.listener.name" String = None, Valid::NonEmpty, ReadOnly, Medium;
    /// Maximum number of queued reads from remote storage.
    REMOTE_LOG_READER_MAX_PENDING_TASKS "remote.log.reader.max.pending.tasks" Int = Some("100"), Valid::AtLeast(1), ReadOnly, Medium;
    /// Threads that read from remote storage.
    REMOTE_LOG_READER_THREADS "remote.log.reader.threads" Int = Some("10"), Valid::AtLeast(1), ClusterWide, Medium;
    /// Java class that stores tiered segments.
    REMOTE_LOG_STORAGE_MANAGER_CLASS_NAME "remote.log.storage.manager.class.name" String = None, Valid::NonEmpty, ReadOnly, Medium;
    /// Class path of the remote storage manager.
    REMOTE_LOG_STORAGE_MANAGER_CLASS_PATH "remote.log.storage.manager.class.path" String = None, Valid::Any, ReadOnly, Medium;
    /// Prefix of the keys passed to the remote storage manager.
    REMOTE_LOG_STORAGE_MANAGER_IMPL_PREFIX "remote.log.storage.manager.impl.prefix" String = Some("rsm.config."), Valid::NonEmpty, ReadOnly, Medium;
    /// Whether topics can be tiered. It needs `object.storage.url`. Set both on all brokers and controllers.
    REMOTE_LOG_STORAGE_SYSTEM_ENABLE "remote.log.storage.system.enable" Boolean = Some("false"), Valid::Any, ReadOnly, Medium;
    /// Node ids of the restored cluster's brokers. A topic that had a replica on any other broker gets a new placement.
    RESTORE_BROKERS "restore.brokers" List = None, Valid::Any, ReadOnly, Medium internal;
    /// Longest time without a complete backup whose uploaded records a restore discards without `restore.time`.
    RESTORE_DISCARD_MAX_MS "restore.discard.max.ms" Long = Some("3000"), Valid::Between(0, 60_000), ReadOnly, Low internal;
    /// Whether a cluster without metadata starts from a backup, if it finds one.
    RESTORE_ENABLE "restore.enable" Boolean = Some("true"), Valid::Any, ReadOnly, Medium internal;
    /// URL of the backup to restore; `object.storage.url` if not set. Both use the same endpoint and credentials.
    RESTORE_FROM "restore.from" String = None, Valid::NonEmpty, ReadOnly, Medium internal;
    /// Whether each partition is restored as far as its backup goes. Transactions can then be incomplete.
    RESTORE_PARTIAL "restore.partial" Boolean = Some("false"), Valid::Any, ReadOnly, Low internal;
    /// Whether an automatic restore waits until all voters run. A stopped voter can have newer data than the backup.
    RESTORE_REQUIRE_ALL_VOTERS "restore.require.all.voters" Boolean = Some("true"), Valid::Any, ReadOnly, Low internal;
    /// Time of the state to restore, in RFC 3339 format; the latest state if not set.
    RESTORE_TIME "restore.time" String = None, Valid::NonEmpty, ReadOnly, Medium internal;
    /// Timeline to restore, as `milena backup list` prints it; the newest one if not set.
    RESTORE_TIMELINE "restore.timeline" String = None, Valid::NonEmpty, ReadOnly, Low internal;
}
