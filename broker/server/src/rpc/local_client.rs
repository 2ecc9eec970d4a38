//! This broker as a client of its own cluster, at the listener that brokers use among themselves.

use milena_client::{Admin, Options, address};

use crate::config::Config;

/// `None` for a process that is only a controller.
pub(crate) fn admin(config: &Config) -> Option<Admin> {
    let name = config.inter_broker_listener();
    let listener =
        config.listeners.iter().find(|listener| !listener.is_controller && listener.name == name)?;
    let is_any = ["", "0.0.0.0", "::", "[::]"].contains(&&*listener.bind_host);
    let host = if is_any { "localhost" } else { &listener.bind_host };
    let options = Options { security: config.security.to_itself(&name), ..Options::default() };
    Some(Admin::new([address(host, listener.port)], options))
}
