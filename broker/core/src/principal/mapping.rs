//! `ssl.principal.mapping.rules`: maps the subject of a certificate to a user name.
//!
//! A rule is `DEFAULT` or `RULE:pattern/replacement/`, optionally followed by `L` or `U` to convert the result to lower or upper
//! case. Rules are separated by commas, and patterns may contain commas too. The first rule whose pattern matches the whole
//! subject is used. A backslash escapes a slash.
//!
//! Source: `SslPrincipalMapper` of Apache Kafka.

use regex::{Captures, Regex};

use crate::config::ConfigError;

const DEFAULT: &str = "DEFAULT";
const KEY: &str = "ssl.principal.mapping.rules";

/// The mapping rules, in order.
#[derive(Debug, Clone)]
pub struct MappingRules(Vec<Rule>);

#[derive(Debug, Clone)]
enum Rule {
    Default,
    Mapping { pattern: Regex, replacement: String, case: Case },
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
    Pattern(#[from] regex::Error),
}

impl MappingRules {
    /// Parses the value of `ssl.principal.mapping.rules`.
    ///
    /// # Errors
    /// Fails if a rule is malformed or its pattern is not a valid regular expression.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let mut rules = Vec::new();
        let mut rest = text.trim();
        while !rest.is_empty() {
            let (rule, after) = if let Some(after) = rest.strip_prefix(DEFAULT) {
                (Rule::Default, after)
            } else {
                rule(rest).map_err(|reason| {
                    ConfigError(format!("Invalid value {text} for configuration {KEY}: {reason}"))
                })?
            };
            rules.push(rule);
            let after = after.trim_start();
            rest = after.strip_prefix(',').unwrap_or(after).trim_start();
        }
        Ok(Self(rules))
    }

    /// Returns the user name for a subject, or `None` if no rule matches.
    pub fn apply(&self, subject: &str) -> Option<String> {
        self.0.iter().find_map(|rule| match rule {
            Rule::Default => Some(subject.to_owned()),
            Rule::Mapping { pattern, replacement, case } => {
                let name = replaced(replacement, &pattern.captures(subject)?);
                Some(match case {
                    Case::Unchanged => name,
                    Case::Lower => name.to_lowercase(),
                    Case::Upper => name.to_uppercase(),
                })
            }
        })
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
    // The whole subject has to match.
    let pattern = Regex::new(&format!("^(?:{pattern})$"))?;
    Ok((Rule::Mapping { pattern, replacement, case }, rest))
}

/// Splits `text` at the first unescaped slash.
fn until_slash(text: &str) -> Option<(String, &str)> {
    let mut before = String::new();
    let mut chars = text.char_indices().peekable();
    while let Some((at, character)) = chars.next() {
        match character {
            '/' => return Some((before, &text[at + 1..])),
            '\\' if chars.peek().is_some_and(|(_, next)| *next == '/') => {
                chars.next();
                before.push('/');
            }
            character => before.push(character),
        }
    }
    None
}

/// Replaces references such as `$1` with the captured groups. A backslash escapes the next character.
fn replaced(replacement: &str, groups: &Captures<'_>) -> String {
    let mut text = String::new();
    let mut chars = replacement.chars().peekable();
    while let Some(character) = chars.next() {
        let digit = chars.peek().and_then(|next| next.to_digit(10)).filter(|_| character == '$');
        match (character, digit) {
            (_, Some(number)) => {
                chars.next();
                text.push_str(groups.get(number as usize).map_or("", |group| group.as_str()));
            }
            ('\\', None) => text.extend(chars.next()),
            (character, None) => text.push(character),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mapped(rules: &str, subject: &str) -> Option<String> {
        MappingRules::parse(rules).expect("valid rules").apply(subject)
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
    fn malformed_rules_are_rejected() {
        for rules in ["RULE:^CN=(.*)$", "RULE:^CN=(.*)$/$1/X", "CN=a", "RULE:(/a/", "RULE:(?=a)/a/"] {
            let error = MappingRules::parse(rules).expect_err(rules);
            assert!(error.0.contains(KEY), "{error}");
        }
    }
}
