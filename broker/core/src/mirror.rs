//! Mirrors, which copy the topics of another cluster and keep their offsets.
//!
//! All durable state of a mirror is configuration, so the metadata log has only records that Apache Kafka can read. The
//! cluster-wide broker keys `mirror.NAME.*` are its [`MirrorSettings`], and the topic keys `mirror.*` are a [`MirroredTopic`].

pub mod divergence;
pub mod fetch;
pub mod keys;
pub mod promotion;
mod settings;
pub mod sync;
mod topic;
pub mod verify;

pub use keys::{is_client_key, is_mirror_key};
pub use settings::{MIRRORS_MAX, MirrorSettings, can_be_mirrored, copies_acls, mirror_names, mirrors};
pub use topic::{MirroredTopic, TopicState, creates_mirrored_topic};

/// The error of a request or a read that the caller has run. This crate only reports its message.
pub type IoError = Box<dyn std::error::Error + Send + Sync>;
