//! API version negotiation: the ApiVersions exchange (KIP-35, KIP-511) at the start of every connection.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytestring::ByteString;
use milena_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use milena_protocol::{DecodeError, Decoder, ErrorCode, Message, Request, frames};

use super::Connection;
use crate::{ClientError, Refused};

/// The version of the first request. Brokers before Kafka 4.4 would reject version 5, whose fields this client does not use.
const FIRST_VERSION: i16 = 4;

/// The API versions and features that a broker reported when the connection was opened.
#[derive(Debug, Clone, Default)]
pub struct Versions {
    apis: BTreeMap<i16, RangeInclusive<i16>>,
    features: BTreeMap<ByteString, i16>,
}

impl Versions {
    /// Returns the highest version of API `key` that is in `known` and that the broker supports.
    pub fn highest(&self, key: i16, known: RangeInclusive<i16>) -> Option<i16> {
        let supported = self.apis.get(&key)?;
        let highest = *supported.end().min(known.end());
        (highest >= *supported.start().max(known.start())).then_some(highest)
    }

    /// The finalized level of a feature such as `metadata.version`.
    pub fn feature(&self, name: &str) -> Option<i16> {
        self.features.get(name).copied()
    }
}

impl From<ApiVersionsResponse> for Versions {
    fn from(response: ApiVersionsResponse) -> Self {
        Self {
            apis: response
                .api_keys
                .iter()
                .map(|api| (api.api_key, api.min_version..=api.max_version))
                .collect(),
            features: response
                .finalized_features
                .into_iter()
                .map(|it| (it.name, it.max_version_level))
                .collect(),
        }
    }
}

/// Returns an ApiVersions request with the name and version of this program. Brokers reject a request without them.
pub fn api_versions_request() -> ApiVersionsRequest {
    ApiVersionsRequest {
        client_software_name: ByteString::from_static("milena"),
        client_software_version: ByteString::from_static(env!("CARGO_PKG_VERSION")),
        ..ApiVersionsRequest::default()
    }
}

/// Sends ApiVersions. An older broker responds in version 0 with the versions that it supports, and the request is then repeated.
pub(super) async fn negotiate(connection: &Connection) -> Result<Versions, ClientError> {
    let response = request_versions(connection, FIRST_VERSION).await?;
    let response = if ErrorCode::from(response.error_code) == ErrorCode::UnsupportedVersion {
        let highest = Versions::from(response).highest(ApiVersionsRequest::KEY, ApiVersionsRequest::VERSIONS);
        request_versions(connection, highest.unwrap_or(0)).await?
    } else {
        response
    };
    Refused::check(response.error_code, None)?;
    Ok(response.into())
}

async fn request_versions(connection: &Connection, version: i16) -> Result<ApiVersionsResponse, ClientError> {
    let frame = connection.exchange(version, &api_versions_request()).await?;
    let response_version = if error_code(&frame)? == ErrorCode::UnsupportedVersion { 0 } else { version };
    Ok(frames::decode_response::<ApiVersionsRequest>(frame, response_version)?)
}

/// Reads the error code, which directly follows the correlation id in every version.
fn error_code(frame: &bytes::Bytes) -> Result<ErrorCode, DecodeError> {
    let mut decoder = Decoder::new(frame.clone());
    decoder.i32()?;
    Ok(ErrorCode::from(decoder.i16()?))
}
