//! VerifyMirror (key 20004, version 0): compares a mirror's topics with their source. Apache Kafka does not have this API.
//!
//! - The broker that receives the request reads both clusters, and keeps no state between requests.
//! - A comparison reads the source with the credentials of the mirror, so it needs the permission to change mirrors.
//! - Only the sync broker knows the copied groups. The others return none.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_core::mirror::sync::{cluster_values, shortened};
use milena_core::mirror::verify::{GROUPS, LATE_WRITES, RECORDS, VerifyMirrorRequest, VerifyMirrorResponse};
use milena_core::mirror::{IoError, MirrorSettings};
use milena_protocol::ErrorCode;

use crate::broker::Broker;
use crate::mirror::sync::verify::Verifier;
use crate::request::RequestContext;

/// Maximum number of listed groups.
const GROUPS_MAX: usize = 10_000;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: VerifyMirrorRequest,
) -> VerifyMirrorResponse {
    if request.mode == GROUPS {
        let groups = broker.mirrors.sync.read(&request.name, |state| {
            state
                .into_iter()
                .flat_map(|it| it.groups())
                .take(GROUPS_MAX)
                .map(|id| shortened(id).into())
                .collect()
        });
        return VerifyMirrorResponse { groups, ..Default::default() };
    }
    Box::pin(compare(broker, request)).await.unwrap_or_else(|error| VerifyMirrorResponse {
        error_code: ErrorCode::UnknownServerError.code(),
        error_message: Some(shortened(format!("cannot compare the clusters: {error}")).into()),
        ..Default::default()
    })
}

async fn compare(
    broker: &Arc<Broker>,
    request: VerifyMirrorRequest,
) -> Result<VerifyMirrorResponse, IoError> {
    let (context, settings) =
        (broker.mirror_context(), MirrorSettings::parse(&request.name, &cluster_values(&broker.image()))?);
    let verifier = Verifier::connect(&context, &settings, settings.bootstrap_servers.clone()).await?;
    let _permit = broker.mirrors.comparisons.acquire().await?;
    Ok(match request.mode {
        RECORDS => verifier.records(request.ranges).await,
        LATE_WRITES => verifier.late_writes().await,
        _ => verifier.quick(request.topics.map(BTreeSet::from_iter).as_ref()).await?,
    })
}
