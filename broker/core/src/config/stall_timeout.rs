//! `log.dir.stall.timeout.ms`, which Apache Kafka does not have. The broker and the operator both validate it.

use std::time::Duration;

use super::ConfigError;

/// The key for the time after which a disk call that has not returned stalls its directory.
pub const KEY: &str = "log.dir.stall.timeout.ms";
/// The value if the key is not set.
pub const DEFAULT: Duration = Duration::from_secs(5);
const MS_MIN: u32 = 100;

/// Parses a value of the key.
///
/// # Errors
/// A message with the allowed range.
pub fn parse(text: &str) -> Result<Duration, ConfigError> {
    match text.trim().parse::<u32>() {
        Ok(ms) if ms >= MS_MIN => Ok(Duration::from_millis(ms.into())),
        _ => Err(ConfigError(format!("{KEY} must be a number from {MS_MIN} to {}", u32::MAX))),
    }
}
