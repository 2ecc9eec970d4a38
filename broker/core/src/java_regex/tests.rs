//! Compares patterns and principal rules with the results that `tests/reference/Patterns.java` recorded, and tests the limits.

use proptest::proptest;

use super::*;
use crate::config::client_metrics;
use crate::group::compile_pattern;
use crate::principal::mapping::MappingRules;

/// Returns whether the whole text matches, and the text with each match and its groups marked.
fn mark_matches(pattern: &str, text: &str) -> Result<String, RegexError> {
    let pattern = Pattern::new(pattern)?;
    let groups = Vec::from_iter((0..=pattern.group_count()).map(|number| format!("${number}")));
    let replacement = Replacement::new(&format!("<{}>", groups.join("|")), &pattern)?;
    Ok(format!("{} [{}]", pattern.matches(text)?, pattern.replace_all(text, &replacement)?))
}

/// Returns `None` if the pattern is invalid.
fn result(kind: &str, pattern: &str, text: &str) -> Option<String> {
    Some(match kind {
        "java" => mark_matches(pattern, text).ok()?,
        "split" => format!("[{}]", Pattern::new(pattern).ok()?.split(text).unwrap().join("][")),
        "re2" => compile_pattern(pattern).ok()?.is_match(text).to_string(),
        _ => match MappingRules::parse(pattern).ok()?.apply(text) {
            Ok(Some(name)) => format!("User:{name}"),
            _ => "rejected".to_owned(),
        },
    })
}

#[test]
fn patterns_and_rules_have_the_results_of_java() {
    let mut differences = Vec::new();
    for line in include_str!("../../../../tests/reference/patterns.tsv").lines() {
        let row = line.replace('␊', "\n").replace('␍', "\r");
        let cells: Vec<&str> = row.split('\t').collect();
        let [kind, pattern, text, expected] = cells[..] else { panic!("{line}") };
        let actual = result(kind, pattern, text);
        if actual.as_deref().unwrap_or("invalid") != expected {
            differences.push(format!("{line}: {actual:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn constructs_that_could_have_another_meaning_are_rejected() {
    let constructs = r"\G \R \X \N{SPACE} \b{g} (?c)a \p{InGreek} \ud83d\ude00 (?<=a*)b a{2}{3} [a&&] [&&a] (?:(a)b)* (?:(a)+b)*";
    let large = ["(".repeat(10_000), "[".repeat(10_000), r"\pL".repeat(257), "a".repeat(200_000)];
    for pattern in constructs.split(' ').chain(large.iter().map(String::as_str)) {
        assert!(matches!(mark_matches(pattern, ""), Err(RegexError::Unsupported(_))), "{pattern:.20}");
    }
    assert!(MappingRules::parse("RULE:(?:(.),)*/$1/").is_err());
    assert!(MappingRules::parse("RULE:(?:(.),)*/$0/").is_ok());
}

#[test]
fn long_texts_need_no_recursion() {
    assert_eq!(Pattern::new("(a|b)*").unwrap().matches(&"ab".repeat(20_000)), Ok(true));
}

#[test]
fn step_limit_does_not_bound_the_number_of_parts() {
    let count = STEPS_MAX / 1000;
    let text = format!("a{}", ",".repeat(300)).repeat(count);
    assert_eq!(Pattern::new(",+").unwrap().split(&text).unwrap().len(), count);
}

#[test]
fn nested_repetitions_handle_the_longest_topic_name() {
    assert_eq!(Pattern::new(r"([a-z]+\.?)+-v1").unwrap().matches(&"a".repeat(249)), Ok(false));
}

#[test]
fn client_metrics_subscriptions_need_java_patterns() {
    let is_valid = |value: &str| client_metrics::validate([("match", value)].into_iter()).is_ok();
    assert!(is_valid(r"client_id=(?!test)[\w-.]+"));
    assert!(is_valid(r"client_id=\p{InBasicLatin}+"));
    assert!(!is_valid("client_id=*"));
}

proptest! {
    #[test]
    fn no_pattern_causes_a_panic(pattern in r"[aé1bpQE()\[\]{}?*+|^$.<=!&\\-]{0,10}", text in "[aé1\r\n]{0,5}") {
        mark_matches(&pattern, &text).ok();
    }
}
