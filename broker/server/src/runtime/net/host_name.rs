//! Finds this machine's host name in the same way as Kafka, which uses Java's
//! `InetAddress.getLocalHost().getCanonicalHostName()`.

use std::net::{IpAddr, ToSocketAddrs};

/// Returns the fully qualified name of this machine. Falls back to its IP address if the reverse lookup fails, or to its short
/// name if that name does not resolve. Calls the system resolver, which can block.
pub(crate) fn canonical() -> String {
    let name = kernel_name();
    // Java prefers IPv4.
    let addresses = addresses(&name);
    let Some(address) = addresses.iter().find(|ip| ip.is_ipv4()).or(addresses.first()) else { return name };
    match dns_lookup::lookup_addr(address) {
        // Use the name only if it resolves back to the same address.
        Ok(full) if self::addresses(&full).contains(address) => full,
        _ => address.to_string(),
    }
}

fn addresses(name: &str) -> Vec<IpAddr> {
    let found = (name, 0).to_socket_addrs();
    found.map(|found| found.map(|address| address.ip()).collect()).unwrap_or_default()
}

fn kernel_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    if name.trim().is_empty() { "localhost".to_owned() } else { name.trim().to_owned() }
}
