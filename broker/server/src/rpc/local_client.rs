//! An admin client that connects this broker to its own cluster through the inter-broker listener.

use milena_client::{Admin, Options, address};

use crate::config::Config;

/// Creates the admin client. Returns `None` on a node that has only the controller role.
pub(crate) fn admin(config: &Config) -> Option<Admin> {
    let name = config.inter_broker_listener();
    let listener =
        config.listeners.iter().find(|listener| !listener.is_controller && listener.name == name)?;
    let is_any = ["", "0.0.0.0", "::", "[::]"].contains(&&*listener.bind_host);
    let host = if is_any { "localhost" } else { &listener.bind_host };
    let options = Options { security: config.security.to_itself(&name), ..Options::default() };
    Some(Admin::new([address(host, listener.port)], options))
}
