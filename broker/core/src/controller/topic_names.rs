//! The naming policy for new topics. Existing topics and Kafka's internal topics are exempt.

use milena_protocol::ErrorCode;
use regex::Regex;

use super::Rejection;
use crate::metadata::topic_name;

/// A pattern that must match the whole topic name, with a human-readable description.
#[derive(Debug, Clone)]
pub struct TopicNames {
    pattern: String,
    regex: Regex,
    description: String,
}

impl PartialEq for TopicNames {
    fn eq(&self, other: &Self) -> bool {
        (&self.pattern, &self.description) == (&other.pattern, &other.description)
    }
}

impl TopicNames {
    /// Creates a policy from a regular expression. Without a description, error messages show the pattern.
    pub fn new(pattern: &str, description: Option<&str>) -> Result<Self, regex::Error> {
        // Compile the pattern alone first. An invalid pattern such as `a)|(b` would become valid inside the `^(?:...)$` below.
        Regex::new(pattern)?;
        let regex = Regex::new(&format!("^(?:{pattern})$"))?;
        let description = description.filter(|description| !description.is_empty()).unwrap_or(pattern);
        Ok(Self { pattern: pattern.to_owned(), regex, description: description.to_owned() })
    }

    pub(super) fn check(&self, name: &str) -> Result<(), Rejection> {
        if topic_name::is_internal(name) || self.regex.is_match(name) {
            return Ok(());
        }
        let message = format!("Topic '{name}' does not follow the rule for names: {}", self.description);
        Err(Rejection::new(ErrorCode::PolicyViolation, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_names_follow_the_rule() {
        let rule = TopicNames::new("[a-z]+[.]v[0-9]+|test", Some("<name>.v<version>")).unwrap();
        for name in ["gps.v1", "test", "__consumer_offsets"] {
            assert_eq!(rule.check(name), Ok(()), "{name}");
        }
        for name in ["gps", "gps.v1.", "my.gps.v1", "tests", "gps.v1\n"] {
            let rejection = rule.check(name).expect_err(name);
            assert_eq!(rejection.code, ErrorCode::PolicyViolation);
            assert!(rejection.message.unwrap().ends_with("rule for names: <name>.v<version>"));
        }
    }

    #[test]
    fn patterns_are_checked_by_themselves() {
        assert!(TopicNames::new("a)|(b", None).is_err());
        assert!(TopicNames::new(&"a{1000}".repeat(1000), None).is_err(), "it would take too much memory");
    }
}
