//! AlterClientQuotas (key 49, versions 0-1): sets quotas for users, client ids, pairs of both, and IP addresses (KIP-546,
//! KIP-612).
//!
//! - Each entity is changed atomically and independently of the others. An invalid entry gets INVALID_REQUEST.
//! - A null name selects the default entity. An operation with `remove` deletes a quota.
//! - An address may be a host name. The name is resolved during this request, and also each time that quotas change.
//! - `validate_only` returns the same response but changes nothing.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use milena_core::controller::{AlterClientQuotas, Rejection};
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

/// Total time limit for resolving all host names of a request.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let AlterClientQuotasRequest { entries, validate_only } = request;
    let requested = entries.iter().map(|entry| {
        entry
            .entity
            .iter()
            .map(|requested| (requested.entity_type.clone(), requested.entity_name.clone()))
            .collect()
    });
    let entities: Vec<QuotaEntity> = requested.collect();
    let change = AlterClientQuotas { hosts: resolvable_hosts(&entries).await, entries, validate_only };
    let results = broker.quorum.submit(change).await;
    let results = results.unwrap_or_else(|rejection| {
        entities.into_iter().map(|entity| (entity, Err(rejection.clone()))).collect()
    });
    AlterClientQuotasResponse { entries: results.into_iter().map(result).collect(), ..Default::default() }
}

/// Resolves the host names in the IP entities. Returns the names that were resolved successfully.
async fn resolvable_hosts(entries: &[RequestEntryData]) -> BTreeSet<ByteString> {
    let requested =
        entries.iter().flat_map(|entry| &entry.entity).filter(|requested| &*requested.entity_type == IP);
    let requested = requested.filter_map(|requested| requested.entity_name.as_ref());
    let names = requested.filter(|name| !name.is_empty() && name.parse::<IpAddr>().is_err());
    let (mut resolvable, deadline) = (BTreeSet::new(), Instant::now() + LOOKUP_TIMEOUT);
    for name in names.collect::<BTreeSet<_>>() {
        let found = timeout_at(deadline, net::lookup_host((&**name, 0))).await;
        let is_found = found.is_ok_and(|found| found.is_ok_and(|mut addresses| addresses.next().is_some()));
        resolvable.extend(is_found.then(|| name.clone()));
    }
    resolvable
}

fn result((entity, outcome): (QuotaEntity, Result<(), Rejection>)) -> ResponseEntryData {
    let rejection = outcome.err();
    let names =
        entity.into_iter().map(|(entity_type, entity_name)| ResponseEntityData { entity_type, entity_name });
    ResponseEntryData {
        error_code: rejection.as_ref().map_or(0, |rejection| rejection.code.code()),
        error_message: rejection.map(Rejection::text),
        entity: names.collect(),
    }
}
