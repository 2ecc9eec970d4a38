//! Retired words. `docs/development/style.md` lists the standard terms that replace them.

use regex::Regex;

use crate::{assert_none, read, tracked};

const RETIRED: &str = r"(?i)\b(realis(e|ed|es|ing)|obey(ed|s)?|anew|folders?|refusals?|patience|nobody|somebody|everybody|\
whoever|visitors?|orderly|farewell|surroundings|carr(y|ies|ied) out|(takes?|taken|took) up|lets? go|cuts? off|torn tail|\
condemned|newcomers?|outlook|sighting|turnover|last words|access rules?|dial(led|ling))\b";

/// The visitors of syn and serde.
const LIBRARY_NAMES: &str = r"\bVisitor\b";

/// Files that list the retired words, or whose text comes from Kafka or from a released version.
const EXEMPT: [&str; 5] = [
    "docs/development/style.md",
    "tests/tidy/words.rs",
    "tests/surface/snapshot",
    "tests/golden/vectors",
    "broker/protocol/src/error_code.rs",
];

#[test]
fn retired_words_are_not_used() {
    let retired = Regex::new(&RETIRED.replace("\\\n", "")).expect("a valid pattern");
    // Finds the words inside `snake_case` and `CamelCase` names too.
    let joints = Regex::new("_|([a-z])([A-Z])").expect("a valid pattern");
    let library = Regex::new(LIBRARY_NAMES).expect("a valid pattern");
    let mut broken = Vec::new();
    for path in tracked(&["rs", "md", "yaml", "sh", "py", "toml", "go", "java", "js", "mjs"]) {
        if EXEMPT.iter().any(|exempt| path.starts_with(exempt)) {
            continue;
        }
        for (number, line) in
            (1..).zip(joints.replace_all(&library.replace_all(&read(&path), ""), "$1 $2").lines())
        {
            broken.extend(
                retired.find(line).map(|word| format!("{}:{number}: {}", path.display(), word.as_str())),
            );
        }
    }
    assert_none(&broken);
}
