//! Tests for the keys that select the bucket.

use super::{load, load_error};

const TIERING: &str = "remote.log.storage.system.enable=true";

#[test]
fn missing_or_invalid_settings_stop_the_start() {
    for (overrides, expected) in [
        ([TIERING, "object.storage.region=a"], "needs object.storage.url"),
        ([TIERING, "object.storage.url=/srv/bucket"], "must begin with s3://"),
        (["object.storage.url=s3://b", "object.storage.endpoint=localhost:1"], "the endpoint must"),
        (["object.storage.url=s3://b", "object.storage.credentials=other"], "object.storage.credentials"),
    ] {
        let error = load_error(&overrides, &[]);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn bucket_is_opened_only_for_tiering() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("file://{}", directory.path().display());
    let environment = [("KAFKA_OBJECT_STORAGE_URL", url.as_str())];
    assert!(load(&[], &environment).unwrap().open_bucket().unwrap().is_none());
    assert!(load(&[TIERING], &environment).unwrap().open_bucket().unwrap().is_some());
}
