//! Commands and flags, as `--help` of the binaries lists them.

use std::process::Command;

use milena_tests::paths;

use crate::{Entries, captures, compare, output};

/// Adds the flags of `binary ARGUMENTS` and of all its subcommands to `entries`.
fn collect(binary: &str, arguments: &[&str], entries: &mut Entries) {
    let help = output(Command::new(paths::binary(binary)).args(arguments).arg("--help"));
    let command = [&[binary], arguments].concat().join(" ");
    let flags = captures(r"(?m)^ {2,6}((?:-\w, )?--[\w.-]+)", &help);
    entries.extend(flags.iter().map(|flag| format!("{command} {flag}")));
    let subcommands = help.split("\nCommands:\n").nth(1).and_then(|rest| rest.split("\n\n").next());
    for name in captures(r"(?m)^  ([a-z-]+)", subcommands.unwrap_or_default()) {
        if name != "help" {
            collect(binary, &[arguments, &[name.as_str()]].concat(), entries);
        }
    }
    entries.insert(command);
}

#[test]
fn commands_and_flags_are_unchanged() {
    let mut entries = Entries::new();
    for binary in ["milena", "milena-broker", "milena-operator"] {
        collect(binary, &[], &mut entries);
    }
    for tool in output(Command::new(paths::binary("milena")).arg("names")).split_whitespace() {
        collect("milena", &[tool], &mut entries);
    }
    compare("flags", &entries);
}
