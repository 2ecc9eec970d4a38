//! Builds connection limits from the configuration. Controller listeners have separate limits, because Kafka runs them in a
//! separate server.

use std::net::{IpAddr, ToSocketAddrs};

use milena_core::clamp;
use milena_core::config::Properties;
use milena_core::config::broker::server;
use milena_core::metadata::ClientQuotas;
use milena_core::quota::connections::{Limits, ListenerLimits};
use milena_core::quota::limits::IP;
use milena_core::quota::{Kind, Windows, per_ip};

use super::{Config, listeners};

impl Config {
    /// Returns the connection limits of the broker listeners or of the controller listeners. Host names are resolved, which can
    /// block. Names that do not resolve are skipped.
    pub(crate) fn connection_limits(
        &self,
        properties: &Properties,
        quotas: &ClientQuotas,
        for_controller: bool,
    ) -> Limits {
        let names = self.listeners.iter().filter(|listener| listener.is_controller == for_controller);
        let names: Vec<&str> = names.map(|listener| listener.name.as_str()).collect();
        let inter_broker = listeners::inter_broker(properties);
        // A listener without its own value uses the broker-wide value.
        let int = |name: &str, key| properties.listener_int(name, key).unwrap_or_else(|| properties.int(key));
        let limits = |name: &str| ListenerLimits {
            max: clamp::count(int(name, &server::MAX_CONNECTIONS)),
            creation_rate: int(name, &server::MAX_CONNECTION_CREATION_RATE),
            is_protected: names.len() > 1 && name == inter_broker,
        };
        Limits {
            total_max: clamp::count(properties.int(&server::MAX_CONNECTIONS)),
            creation_rate: properties.int(&server::MAX_CONNECTION_CREATION_RATE),
            per_ip_max: clamp::count(properties.int(&server::MAX_CONNECTIONS_PER_IP)),
            max_by_ip: per_ip::overrides(properties).flat_map(address).collect(),
            rate_by_ip: rates(quotas).filter_map(|(ip, rate)| address((ip?, rate))).collect(),
            default_ip_rate: rates(quotas).find(|(ip, _)| ip.is_none()).map(|(_, rate)| rate),
            listeners: names.iter().map(|name| ((*name).to_owned(), limits(name))).collect(),
        }
    }

    /// Returns the quota windows for the connection creation rate.
    pub(crate) fn connection_windows(&self) -> Windows {
        Windows {
            count: clamp::count(self.properties.int(&server::QUOTA_WINDOW_NUM)),
            length_ms: i64::from(self.properties.int(&server::QUOTA_WINDOW_SIZE_SECONDS)) * 1_000,
        }
    }
}

/// Returns the connection rate quota (per second) of each IP entity. `None` is the default entity.
fn rates(quotas: &ClientQuotas) -> impl Iterator<Item = (Option<&str>, i32)> {
    quotas.iter().filter_map(|(entity, values)| {
        let rate = values.get(Kind::Connections.key()).filter(|rate| **rate > 0.0)?;
        Some((entity.get(IP)?.as_deref(), *rate as i32))
    })
}

/// Resolves a host to its first address, as Kafka does.
fn address<T>((host, limit): (&str, T)) -> Option<(IpAddr, T)> {
    match (host, 0).to_socket_addrs().map(|mut addresses| addresses.next()) {
        Ok(Some(address)) => Some((address.ip().to_canonical(), limit)),
        _ => {
            tracing::warn!(host, "cannot resolve the host of a connection limit; ignoring the limit");
            None
        }
    }
}
