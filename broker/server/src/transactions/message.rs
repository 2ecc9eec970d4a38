//! The WriteTxnMarkers request that brokers send and serve: Kafka's message with one more tagged field.

use milena_protocol::Message;
use milena_protocol::messages::write_txn_markers::{WritableTxnMarker, WriteTxnMarkersResponse};

/// Replaces the type of `milena-protocol`, whose public fields cannot change. Logs and metrics show the name of the type.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(key = 27, response = WriteTxnMarkersResponse, versions = "1-2", flexible = "1+")]
pub(crate) struct WriteTxnMarkersRequest {
    pub(crate) markers: Vec<WritableTxnMarker>,
    /// The timestamp for the markers, or -1 for the leader's time. Kafka numbers its own tags from 0.
    #[field(tag = 20000, default = -1)]
    pub(crate) decided_ms: i64,
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::WriteTxnMarkersRequest as KafkaRequest;

    use super::*;

    #[test]
    fn request_is_compatible_with_that_of_kafka() {
        assert_eq!(WriteTxnMarkersRequest::VERSIONS, KafkaRequest::VERSIONS);
        let kafka = KafkaRequest { markers: vec![WritableTxnMarker::default()] };
        let own = |decided_ms| WriteTxnMarkersRequest { markers: kafka.markers.clone(), decided_ms };
        for version in KafkaRequest::VERSIONS {
            assert_eq!(own(-1).to_versioned_bytes(version), kafka.to_versioned_bytes(version));
            let bytes = own(7).to_versioned_bytes(version);
            assert_eq!(KafkaRequest::from_versioned_bytes(bytes.clone()).unwrap(), kafka);
            assert_eq!(WriteTxnMarkersRequest::from_versioned_bytes(bytes).unwrap(), own(7));
        }
    }
}
