//! The running and failed creations of the internal topics of streams groups.
//!
//! Every heartbeat of a group reports the missing topics again. This table prevents duplicate requests to the controller, delays
//! retries, and keeps the errors for the heartbeat responses.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_protocol::messages::create_topics::CreatableTopic;
use milena_sync::Mutex;
use tokio::time::Instant;

/// Maximum number of topics in the table.
const CREATIONS_MAX: usize = 10_000;
/// Pause before a failed creation can start again.
const CREATION_RETRY: Duration = Duration::from_secs(5);
/// Time after which a creation without a result can start again.
const CREATION_TIMEOUT: Duration = Duration::from_secs(120);
/// Time after `Attempt::retry_at` from which an error is too old to report.
const ERROR_RETENTION: Duration = Duration::from_secs(60);
/// Maximum length of a stored error, which can quote the client's topic configuration.
const ERROR_CHARS_MAX: usize = 500;

/// The last creation attempt of each topic, by name.
#[derive(Debug, Default)]
pub(crate) struct TopicCreations(Mutex<BTreeMap<String, Attempt>>);

#[derive(Debug)]
struct Attempt {
    retry_at: Instant,
    /// The last error. It stays during a retry, so that the members keep their normal heartbeat interval.
    error: Option<String>,
}

/// The result of [`TopicCreations::start`]. It omits the topics whose first attempt was already running.
#[derive(Debug, Default)]
pub(crate) struct StartedCreations {
    /// The topics that the caller must create.
    pub(crate) topics: Vec<CreatableTopic>,
    /// The topics whose last attempt failed or cannot start, each as `name (reason)`.
    pub(crate) failures: Vec<String>,
}

impl TopicCreations {
    /// Marks the creation of each topic as running, unless it is running or has failed recently.
    pub(crate) fn start(&self, topics: Vec<CreatableTopic>, now: Instant) -> StartedCreations {
        let (mut table, mut started) = (self.0.lock(), StartedCreations::default());
        if table.len() + topics.len() > CREATIONS_MAX {
            table.retain(|_, attempt| now < attempt.retry_at);
        }
        for topic in topics {
            let name: &str = &topic.name;
            let last = table.get(name).filter(|attempt| now < attempt.retry_at + ERROR_RETENTION);
            let error = last.and_then(|attempt| attempt.error.clone());
            started.failures.extend(error.iter().map(|error| format!("{name} ({error})")));
            if last.is_some_and(|attempt| now < attempt.retry_at) {
                continue;
            }
            if table.len() < CREATIONS_MAX {
                table.insert(name.to_owned(), Attempt { retry_at: now + CREATION_TIMEOUT, error });
                started.topics.push(topic);
            } else {
                started.failures.push(format!("{name} (The broker has too many pending topic creations.)"));
            }
        }
        started
    }

    /// Records that the topic exists.
    pub(crate) fn complete(&self, name: &str) {
        self.0.lock().remove(name);
    }

    /// Records that the creation has failed.
    pub(crate) fn fail(&self, name: &str, error: &str, now: Instant) {
        if let Some(attempt) = self.0.lock().get_mut(name) {
            let error = Some(error.chars().take(ERROR_CHARS_MAX).collect());
            *attempt = Attempt { retry_at: now + CREATION_RETRY, error };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether the creation starts, and the reported failure.
    fn start(creations: &TopicCreations, name: &str, now: Instant) -> (bool, String) {
        let started = creations.start(vec![CreatableTopic { name: name.into(), ..Default::default() }], now);
        (!started.topics.is_empty(), started.failures.concat())
    }

    #[test]
    fn creation_starts_again_only_after_its_result_or_timeout() {
        let (creations, now) = (TopicCreations::default(), Instant::now());
        assert_eq!(start(&creations, "a", now), (true, String::new()));
        assert_eq!(start(&creations, "a", now + CREATION_RETRY), (false, String::new()));
        let later = now + CREATION_TIMEOUT;
        assert_eq!(start(&creations, "a", later), (true, String::new()));
        creations.complete("a");
        assert_eq!(start(&creations, "a", later), (true, String::new()));
    }

    #[test]
    fn failure_is_reported_until_a_retry_succeeds() {
        let (creations, now) = (TopicCreations::default(), Instant::now());
        start(&creations, "a", now);
        creations.fail("a", &"ä".repeat(ERROR_CHARS_MAX + 1), now);
        let (failure, later) = (format!("a ({})", "ä".repeat(ERROR_CHARS_MAX)), now + CREATION_RETRY);
        assert_eq!(start(&creations, "a", now), (false, failure.clone()));
        assert_eq!(start(&creations, "a", later), (true, failure.clone()));
        assert_eq!(start(&creations, "a", later + CREATION_RETRY), (false, failure));
        creations.complete("a");
        assert_eq!(start(&creations, "a", later + CREATION_RETRY), (true, String::new()));
    }

    #[test]
    fn old_failure_is_not_reported() {
        let (creations, now) = (TopicCreations::default(), Instant::now());
        start(&creations, "a", now);
        creations.fail("a", "failed", now);
        assert_eq!(start(&creations, "a", now + CREATION_RETRY + ERROR_RETENTION), (true, String::new()));
    }

    #[test]
    fn full_table_rejects_topics_until_an_entry_expires() {
        let (creations, now) = (TopicCreations::default(), Instant::now());
        assert!((0..CREATIONS_MAX).all(|number| start(&creations, &number.to_string(), now).0));
        creations.fail("0", "failed", now);
        assert!(start(&creations, "a", now).1.contains("too many"));
        assert!(start(&creations, "a", now + CREATION_RETRY).0);
        assert!(!start(&creations, "b", now + CREATION_RETRY).0);
    }
}
