//! The name by which other machines reach this one, as Kafka finds it: Java's
//! `InetAddress.getLocalHost().getCanonicalHostName()`.

use std::net::{IpAddr, ToSocketAddrs};

/// The full name of this machine; its address where the address has no name; its short name where that has no address.
/// Asks the system's resolver, which may take its time.
pub(crate) fn canonical() -> String {
    let name = kernel_name();
    // Java prefers IPv4.
    let addresses = addresses(&name);
    let Some(address) = addresses.iter().find(|ip| ip.is_ipv4()).or(addresses.first()) else { return name };
    match dns_lookup::lookup_addr(address) {
        // A name that leads elsewhere is none of this machine's.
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
