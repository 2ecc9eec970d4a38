//! Environment variables that change a run, such as its seed and its length.

use std::str::FromStr;

/// Returns the value of an environment variable, or `default` if it is missing or invalid.
pub fn setting<T: FromStr>(variable: &str, default: T) -> T {
    std::env::var(variable).ok().and_then(|value| value.parse().ok()).unwrap_or(default)
}
