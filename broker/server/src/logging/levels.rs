//! Log levels that can change while the process runs (KIP-412). A restart resets them.
//!
//! A logger is a module path with dots, because Kafka's tools reject colons in a key. A logger without its own level has the level
//! of its nearest parent, or else of [`ROOT`].

use std::collections::BTreeMap;
use std::sync::OnceLock;

use anyhow::Context as _;
use milena_sync::Mutex;
use tracing_subscriber::{EnvFilter, Registry, reload};

/// The parent of all loggers.
pub(crate) const ROOT: &str = "root";
/// The loggers that always exist. Each target in `RUST_LOG` is a logger too.
const LOGGERS: [&str; 12] = [
    "milena_broker",
    "milena_broker.api",
    "milena_broker.coordinator",
    "milena_broker.http",
    "milena_broker.membership",
    "milena_broker.network",
    "milena_broker.quorum",
    "milena_broker.replica",
    "milena_broker.replication",
    "milena_broker.security",
    "milena_broker.share",
    "milena_broker.transactions",
];

static INSTALLED: OnceLock<Installed> = OnceLock::new();

struct Installed {
    levels: Mutex<Levels>,
    filter: reload::Handle<EnvFilter, Registry>,
}

#[derive(Clone)]
struct Levels {
    /// The log4j level of each logger. `None` if the logger inherits its level.
    own: BTreeMap<String, Option<String>>,
    /// The directives of `RUST_LOG` that select spans or fields. They never change.
    fixed: Vec<String>,
}

impl Levels {
    fn from_filter(filter: &EnvFilter) -> Self {
        let mut own = BTreeMap::from(LOGGERS.map(|name| (name.to_owned(), None)));
        own.insert(ROOT.to_owned(), None);
        let mut fixed = Vec::new();
        for directive in filter.to_string().split_terminator(',') {
            if directive.contains('[') {
                fixed.push(directive.to_owned());
            } else {
                let (target, level) = directive.split_once('=').unwrap_or((ROOT, directive));
                own.insert(target.replace("::", "."), Some(level.to_uppercase()));
            }
        }
        Self { own, fixed }
    }

    fn effective(&self, name: &str) -> &str {
        // A target in `RUST_LOG` may be any prefix of a module path.
        let is_parent = |parent: &str| {
            let rest = name.strip_prefix(parent);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.') || !LOGGERS.contains(&parent))
        };
        let nearest =
            self.own.iter().rev().find_map(|(parent, level)| level.as_deref().filter(|_| is_parent(parent)));
        nearest.or(self.own[ROOT].as_deref()).unwrap_or("OFF")
    }

    /// Every logger gets a directive. Otherwise the directive for `replica` would also match `replication`.
    fn directives(&self) -> String {
        let directives = self.own.keys().map(|name| {
            let level = super::tracing_level(self.effective(name));
            if name == ROOT { level.to_owned() } else { format!("{}={level}", name.replace('.', "::")) }
        });
        directives.chain(self.fixed.iter().cloned()).collect::<Vec<_>>().join(",")
    }
}

/// Returns a layer that filters like `filter` until [`change`] is called.
pub(super) fn install(filter: EnvFilter) -> reload::Layer<EnvFilter, Registry> {
    let levels = Mutex::new(Levels::from_filter(&filter));
    let (layer, filter) = reload::Layer::new(filter);
    INSTALLED.set(Installed { levels, filter }).ok();
    layer
}

/// Returns the effective level of every logger. The simulation has no loggers.
pub(crate) fn current() -> BTreeMap<String, String> {
    let Some(installed) = INSTALLED.get() else { return BTreeMap::new() };
    let levels = installed.levels.lock();
    levels.own.keys().map(|name| (name.clone(), levels.effective(name).to_owned())).collect()
}

/// Sets the levels of loggers from [`current`], all or none. With `None`, a logger inherits its level again.
pub(crate) fn change(changes: BTreeMap<String, Option<String>>) -> anyhow::Result<()> {
    let installed = INSTALLED.get().context("this process has no log output")?;
    let mut levels = installed.levels.lock();
    for (logger, level) in &changes {
        tracing::warn!(logger, to = level.as_deref().unwrap_or("inherited"), "changing a log level");
    }
    let mut next = levels.clone();
    next.own.extend(changes);
    installed.filter.reload(EnvFilter::try_new(next.directives())?)?;
    *levels = next;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loggers_inherit_from_their_nearest_parent() {
        let filter = EnvFilter::new("warn,milena_broker::s=trace,milena_broker=info,[connection]=debug");
        let mut levels = Levels::from_filter(&filter);
        levels.own.insert("milena_broker.replica".into(), Some("FATAL".into()));
        let directives = levels.directives();
        for expected in [
            "warn",
            "milena_broker::api=info",
            "milena_broker::share=trace",
            "milena_broker::replica=error",
            "milena_broker::replication=info",
            "[connection]=debug",
        ] {
            assert!(directives.split(',').any(|it| it == expected), "{expected}: {directives}");
        }
    }
}
