//! Reads how a node on this machine was started, because DescribeConfigs hides some values.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::config::java_options::APPLIED;
use crate::config::source;

/// The sources of a node's configuration.
pub(super) struct Start {
    pub(super) is_milena: bool,
    /// The working directory.
    pub(super) dir: PathBuf,
    pub(super) file: Option<PathBuf>,
    pub(super) overrides: Vec<String>,
    /// For a running JVM, `KAFKA_OPTS` has all its options.
    pub(super) environment: BTreeMap<String, String>,
}

impl Start {
    /// Finds the process that has locked one of `dirs`. Returns `None` if this user cannot see it.
    pub(super) fn find<'a>(dirs: impl Iterator<Item = &'a PathBuf>, syntax: clap::Command) -> Option<Self> {
        let locks = Vec::from_iter(dirs.filter_map(|dir| dir.join(".lock").canonicalize().ok()));
        let has_lock = |process: &PathBuf| {
            list(&process.join("fd")).any(|it| it.read_link().is_ok_and(|path| locks.contains(&path)))
        };
        let process = list(Path::new("/proc")).find(has_lock)?;
        let read =
            |name: &str| Some(String::from_utf8_lossy(&fs::read(process.join(name)).ok()?).into_owned());
        Self::parse(&read("cmdline")?, &read("environ")?, &process.join("cwd").read_link().ok()?, syntax)
    }

    fn parse(line: &str, variables: &str, dir: &Path, syntax: clap::Command) -> Option<Self> {
        let variables = variables.split('\0').filter_map(|it| it.split_once('='));
        let mut environment =
            BTreeMap::from_iter(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let line = line.replace("\0-override", "\0--override");
        let words = Vec::from_iter(line.split_terminator('\0'));
        let main_class = words.iter().position(|it| it.ends_with(".Kafka"));
        let has_subcommand = Path::new(words.first()?).ends_with("milena") || words.get(1) == Some(&"broker");
        let (options, arguments) = words.split_at(main_class.unwrap_or(has_subcommand.into()));
        if main_class.is_some() {
            // The JVM reads these variables itself. The start script has put the others on the command line.
            let [first, second, last] = ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS"]
                .map(|name| environment.get(name).map_or("", String::as_str));
            let options = Vec::from_iter(options.iter().map(|it| it.replace(char::is_whitespace, "%20")));
            environment.insert(APPLIED.to_owned(), [first, second, &options.join(" "), last].join(" "));
        }
        // Milena's arguments include those of Kafka. The variables of this process are not those of the node.
        let parsed = syntax.mut_args(|it| it.env(None)).try_get_matches_from(arguments).ok()?;
        Some(Self {
            is_milena: main_class.is_none(),
            dir: dir.to_owned(),
            file: parsed.get_one::<PathBuf>("properties").map(|it| dir.join(it)),
            overrides: parsed.get_many::<String>("overrides").into_iter().flatten().cloned().collect(),
            environment,
        })
    }

    /// Kafka's start script passes the Java options, and converts no variable to a key.
    pub(super) fn read(&self) -> anyhow::Result<source::MergedSettings> {
        let used = self.environment.clone().into_iter().filter(|(name, _)| self.is_milena || name == APPLIED);
        source::read(self.file.as_deref(), &self.overrides, used)
    }

    pub(super) fn java_options(&self) -> &str {
        self.environment.get(APPLIED).map_or("", String::as_str)
    }

    /// Returns the file that a system property names.
    pub(super) fn java_file(&self, property: &str) -> Option<PathBuf> {
        let (options, prefix) = (self.java_options().replace(['"', '\''], ""), format!("-D{property}="));
        let value = options.split_ascii_whitespace().rev().find_map(|it| it.strip_prefix(&prefix))?;
        let path =
            self.dir.join(value.trim_start_matches('=').trim_start_matches("file:").replace("%20", " "));
        Some(path.canonicalize().unwrap_or(path))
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
        let parse = |line: &str| {
            Start::parse(&line.replace(' ', "\0"), "_JAVA_OPTIONS=-Dx=2\0", dir, crate::command_line())
        };
        for (line, is_milena) in [
            ("java -cp src/lib.rs -Dx=1 -Dy=2 kafka.Kafka Cargo.toml -override a=b", false),
            (
                "milena broker --audit-log src/lib.rs --override a=b --ignore-invalid-listener-configs Cargo.toml",
                true,
            ),
        ] {
            let start = parse(line).unwrap();
            assert_eq!(["x", "y"].map(|it| start.java_file(it) == Some(dir.join("2"))), [!is_milena; 2]);
            assert_eq!((start.is_milena, start.file), (is_milena, Some(dir.join("Cargo.toml"))));
            assert_eq!(start.overrides, ["a=b"]);
        }
        assert!(parse("milena-broker deleted").unwrap().read().is_err());
        assert!(parse("java -jar Cargo.toml").is_none());
    }
}
