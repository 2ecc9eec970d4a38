//! `ssl.principal.mapping.rules`: maps the subject of a certificate to a user name.
//!
//! A rule is `DEFAULT` or `RULE:pattern/replacement/`, optionally followed by `L` or `U` to convert the result to lower or upper
//! case. Rules are separated by commas, and patterns may contain commas too. The first rule whose pattern matches the whole
//! subject is used. It then replaces every match that a search finds in the subject, so a pattern without `^` and `$` can insert
//! its replacement more than once. A backslash escapes a slash.
//!
//! Source: `SslPrincipalMapper` of Apache Kafka.

use crate::config::ConfigError;
use crate::java_regex::{Pattern, RegexError, Replacement};

const DEFAULT: &str = "DEFAULT";
const KEY: &str = "ssl.principal.mapping.rules";

/// The mapping rules, in order.
#[derive(Debug, Clone)]
pub struct MappingRules(Vec<Rule>);

#[derive(Debug, Clone)]
enum Rule {
    Default,
    Mapping {
        pattern: Pattern,
        /// As in Apache Kafka, a malformed replacement fails only for the subjects that the pattern matches.
        replacement: Result<Replacement, RegexError>,
        case: Case,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Case {
    Unchanged,
    Lower,
    Upper,
}

/// Why a rule is invalid.
#[derive(Debug, thiserror::Error)]
enum RuleError {
    #[error("Value must be DEFAULT, or rules of the form RULE:pattern/replacement/[LU]")]
    Malformed,
    #[error(transparent)]
    Pattern(#[from] RegexError),
}

impl MappingRules {
    /// Parses the value of `ssl.principal.mapping.rules`.
    ///
    /// # Errors
    /// Fails if a rule is malformed or its pattern is not a valid regular expression.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let mut rules = Vec::new();
        let is_separator = |letter: char| letter == ',' || letter.is_whitespace();
        let mut rest = text.trim_start_matches(is_separator);
        while !rest.is_empty() {
            let (rule, after) = if let Some(after) = rest.strip_prefix(DEFAULT) {
                (Rule::Default, after)
            } else {
                rule(rest).map_err(|reason| {
                    ConfigError(format!("Invalid value {text} for configuration {KEY}: {reason}"))
                })?
            };
            rules.push(rule);
            rest = after.trim_start_matches(is_separator);
        }
        Ok(Self(rules))
    }

    /// Returns the user name for a subject, or `None` if no rule matches.
    ///
    /// # Errors
    /// Fails if a rule cannot be applied. Later rules are not tried, because they could name another user.
    pub fn apply(&self, subject: &str) -> Result<Option<String>, RegexError> {
        for rule in &self.0 {
            let Rule::Mapping { pattern, replacement, case } = rule else {
                return Ok(Some(subject.to_owned()));
            };
            if pattern.matches(subject)? {
                let name = pattern.replace_all(subject, replacement.as_ref().map_err(RegexError::clone)?)?;
                return Ok(Some(match case {
                    Case::Unchanged => name,
                    Case::Lower => name.to_lowercase(),
                    Case::Upper => name.to_uppercase(),
                }));
            }
        }
        Ok(None)
    }
}

/// Parses the rule at the start of `text`. Returns it with the remaining text.
fn rule(text: &str) -> Result<(Rule, &str), RuleError> {
    let body = text.strip_prefix("RULE:").ok_or(RuleError::Malformed)?;
    let (pattern, body) = until_slash(body).ok_or(RuleError::Malformed)?;
    let (replacement, rest) = until_slash(body).ok_or(RuleError::Malformed)?;
    let (case, rest) = match rest.chars().next() {
        Some('L') => (Case::Lower, &rest[1..]),
        Some('U') => (Case::Upper, &rest[1..]),
        _ => (Case::Unchanged, rest),
    };
    if !rest.trim_start().is_empty() && !rest.trim_start().starts_with(',') {
        return Err(RuleError::Malformed);
    }
    let pattern = Pattern::new(pattern)?;
    match Replacement::new(&escape_unknown_groups(replacement, pattern.group_count()), &pattern) {
        Err(error @ RegexError::Unsupported(_)) => Err(error.into()),
        replacement => Ok((Rule::Mapping { pattern, replacement, case }, rest)),
    }
}

/// Splits `text` at the first unescaped slash.
fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    text.split_once(|letter: char| {
        let is_end = letter == '/' && !is_escaped;
        is_escaped = letter == '\\' && !is_escaped;
        is_end
    })
}

/// Makes a reference such as `$4` literal text if the pattern has groups, but not that one.
///
/// Apache Kafka inserts each backslash at the position of the `$` in the original text. After the first insertion, that position
/// is too early. This function does the same, so that a rule gives the same name or fails in both.
fn escape_unknown_groups(replacement: &str, group_count: usize) -> String {
    let mut escaped: Vec<char> = replacement.chars().collect();
    for (position, (letter, next)) in replacement.chars().zip(replacement.chars().skip(1)).enumerate() {
        let is_unknown = next.to_digit(10).is_some_and(|digit| (1..digit as usize).contains(&group_count));
        if letter == '$' && is_unknown {
            escaped.insert(position, '\\');
        }
    }
    escaped.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mapped(rules: &str, subject: &str) -> Option<String> {
        MappingRules::parse(rules).expect("valid rules").apply(subject).expect("applicable rules")
    }

    /// The examples from Kafka's documentation, and cases that other implementations got wrong.
    #[test]
    fn first_rule_that_matches_the_whole_subject_decides() {
        let rules = "RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/,\
                     RULE:^CN=(.*?),OU=(.*?),O=(.*?),L=(.*?),ST=(.*?),C=(.*?)$/$1@$2/L,\
                     RULE:^.*[Cc][Nn]=([a-zA-Z0-9.]*).*$/$1/L,DEFAULT";
        for (subject, name) in [
            ("CN=kafka-server1,OU=ServiceUsers,O=Unknown,L=Unknown", "kafka-server1"),
            ("CN=Alice,OU=Staff,O=X,L=Y,ST=Z,C=DE", "alice@staff"),
            ("O=X,CN=Duke", "duke"),
            ("O=Absent", "O=Absent"),
        ] {
            assert_eq!(mapped(rules, subject).as_deref(), Some(name), "{subject}");
        }
        assert_eq!(mapped("RULE:^CN=(.*)$/$1/U", "CN=me").as_deref(), Some("ME"));
        assert_eq!(mapped("RULE:^CN=(.*)$/$1/", "O=X,CN=me"), None, "the whole subject must match");
        assert_eq!(mapped(r"RULE:^CN=(.*)\/x$/a\/$1/", "CN=b/x").as_deref(), Some("a/b"));
        assert_eq!(mapped("DEFAULT", "CN=a\\,b").as_deref(), Some("CN=a\\,b"));
    }

    #[test]
    fn rule_that_exceeds_the_step_limit_does_not_fall_through_to_the_next() {
        let rules = MappingRules::parse(r"RULE:^CN=(?!(a+)+\1b).*$/guest/,RULE:^.*$/admin/").unwrap();
        assert_eq!(rules.apply("CN=aaa"), Ok(Some("guest".to_owned())));
        assert_eq!(rules.apply(&format!("CN={}", "a".repeat(60))), Err(RegexError::TooManySteps));
    }

    #[test]
    fn malformed_rules_are_rejected() {
        for rules in ["RULE:^CN=(.*)$", "RULE:^CN=(.*)$/$1/X", "CN=a", "RULE:(/a/", "RULE:a)(b/a/"] {
            let error = MappingRules::parse(rules).expect_err(rules);
            assert!(error.0.contains(KEY), "{error}");
        }
    }
}
