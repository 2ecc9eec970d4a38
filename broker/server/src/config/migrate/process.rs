//! Reads how a node on this machine was started, because DescribeConfigs hides some values.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::config::java_options::{APPLIED, VARIABLES};
use crate::config::source;

/// The sources of a node's configuration.
pub(super) struct Start {
    pub(super) is_milena: bool,
    pub(super) file: Option<PathBuf>,
    pub(super) overrides: Vec<String>,
    /// For a running JVM, `KAFKA_OPTS` has all its options.
    pub(super) environment: BTreeMap<String, String>,
}

impl Start {
    /// Finds the process that has locked one of `dirs`. Returns `None` if this user cannot see it.
    pub(super) fn find<'a>(dirs: impl Iterator<Item = &'a PathBuf>) -> Option<Self> {
        let locks = Vec::from_iter(dirs.filter_map(|dir| dir.join(".lock").canonicalize().ok()));
        let has_lock = |process: &PathBuf| {
            list(&process.join("fd")).any(|it| it.read_link().is_ok_and(|path| locks.contains(&path)))
        };
        let process = list(Path::new("/proc")).find(has_lock)?;
        let read =
            |name: &str| Some(String::from_utf8_lossy(&fs::read(process.join(name)).ok()?).into_owned());
        Self::parse(&read("cmdline")?, &read("environ")?, &process.join("cwd").read_link().ok()?)
    }

    fn parse(line: &str, variables: &str, dir: &Path) -> Option<Self> {
        let variables = variables.split('\0').filter_map(|it| it.split_once('='));
        let mut environment =
            BTreeMap::from_iter(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let line = line.replace("\0-override", "\0--override").replace("\0--override\0", "\0--override=");
        let words = Vec::from_iter(line.split('\0'));
        let main_class = words.iter().position(|it| it.ends_with(".Kafka"));
        let (options, arguments) = words.split_at(main_class.unwrap_or(0));
        if main_class.is_some() {
            // The JVM reads these variables itself. The start script has put the others on the command line.
            let read =
                VARIABLES.iter().filter(|it| it.contains("JAVA_")).filter_map(|it| environment.get(*it));
            let all = Vec::from_iter(read.map(String::as_str).chain(options.iter().copied())).join(" ");
            environment.insert(APPLIED.to_owned(), all);
        }
        let positional = arguments.windows(2).filter(|it| !it[0].starts_with("--") || it[0].contains('='));
        let file = positional.map(|it| dir.join(it[1])).find(|it| it.is_file());
        let overrides =
            arguments.iter().filter_map(|it| it.strip_prefix("--override=")).map(str::to_owned).collect();
        let is_milena = main_class.is_none();
        let is_known = if is_milena { !words[0].ends_with("java") } else { file.is_some() };
        is_known.then_some(Self { is_milena, file, overrides, environment })
    }

    /// Kafka's start script passes the Java options, and converts no variable to a key.
    pub(super) fn read(&self) -> anyhow::Result<source::MergedSettings> {
        let used = self.environment.clone().into_iter().filter(|(name, _)| self.is_milena || name == APPLIED);
        source::read(self.file.as_deref(), &self.overrides, used)
    }

    pub(super) fn java_options(&self) -> &str {
        self.environment.get(APPLIED).map_or("", String::as_str)
    }

    /// Returns the option that sets a system property.
    pub(super) fn java_option(&self, property: &str) -> Option<String> {
        let (options, prefix) = (self.java_options().replace(['"', '\''], ""), format!("-D{property}="));
        options.split_ascii_whitespace().rfind(|it| it.starts_with(&prefix)).map(str::to_owned)
    }

    /// Returns the values of the variables that a config provider could put into `value`.
    pub(super) fn variables_in(&self, value: &str) -> Vec<&String> {
        self.environment
            .iter()
            .filter(|(name, _)| value.contains(&format!(":{name}}}")))
            .map(|it| it.1)
            .collect()
    }
}

fn list(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_names_the_program_and_its_sources() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR"));
        let parse = |line: &str| Start::parse(&line.replace(' ', "\0"), "JDK_JAVA_OPTIONS=-Dx=1\0", dir);
        for (line, is_milena) in [
            ("java -cp src/lib.rs -Dy=2 kafka.Kafka Cargo.toml -override a=b", false),
            ("milena broker --audit-log src/lib.rs --override a=b Cargo.toml", true),
        ] {
            let start = parse(line).unwrap();
            assert_eq!(["x", "y"].map(|it| start.java_option(it).is_none()), [is_milena; 2]);
            assert_eq!((start.is_milena, start.file), (is_milena, Some(dir.join("Cargo.toml"))));
            assert_eq!(start.overrides, ["a=b"]);
        }
        assert!(parse("java kafka.Kafka deleted").is_none() && parse("java -jar Cargo.toml").is_none());
    }
}
