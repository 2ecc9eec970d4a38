//! `milena mirror promote` and `failover`: request a change of state, and wait until the topics are writable.
//!
//! The brokers do the work and enforce the timeout. A repeated command waits for the topics that have already stopped.

use std::collections::BTreeSet;
use std::time::Duration;

use milena_core::mirror::TopicState::{self, Following, Promoted, Promoting};
use milena_core::mirror::verify::{BLOCKER, Difference, PENDING};
use milena_protocol::messages::describe_mirrors::{DescribedMirror, DescribedTopic};
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, describe, matching, matching_names, print_warnings, verify};
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::signals::Signals;

/// How long a command waits for stopped topics to become writable.
const STOP_WAIT_MAX: Duration = Duration::from_secs(60);
/// How long a change of state may take after a signal.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The time between two notes about the reason for waiting.
const NOTE_INTERVAL: Duration = Duration::from_secs(15);
/// How long a failover waits for a comparison with a source that may be lost.
const FAILOVER_COMPARISON_MAX: Duration = Duration::from_secs(1);
/// The maximum number of problems that are printed.
const PROBLEMS_MAX: usize = 10;
/// The maximum number of times that a failover looks for new topics.
const RECHECKS_MAX: usize = 5;

pub(super) async fn promote(
    cluster: &Cluster,
    name: &str,
    pattern: Option<&str>,
    timeout: Duration,
    accepts_differences: bool,
) -> Result<(), Failure> {
    let mirror = select(cluster, name, pattern).await?;
    let topics = following(&mirror);
    let has_blocker = !topics.is_empty() && print_differences(cluster, name, &topics).await;
    if !accepts_differences {
        check_not_skipped(&mirror, pattern, "The promotion was not started")?;
    }
    if has_blocker && !accepts_differences {
        let message = "The promotion was not started. Remove the blockers, or add --accept-differences.";
        return Err(Failure::Failed(message.to_owned()));
    }
    let mut signals = Signals::new()?;
    // The request is not dropped at a signal, because it could then take effect after its cancellation.
    let start = cluster.retry(|| cluster.admin.promote_topics_with(&topics, timeout, accepts_differences));
    let started = signals.cancel_after(GRACE_PERIOD, start).await;
    let result = match started {
        Some(Ok(())) => signals.cancel(wait(cluster, &mirror, Some(timeout))).await,
        Some(Err(error)) => Some(Err(Failure::from(error))),
        None => None,
    };
    match result {
        Some(Ok(mut promoted)) => {
            promoted.skipped_topics.retain(|it| !accepts_differences || !mirror.skipped_topics.contains(it));
            return check_complete(&promoted, pattern);
        }
        Some(Err(failure)) => eprintln!("{}", failure.message()),
        None => {}
    }
    if !topics.is_empty() {
        let cancel = cluster.retry(|| cluster.admin.cancel_promotion(&topics));
        let advice = format!("See `milena mirror describe {name}` for the states of the topics.");
        match signals.cancel_after(GRACE_PERIOD, cancel).await {
            Some(Ok(())) => eprintln!("Cancelled the promotion. The topics follow the source."),
            Some(Err(error)) => eprintln!("Cannot cancel the promotion: {error}\n{advice}"),
            None => eprintln!("Cannot cancel the promotion: the cluster does not respond.\n{advice}"),
        }
    }
    signals.exit_if_received();
    Err(Failure::Reported)
}

/// Prints the differences that waiting does not remove, and returns true if one is a blocker. An error is only a warning, because
/// the sync broker compares again before the topics stop.
async fn print_differences(cluster: &Cluster, name: &str, topics: &[&str]) -> bool {
    let response = verify::quick(cluster, name, Some(topics.iter().map(|it| (*it).into()).collect())).await;
    let differences =
        response.inspect_err(|error| eprintln!("warning: {error}")).unwrap_or_default().differences;
    for it in differences.iter().filter(|it| it.severity != PENDING) {
        eprintln!("{}: {}", it.severity, it.text);
    }
    differences.iter().any(|it| it.severity == BLOCKER)
}

/// Fails if a source topic that matches `pattern` has no copy.
fn check_not_skipped(mirror: &DescribedMirror, pattern: Option<&str>, outcome: &str) -> Result<(), Failure> {
    let skipped = matching_names(mirror.skipped_topics.iter().map(|name| &**name), pattern)?;
    let Some(first) = skipped.first() else { return Ok(()) };
    Err(Failure::Failed(format!(
        "{outcome}: {} source topic(s) have no copy, such as {first}. Correct the cause that \
         `milena mirror describe {}` shows, or exclude them from the pattern of the mirror.",
        skipped.len(),
        mirror.name
    )))
}

/// Fails if the mirror has skipped or added a matching topic during the promotion.
fn check_complete(mirror: &DescribedMirror, pattern: Option<&str>) -> Result<(), Failure> {
    check_not_skipped(mirror, pattern, "The promotion is incomplete")?;
    let added = matching_names(following(mirror).into_iter(), pattern)?;
    let Some(first) = added.first() else { return Ok(()) };
    Err(Failure::Failed(format!("Topic {first} was added during the promotion. Repeat the command.")))
}

/// Fails if a mirror whose topics are all promoted reports data that only the source has. Its deletion would end that report.
pub(super) async fn check_all_copied(cluster: &Cluster, mut mirror: DescribedMirror) -> Result<(), Failure> {
    // The controller rejects the deletion while a topic is not promoted.
    if mirror.topics.is_empty() || !mirror.topics.iter().all(|topic| has_state(topic, Promoted)) {
        return Ok(());
    }
    // The source may be shut down.
    mirror.error = None;
    let mut causes = problems(&mirror);
    causes.extend(
        mirror.skipped_topics.iter().take(PROBLEMS_MAX).map(|name| format!("topic {name} has no copy")),
    );
    let mut late = verify::late_writes(cluster, &mirror.name).await;
    late.retain(|cause| !causes.contains(cause));
    causes.extend(late.into_iter().take(PROBLEMS_MAX));
    if causes.is_empty() {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "The mirror was not deleted: {}. Save the data that only the source has, and add --accept-differences.",
        causes.join("; ")
    )))
}

/// Fails if a partition is behind a source that it can still read, or if the mirror does not try to read it.
fn check_no_lag(mirror: &DescribedMirror) -> Result<(), Failure> {
    let paused = format!("mirror.{}.paused", mirror.name);
    if mirror.error.as_ref().is_some_and(|error| error.contains(&paused)) && !following(mirror).is_empty() {
        return Err(Failure::Failed(format!(
            "The failover was not started: the lag of a paused mirror is unknown. Delete {paused}, or add --accept-differences."
        )));
    }
    let topics = mirror.topics.iter().filter(|it| has_state(it, Following) || has_state(it, Promoting));
    let readable = topics.flat_map(|topic| &topic.partitions).filter(|it| it.error.is_none());
    let lag = readable.filter_map(|it| it.lag()).fold(0, i64::saturating_add);
    if lag == 0 {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "The failover was not started: the source responds, and {lag} offset(s) are not copied yet. Run \
         `milena mirror promote {}` to keep them, or add --accept-differences.",
        mirror.name
    )))
}

pub(super) async fn fail_over(
    cluster: &Cluster,
    name: &str,
    pattern: Option<&str>,
    accepts_differences: bool,
) -> Result<(), Failure> {
    let mut mirror = select(cluster, name, pattern).await?;
    if !accepts_differences {
        check_no_lag(&mirror)?;
        let compared =
            tokio::time::timeout(FAILOVER_COMPARISON_MAX, verify::quick(cluster, name, None)).await;
        let differences = compared.into_iter().flatten().flat_map(|it| it.differences);
        for it in differences.filter(Difference::blocks).take(PROBLEMS_MAX) {
            eprintln!("warning: {}", it.text);
        }
    }
    // The controller accepts new topics until the last topic has stopped, so the description after that stop is complete.
    for _ in 0..RECHECKS_MAX {
        mirror = stop(cluster, &mirror).await?;
        let names = BTreeSet::from_iter(matching(&mirror, pattern)?);
        mirror.topics.retain(|topic| names.contains::<str>(&topic.name) && !has_state(topic, Promoted));
        if mirror.topics.is_empty() {
            return Ok(());
        }
        eprintln!("Topics that the mirror added during the failover: {}.", mirror.topics.len());
    }
    Err(Failure::Failed(format!("Mirror {name} still adds topics. Repeat the command.")))
}

/// Fails over the topics of `mirror`, and waits until they are writable. Returns the whole mirror.
async fn stop(cluster: &Cluster, mirror: &DescribedMirror) -> Result<DescribedMirror, Failure> {
    let topics = following(mirror);
    cluster.retry(|| cluster.admin.fail_over_topics(&topics)).await?;
    wait(cluster, mirror, None).await.map_err(|failure| {
        Failure::Failed(format!(
            "{}\nThe failover continues. Repeat the command to wait for it.",
            failure.message()
        ))
    })
}

/// Returns the mirror with only the topics that match, of which there must be at least one.
async fn select(cluster: &Cluster, name: &str, pattern: Option<&str>) -> Result<DescribedMirror, Failure> {
    let mut mirror = describe(cluster, name).await?;
    print_warnings(&mirror);
    let names = BTreeSet::from_iter(matching(&mirror, pattern)?);
    if names.is_empty() {
        return Err(Failure::Failed(match pattern {
            Some(pattern) => {
                format!("No topic of mirror {name} matches {pattern}. The pattern must match whole names.")
            }
            None => format!("Mirror {name} has no topics."),
        }));
    }
    mirror.topics.retain(|topic| names.contains::<str>(&topic.name));
    Ok(mirror)
}

fn has_state(topic: &DescribedTopic, state: TopicState) -> bool {
    TopicState::parse(&topic.state) == Some(state)
}

/// Returns the topics that still copy records.
pub(super) fn following(mirror: &DescribedMirror) -> Vec<&str> {
    let topics = mirror.topics.iter().filter(|it| has_state(it, Following) || has_state(it, Promoting));
    topics.map(|it| &*it.name).collect()
}

/// Waits until the topics of `selected` are promoted, and returns the whole mirror. A failover has no `timeout`.
async fn wait(
    cluster: &Cluster,
    selected: &DescribedMirror,
    timeout: Option<Duration>,
) -> Result<DescribedMirror, Failure> {
    let names: BTreeSet<_> = selected.topics.iter().map(|topic| topic.name.to_string()).collect();
    let (name, started_at) = (&selected.name, Instant::now());
    let (mut noted_at, mut has_started) = (started_at, false);
    loop {
        sleep(POLL_INTERVAL).await;
        let whole = describe(cluster, name).await?;
        let mut mirror = whole.clone();
        mirror.topics.retain(|topic| names.contains::<str>(&topic.name));
        if mirror.topics.len() < names.len() {
            return Err(Failure::Failed(format!("A topic of mirror {name} was deleted during the command.")));
        }
        if mirror.topics.iter().all(|topic| has_state(topic, Promoted)) {
            for problem in problems(&mirror) {
                eprintln!("warning: {problem}");
            }
            eprintln!("Writable topics: {}.", names.len());
            return Ok(whole);
        }
        mirror.topics.retain(|topic| !has_state(topic, Promoted));
        // A broker that has not applied the change yet also reports `following`.
        let follows = mirror.topics.iter().any(|topic| has_state(topic, Following));
        has_started |= !follows;
        let has_returned =
            follows && timeout.is_some_and(|limit| has_started || started_at.elapsed() >= limit);
        let mut cause = problems(&mirror).join("; ");
        if cause.is_empty() {
            cause.push_str(if has_returned {
                "the promotion was cancelled or timed out"
            } else {
                "no cause is reported"
            });
        }
        if has_returned || started_at.elapsed() >= timeout.unwrap_or_default() + STOP_WAIT_MAX {
            return Err(Failure::Failed(format!("Topics of mirror {name} are not writable: {cause}")));
        }
        if noted_at.elapsed() >= NOTE_INTERVAL {
            eprintln!("Waiting: {cause}");
            noted_at = Instant::now();
        }
    }
}

/// Returns the distinct errors of the mirror, its topics and their partitions.
fn problems(mirror: &DescribedMirror) -> Vec<String> {
    let errors =
        mirror.topics.iter().filter_map(|topic| topic.error.as_deref()).chain(mirror.error.as_deref());
    let mut problems: Vec<String> = BTreeSet::from_iter(errors).into_iter().map(str::to_owned).collect();
    for topic in &mirror.topics {
        let partitions = topic.partitions.iter();
        problems.extend(
            partitions.filter_map(|it| Some(format!("{}-{}: {}", topic.name, it.index, it.error.as_ref()?))),
        );
    }
    if problems.len() > PROBLEMS_MAX {
        problems.truncate(PROBLEMS_MAX);
        problems.push(format!("`milena mirror describe {}` shows more problems", mirror.name));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn promotion_is_incomplete_if_a_matching_topic_was_added_or_skipped() {
        let topics = [("done", Promoted), ("added", Following)].map(|(name, state)| DescribedTopic {
            name: name.into(),
            state: state.as_str().into(),
            ..Default::default()
        });
        let mirror = DescribedMirror {
            topics: topics.into(),
            skipped_topics: vec!["skipped".into()],
            ..Default::default()
        };
        assert!(check_complete(&mirror, Some("done")).is_ok());
        for pattern in [None, Some("done|added"), Some("done|skipped")] {
            assert!(check_complete(&mirror, pattern).is_err(), "{pattern:?}");
        }
    }
}
