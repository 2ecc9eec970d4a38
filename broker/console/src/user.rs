//! The sender of a request: a session, its rights, and the fields that it sent.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::http::request::Parts;
use milena_client::Admin;
use milena_core::acl::{CLUSTER, Kind, Operation};
use milena_core::metadata::{MetadataImage, TopicImage};
use milena_core::principal::Principal;
use milena_protocol::ByteString;

use crate::failure::Failure;
use crate::fields::Fields;
use crate::form::Forms;
use crate::sessions::Session;
use crate::{Console, Rights};

/// Everything that a handler gets.
pub(crate) struct Visitor {
    pub(crate) console: Arc<Console>,
    pub(crate) fields: Fields,
    /// The metadata when the request came, whatever the visitor may see of it.
    pub(crate) image: Arc<MetadataImage>,
    session: Session,
    rights: Option<Box<dyn Rights>>,
}

impl Visitor {
    pub(crate) async fn of(console: Arc<Console>, head: &Parts) -> Result<Self, Failure> {
        let session = console.sessions.find(&console, &head.headers).await?;
        let principal =
            session.user.as_deref().map_or_else(|| Principal::anonymous().clone(), Principal::user);
        let peer = *head.extensions.get::<SocketAddr>().expect("the server adds the address");
        let (image, rights) = (console.view.image(), console.view.rights(principal, peer));
        let fields = Fields::of(&head.uri);
        fields.check_lengths()?;
        Ok(Self { console, fields, image, session, rights })
    }

    /// A client that is logged in as the visitor.
    pub(crate) fn admin(&self) -> &Arc<Admin> {
        &self.session.admin
    }

    pub(crate) fn forms(&self) -> Forms {
        let writes = self.session.user.is_some() || self.console.settings.anonymous_writes;
        let token = writes.then(|| self.session.token.clone());
        Forms { fields: self.fields.clone(), user: self.session.user.clone(), token }
    }

    /// Whether the rules allow this, without a line in the audit log.
    pub(crate) fn has(&self, operation: Operation, kind: Kind, name: &ByteString) -> bool {
        self.rights.as_ref().is_none_or(|rights| rights.sees(operation, kind, name))
    }

    /// Whether a list may show this resource.
    pub(crate) fn sees(&self, kind: Kind, name: &ByteString) -> bool {
        self.has(Operation::Describe, kind, name)
    }

    pub(crate) fn sees_cluster(&self) -> bool {
        self.sees(Kind::Cluster, &CLUSTER)
    }

    /// Judges by the browser's address. The brokers see only the address of the console.
    pub(crate) fn require(&self, operation: Operation, kind: Kind, name: &str) -> Result<(), Failure> {
        if self.rights.as_ref().is_none_or(|rights| rights.may(operation, kind, &name.into())) {
            return Ok(());
        }
        Err(Failure::forbidden(format!("You need the permission {operation:?} on {kind:?} {name}.")))
    }

    pub(crate) fn require_cluster(&self, operation: Operation) -> Result<(), Failure> {
        self.require(operation, Kind::Cluster, &CLUSTER)
    }

    /// The topic that a field names. Permission comes first, so that a hidden topic looks like a missing one.
    pub(crate) fn topic(&self, field: &str, operation: Operation) -> Result<&TopicImage, Failure> {
        let name: String = self.fields.required(field)?;
        self.require(operation, Kind::Topic, &name)?;
        self.image.topic(&name).ok_or_else(|| Failure::missing(format!("There is no topic {name}.")))
    }

    /// The topics that the visitor may see, by name.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &TopicImage> {
        self.image.topics().filter(|topic| self.sees(Kind::Topic, &topic.name))
    }
}
