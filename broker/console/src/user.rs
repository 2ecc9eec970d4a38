//! The user who sent a request: their session, their permissions and the request fields.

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
use crate::{Console, Permissions};

/// The user and request context that every handler receives.
pub(crate) struct ConsoleUser {
    pub(crate) console: Arc<Console>,
    /// The fields of the URL and of the body.
    pub(crate) fields: Fields,
    /// The fields of the URL.
    query: Fields,
    /// The metadata image at the time of the request. It is not filtered by the user's permissions.
    pub(crate) image: Arc<MetadataImage>,
    session: Session,
    permissions: Option<Arc<dyn Permissions>>,
}

impl ConsoleUser {
    pub(crate) async fn from_request(console: Arc<Console>, head: &Parts) -> Result<Self, Failure> {
        let session = console.sessions.find(&console, &head.headers).await?;
        let principal =
            session.user.as_deref().map_or_else(|| Principal::anonymous().clone(), Principal::user);
        let peer = *head.extensions.get::<SocketAddr>().expect("the server adds the address");
        let (image, permissions) = (console.view.image(), console.view.permissions(principal, peer));
        let fields = Fields::from_uri(&head.uri);
        fields.check_lengths()?;
        let permissions = permissions.map(Arc::<dyn Permissions>::from);
        Ok(Self { console, query: fields.clone(), fields, image, session, permissions })
    }

    /// Returns the context for another page that is rendered in the same request.
    pub(crate) fn with_fields(&self, fields: Fields) -> Self {
        Self {
            console: self.console.clone(),
            query: fields.clone(),
            fields,
            image: self.image.clone(),
            session: self.session.clone(),
            permissions: self.permissions.clone(),
        }
    }

    /// Returns an admin client that is authenticated as this user.
    pub(crate) fn admin(&self) -> &Arc<Admin> {
        &self.session.admin
    }

    pub(crate) fn forms(&self) -> Forms {
        let writes = self.session.user.is_some() || self.console.settings.anonymous_writes;
        let token = writes.then(|| self.session.token.clone());
        Forms { fields: self.query.clone(), user: self.session.user.clone(), token, ..Forms::default() }
    }

    /// Returns true if the ACLs allow the operation. Does not write to the audit log.
    pub(crate) fn is_allowed(&self, operation: Operation, kind: Kind, name: &ByteString) -> bool {
        self.permissions.as_ref().is_none_or(|permissions| permissions.is_allowed(operation, kind, name))
    }

    /// Returns true if the user may describe the resource, so that a list may show it.
    pub(crate) fn can_describe(&self, kind: Kind, name: &ByteString) -> bool {
        self.is_allowed(Operation::Describe, kind, name)
    }

    pub(crate) fn can_describe_cluster(&self) -> bool {
        self.can_describe(Kind::Cluster, &CLUSTER)
    }

    /// Fails unless the user is authorized. This check matches the hosts in ACLs against the browser's address. The brokers
    /// cannot do that, because they see only the console's address.
    pub(crate) fn require(&self, operation: Operation, kind: Kind, name: &str) -> Result<(), Failure> {
        if self
            .permissions
            .as_ref()
            .is_none_or(|permissions| permissions.authorize(operation, kind, &name.into()))
        {
            return Ok(());
        }
        Err(Failure::forbidden(format!("You need the permission {operation:?} on {kind:?} {name}.")))
    }

    pub(crate) fn require_cluster(&self, operation: Operation) -> Result<(), Failure> {
        self.require(operation, Kind::Cluster, &CLUSTER)
    }

    /// Returns the topic named in `field`. Authorization is checked first, so the error does not reveal whether the topic exists.
    pub(crate) fn topic(&self, field: &str, operation: Operation) -> Result<&TopicImage, Failure> {
        let name: String = self.fields.required(field)?;
        self.require(operation, Kind::Topic, &name)?;
        self.image.topic(&name).ok_or_else(|| Failure::not_found(format!("There is no topic {name}.")))
    }

    /// Returns the topics that the user may describe, sorted by name.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &TopicImage> {
        self.image.topics().filter(|topic| self.can_describe(Kind::Topic, &topic.name))
    }
}
