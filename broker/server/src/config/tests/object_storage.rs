//! Tests for the keys that select the bucket.

use super::{load, load_error};

const TIERING: &str = "remote.log.storage.system.enable=true";
const URL: &str = "object.storage.url=file:///unused";

#[test]
fn missing_or_invalid_settings_stop_the_start() {
    for (overrides, expected) in [
        ([TIERING, "object.storage.region=a"], "needs object.storage.url"),
        ([TIERING, "object.storage.url=/srv/bucket"], "must begin with s3://"),
        (["object.storage.url=s3://b", "object.storage.endpoint=localhost:1"], "the endpoint must"),
        (["object.storage.url=s3://b", "object.storage.credentials=other"], "object.storage.credentials"),
        ([URL, "object.storage.cache.bytes=1048576"], "16777216"),
        ([URL, "restore.from=/srv/bucket"], "cannot use restore.from"),
        ([URL, "restore.time=2030-01-31T08:00:00"], "RFC 3339"),
        ([URL, "restore.timeline=../a"], "is not a timeline"),
        ([URL, "restore.brokers=1,-2"], "is not a node id"),
        (["restore.from=file:///a", "restore.brokers=1"], "need object.storage.url"),
        (["backup.enable=true", "restore.brokers=1"], "needs object.storage.url"),
    ] {
        let error = load_error(&overrides, &[]);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn bucket_is_opened_only_with_a_url() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("file://{}", directory.path().display());
    let environment = [("KAFKA_OBJECT_STORAGE_URL", url.as_str())];
    assert!(load(&[], &[]).unwrap().open_bucket().unwrap().is_none());
    assert!(load(&[], &environment).unwrap().open_bucket().unwrap().is_some());
}

#[test]
fn url_turns_on_backup_and_restore() {
    let modes = |overrides: &[&str]| load(overrides, &[]).map(|it| (it.backs_up(), it.restores())).unwrap();
    assert_eq!(modes(&[]), (false, false));
    assert_eq!(modes(&[URL]), (true, true));
    assert_eq!(modes(&[URL, "restore.enable=false"]), (true, false));
    assert_eq!(modes(&[URL, "backup.enable=false"]), (false, false));
    assert_eq!(modes(&[URL, "backup.enable=false", "restore.from=file:///a"]), (false, true));
    let config = load(&[URL, "restore.time=1970-01-01T01:00:01.5+01:00"], &[]).unwrap();
    assert_eq!(config.restore_settings().unwrap().time.map(|time| time.0), Some(1500));
}
