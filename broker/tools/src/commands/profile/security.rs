//! The TLS settings and the login of a profile.

use milena_client::Security;
use milena_client::security::Mechanism;
use serde::{Deserialize, Serialize};

use crate::commands::password;
use crate::connect::{self, Properties};
use crate::failure::Failure;

#[derive(Debug, clap::Args)]
pub(in crate::commands) struct SecurityArgs {
    /// Log in as this user. The password is read from the terminal or from standard input
    #[arg(long)]
    user: Option<String>,
    /// SASL mechanism of the login [default: SCRAM-SHA-512]
    #[arg(long, requires = "user", ignore_case = true, value_parser = ["SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN"])]
    mechanism: Option<String>,
    /// Use TLS, and trust the CAs of the system
    #[arg(long)]
    tls: bool,
    /// Use TLS, and trust the certificates in this PEM file
    #[arg(long, value_name = "FILE")]
    ca: Option<String>,
}

/// The stored settings. Paths are absolute, so that a profile works in every directory.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Settings {
    /// A client properties file, which each command reads again.
    client_config: Option<String>,
    /// Client properties that override those of the file.
    #[serde(default)]
    properties: Properties,
}

impl Settings {
    /// Builds and validates the settings. Returns `None` if the command line has none.
    pub(super) fn from_arguments(
        arguments: SecurityArgs,
        client_config: Option<&str>,
    ) -> Result<Option<Self>, Failure> {
        let mut settings =
            Self { client_config: client_config.map(absolute).transpose()?, properties: Properties::new() };
        let file = connect::resolve(&settings.read()?)?;
        let has =
            |part: &str| file.get("security.protocol").is_some_and(|name| name.to_uppercase().contains(part));
        let mut set = |key: &str, value: &str| settings.properties.insert(key.to_owned(), value.to_owned());
        let (adds_tls, adds_login) = (arguments.tls || arguments.ca.is_some(), arguments.user.is_some());
        if adds_tls || adds_login {
            let login = if adds_login || has("SASL") { "SASL_" } else { "" };
            let transport = if adds_tls || has("SSL") { "SSL" } else { "PLAINTEXT" };
            set("security.protocol", &format!("{login}{transport}"));
        } else if client_config.is_none() {
            return Ok(None);
        }
        if let Some(ca) = &arguments.ca {
            set("ssl.truststore.type", "PEM");
            set("ssl.truststore.location", &absolute(ca)?);
        }
        if let Some(user) = &arguments.user {
            let name = arguments.mechanism.as_deref().unwrap_or("SCRAM-SHA-512").to_uppercase();
            let module = Mechanism::from_name(&name).expect("clap accepts only known names").login_module();
            let (user, password) = (quote(user), quote(&password::read(user)?));
            set("sasl.mechanism", &name);
            set("sasl.jaas.config", &format!("{module} required username={user} password={password};"));
        }
        let properties = connect::resolve(&settings.read()?)?;
        Security::read(&|key| properties.get(key).cloned())
            .map_err(|error| Failure::Failed(error.to_string()))?;
        Ok(Some(settings))
    }

    /// Returns the client properties.
    pub(super) fn read(&self) -> Result<Properties, Failure> {
        let mut properties =
            self.client_config.as_deref().map(connect::read).transpose()?.unwrap_or_default();
        properties.extend(self.properties.clone());
        Ok(properties)
    }
}

fn absolute(path: &str) -> Result<String, Failure> {
    let absolute = std::path::absolute(path).map_err(|error| Failure::Failed(format!("{path}: {error}")))?;
    Ok(absolute.to_string_lossy().into_owned())
}

/// Quotes the value of a JAAS option.
fn quote(value: &str) -> String {
    format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\""))
}
