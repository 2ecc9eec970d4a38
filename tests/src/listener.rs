//! A broker with an additional listener, for tests of TLS and SASL.

use crate::ports::free_port;
use crate::{Flavor, TestBroker};

/// Starts a broker that also has a listener with this name and security protocol. Returns the address of that listener too.
pub fn start_broker(
    flavor: Flavor,
    (name, protocol): (&str, &str),
    settings: &[(&str, &str)],
) -> anyhow::Result<(TestBroker, String)> {
    let address = format!("127.0.0.1:{}", free_port()?);
    let advertised = format!("PLAINTEXT://{{client}},{name}://{address}");
    let listeners = format!("{advertised},CONTROLLER://{{controller}}");
    let protocols = format!("PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,{name}:{protocol}");
    let own = [
        ("listeners", listeners.as_str()),
        ("advertised.listeners", advertised.as_str()),
        ("listener.security.protocol.map", protocols.as_str()),
    ];
    Ok((TestBroker::start_with(flavor, &[&own[..], settings].concat())?, address))
}
