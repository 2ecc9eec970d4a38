//! Opens connections with a connect timeout that grows after each consecutive failure for an address (KIP-601).

use std::collections::HashMap;
use std::time::Duration;

use milena_sync::{Mutex, MutexGuard};

use crate::{ClientError, Connection, Options};

/// Maximum number of addresses with a failure count. All counts are cleared when the limit would be exceeded.
const FAILING_MAX: usize = 1024;

/// Opens connections with one set of [`Options`].
#[derive(Debug)]
pub struct Dialer {
    options: Options,
    connect_timeout_max: Duration,
    /// Consecutive failures per address.
    failing: Mutex<HashMap<String, u32>>,
}

impl Dialer {
    /// Creates a dialer. The first attempt uses the `connect_timeout` of `options`. The timeout doubles with each consecutive
    /// failure, up to `connect_timeout_max`.
    pub fn new(options: Options, connect_timeout_max: Duration) -> Self {
        Self { options, connect_timeout_max, failing: Mutex::default() }
    }

    /// Returns the settings of new connections.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Calls [`Connection::dial`] with the current connect timeout for `address`.
    pub async fn dial(&self, address: &str) -> Result<Connection, ClientError> {
        let options = Options { connect_timeout: self.connect_timeout(address), ..self.options.clone() };
        let result = Connection::dial(address, options).await;
        let mut failing = self.failing();
        if result.is_ok() {
            failing.remove(address);
        } else {
            if failing.len() >= FAILING_MAX && !failing.contains_key(address) {
                failing.clear();
            }
            let failures = failing.entry(address.to_owned()).or_default();
            *failures = failures.saturating_add(1);
        }
        result
    }

    fn connect_timeout(&self, address: &str) -> Duration {
        let failures = self.failing().get(address).copied().unwrap_or_default();
        let factor = 1_u32.checked_shl(failures).filter(|factor| *factor > 0).unwrap_or(u32::MAX);
        self.options.connect_timeout.saturating_mul(factor).min(self.connect_timeout_max)
    }

    fn failing(&self) -> MutexGuard<'_, HashMap<String, u32>> {
        self.failing.lock()
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// The kernel completes the TCP handshake, but the listener never accepts, so no ApiVersions response arrives.
    #[tokio::test]
    async fn consecutive_failures_double_the_timeout_up_to_the_limit() {
        let silent = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = silent.local_addr().expect("an address").to_string();
        let options = Options { connect_timeout: Duration::from_millis(2), ..Options::default() };
        let dialer = Dialer::new(options, Duration::from_millis(9));
        let mut waits = Vec::new();
        for _ in 0..4 {
            waits.push(dialer.connect_timeout(&address).as_millis());
            dialer.dial(&address).await.expect_err("the listener does not respond");
        }
        assert_eq!(waits, [2, 4, 8, 9]);
        assert_eq!(dialer.connect_timeout("127.0.0.1:1").as_millis(), 2, "another address");
        dialer.failing().insert(address.clone(), u32::MAX);
        assert_eq!(dialer.connect_timeout(&address).as_millis(), 9);
    }
}
