//! The state of this broker, as the console reads it.

use std::net::SocketAddr;
use std::sync::Arc;

use bytestring::ByteString;
use milena_client::security::jwt::AccessToken;
use milena_client::security::{Mechanism, SecurityError, Tls};
use milena_console::{Permissions, Sample, View};
use milena_core::acl::{Kind, Operation};
use milena_core::metadata::MetadataImage;
use milena_core::principal::Principal;
use milena_core::share::{RecordCounts, ShareKey};
use milena_protocol::{FileSlice, Offset, PartitionIndex, Records};

use crate::api::authorize::Access;
use crate::broker::Broker;
use crate::config::Listener;
use crate::metrics::process;
use crate::replica::partition::{Isolation, ReadRequest};
use crate::request::session::Session;
use crate::request::{Origin, PipelinePosition, RequestContext};

pub(super) struct BrokerView {
    pub(super) broker: Arc<Broker>,
    /// The listener that the console uses for its users' requests.
    pub(super) listener: Arc<Listener>,
}

impl View for BrokerView {
    fn image(&self) -> Arc<MetadataImage> {
        self.broker.image()
    }

    fn listener(&self) -> &str {
        &self.listener.name
    }

    fn tls(&self) -> Result<Option<Tls>, SecurityError> {
        self.broker.config.security.for_users(&self.listener.name)
    }

    fn mechanisms(&self) -> Option<Vec<Mechanism>> {
        Some(self.broker.config.security.sasl(&self.listener.name)?.mechanisms().collect())
    }

    fn check_token(&self, token: &str) -> Option<AccessToken> {
        self.broker.config.security.sasl(&self.listener.name)?.check_token(token)
    }

    fn verify_plain(&self, user: &str, password: &str) -> bool {
        let sasl = self.broker.config.security.sasl(&self.listener.name);
        sasl.is_some_and(|sasl| sasl.verify_plain(user, password))
    }

    fn has_authorizer(&self) -> bool {
        self.broker.config.access.is_some()
    }

    fn permissions(&self, principal: Principal, peer: SocketAddr) -> Option<Box<dyn Permissions>> {
        let origin = Origin {
            session: Session::for_principal(principal, None),
            ..Origin::new(peer, self.listener.clone())
        };
        let context =
            RequestContext::new(&origin, 0, milena_console::CLIENT_ID.into(), PipelinePosition::default());
        Some(Box::new(Access::for_request(&self.broker, &context, "Console")?))
    }

    fn min_in_sync(&self, image: &MetadataImage, topic: &str) -> usize {
        let config = image.topic_config(self.broker.node_id, topic, &self.broker.config.properties);
        usize::try_from(config.min_insync_replicas).unwrap_or(1)
    }

    fn batch(&self, topic: &str, partition: PartitionIndex, offset: Offset) -> Option<FileSlice> {
        let request = ReadRequest {
            isolation: Isolation::Committed,
            leader_only: false,
            ..ReadRequest::new(offset, 1)
        };
        let read = self.broker.partitions.by_name(topic, partition).ok()?.read(&request).ok()?;
        match read.records {
            Records::File(slice) if read.aborted.is_empty() => Some(slice),
            _ => None,
        }
    }

    fn share_record_counts(&self) -> Vec<(ShareKey, RecordCounts)> {
        self.broker.shares.record_counts()
    }

    fn sample(&self) -> Sample {
        let metrics = &self.broker.metrics;
        let (all, produce) =
            (metrics.requests.totals(|_| true), metrics.requests.totals(|api| api == "Produce"));
        Sample {
            requests: all.requests,
            errors: all.errors,
            received_bytes: all.received_bytes,
            sent_bytes: all.sent_bytes,
            produces: produce.requests,
            produce_seconds: produce.seconds,
            processor_seconds: process::cpu_seconds(),
            resident_bytes: process::resident_bytes(),
            connections: metrics.connections.open(),
        }
    }
}

impl Permissions for Access {
    fn authorize(&self, operation: Operation, kind: Kind, name: &ByteString) -> bool {
        Self::authorize(self, operation, kind, name)
    }

    fn is_allowed(&self, operation: Operation, kind: Kind, name: &ByteString) -> bool {
        Self::is_allowed(self, operation, kind, name)
    }
}
