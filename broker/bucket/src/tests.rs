//! The behaviour that all implementations of [`Bucket`] share.

use bytes::Bytes;

use crate::{Bucket, BucketError, MemoryBucket, Object};

async fn names(bucket: &dyn Bucket, prefix: &str, after: Option<&str>) -> Vec<String> {
    let mut names: Vec<_> =
        bucket.list(prefix, after, 9).await.unwrap().into_iter().map(|it| it.name).collect();
    names.sort();
    names
}

/// Checks an empty bucket, and leaves it empty.
pub(crate) async fn check_contract(bucket: &dyn Bucket) {
    assert!(names(bucket, "", None).await.is_empty());
    for key in ["a/1", "a/2-x", "a/b/3"] {
        bucket.put(key, vec![Bytes::from("01"), Bytes::from("234")]).await.unwrap();
    }
    bucket.copy("a/1", "ab/4").await.unwrap();
    bucket.put("a/1", vec![Bytes::from("new")]).await.unwrap();
    assert_eq!(bucket.get("a/1", None).await.unwrap(), "new");
    assert_eq!(bucket.get("ab/4", Some(1..5)).await.unwrap(), "1234");
    assert_eq!(bucket.get_parts("ab/4", 1, vec![1, 3]).await.unwrap(), ["1", "234"]);
    for range in [1..6, 5..6, 0..0] {
        let result = bucket.get("ab/4", Some(range)).await;
        assert!(matches!(result, Err(BucketError::Damaged(_))), "{result:?}");
    }
    assert_eq!(bucket.get("none", None).await, Err(BucketError::NotFound));
    assert_eq!(bucket.copy("none", "other").await, Err(BucketError::NotFound));

    assert_eq!(names(bucket, "a/", None).await, ["1", "2-x", "b/3"]);
    assert_eq!(names(bucket, "a/", Some("2")).await, ["2-x", "b/3"]);
    assert_eq!(names(bucket, "a/", Some("2-x")).await, ["b/3"]);
    assert_eq!(bucket.list("ab/", None, 9).await.unwrap(), [Object { name: "4".into(), size_bytes: 5 }]);
    assert_eq!(bucket.list("", None, 2).await.unwrap().len(), 2);
    assert_eq!(bucket.list_prefixes("a/").await.unwrap(), ["b"]);

    for key in ["a/1", "a/1", "a/2-x", "a/b/3", "ab/4"] {
        bucket.delete(key).await.unwrap();
    }
    assert!(bucket.list_prefixes("").await.unwrap().is_empty());
}

#[tokio::test]
async fn memory_bucket_keeps_the_contract() {
    check_contract(&MemoryBucket::new(0)).await;
}
