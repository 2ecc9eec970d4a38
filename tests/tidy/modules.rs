//! Which parts of the broker import each other: a part that does can't be read, or changed, alone.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::{read, tracked, without_tests};

const BROKER: &str = "broker/server/src";
/// Those that do. Fewer is better; a new name needs a reason.
const ENTANGLED: [&str; 6] = ["api", "dispatch", "lifecycle", "partition", "partitions", "throttle"];

type Imports = BTreeMap<String, BTreeSet<String>>;

/// What each part names of the others, comments and tests left out.
fn imports() -> Imports {
    let mut imports = Imports::new();
    for path in tracked(&["rs"]) {
        let Ok(inner) = path.strip_prefix(BROKER) else { continue };
        let Some(part) = inner.iter().next().and_then(|part| Path::new(part).file_stem()?.to_str()) else {
            continue;
        };
        if inner.iter().any(|name| name == "tests" || name == "tests.rs") {
            continue;
        }
        let source = read(&path);
        let code = without_tests(&source).lines().filter_map(|line| line.split("//").next());
        let code: String = code.collect();
        let named = code.split("crate::").skip(1).flat_map(|rest| match rest.strip_prefix('{') {
            Some(list) => list.split('}').next().unwrap_or_default().split(',').collect(),
            None => vec![rest],
        });
        let name = |text: &str| {
            let is_name = |letter: char| letter.is_alphanumeric() || letter == '_';
            text.trim_start().split(|letter| !is_name(letter)).next().unwrap_or_default().to_owned()
        };
        imports.entry(part.to_owned()).or_default().extend(named.map(name));
    }
    imports
}

fn reachable(imports: &Imports, from: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut next: Vec<&String> = imports.get(from).into_iter().flatten().collect();
    while let Some(part) = next.pop() {
        if found.insert(part.clone()) {
            next.extend(imports.get(part).into_iter().flatten());
        }
    }
    found
}

#[test]
fn parts_of_the_broker_hardly_import_each_other() {
    let imports = imports();
    assert!(imports.len() > 30, "{:?}", imports.keys());
    let others = |part: &String| {
        let mut others = reachable(&imports, part);
        others.remove(part);
        others
    };
    let is_entangled =
        |part: &&String| others(part).iter().any(|other| reachable(&imports, other).contains(*part));
    let found: Vec<&String> = imports.keys().filter(is_entangled).collect();
    assert_eq!(found, ENTANGLED);
}
