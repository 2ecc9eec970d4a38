//! Kafka's protocol from the client's side: what brokers say to each other, what the operator asks of a cluster, and what the
//! command-line tools do.
//!
//! [`connection`] speaks to one address and never follows metadata; [`admin`] knows a cluster by its bootstrap
//! addresses; [`producer`] and [`consumer`] use it to write and read records. The crate dials anew, and resolves the name anew, whenever a connection is gone: addresses of pods change.

pub mod admin;
pub mod connection;
pub mod consumer;
mod dialer;
mod error;
mod net;
pub mod producer;
mod retry;
pub mod security;
mod topics;

pub use admin::Admin;
pub use connection::{Connection, Options, address};
pub use consumer::group::{GroupConsumer, GroupOptions, Subscription};
pub use consumer::share::{AcknowledgeType, Acquired, ShareConsumer};
pub use consumer::{Consumer, ConsumerOptions, ConsumerRecord, Position, Reset};
pub use dialer::Dialer;
pub use error::{ClientError, Refused};
pub use producer::{Acks, Delivered, Delivery, Partitioner, Producer, ProducerOptions, ProducerRecord};
pub use retry::patiently;
pub use security::Security;
