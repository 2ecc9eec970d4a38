//! AlterClientQuotas (key 49, versions 0-1): limits for users, client ids, pairs of both, and addresses (KIP-546, KIP-612).
//!
//! - Each entity by itself, wholly or not at all; INVALID_REQUEST for whatever cannot be meant.
//! - A name that is null stands for the default of all names. An operation with `remove` takes a limit away.
//! - An address may be the name of a host, which is looked up now and each time that limits change.
//! - `validate_only` answers the same and changes nothing.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use milena_core::controller::{AlterClientQuotas, Refusal};
use milena_core::metadata::QuotaEntity;
use milena_core::quota::limits::IP;
use milena_protocol::messages::alter_client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, RequestEntryData, ResponseEntityData,
    ResponseEntryData,
};

use tokio::time::{Instant, timeout_at};

use crate::broker::Broker;
use crate::request::RequestContext;
use crate::runtime::net;

/// Time for all names of hosts of a request.
const LOOKUP_MAX: Duration = Duration::from_secs(10);

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let AlterClientQuotasRequest { entries, validate_only } = request;
    let named = entries.iter().map(|entry| {
        entry.entity.iter().map(|named| (named.entity_type.clone(), named.entity_name.clone())).collect()
    });
    let entities: Vec<QuotaEntity> = named.collect();
    let change = AlterClientQuotas { hosts: hosts(&entries).await, entries, validate_only };
    let results = broker.quorum.submit(change).await;
    let results = results.unwrap_or_else(|refusal| {
        entities.into_iter().map(|entity| (entity, Err(refusal.clone()))).collect()
    });
    AlterClientQuotasResponse { entries: results.into_iter().map(result).collect(), ..Default::default() }
}

/// The names of hosts among the addresses, as far as they have one.
async fn hosts(entries: &[RequestEntryData]) -> BTreeSet<ByteString> {
    let named = entries.iter().flat_map(|entry| &entry.entity).filter(|named| &*named.entity_type == IP);
    let named = named.filter_map(|named| named.entity_name.as_ref());
    let names = named.filter(|name| !name.is_empty() && name.parse::<IpAddr>().is_err());
    let (mut known, deadline) = (BTreeSet::new(), Instant::now() + LOOKUP_MAX);
    for name in names.collect::<BTreeSet<_>>() {
        let found = timeout_at(deadline, net::lookup_host((&**name, 0))).await;
        let is_found = found.is_ok_and(|found| found.is_ok_and(|mut addresses| addresses.next().is_some()));
        known.extend(is_found.then(|| name.clone()));
    }
    known
}

fn result((entity, outcome): (QuotaEntity, Result<(), Refusal>)) -> ResponseEntryData {
    let refusal = outcome.err();
    let names =
        entity.into_iter().map(|(entity_type, entity_name)| ResponseEntityData { entity_type, entity_name });
    ResponseEntryData {
        error_code: refusal.as_ref().map_or(0, |refusal| refusal.code.code()),
        error_message: refusal.map(Refusal::text),
        entity: names.collect(),
    }
}
