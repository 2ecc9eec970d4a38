//! Name resolution. `localhost`, loopback and unspecified addresses resolve to the current task's host.

use std::io;
use std::net::{IpAddr, SocketAddr};

use crate::{CURRENT, with};

/// A value that can be resolved to a socket address.
pub trait Resolve {
    /// Resolves the address from the view of the current task's host.
    ///
    /// # Errors
    /// `NotFound` for an unknown host name, `InvalidInput` for a malformed address.
    fn resolve(&self) -> io::Result<SocketAddr>;
}

impl Resolve for SocketAddr {
    fn resolve(&self) -> io::Result<SocketAddr> {
        Ok(*self)
    }
}

impl Resolve for (&str, u16) {
    fn resolve(&self) -> io::Result<SocketAddr> {
        let (name, port) = *self;
        if let Ok(address) = name.parse::<IpAddr>()
            && !address.is_unspecified()
            && !address.is_loopback()
        {
            return Ok(SocketAddr::new(address, port));
        }
        let is_here = name == "localhost" || name.parse::<IpAddr>().is_ok();
        with(|world| {
            let host = if is_here { CURRENT.get() } else { world.host_named(name) };
            let host = host.ok_or(io::ErrorKind::NotFound)?;
            Ok(SocketAddr::new(IpAddr::V4(world.hosts[host.0].address), port))
        })
    }
}

impl Resolve for (String, u16) {
    fn resolve(&self) -> io::Result<SocketAddr> {
        (self.0.as_str(), self.1).resolve()
    }
}

impl Resolve for &str {
    fn resolve(&self) -> io::Result<SocketAddr> {
        let (name, port) = self.rsplit_once(':').ok_or(io::ErrorKind::InvalidInput)?;
        (name, port.parse().map_err(|_| io::ErrorKind::InvalidInput)?).resolve()
    }
}

/// Resolves a name. The iterator always yields one address.
///
/// # Errors
/// The same as [`Resolve::resolve`].
pub async fn lookup_host(name: impl Resolve) -> io::Result<impl Iterator<Item = SocketAddr>> {
    name.resolve().map(std::iter::once)
}
