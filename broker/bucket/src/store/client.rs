//! Builds the `object_store` client of a provider.

use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::{ClientOptions, ObjectStore, RetryConfig};

use super::listing::CheckingConnector;
use crate::{BucketSettings, Location, Provider};

/// Servers close idle connections, and a request that is sent at that moment fails. The client therefore closes them early.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Without a specific content type, SeaweedFS compresses data that looks like text, and decompresses it for each range request.
const CONTENT_TYPE: &str = "application/vnd.milena";

/// Builds the client. `options` are configuration keys of `object_store` with their values. `settings` override them.
pub(super) fn build(
    settings: &BucketSettings,
    location: &Location,
    mut options: Vec<(String, String)>,
) -> anyhow::Result<Arc<dyn ObjectStore>> {
    let endpoint = settings.endpoint.as_deref().map(|endpoint| endpoint.trim_end_matches('/'));
    let endpoint_key = if location.provider == Provider::Google { "base_url" } else { "endpoint" };
    options.extend(endpoint.map(|endpoint| (endpoint_key.to_owned(), endpoint.to_owned())));
    let http = ClientOptions::new()
        .with_timeout_disabled()
        .with_default_content_type(CONTENT_TYPE)
        .with_pool_idle_timeout(IDLE_TIMEOUT)
        .with_allow_http(endpoint.is_some_and(|endpoint| endpoint.starts_with("http://")));
    let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
    let bucket = location.bucket.as_str();
    match location.provider {
        Provider::S3 => {
            options.extend(settings.region.clone().map(|region| ("region".to_owned(), region)));
            // Disable bulk deletion. Each call deletes only one object, and some compatible servers do not support it.
            let mut builder = s3_builder(endpoint).with_bucket_name(bucket).with_disable_bulk_delete(true);
            for (key, value) in options {
                builder = builder.with_config(key.parse()?, value);
            }
            let builder = builder.with_http_connector(CheckingConnector).with_client_options(http);
            Ok(Arc::new(builder.with_retry(retry).build()?))
        }
        Provider::Google => {
            let mut builder =
                GoogleCloudStorageBuilder::new().with_bucket_name(bucket).with_disable_bulk_delete(true);
            for (key, value) in options {
                builder = builder.with_config(key.parse()?, value);
            }
            let builder = builder.with_http_connector(CheckingConnector).with_client_options(http);
            Ok(Arc::new(builder.with_retry(retry).build().map_err(without_google_key)?))
        }
        Provider::Azure => {
            let mut builder = MicrosoftAzureBuilder::new().with_container_name(bucket);
            for (key, value) in options {
                builder = builder.with_config(key.parse()?, value);
            }
            let builder = builder.with_http_connector(CheckingConnector).with_client_options(http);
            Ok(Arc::new(builder.with_retry(retry).build()?))
        }
        // Do not use `new_with_prefix`: it accesses the directory, which may be missing or stalled.
        Provider::Directory => Ok(Arc::new(LocalFileSystem::new().with_fsync(true))),
    }
}

/// Replaces an error of `object_store` that can contain the secret key: if the key is in quotes, or is given instead of a path.
fn without_google_key(error: object_store::Error) -> anyhow::Error {
    match error {
        object_store::Error::Generic { store: "GCS", .. } => anyhow::anyhow!(
            "invalid credentials: GOOGLE_SERVICE_ACCOUNT_KEY must be the JSON key of a service account, or \
             GOOGLE_APPLICATION_CREDENTIALS the path of a readable file with that key"
        ),
        error => error.into(),
    }
}

/// Chooses how S3 verifies an uploaded body. Avoids a signed body, because its SHA-256 takes much more CPU time than a CRC.
fn s3_builder(endpoint: Option<&str>) -> AmazonS3Builder {
    let builder = AmazonS3Builder::new();
    match endpoint {
        None => builder.with_unsigned_payload(true).with_checksum_algorithm(Checksum::CRC64NVME),
        // Some compatible servers reject checksum headers. Without TLS, sign the body, because nothing else protects it.
        Some(endpoint) => builder.with_unsigned_payload(endpoint.starts_with("https://")),
    }
}

#[cfg(test)]
mod tests {
    use object_store::aws::AmazonS3ConfigKey;

    use super::*;

    #[test]
    fn body_is_signed_only_without_tls_and_has_a_checksum_only_for_aws() {
        for (endpoint, is_unsigned, checksum) in [
            (None, "true", Some("crc64nvme")),
            (Some("https://a"), "true", None),
            (Some("http://a"), "false", None),
        ] {
            let builder = s3_builder(endpoint);
            assert_eq!(builder.get_config_value(&AmazonS3ConfigKey::UnsignedPayload).unwrap(), is_unsigned);
            assert_eq!(builder.get_config_value(&AmazonS3ConfigKey::Checksum).as_deref(), checksum);
        }
    }
}
