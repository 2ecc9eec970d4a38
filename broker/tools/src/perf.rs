//! The performance test tools, which measure producer and consumer throughput.

pub(crate) mod consumer;
pub(crate) mod producer;

/// The number of bytes that the tools report as one MB.
const MB: f64 = 1024.0 * 1024.0;
