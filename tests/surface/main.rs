//! The public surface, compared with the snapshot in `snapshot/`: what users' scripts and manifests depend on.
//!
//! A released line must stay. After an addition, `make surface` writes the snapshot again. The objects that the operator
//! generates are compared by a unit test of the operator, with `snapshot/objects.json`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;

use milena_tests::paths;
use regex::Regex;

mod commands;
mod manifests;
mod source;

/// The entries of one kind, one per line.
type Entries = BTreeSet<String>;

/// Compares `current` with `snapshot/NAME.txt`, and adds the new entries to that file if `MILENA_WRITE_SURFACE` is set.
fn compare(name: &str, current: &Entries) {
    assert!(!current.is_empty(), "found no {name}");
    let path = paths::repository().join(format!("tests/surface/snapshot/{name}.txt"));
    let text = fs::read_to_string(&path).expect("read the snapshot");
    let recorded: Entries = text.lines().map(str::to_owned).collect();
    let removed: Vec<_> = recorded.difference(current).collect();
    assert!(removed.is_empty(), "released {name} must keep working, but these are gone: {removed:#?}");
    if std::env::var_os("MILENA_WRITE_SURFACE").is_some() {
        let text: String = current.iter().map(|entry| format!("{entry}\n")).collect();
        fs::write(&path, text).expect("write the snapshot");
        return;
    }
    let added: Vec<_> = current.difference(&recorded).collect();
    assert!(added.is_empty(), "new {name}; run `make surface`: {added:#?}");
}

/// The first capture group of every match of `pattern` in `text`.
fn captures(pattern: &str, text: &str) -> Entries {
    thread_local!(static COMPILED: RefCell<BTreeMap<String, Regex>> = RefCell::default());
    let compile = || Regex::new(pattern).expect("a valid pattern");
    COMPILED.with_borrow_mut(|compiled| {
        let pattern = compiled.entry(pattern.to_owned()).or_insert_with(compile);
        pattern.captures_iter(text).map(|found| found[1].to_owned()).collect()
    })
}

/// Reads a file of the repository.
fn read(path: &str) -> String {
    fs::read_to_string(paths::repository().join(path)).unwrap_or_else(|error| panic!("read {path}: {error}"))
}

/// Standard output and standard error of `command`, run in the repository.
fn output(command: &mut Command) -> String {
    let output = command.current_dir(paths::repository()).output().expect("run a command");
    String::from_utf8([output.stdout, output.stderr].concat()).expect("the output is UTF-8")
}

/// `tests/reference` checks that the page matches the broker's table.
#[test]
fn configuration_keys_are_unchanged() {
    compare("keys", &captures(r"(?m)^\| `([a-z0-9.]+)`", &read("docs/reference/configuration.md")));
}
