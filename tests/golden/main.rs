//! Tests the codec with bytes from Apache Kafka's serializers (`Golden.java`, committed under `vectors/`), and with
//! malformed input: truncated, with hostile lengths, mutated or random.
//!
//! `make golden` regenerates the vectors and the message declarations.

mod batches;
mod headers;
mod hostile;
mod memory;
mod messages;
mod vector;
