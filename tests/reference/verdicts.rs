//! Reads `kafka.tsv`, in which `Configurations.java` recorded how Apache Kafka describes and validates its config keys.
//! The tests compare Milena's validation with it.

use std::collections::BTreeSet;

/// A config key, the tested values and Kafka's verdicts.
#[derive(Debug)]
#[allow(dead_code, reason = "each test needs some of the fields")]
pub(crate) struct KeyVerdicts {
    /// `broker`, `topic`, `group` or `client-metrics`.
    pub(crate) kind: &'static str,
    pub(crate) name: &'static str,
    /// Kafka's type name, such as `INT`.
    pub(crate) value_type: &'static str,
    /// Empty if the key has no default.
    pub(crate) default: &'static str,
    /// `read-only`, `per-broker` or `cluster-wide` for broker keys; `resource` for the keys of other resources.
    pub(crate) update: &'static str,
    /// For each way to set the key, whether Kafka accepted each value.
    pub(crate) verdicts: Vec<Vec<bool>>,
    pub(crate) values: Vec<&'static str>,
}

/// Returns the verdicts for every key of Apache Kafka.
pub(crate) fn read() -> Vec<KeyVerdicts> {
    include_str!("kafka.tsv").lines().map(parse).collect()
}

fn parse(line: &'static str) -> KeyVerdicts {
    let mut fields = line.split('\t');
    let mut next = || fields.next().unwrap_or_else(|| panic!("a field is missing: {line}"));
    let (kind, name, value_type, default, _range, update) = (next(), next(), next(), next(), next(), next());
    let verdicts: Vec<Vec<bool>> =
        next().split(' ').map(|word| word.bytes().map(|verdict| verdict == b'+').collect()).collect();
    let values: Vec<&str> = fields.collect();
    assert!(verdicts.iter().all(|word| word.len() == values.len()), "a verdict is missing: {line}");
    KeyVerdicts { kind, name, value_type, default, update, verdicts, values }
}

/// An intended difference between Milena's and Kafka's validation.
#[derive(Debug)]
pub(crate) struct Difference {
    /// Key names, or patterns with one `*`: `log.*`, `*.class`.
    pub(crate) keys: &'static [&'static str],
    /// Whether Apache Kafka accepts the values.
    pub(crate) kafka_accepts: bool,
    pub(crate) reason: &'static str,
}

/// Compares Milena's verdicts with Apache Kafka's.
#[derive(Debug)]
pub(crate) struct Comparison {
    differences: &'static [Difference],
    /// How many values each of the differences explains.
    explained: Vec<usize>,
    keys: BTreeSet<String>,
    values: usize,
    /// Unintended differences, and rejections whose message does not name the cause.
    faults: Vec<String>,
}

impl Comparison {
    pub(crate) fn new(differences: &'static [Difference]) -> Self {
        let explained = vec![0; differences.len()];
        Self { differences, explained, keys: BTreeSet::new(), values: 0, faults: Vec::new() }
    }

    /// Compares both verdicts for one value.
    pub(crate) fn add(&mut self, key: &str, value: &str, kafka_accepts: bool, ours: Result<(), String>) {
        self.keys.insert(key.to_owned());
        self.values += 1;
        if ours.is_ok() != kafka_accepts {
            let applies = |difference: &Difference| {
                difference.kafka_accepts == kafka_accepts
                    && difference.keys.iter().any(|pattern| matches(pattern, key))
            };
            match self.differences.iter().position(applies) {
                Some(known) => self.explained[known] += 1,
                None => {
                    self.faults.push(format!("{key}={value:?}: Apache Kafka {kafka_accepts}, here {ours:?}"))
                }
            }
        } else if let Some(message) = ours.err().filter(|message| !is_clear(message, key, value)) {
            self.faults.push(format!("{key}={value:?} is rejected without its name or value: {message}"));
        }
    }

    /// Prints the counts.
    ///
    /// # Panics
    /// If a difference is unintended, or an intended difference no longer occurs.
    #[allow(clippy::print_stdout, reason = "the counts are the output of the comparison")]
    pub(crate) fn finish(self) {
        let total: usize = self.explained.iter().sum();
        println!("{} keys, {} values, {total} intended differences", self.keys.len(), self.values);
        for (difference, count) in self.differences.iter().zip(&self.explained) {
            println!("{count:6}  {}: {}", difference.keys.join(" "), difference.reason);
            assert!(*count > 0, "this difference no longer occurs: {difference:?}");
        }
        assert!(self.faults.is_empty(), "{} faults:\n{}", self.faults.len(), self.faults.join("\n"));
    }
}

/// Whether an error message names the key, and also the value if the value is the cause.
fn is_clear(message: &str, key: &str, value: &str) -> bool {
    // Listener and role errors depend on other keys.
    let other_key_phrases =
        ["valid options based on currently configured listeners", "when running KRaft with"];
    if other_key_phrases.iter().any(|words| message.contains(words)) {
        return true;
    }
    let key_phrases =
        ["dynamically", "at default cluster level", "while a broker runs", "while ELR", "does not enforce"];
    let (lower, normalized) =
        (message.to_lowercase(), value.trim().trim_start_matches(['+', '0']).to_lowercase());
    message.contains(key)
        && (normalized.split([',', ':', '/', '@']).any(|part| lower.contains(part.trim()))
            || message.contains("Invalid value")
            || key_phrases.iter().any(|words| message.contains(words)))
}

fn matches(pattern: &str, key: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => key.starts_with(start) && key.ends_with(end),
        None => key == pattern,
    }
}
