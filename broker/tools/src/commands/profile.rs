//! Profiles, which give names to clusters. They are stored in `~/.config/milena/profiles.toml`:
//!
//! ```toml
//! default = "work"
//!
//! [clusters]
//! work = "kafka-1.example.com:9092,kafka-2.example.com:9092"
//! ```

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use clap::Subcommand;
use serde::{Deserialize, Serialize};

use super::table::{Format, Table};
use crate::Out;
use crate::failure::Failure;

const LOCAL: &str = "localhost:9092";

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// List the profiles
    List,
    /// Create or update a profile, and make it the default
    Set { name: String, brokers: String },
    /// Make a profile the default
    Use { name: String },
    /// Delete a profile
    Delete { name: String },
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Profiles {
    default: Option<String>,
    #[serde(default)]
    clusters: BTreeMap<String, String>,
}

impl Profiles {
    fn read() -> Result<Self, Failure> {
        let path = path()?;
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Self::default()),
            text => text.map_err(|error| Failure::Failed(format!("{}: {error}", path.display())))?,
        };
        toml::from_str(&text).map_err(|error| Failure::Failed(format!("{}: {error}", path.display())))
    }

    fn write(&self) -> Result<(), Failure> {
        let path = path()?;
        let text = toml::to_string(self).map_err(|error| Failure::Failed(error.to_string()))?;
        let failed = |error| Failure::Failed(format!("{}: {error}", path.display()));
        fs::create_dir_all(path.parent().unwrap_or(&path)).map_err(failed)?;
        // Write to a temporary file and rename it, so that a full disk leaves the old file intact.
        let new = path.with_extension("new");
        fs::write(&new, text).and_then(|()| fs::rename(&new, &path)).map_err(failed)
    }

    fn find(&self, name: &str) -> Result<&str, Failure> {
        let missing = || {
            Failure::Failed(format!(
                "profile {name} does not exist; create it with: milena profile set {name} HOST:PORT"
            ))
        };
        self.clusters.get(name).map(String::as_str).ok_or_else(missing)
    }
}

fn path() -> Result<PathBuf, Failure> {
    let env_path = |variable| std::env::var_os(variable).filter(|value| !value.is_empty()).map(PathBuf::from);
    let dir = env_path("XDG_CONFIG_HOME").or_else(|| Some(env_path("HOME")?.join(".config")));
    let dir =
        dir.ok_or_else(|| Failure::Failed("cannot locate the profiles file: HOME is not set".to_owned()))?;
    Ok(dir.join("milena/profiles.toml"))
}

/// Returns the brokers of the named profile, else those of the default profile, else `localhost:9092`.
pub(super) fn brokers(name: Option<&str>) -> Result<String, Failure> {
    if name.is_none() && path().is_err() {
        return Ok(LOCAL.to_owned());
    }
    let profiles = Profiles::read()?;
    match name.or(profiles.default.as_deref()) {
        Some(name) => profiles.find(name).map(ToOwned::to_owned),
        None => Ok(LOCAL.to_owned()),
    }
}

pub(super) fn run(command: Command, format: Format, out: &mut Out) -> Result<(), Failure> {
    let mut profiles = Profiles::read()?;
    match command {
        Command::List => {
            let mut table = Table::new(["profile", "brokers", "used"]);
            for (name, brokers) in profiles.clusters {
                let used = profiles.default.as_ref() == Some(&name);
                table.row([name.into(), brokers.into(), used.into()]);
            }
            return table.print(format, out);
        }
        Command::Set { name, brokers } => {
            profiles.clusters.insert(name.clone(), brokers);
            profiles.default = Some(name);
        }
        Command::Use { name } => {
            profiles.find(&name)?;
            profiles.default = Some(name);
        }
        Command::Delete { name } => {
            profiles.find(&name)?;
            profiles.clusters.remove(&name);
            profiles.default = profiles.default.filter(|default| *default != name);
        }
    }
    profiles.write()
}
