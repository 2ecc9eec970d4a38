//! Request authorization: the permissions that each API requires, and the response to a client that lacks them.
//!
//! Every API in the protocol table must implement [`Guard`]. A guard removes unauthorized resources from the request before the
//! handler runs, and adds an authorization error for each of them to the response. Authorization is checked before existence, so
//! a client cannot distinguish a hidden topic from a missing one. Some handlers authorize each topic themselves, because the set
//! of topics depends on a session, on pagination or on the metadata image: Fetch, ShareFetch, ShareAcknowledge, Metadata and
//! DescribeTopicPartitions.
//!
//! The controller authorizes forwarded requests with the principal of the original client. Requests that this process sends to
//! itself are always allowed.
//!
//! Source: `KafkaApis`, `ControllerApis` and `AuthHelper` of Apache Kafka 4.4.

use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

use bytestring::ByteString;
use milena_core::acl::{CLUSTER, Kind, Operation, Verdict};
use milena_core::metadata::MetadataImage;
use milena_protocol::{ErrorCode, Request, TopicId, Uuid};
use strum::VariantArray as _;

use crate::api::audit::Denial;
use crate::broker::Broker;
use crate::config::AccessSettings;
use crate::logging::{AuditLog, LineLimit, truncated};
use crate::request::RequestContext;

mod cluster;
mod configs;
mod groups;
mod modern_groups;
mod streams_groups;
pub(crate) mod tokens;
mod topics;
mod transactions;

/// Maximum number of denials that one guard or handler logs. One more line reports that there were others.
const LOGGED_DENIALS_MAX: usize = 4;

/// Checks the permissions of the client that sent a request.
#[derive(Clone)]
pub(crate) struct Access {
    /// `None` if this client may do everything. The checks then run only to write the audit log.
    settings: Option<Arc<AccessSettings>>,
    /// False if the ACLs of `image` may be missing or outdated. Only controller listeners accept connections at that time.
    is_loaded: bool,
    image: Arc<MetadataImage>,
    principal: ByteString,
    address: IpAddr,
    version: i16,
    is_at_controller: bool,
    audit: AuditLog,
    context: RequestContext,
    request: &'static str,
    denials: Arc<AtomicUsize>,
}

impl Access {
    /// Returns `None` if everything is allowed and the request does not need to be audited.
    pub(crate) fn for_request(
        broker: &Broker,
        context: &RequestContext,
        request: &'static str,
    ) -> Option<Self> {
        let (settings, audit) = (&broker.config.access, &broker.config.audit);
        if context.session.is_local() || (settings.is_none() && !audit.is_enabled()) {
            return None;
        }
        let principal = ByteString::from(context.principal.to_string());
        let settings = settings.as_ref().filter(|it| !it.super_users.contains(&*principal)).cloned();
        let is_loaded = !context.listener.is_controller || broker.quorum.is_loaded();
        (settings.is_some() || audit.is_enabled()).then(|| Self {
            settings,
            is_loaded,
            image: broker.security_image(&context.listener),
            principal,
            address: context.peer.ip(),
            version: context.version,
            is_at_controller: context.listener.is_controller,
            audit: audit.clone(),
            context: context.clone(),
            request,
            denials: Arc::default(),
        })
    }

    /// Returns true if the client may perform the operation on the resource. Logs a denial.
    pub(crate) fn authorize(&self, operation: Operation, kind: Kind, name: &ByteString) -> bool {
        let is_allowed = self.is_allowed(operation, kind, name);
        if !is_allowed {
            self.log_denial(operation, kind, name);
        } else if kind == Kind::Topic
            && matches!(operation, Operation::Read | Operation::Write)
            && self.audit.is_enabled()
            && self.image.topic(name).is_some()
        {
            self.audit.topic_used(&self.context, &self.principal, operation, name);
        }
        is_allowed
    }

    fn log_denial(&self, operation: Operation, kind: Kind, name: &ByteString) {
        static EARLY: LazyLock<LineLimit> = LazyLock::new(LineLimit::default);
        if !self.is_loaded && EARLY.allows() {
            let principal = truncated(&self.principal);
            tracing::warn!(principal, "denied before the metadata is loaded; list all nodes in super.users");
        }
        let shown = match self.denials.fetch_add(1, Ordering::Relaxed) {
            ..LOGGED_DENIALS_MAX => truncated(name),
            LOGGED_DENIALS_MAX => "(further resources of this request)",
            _ => return,
        };
        if !self.audit.is_enabled() {
            let (principal, address) = (&*self.principal, self.address);
            if self.is_loaded {
                tracing::info!(target: "audit", principal, %address, ?operation, ?kind, name = shown, "denied");
            }
            return;
        }
        let rule = self.image.acls().denied_by(&self.principal, self.address, operation, kind, name);
        let denial = Denial { request: self.request, operation, resource: format!("{kind:?}:{shown}"), rule };
        self.audit.denied(&self.context, &self.principal, denial);
    }

    /// Like `authorize`, but logs nothing. Used to filter resources out of a response.
    pub(crate) fn is_allowed(&self, operation: Operation, kind: Kind, name: &ByteString) -> bool {
        let Some(settings) = &self.settings else { return true };
        // Nodes that are not super users need the stored ACLs to elect a leader.
        if !self.is_loaded && operation != Operation::ClusterAction {
            return false;
        }
        match self.image.acls().authorize(&self.principal, self.address, operation, kind, name) {
            Verdict::Allowed => true,
            Verdict::Denied => false,
            Verdict::NoAcls => settings.allow_if_no_acl,
        }
    }

    pub(crate) fn authorize_topic(&self, operation: Operation, name: &ByteString) -> bool {
        self.authorize(operation, Kind::Topic, name)
    }

    fn authorize_group(&self, operation: Operation, name: &ByteString) -> bool {
        self.authorize(operation, Kind::Group, name)
    }

    fn authorize_cluster(&self, operation: Operation) -> bool {
        self.authorize(operation, Kind::Cluster, &CLUSTER)
    }

    fn authorize_transaction(&self, operation: Operation, id: &ByteString) -> bool {
        self.authorize(operation, Kind::TransactionalId, id)
    }

    /// Returns true if the client may perform the operation on at least one topic.
    fn is_allowed_on_any_topic(&self, operation: Operation) -> bool {
        let Some(settings) = &self.settings else { return true };
        self.image.acls().allows_any(&self.principal, self.address, operation, Kind::Topic)
            || settings.allow_if_no_acl
    }

    /// Checks an operation on a topic that is given by `id`, or by `name` if the id is nil.
    ///
    /// An unknown id is rejected here. Otherwise the handler could find the id in newer metadata, and would then use the topic
    /// without an authorization check.
    pub(crate) fn check_topic(
        &self,
        operation: Operation,
        name: &ByteString,
        id: Uuid,
    ) -> Result<(), ErrorCode> {
        let name = if id.is_nil() {
            name
        } else if let Some(topic) = self.image.topic_by_id(TopicId(id)) {
            &topic.name
        } else {
            return if self.settings.is_some() { Err(ErrorCode::UnknownTopicId) } else { Ok(()) };
        };
        // Let an empty name pass: no topic has this name, and the handler rejects it with a different error.
        if name.is_empty() || self.authorize_topic(operation, name) {
            Ok(())
        } else {
            Err(ErrorCode::TopicAuthorizationFailed)
        }
    }

    /// Returns the subset of the bit set `operations` that the client may perform on the resource.
    fn allowed_operations(&self, operations: i32, kind: Kind, name: &ByteString) -> i32 {
        let bits = Operation::VARIANTS.iter().map(|operation| (1 << *operation as i32, *operation));
        let denied =
            bits.filter(|(bit, operation)| operations & bit != 0 && !self.is_allowed(*operation, kind, name));
        denied.fold(operations, |remaining, (bit, _)| remaining & !bit)
    }
}

/// Updates the handler's response, for example to add errors for the rejected resources.
pub(crate) type Finish<R> = Box<dyn FnOnce(&mut R) + Send>;

/// The result of authorizing a request.
pub(crate) enum GuardOutcome<R> {
    /// The handler runs with the authorized part of the request.
    Proceed(Option<Finish<R>>),
    /// The whole request is rejected with this response.
    Rejected(R),
    /// The handler runs with the authorized part of the request. No response is sent, and the connection is closed with this
    /// reason.
    ProceedAndClose(String),
}

impl<R> GuardOutcome<R> {
    fn then(finish: impl FnOnce(&mut R) + Send + 'static) -> Self {
        Self::Proceed(Some(Box::new(finish)))
    }
}

/// The authorization check of a request type.
pub(crate) trait Guard: Request {
    fn guard(&mut self, access: &Access) -> GuardOutcome<Self::Response>;

    /// Returns true if the request comes from another node. Quotas do not apply to such requests.
    fn is_from_node(&self) -> bool {
        false
    }
}

/// Removes the items that are not allowed, and returns them.
fn remove_denied<T>(items: &mut Vec<T>, mut is_allowed: impl FnMut(&T) -> bool) -> Vec<T> {
    let (allowed, denied) = std::mem::take(items).into_iter().partition(|item| is_allowed(item));
    *items = allowed;
    denied
}

/// Removes the items that fail `check`, and returns each with its error code.
fn remove_rejected<T>(items: &mut Vec<T>, check: impl Fn(&T) -> Result<(), ErrorCode>) -> Vec<(T, i16)> {
    let mut rejected = Vec::new();
    for item in std::mem::take(items) {
        match check(&item) {
            Ok(()) => items.push(item),
            Err(code) => rejected.push((item, code.code())),
        }
    }
    rejected
}

const TOPIC_DENIED: i16 = ErrorCode::TopicAuthorizationFailed.code();
const GROUP_DENIED: i16 = ErrorCode::GroupAuthorizationFailed.code();
const CLUSTER_DENIED: i16 = ErrorCode::ClusterAuthorizationFailed.code();
const TRANSACTION_DENIED: i16 = ErrorCode::TransactionalIdAuthorizationFailed.code();

/// Returns Kafka's error message for an authorization error code.
fn message(code: i16) -> Option<ByteString> {
    let text = match code {
        TOPIC_DENIED => "Topic authorization failed.",
        GROUP_DENIED => "Group authorization failed.",
        CLUSTER_DENIED => "Cluster authorization failed.",
        _ => "Transactional Id authorization failed.",
    };
    Some(ByteString::from_static(text))
}

#[cfg(test)]
mod tests;
