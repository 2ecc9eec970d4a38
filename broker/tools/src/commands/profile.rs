//! Profiles, which give names to clusters. They are stored in `~/.config/milena/profiles.toml`:
//!
//! ```toml
//! default = "work"
//!
//! [clusters]
//! work = "kafka-1.example.com:9092,kafka-2.example.com:9092"
//!
//! [security.work]
//! client_config = "/home/alice/work.properties"
//! ```

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::path::PathBuf;

use clap::Subcommand;
use serde::{Deserialize, Serialize};

use super::table::{Format, Table};
use crate::Out;
use crate::connect::{self, Properties};
use crate::failure::Failure;

mod security;

use security::{SecurityArgs, Settings};

const LOCAL: &str = "localhost:9092";

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// List the profiles
    List,
    /// Create or replace a profile, and make it the default. It also saves the path of --client-config
    Set {
        name: String,
        /// HOST:PORT,HOST:PORT
        brokers: String,
        #[command(flatten)]
        security: SecurityArgs,
    },
    /// Make a profile the default
    Use { name: String },
    /// Delete a profile
    Delete { name: String },
}

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Profiles {
    default: Option<String>,
    #[serde(default)]
    clusters: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    security: BTreeMap<String, Settings>,
}

impl Profiles {
    fn read() -> Result<Self, Failure> {
        let path = path()?;
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Self::default()),
            text => text.map_err(|error| Failure::Failed(format!("{}: {error}", path.display())))?,
        };
        // The parser's full message quotes the line, which may contain a password.
        toml::from_str(&text).map_err(|error| {
            let position = error.span().map_or(0, |span| span.start);
            let line = text.bytes().take(position).filter(|byte| *byte == b'\n').count() + 1;
            Failure::Failed(format!("{}: line {line}: {}", path.display(), error.message()))
        })
    }

    fn write(&self) -> Result<(), Failure> {
        let path = path()?;
        let text = toml::to_string(self).map_err(|error| Failure::Failed(error.to_string()))?;
        let failed = |error: std::io::Error| Failure::Failed(format!("{}: {error}", path.display()));
        let dir = path.parent().unwrap_or(&path);
        fs::create_dir_all(dir).map_err(failed)?;
        // Write to a temporary file and rename it, so that a full disk leaves the old file intact. Only its owner can read a
        // temporary file, which protects the passwords.
        let mut new = tempfile::NamedTempFile::new_in(dir).map_err(failed)?;
        new.write_all(text.as_bytes()).and_then(|()| new.as_file().sync_all()).map_err(failed)?;
        new.persist(&path).map(drop).map_err(|error| failed(error.error))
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

/// The cluster that a command connects to.
pub(super) struct Target {
    pub(super) brokers: String,
    settings: Option<Settings>,
}

impl Target {
    /// Selects `brokers`, else the named profile, else the default profile, else `localhost:9092`. The login of a profile is
    /// used only with the brokers of that profile.
    pub(super) fn select(brokers: Option<&str>, profile: Option<&str>) -> Result<Self, Failure> {
        let direct = Self { brokers: brokers.unwrap_or(LOCAL).to_owned(), settings: None };
        if let (Some(brokers), Some(profile)) = (brokers, profile) {
            eprintln!(
                "warning: profile {profile} is not used, because --brokers or MILENA_BROKERS selects {brokers}"
            );
        }
        if brokers.is_some() || profile.is_none() && path().is_err() {
            return Ok(direct);
        }
        let profiles = Profiles::read()?;
        let Some(name) = profile.or(profiles.default.as_deref()) else { return Ok(direct) };
        Ok(Self { brokers: profiles.find(name)?.to_owned(), settings: profiles.security.get(name).cloned() })
    }

    /// Returns the properties of the file `client_config`, else those of the profile, else those of the environment.
    pub(super) fn properties(&self, client_config: Option<&str>) -> Result<Properties, Failure> {
        match (client_config, &self.settings) {
            (Some(path), _) => connect::read(path),
            (None, Some(settings)) => settings.read(),
            (None, None) => connect::properties_from_env(&self.brokers),
        }
    }
}

pub(super) fn run(
    command: Command,
    client_config: Option<&str>,
    format: Format,
    out: &mut Out,
) -> Result<(), Failure> {
    let mut profiles = Profiles::read()?;
    let done = match command {
        Command::List => {
            let mut table = Table::new(["profile", "brokers", "used"]);
            for (name, brokers) in profiles.clusters {
                let used = profiles.default.as_ref() == Some(&name);
                table.row([name.into(), brokers.into(), used.into()]);
            }
            return table.print(format, out);
        }
        Command::Set { name, brokers, security } => {
            connect::addresses(&brokers)?;
            if let Some(settings) = Settings::from_arguments(security, client_config)? {
                profiles.security.insert(name.clone(), settings);
            } else if profiles.security.remove(&name).is_some() {
                eprintln!("warning: removing the TLS settings and the login of profile {name}");
            }
            profiles.clusters.insert(name.clone(), brokers);
            profiles.default = Some(name.clone());
            format!("Saved profile {name} as the default.")
        }
        Command::Use { name } => {
            profiles.find(&name)?;
            profiles.default = Some(name.clone());
            format!("Profile {name} is now the default.")
        }
        Command::Delete { name } => {
            profiles.find(&name)?;
            profiles.clusters.remove(&name);
            profiles.security.remove(&name);
            profiles.default = profiles.default.filter(|default| *default != name);
            format!("Deleted profile {name}.")
        }
    };
    profiles.write()?;
    eprintln!("{done}");
    Ok(())
}
