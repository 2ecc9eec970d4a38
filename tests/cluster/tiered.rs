//! Tests tiered storage. The bucket is a directory, unless a test passes another `ObjectStorage` to the fixture.

mod clients;
mod failures;
pub(crate) mod fixture;
mod reads;
mod replicas;
mod retention;
pub(crate) mod s3;

/// The topic of most tests.
pub(crate) const TOPIC: &str = "events";
pub(crate) const PARTITION: (&str, i32) = (TOPIC, 0);
