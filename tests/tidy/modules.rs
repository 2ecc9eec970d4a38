//! The import order of the server's modules and the operator's stages, the size of `Partition`, and the modules of the operator that may hold a client.

use std::collections::BTreeSet;
use std::path::Path;

use regex::Regex;

use crate::{assert_none, read, tracked, without_tests};

const SERVER: &str = "broker/server/src";
/// A module may import only the modules before it.
const ORDER: [&str; 32] = [
    "runtime",
    "logging",
    "metrics",
    "memory",
    "disk_io",
    "security",
    "config",
    "request",
    "quorum",
    "rpc",
    "replica",
    "coordinator",
    "object_storage",
    "membership",
    "replication",
    "balance",
    "repair",
    "mirror",
    "share",
    "broker",
    "transactions",
    "growth",
    "silence",
    "api",
    "network",
    "http",
    "initial_topics",
    "storage_tool",
    "recover_tool",
    "inspect",
    "startup",
    "command",
];
const REPLICA_ORDER: [&str; 4] = ["throttle", "log_dir", "partition", "registry"];
const STAGES: &str = "operator/src/cluster";
const STAGE_ORDER: [&str; 13] = [
    "objects",
    "validate",
    "template",
    "observe",
    "approve",
    "writes",
    "volumes",
    "plan",
    "resources",
    "certificates",
    "apply",
    "status",
    "reconcile",
];
const PARTITION_METHODS_MAX: usize = 150;

/// The code of each file below `directory`, without comments and tests, with the name of its top-level module.
fn product_code(directory: &str) -> Vec<(String, String, String)> {
    let describe = |path: &Path| {
        let inner = path.strip_prefix(directory).ok()?;
        let module = Path::new(inner.iter().next()?).file_stem()?.to_str()?.to_owned();
        let is_test = inner.iter().any(|name| name == "tests" || name == "tests.rs");
        let code = without_tests(&read(path)).lines().filter_map(|line| line.split("//").next()).collect();
        (!is_test).then(|| (module, path.display().to_string(), code))
    };
    tracked(&["rs"]).iter().filter_map(|path| describe(path)).collect()
}

/// Replaces the source directory of a crate with `crate`.
fn in_crate(path: &str) -> String {
    format!("crate{}", path.split_once("/src").expect("a path in a crate").1)
}

/// Replaces each `super::` in a file with the path from `crate::`.
fn with_absolute_paths(path: &str, code: &str) -> String {
    let names: Vec<_> = in_crate(path).split('/').map(|name| format!("{name}::")).collect();
    let replace = |code: String, up| code.replace(&"super::".repeat(up), &names[..names.len() - up].concat());
    (1..names.len()).rev().fold(code.to_owned(), replace)
}

/// The modules that `code` names as `parent::name` or in `parent::{..}`.
fn imports<'a>(code: &'a str, parent: &str) -> BTreeSet<&'a str> {
    let paths = code.split(parent).skip(1).flat_map(|rest| match rest.strip_prefix('{') {
        Some(list) => list.split(';').take(1).flat_map(|list| list.split(',')).collect(),
        None => vec![rest],
    });
    let is_in_name = |letter: char| letter.is_alphanumeric() || letter == '_';
    paths.filter_map(|path| path.trim_start().split(|letter| !is_in_name(letter)).next()).collect()
}

/// Checks that the children of the module in `directory` import only earlier ones.
fn check_order(directory: &str, order: &[&str]) {
    let parent = format!("{}::", in_crate(directory).replace('/', "::"));
    let mut files = product_code(directory);
    files.retain(|(module, ..)| module != "lib" && module != "main");
    let modules: BTreeSet<_> = files.iter().map(|(module, ..)| module.as_str()).collect();
    assert_eq!(modules, order.iter().copied().collect(), "every module needs a position in the order");
    let mut broken = Vec::new();
    for (module, path, code) in &files {
        let code = with_absolute_paths(path, code);
        let (imports, later) = (imports(&code, &parent), order.iter().skip_while(|it| *it != module).skip(1));
        broken.extend(later.filter(|it| imports.contains(**it)).map(|it| format!("{path} imports {it}")));
    }
    assert_none(&broken);
}

#[test]
fn modules_of_the_server_import_only_earlier_ones() {
    check_order(SERVER, &ORDER);
    check_order(&format!("{SERVER}/replica"), &REPLICA_ORDER);
}

#[test]
fn stages_of_the_operator_import_only_earlier_ones() {
    check_order(STAGES, &STAGE_ORDER);
}

#[test]
fn partition_is_small_has_private_fields_and_names_no_feature() {
    let pattern = |pattern| Regex::new(pattern).expect("a valid pattern");
    let (block, method) = (pattern(r"(?ms)^impl (.{1,40} for )?Partition \{.*?^\}"), pattern(r"\bfn (\w+)"));
    let mut methods = Vec::new();
    for (_, path, _) in product_code(SERVER) {
        for block in block.find_iter(without_tests(&read(Path::new(&path)))) {
            methods.extend(method.captures_iter(block.as_str()).map(|found| found[1].to_owned()));
        }
    }
    assert!((1..=PARTITION_METHODS_MAX).contains(&methods.len()), "Partition has {} methods", methods.len());
    let feature = pattern("mirror|tier|remote|chunk|journal|back(ed)?_?up|upload|offload");
    methods.retain(|name| feature.is_match(name));
    assert_none(&methods);
    let source = read(&Path::new(SERVER).join("replica/partition.rs"));
    let fields = pattern(r"(?s)struct Partition \{.*?\n\}").find(&source).expect("the struct is there");
    assert!(!fields.as_str().contains("\n    pub"), "the fields of Partition must be private");
}

/// A change of a partition's log needs the partition's locks and its handling of failures.
#[test]
fn other_modules_only_read_the_log_of_a_partition() {
    let changes = "abandon|advance|append|begin|checkpoint|clean|clear|close|confirm|delete|finish|flush|mark|offload|\
        repair|resume|retire|roll|set_|swap|sweep|truncate|write";
    let change = Regex::new(&format!(r"(\blog\.|\.log\(\)\.|\bLog::)({changes})")).expect("a valid pattern");
    let mut files = product_code(SERVER);
    files.retain(|(module, path, code)| {
        let uses_log = code.contains(".log()") || code.contains(".read_log(");
        uses_log && module != "quorum" && !path.contains("replica/partition")
    });
    assert!(!files.is_empty(), "the accessors have other names");
    let broken = files.into_iter().filter(|(_, _, code)| change.is_match(code));
    assert_none(&Vec::from_iter(broken.map(|(_, path, _)| format!("{path} changes a log"))));
}

#[test]
fn planning_stages_of_the_operator_hold_no_client() {
    let does_io = Regex::new(r"\b(async|Client|Api|Admin|Operator)\b").expect("a valid pattern");
    let mut files = product_code(STAGES);
    let with_client = ["observe", "writes", "certificates", "apply", "reconcile"];
    files.retain(|(module, path, _)| {
        !with_client.contains(&module.as_str()) && !path.ends_with("volumes/apply.rs")
    });
    assert!(files.len() > 10, "the stages have moved");
    let strings = Regex::new(r#""[^"]*""#).expect("a valid pattern");
    let broken = files.into_iter().filter(|(_, _, code)| does_io.is_match(&strings.replace_all(code, "")));
    assert_none(&Vec::from_iter(broken.map(|(_, path, _)| format!("{path} does I/O"))));
}
