//! Options for outgoing connections to other nodes. All such connections are configured here.

use milena_client::{Dialer, Options};
use milena_core::clamp;
use milena_core::config::broker::server;

use crate::config::Config;

/// Maximum size of a Fetch response from another node: the largest frame that the protocol allows. A lower limit could reject a
/// valid response, because a leader sends the whole first batch regardless of the requested size (KIP-74). No setting of this
/// node limits the size of the leader's batches. The receive buffer grows only with the bytes that arrive.
pub(crate) const FETCH_RESPONSE_BYTES_MAX: usize = i32::MAX as usize;

/// Returns a dialer that connects to `listener` on other nodes, with that listener's security settings. The connect timeout comes
/// from `socket.connection.setup.timeout.ms` and `socket.connection.setup.timeout.max.ms`. If neither is set, every attempt uses
/// the timeout in `options`.
pub(crate) fn dialer(config: &Config, listener: &str, options: Options) -> Dialer {
    let properties = &config.properties;
    let options = Options { security: config.security.to(listener), knows_listener: true, ..options };
    let keys = [&server::SOCKET_CONNECTION_SETUP_TIMEOUT_MS, &server::SOCKET_CONNECTION_SETUP_TIMEOUT_MAX_MS];
    if keys.iter().all(|key| properties.explicit(key).is_none()) {
        let same = options.connect_timeout;
        return Dialer::new(options, same);
    }
    let [first, max] = keys.map(|key| clamp::millis(properties.long(key).max(1)));
    let connect_timeout = first.min(max);
    Dialer::new(Options { connect_timeout, ..options }, max)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn initial_connect_timeout_never_exceeds_the_maximum() {
        let first = |settings: &[&str]| {
            let settings: Vec<String> = settings.iter().map(|setting| (*setting).to_owned()).collect();
            let config = Config::load(None, &settings, std::iter::empty()).expect("a configuration");
            let options = Options { connect_timeout: Duration::from_secs(2), ..Options::default() };
            dialer(&config, "PLAINTEXT", options).options().connect_timeout.as_millis()
        };
        assert_eq!(first(&[]), 2_000);
        assert_eq!(first(&["socket.connection.setup.timeout.ms=700"]), 700);
        let max = "socket.connection.setup.timeout.max.ms";
        assert_eq!(first(&[&format!("{max}=9000")]), 9_000, "the default initial timeout is 10 s");
        assert_eq!(first(&[&format!("{max}=60000")]), 10_000);
    }
}
