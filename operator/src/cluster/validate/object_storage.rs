//! Validates `spec.objectStorage` and converts it to broker config keys.

use std::collections::BTreeMap;

use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::ValidationError;
use super::config::check_keys;
use crate::crd::ObjectStorage;

const TIERING_KEY: &str = "remote.log.storage.system.enable";
/// The only key of the bucket that has no field in the spec.
const CACHE_KEY: &str = "object.storage.cache.bytes";
const REGISTRATION_TIMEOUT_KEY: &str = "initial.broker.registration.timeout.ms";
const BUCKET_SCHEMES: [&str; 4] = ["s3://", "gs://", "az://", "file:///"];

/// Adds the keys of `storage` to the user's `config`, which must not have any of them.
pub(super) fn add_keys(
    storage: Option<&ObjectStorage>,
    config: &mut BTreeMap<String, String>,
) -> Result<(), ValidationError> {
    let is_owned = |key: &str| match key {
        CACHE_KEY => false,
        TIERING_KEY => storage.is_some(),
        _ => ["object.storage.", "backup.", "restore."].iter().any(|prefix| key.starts_with(prefix)),
    };
    if let Some(key) = config.keys().find(|key| is_owned(key)) {
        return Err(ValidationError::InvalidConfig(format!("{key}: is set from spec.objectStorage")));
    }
    let Some(storage) = storage else { return Ok(()) };
    let keys = keys(storage)?;
    check_keys(&keys).map_err(|error| invalid(error.to_string()))?;
    config.extend(keys);
    // No broker can register while a restore waits for the bucket. A node that exits cannot report the cause.
    config.entry(REGISTRATION_TIMEOUT_KEY.to_owned()).or_insert_with(|| i32::MAX.to_string());
    Ok(())
}

fn invalid(problem: impl Into<String>) -> ValidationError {
    ValidationError::InvalidObjectStorage(problem.into())
}

fn keys(storage: &ObjectStorage) -> Result<BTreeMap<String, String>, ValidationError> {
    let backup = storage.backup.clone().unwrap_or_default();
    let restore = storage.restore.clone().unwrap_or_default();
    check_url("url", Some(&storage.url), &BUCKET_SCHEMES)?;
    check_url("endpoint", storage.endpoint.as_deref(), &["https://", "http://"])?;
    check_url("restore.from", restore.from.as_deref(), &BUCKET_SCHEMES)?;
    let time = restore.time.map(|time| time.parse::<Timestamp>()).transpose();
    let time = time.map_err(|_| invalid("restore.time must be a time such as 2026-03-14T08:00:00Z"))?;
    let keys = [
        (TIERING_KEY, Some("true".to_owned())),
        ("object.storage.url", Some(storage.url.clone())),
        ("object.storage.endpoint", storage.endpoint.clone()),
        ("object.storage.region", storage.region.clone()),
        ("object.storage.credentials", storage.credentials.clone()),
        ("object.storage.abandon.timeline", storage.abandon_timeline.clone()),
        ("backup.enable", backup.enabled.map(|it| it.to_string())),
        ("backup.interval.ms", milliseconds("backup.interval", backup.interval.as_deref())?),
        ("backup.retention.ms", milliseconds("backup.retention", backup.retention.as_deref())?),
        ("restore.enable", restore.enabled.map(|it| it.to_string())),
        ("restore.from", restore.from),
        ("restore.timeline", restore.timeline),
        ("restore.time", time.map(|it| it.to_string())),
        ("restore.require.all.voters", restore.require_all_voters.map(|it| it.to_string())),
        ("restore.partial", restore.partial.map(|it| it.to_string())),
    ];
    Ok(keys.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect())
}

/// The error omits the URL, because it may contain a password.
fn check_url(field: &str, url: Option<&str>, schemes: &[&str]) -> Result<(), ValidationError> {
    let Some(url) = url else { return Ok(()) };
    let rest = schemes.iter().find_map(|scheme| url.strip_prefix(scheme)).unwrap_or_default();
    if rest.is_empty() || rest.starts_with('/') {
        return Err(invalid(format!("{field} must start with {}, followed by a name", schemes.join(" or "))));
    }
    if rest.contains(|c: char| c.is_whitespace() || "@?#".contains(c)) {
        return Err(invalid(format!(
            "{field} must not contain credentials, a query, a fragment or whitespace"
        )));
    }
    Ok(())
}

fn milliseconds(field: &str, text: Option<&str>) -> Result<Option<String>, ValidationError> {
    let Some(text) = text else { return Ok(None) };
    match text.parse::<SignedDuration>().map(|duration| duration.as_millis()) {
        Ok(count @ 1..) => Ok(Some(count.to_string())),
        _ => Err(invalid(format!("{field}: {text:?} is not a positive duration such as 500ms or 48h"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_field() {
        for (fields, expected) in [
            ("url: bucket", "url must start"),
            ("url: 's3:///a'", "url must start"),
            ("url: 's3://me:hush@a'", "url must not"),
            ("url: 's3://a', endpoint: 'store:9000'", "endpoint"),
            ("url: 's3://a', credentials: other", "credentials"),
            ("url: 's3://a', backup: {interval: 0s}", "backup.interval"),
            ("url: 's3://a', backup: {retention: long}", "backup.retention"),
            ("url: 's3://a', restore: {from: b}", "restore.from"),
            ("url: 's3://a', restore: {time: '2026-03-14T08:00:00'}", "restore.time"),
        ] {
            let storage: ObjectStorage = serde_saphyr::from_str(&format!("{{{fields}}}")).unwrap();
            let error = add_keys(Some(&storage), &mut BTreeMap::new()).unwrap_err();
            assert_eq!(error.reason(), "InvalidObjectStorage");
            assert!(error.to_string().contains(expected) && !error.to_string().contains("hush"), "{error}");
        }
    }

    #[test]
    fn config_may_set_only_the_cache() {
        for key in [CACHE_KEY, "object.storage.url", "backup.enable", "restore.brokers"] {
            let mut config = BTreeMap::from([(key.to_owned(), "1".to_owned())]);
            assert_eq!(add_keys(None, &mut config).is_ok(), key == CACHE_KEY, "{key}");
        }
    }
}
