//! The keys of mirrors, which Apache Kafka does not have. `mirror::keys` finds a row by the full name of its key.

/// The static broker key with the directory of the files that `source.config` may name.
pub const CONFIG_DIR_KEY: &str = "mirror.config.dir";
/// The default of [`CONFIG_DIR_KEY`].
pub const CONFIG_DIR_DEFAULT: &str = "/etc/milena-mirrors";

/// Cluster-wide broker keys, without the prefix `mirror.NAME.`.
pub mod cluster {
    use crate::config::{Valid, table::keys};

    keys! {
        /// Whether the mirror copies ACLs. Changes to such a mirror also need ALTER on the cluster.
        ACLS "acls" Boolean = Some("false"), Valid::Any, ClusterWide, Medium;
        /// Addresses of the source cluster, as `host:port`. Required.
        BOOTSTRAP_SERVERS "bootstrap.servers" List = None, Valid::SomeEntry, ClusterWide, High;
        /// Java regular expression that matches the whole id of each group whose offsets are copied.
        GROUPS "groups" String = Some(".*"), Valid::Any, ClusterWide, High;
        /// Whether the copies ignore the source's deletions of records, and its later changes of retention and `cleanup.policy`.
        OWN_RETENTION "own.retention" Boolean = Some("false"), Valid::Any, ClusterWide, Medium;
        /// Whether the mirror has stopped reading its source. A restore with `restore.from` or `restore.time` sets it.
        PAUSED "paused" Boolean = Some("false"), Valid::Any, ClusterWide, Medium;
        /// Bytes per second that each broker may fetch from the source; unlimited if not set.
        RATE_BYTES "rate.bytes" Long = None, Valid::AtLeast(1), ClusterWide, Medium;
        /// Client properties file in each broker's `mirror.config.dir`, with the TLS and SASL keys and the allowed `bootstrap.servers`.
        SOURCE_CONFIG "source.config" String = None, Valid::NonEmpty, ClusterWide, High;
        /// Java regular expression that matches the whole name of each topic that is copied.
        TOPICS "topics" String = Some(".*"), Valid::NonEmpty, ClusterWide, High;
    }
}

/// The keys of Kafka's clients that a mirror accepts, without the prefix `mirror.NAME.`.
///
/// No key may name a file or a URL, because the broker would read it and send the result to the source. OAUTHBEARER is
/// excluded for this reason. Secrets belong in the file of `source.config`; see `mirror::keys::is_secret`.
pub mod client {
    use crate::config::{Valid, table::keys};

    keys! {
        /// Login module of a mirror that 0.3.0 or earlier has stored. It cannot be set: use `source.config`.
        SASL_JAAS_CONFIG "sasl.jaas.config" Password = None, Valid::NonEmpty, ClusterWide, High;
        /// SASL mechanism. Required for SASL.
        SASL_MECHANISM "sasl.mechanism" String = None, Valid::OneOf(&["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]), ClusterWide, High;
        /// Security protocol of the source's listener.
        SECURITY_PROTOCOL "security.protocol" String = Some("PLAINTEXT"), Valid::OneOfIgnoringCase(&["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]), ClusterWide, High;
        /// Enabled cipher suites; all supported ones if not set.
        SSL_CIPHER_SUITES "ssl.cipher.suites" List = None, Valid::Any, ClusterWide, Low;
        /// Enabled TLS versions.
        SSL_ENABLED_PROTOCOLS "ssl.enabled.protocols" List = Some("TLSv1.2,TLSv1.3"), Valid::Any, ClusterWide, Low;
        /// An empty value disables the verification of the source's host names.
        SSL_ENDPOINT_IDENTIFICATION_ALGORITHM "ssl.endpoint.identification.algorithm" String = Some("https"), Valid::Any, ClusterWide, Low;
        /// Password of the private key of a mirror that 0.3.0 or earlier has stored. It cannot be set: use `source.config`.
        SSL_KEY_PASSWORD "ssl.key.password" Password = None, Valid::Any, ClusterWide, Medium;
        /// Client certificate and its CA certificates, as PEM text.
        SSL_KEYSTORE_CERTIFICATE_CHAIN "ssl.keystore.certificate.chain" Password = None, Valid::Any, ClusterWide, Medium;
        /// Private key of a mirror that 0.3.0 or earlier has stored. It cannot be set: use `source.config`.
        SSL_KEYSTORE_KEY "ssl.keystore.key" Password = None, Valid::Any, ClusterWide, Medium;
        /// Format of the client certificate and its key.
        SSL_KEYSTORE_TYPE "ssl.keystore.type" String = Some("PEM"), Valid::OneOfIgnoringCase(&["PEM"]), ClusterWide, Low;
        /// Trusted certificates, as PEM text; the system's CAs if not set.
        SSL_TRUSTSTORE_CERTIFICATES "ssl.truststore.certificates" Password = None, Valid::Any, ClusterWide, High;
        /// Format of the trusted certificates.
        SSL_TRUSTSTORE_TYPE "ssl.truststore.type" String = Some("PEM"), Valid::OneOfIgnoringCase(&["PEM"]), ClusterWide, Low;
    }
}

/// Topic keys. `PARTITION` stands for the index of a partition.
pub mod topic {
    use crate::config::{Valid, table::keys};

    keys! {
        /// The shortest `delete.retention.ms` of a compacted source since the copy was last complete. The brokers update it.
        COMPLETE_RETENTION_MS "mirror.complete.retention.ms" Long = None, Valid::AtLeast(0), ClusterWide, Low;
        /// Time in milliseconds since 1970 up to which the copy of a compacted topic has all records. The brokers update it.
        COMPLETE_TIMESTAMP "mirror.complete.timestamp" Long = None, Valid::AtLeast(0), ClusterWide, Low;
        /// Offset at which the copied records of a partition end. It is set by the promotion and cannot change.
        END "mirror.end.PARTITION" Long = None, Valid::AtLeast(0), ClusterWide, Low;
        /// Leader epoch of a partition at the promotion. The controller sets it if a replica was out of sync.
        EPOCH "mirror.epoch.PARTITION" Int = None, Valid::AtLeast(0), ClusterWide, Low;
        /// Why a partition has diverged from its source. Delete the key to make the leader compare them again.
        FAILED "mirror.failed.PARTITION" String = None, Valid::Any, ClusterWide, Medium;
        /// Mirror that created the topic. Once it and the copied records are deleted, deleting this key removes all mirror keys.
        NAME "mirror.name" String = None, Valid::NonEmpty, ClusterWide, High;
        /// Whether the promotion completes although the clusters differ. The controller deletes it when the promotion ends.
        ACCEPT_DIFFERENCES "mirror.promote.accept.differences" Boolean = Some("false"), Valid::Any, ClusterWide, Low;
        /// Time after which a promotion that is still waiting is cancelled.
        PROMOTE_TIMEOUT_MS "mirror.promote.timeout.ms" Long = Some("60000"), Valid::AtLeast(0), ClusterWide, Low;
        /// Id of the topic in the source cluster.
        SOURCE_TOPIC_ID "mirror.source.topic.id" String = None, Valid::Any, ClusterWide, Low;
        /// State of the copy. Only a promoted topic accepts writes.
        STATE "mirror.state" String = None, Valid::OneOf(&["following", "promoting", "stopped", "promoted"]), ClusterWide, High;
    }
}
