//! DescribeClientQuotas (key 48, versions 0-1): returns the quotas of the entities that match a filter (KIP-546).
//!
//! - Each filter component has an entity type and matches one name, the default entity, or any entity of that type. An entity
//!   must match all components. With `strict`, the entity may have only the entity types that the filter lists.
//! - An empty filter matches all entities, or none with `strict`.
//! - An invalid component gets INVALID_REQUEST, and an unknown entity type gets UNSUPPORTED_VERSION. In both cases `entries` is
//!   null.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytestring::ByteString;
use milena_core::controller::Rejection;
use milena_core::metadata::{QuotaEntity, QuotaValues};
use milena_core::quota::limits::{CLIENT_ID, IP, USER};
use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_client_quotas::{
    ComponentData, DescribeClientQuotasRequest, DescribeClientQuotasResponse, EntityData, EntryData,
    ValueData,
};

use crate::broker::Broker;
use crate::request::RequestContext;

const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const SPECIFIED: i8 = 2;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let filter = match filter(request.components) {
        Ok(filter) => filter,
        Err(rejection) => {
            return DescribeClientQuotasResponse {
                error_code: rejection.code.code(),
                error_message: Some(rejection.text()),
                entries: None,
                ..Default::default()
            };
        }
    };
    let image = broker.image();
    let matches = |entity: &QuotaEntity| {
        let has = |(kind, requested): (&ByteString, &NameFilter)| match (entity.get(kind), requested) {
            (Some(name), Some(requested)) => name == requested,
            (name, None) => name.is_some(),
            (None, Some(_)) => false,
        };
        let is_exact = !filter.is_empty() && entity.len() == filter.len();
        filter.iter().all(has) && (!request.strict || is_exact)
    };
    let entries = image.quotas().iter().filter(|(entity, _)| matches(entity)).map(entry);
    DescribeClientQuotasResponse { entries: Some(entries.collect()), ..Default::default() }
}

/// `Some(Some(name))` matches one name, `Some(None)` matches the default entity, and `None` matches any entity.
type NameFilter = Option<Option<ByteString>>;

fn filter(components: Vec<ComponentData>) -> Result<BTreeMap<ByteString, NameFilter>, Rejection> {
    let invalid = |message: String| Err(Rejection::new(ErrorCode::InvalidRequest, message));
    let mut filter = BTreeMap::new();
    for ComponentData { entity_type, match_type, r#match } in components {
        if entity_type.is_empty() {
            return invalid("Invalid empty entity type.".to_owned());
        }
        if filter.contains_key(&entity_type) {
            return invalid(format!("Entity type {entity_type} cannot appear more than once in the filter."));
        }
        if ![USER, CLIENT_ID, IP].contains(&&*entity_type) {
            let message = format!("Unsupported entity type {entity_type}");
            return Err(Rejection::new(ErrorCode::UnsupportedVersion, message));
        }
        let requested = match (match_type, r#match) {
            (EXACT, Some(name)) => Some(Some(name)),
            (DEFAULT, None) => Some(None),
            (SPECIFIED, None) => None,
            (EXACT, None) => {
                return invalid(
                    "Request specified MATCH_TYPE_EXACT, but set match string to null.".to_owned(),
                );
            }
            (DEFAULT | SPECIFIED, Some(_)) => {
                let kind = if match_type == DEFAULT { "DEFAULT" } else { "SPECIFIED" };
                let message =
                    format!("Request specified MATCH_TYPE_{kind}, but also specified a match string.");
                return invalid(message);
            }
            _ => return invalid(format!("Unknown match type {match_type}")),
        };
        filter.insert(entity_type, requested);
    }
    if filter.contains_key(IP) && filter.len() > 1 {
        let message = "Invalid entity filter component combination. IP filter component should not be used with user or clientId \
                       filter component.";
        return invalid(message.to_owned());
    }
    Ok(filter)
}

fn entry((entity, values): (&QuotaEntity, &QuotaValues)) -> EntryData {
    let named =
        entity.iter().map(|(kind, name)| EntityData { entity_type: kind.clone(), entity_name: name.clone() });
    let values = values.iter().map(|(key, value)| ValueData { key: key.clone(), value: *value });
    EntryData { entity: named.collect(), values: values.collect() }
}
