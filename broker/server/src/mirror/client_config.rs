//! Reads the client properties of a mirror from the file that `source.config` names.
//!
//! A client chooses both that name and the source's address. So the file must be in `mirror.config.dir`, and must itself list the
//! addresses that may get its credentials. Its author is trusted: it may name stores and config providers. No error quotes a value.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use milena_core::config::mirror::CONFIG_DIR_KEY;
use milena_core::config::mirror::cluster::BOOTSTRAP_SERVERS;
use milena_core::config::{file, list};
use milena_core::mirror::MirrorSettings;

use super::MirrorError;
use crate::config::ConfigProviders;

/// The prefixes of the keys that a connection uses. The file may also have keys for other programs.
const SECURITY_PREFIXES: [&str; 3] = ["sasl.", "security.", "ssl."];

/// Returns the TLS and SASL keys of a mirror. Blocks the thread.
pub(super) fn read(settings: &MirrorSettings, dir: &Path) -> Result<BTreeMap<String, String>, MirrorError> {
    let Some(name) = &settings.source_config else { return Ok(settings.client.clone()) };
    let path = dir.join(name);
    let invalid =
        |problem: String| MirrorError::InvalidConfigFile { path: path.display().to_string(), problem };
    if path.parent() != Some(dir) {
        return Err(invalid(format!(
            "the file must be directly in {CONFIG_DIR_KEY}, which is {}",
            dir.display()
        )));
    }
    let bytes = std::fs::read(&path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => MirrorError::MissingConfigFile { path: path.display().to_string() },
        _ => invalid(error.to_string()),
    })?;
    let entries =
        file::entries(&bytes).map_err(|_| invalid("it is not a valid properties file".to_owned()))?;
    let allowed = entries.get(BOOTSTRAP_SERVERS.name).map_or("", String::as_str);
    for server in &settings.bootstrap_servers {
        if !list(allowed).any(|it| it == server.as_str()) {
            return Err(invalid(format!("its bootstrap.servers must list {server}")));
        }
    }
    let (providers, mut client) = (ConfigProviders::new(entries.iter()), BTreeMap::new());
    for (key, value) in &entries {
        if SECURITY_PREFIXES.iter().any(|prefix| key.starts_with(*prefix)) {
            let resolved =
                providers.resolve(key, value).map_err(|error| invalid(format!("{key}: {error:#}")))?;
            client.insert(key.clone(), resolved);
        }
    }
    Ok(client)
}
