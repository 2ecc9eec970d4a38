//! Parses and validates `max.connections.per.ip` and its overrides, which are a list of `host:number` entries.

use crate::clamp;
use crate::config::broker::server;
use crate::config::{ConfigError, Properties, list};

/// Rejects malformed overrides, and a limit of zero without any override.
pub fn check(properties: &Properties) -> Result<(), ConfigError> {
    if let Some(entry) = entries(properties).find(|entry| parse(entry).is_none()) {
        return Err(ConfigError(format!("max.connections.per.ip.overrides: {entry} is not host:number")));
    }
    if properties.int(&server::MAX_CONNECTIONS_PER_IP) > 0 || overrides(properties).next().is_some() {
        return Ok(());
    }
    let reason =
        "max.connections.per.ip can be set to zero only if max.connections.per.ip.overrides property is set.";
    Err(ConfigError(reason.to_owned()))
}

/// Returns the hosts that have an override, with their limits. Brackets are removed from IPv6 addresses.
pub fn overrides(properties: &Properties) -> impl Iterator<Item = (&str, usize)> {
    entries(properties).filter_map(parse)
}

fn entries(properties: &Properties) -> impl Iterator<Item = &str> {
    let entries = list(properties.text(&server::MAX_CONNECTIONS_PER_IP_OVERRIDES).unwrap_or_default());
    entries.filter(|entry| !entry.is_empty())
}

fn parse(entry: &str) -> Option<(&str, usize)> {
    let (host, number) = entry.rsplit_once(':')?;
    let host = host.trim();
    let number = number.trim().parse::<i32>().ok()?;
    (!host.is_empty()).then(|| (host.trim_matches(['[', ']']), clamp::count(number)))
}
