//! Parses options in the syntax of Kafka's tools: `--name value`, `--name=value` and `-name value`. Abbreviations are not
//! supported.
//!
//! Option names that Apache Kafka has replaced or removed still work, such as `--broker-list`, `--zookeeper` and
//! `--consumer.config`.

use std::str::FromStr;

use crate::failure::Failure;

pub(crate) mod zookeeper;

/// Whether an option takes a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Takes {
    Nothing,
    /// Takes a value and may appear only once.
    Value,
    /// Takes a value and may be repeated.
    Values,
    /// Takes an optional value.
    Optional,
}

/// An option's name, the kind of value it takes, and its help text.
pub(crate) type Spec = (&'static str, Takes, &'static str);

/// The options shared by all tools that connect to a cluster.
pub(crate) const CLUSTER: [Spec; 2] = [
    ("bootstrap-server", Takes::Value, "brokers to connect to: HOST:PORT,HOST:PORT"),
    ("command-config", Takes::Value, "client properties file"),
];

/// Deprecated option names and their replacements.
const DEPRECATED_NAMES: [(&str, &str); 10] = [
    ("broker-list", "bootstrap-server"),
    ("consumer.config", "command-config"),
    ("producer.config", "command-config"),
    ("admin.config", "command-config"),
    ("config-file", "command-config"),
    ("consumer-property", "command-property"),
    ("producer-property", "command-property"),
    ("producer-props", "command-property"),
    ("property", "reader-property"),
    ("property", "formatter-property"),
];

/// The description and the options of a tool.
#[derive(Debug)]
pub(crate) struct Help {
    /// A summary. A tool with subcommands has a second line: `Commands: a, b.`
    pub(crate) about: &'static str,
    pub(crate) specs: Vec<Spec>,
}

/// The parsed options of a command line.
#[derive(Debug, Default)]
pub(crate) struct Options {
    entries: Vec<(&'static str, Option<String>)>,
    /// The positional arguments.
    pub(crate) rest: Vec<String>,
}

impl Options {
    /// Parses the arguments of a tool. `about` is the tool's description in the usage text.
    pub(crate) fn parse(
        arguments: Vec<String>,
        about: &'static str,
        specs: &[Spec],
    ) -> Result<Self, Failure> {
        let mut options = Self::default();
        let has_none = arguments.is_empty();
        let mut arguments = arguments.into_iter().peekable();
        while let Some(argument) = arguments.next() {
            let Some(name) =
                argument.strip_prefix("--").or(argument.strip_prefix('-')).filter(|it| !it.is_empty())
            else {
                options.rest.push(argument);
                continue;
            };
            let (name, value) = match name.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (name, None),
            };
            match name {
                "help" => return Err(Failure::Help(Help { about, specs: specs.to_vec() })),
                "zookeeper" if find(specs, name).is_none() => {
                    options.entries.push(("zookeeper", value.or_else(|| arguments.next())));
                    continue;
                }
                _ => {}
            }
            let (name, takes) = find(specs, name)
                .ok_or_else(|| Failure::Usage(format!("{name} is not a recognized option")))?;
            let is_value = |next: &String| !next.starts_with("--");
            let value = match takes {
                Takes::Nothing if value.is_some() => {
                    return Err(Failure::Usage(format!("Option {name} does not take an argument")));
                }
                Takes::Nothing => None,
                Takes::Optional => value.or_else(|| arguments.next_if(is_value)),
                Takes::Value | Takes::Values => {
                    let missing = || Failure::Usage(format!("Option {name} requires an argument"));
                    Some(value.or_else(|| arguments.next()).ok_or_else(missing)?)
                }
            };
            if takes == Takes::Value && options.has(name) {
                let message =
                    format!("Found multiple arguments for option {name}, but you asked for only one");
                return Err(Failure::Usage(message));
            }
            options.entries.push((name, value));
        }
        if has_none {
            return Err(Failure::Help(Help { about, specs: specs.to_vec() }));
        }
        if options.has("zookeeper") {
            zookeeper::replace(&mut options)?;
        }
        Ok(options)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.entries.iter().any(|(option, _)| *option == name)
    }

    pub(crate) fn value(&self, name: &str) -> Option<&str> {
        self.entries.iter().rfind(|(option, _)| *option == name).and_then(|(_, value)| value.as_deref())
    }

    pub(crate) fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.entries
            .iter()
            .filter(move |(option, _)| *option == name)
            .filter_map(|(_, value)| value.as_deref())
    }

    /// Returns the values of the options in `names`, in command-line order. An option without a value yields `None`.
    pub(crate) fn in_order<'a>(&'a self, names: &'a [&str]) -> impl Iterator<Item = Option<&'a str>> {
        self.entries.iter().filter(|(option, _)| names.contains(option)).map(|(_, value)| value.as_deref())
    }

    /// Parses the option's value as a number. Returns `None` if the option is absent.
    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, Failure> {
        let parse = |value: &str| value.trim().parse();
        let number = self.value(name).map(parse).transpose();
        let invalid =
            |_| format!("Cannot parse argument '{}' of option {name}", self.value(name).unwrap_or_default());
        number.map_err(|error| Failure::Failed(invalid(error)))
    }

    /// Returns the value of a required option.
    pub(crate) fn required(&self, name: &str) -> Result<&str, Failure> {
        self.value(name).ok_or_else(|| Failure::Usage(format!("Missing required argument \"[{name}]\"")))
    }

    /// Returns the option in `names` that is present. Fails unless exactly one is present.
    pub(crate) fn one_of(&self, names: &[&'static str]) -> Result<&'static str, Failure> {
        let mut present = names.iter().filter(|name| self.has(name));
        match (present.next(), present.next()) {
            (Some(name), None) => Ok(name),
            _ => {
                let names: Vec<String> = names.iter().map(|name| format!("--{name}")).collect();
                let message = format!("Command must include exactly one action: {}", names.join(", "));
                Err(Failure::Usage(message))
            }
        }
    }

    /// Fails if option `name` is combined with any of `others`.
    pub(crate) fn exclude(&self, name: &str, others: &[&str]) -> Result<(), Failure> {
        match others.iter().find(|other| **other != name && self.has(other)).filter(|_| self.has(name)) {
            Some(other) => {
                Err(Failure::Usage(format!("Option \"[{name}]\" can't be used with option \"[{other}]\"")))
            }
            None => Ok(()),
        }
    }
}

/// Looks up the option `name`, or its replacement if the name is deprecated.
fn find(specs: &[Spec], name: &str) -> Option<(&'static str, Takes)> {
    let spec = |requested: &str| {
        specs.iter().find(|(name, ..)| *name == requested).map(|(name, takes, _)| (*name, *takes))
    };
    spec(name).or_else(|| {
        DEPRECATED_NAMES.iter().filter(|(former, _)| *former == name).find_map(|(_, new)| spec(new))
    })
}

/// Formats the help text of a tool.
pub(crate) fn usage(Help { about, specs }: &Help) -> String {
    let line = |(name, takes, help): &Spec| {
        let value = match takes {
            Takes::Nothing => "",
            Takes::Value | Takes::Values => " VALUE",
            Takes::Optional => " [VALUE]",
        };
        format!("  --{:<34} {help}", format!("{name}{value}"))
    };
    let lines: Vec<String> = specs.iter().map(line).collect();
    format!("{about}\n\n{}\n  --{:<34} print the version", lines.join("\n"), "version")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPECS: &[Spec] = &[
        CLUSTER[0],
        CLUSTER[1],
        ("topic", Takes::Value, ""),
        ("config", Takes::Values, ""),
        ("list", Takes::Nothing, ""),
        ("state", Takes::Optional, ""),
        ("partitions", Takes::Value, ""),
    ];

    fn parse(line: &str) -> Result<Options, Failure> {
        Options::parse(line.split_whitespace().map(ToOwned::to_owned).collect(), "about", SPECS)
    }

    #[test]
    fn options_are_written_in_three_ways() {
        for line in ["--topic t --list", "--topic=t -list", "-topic t --list"] {
            let options = parse(line).unwrap();
            assert_eq!((options.value("topic"), options.has("list")), (Some("t"), true), "{line}");
        }
        let options = parse("--config a=1 --config=b=2 --state --partitions -1").unwrap();
        assert_eq!(options.values("config").collect::<Vec<_>>(), ["a=1", "b=2"]);
        assert!(options.has("state") && options.value("state").is_none());
        assert_eq!(options.number("partitions").unwrap(), Some(-1));
    }

    #[test]
    fn former_names_still_work() {
        let options = parse("--broker-list a:1 --consumer.config f").unwrap();
        assert_eq!(
            (options.value("bootstrap-server"), options.value("command-config")),
            (Some("a:1"), Some("f"))
        );
        assert_eq!(
            parse("--zookeeper z:2181 --list").unwrap().value("bootstrap-server"),
            Some(zookeeper::LOCAL)
        );
        let both = parse("--zookeeper z:2181 --bootstrap-server a:1").unwrap();
        assert_eq!(both.value("bootstrap-server"), Some("a:1"));
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for line in ["", "--top t", "--topic", "--list=x", "--topic a --topic b", "--partitions x"] {
            let result = parse(line).and_then(|options| options.number::<i32>("partitions"));
            assert!(result.is_err(), "{line}");
        }
    }
}
