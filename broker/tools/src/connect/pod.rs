//! Detects a plaintext listener of the broker in whose pod a tool runs.
//!
//! In a broker pod, `MILENA_BROKERS` names the local listener for nodes, and `MILENA_CLIENT_CONFIG` has its TLS settings. The
//! broker's other listeners may or may not use TLS. Only local addresses in a pod are tested, so another host cannot disable TLS.
//! On a workstation, a local port is often a tunnel to another host.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use milena_protocol::frames;

use super::{addresses, is_local};

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const CORRELATION_ID: i32 = 0x6d69_6c65;

/// Returns whether `bootstrap` and `MILENA_BROKERS` are different local ports, and `bootstrap` responds without TLS.
pub(super) fn is_other_plaintext_listener(bootstrap: &str) -> bool {
    let own = std::env::var("MILENA_BROKERS").ok().and_then(|own| addresses(&own).ok());
    let other = addresses(bootstrap).ok();
    let (Some([own]), Some([other])) = (own.as_deref(), other.as_deref()) else { return false };
    std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
        && is_local(own)
        && is_local(other)
        && own.rsplit(':').next() != other.rsplit(':').next()
        && responds(other).unwrap_or(false)
}

fn responds(address: &str) -> io::Result<bool> {
    let stream =
        address.to_socket_addrs()?.find_map(|ip| TcpStream::connect_timeout(&ip, PROBE_TIMEOUT).ok());
    let Some(mut stream) = stream else { return Ok(false) };
    stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
    stream.write_all(
        &frames::request_frame(CORRELATION_ID, None, 0, &milena_client::api_versions_request())
            .into_bytes()?,
    )?;
    let mut size_and_id = [0_u8; 8];
    stream.read_exact(&mut size_and_id)?;
    Ok(size_and_id.ends_with(&CORRELATION_ID.to_be_bytes()))
}
