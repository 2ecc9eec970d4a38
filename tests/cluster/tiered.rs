//! Tests tiered storage. The bucket is a directory, unless a test passes another `ObjectStorage` to the fixture.

mod failures;
mod fixture;
mod reads;
mod replicas;
mod retention;

/// The topic of most tests.
const TOPIC: &str = "events";
const PARTITION: (&str, i32) = (TOPIC, 0);
