//! Checks whether a cluster is ready: `milena ready` for health checks, and `cub kafka-ready` as in Confluent's images.

use std::time::Duration;

use milena_client::ClientError;

use crate::connect::{Cluster, Properties, read, warn};
use crate::failure::Failure;

const CUB_USAGE: &str = "usage: cub kafka-ready -b HOST:PORT [-c FILE] BROKERS SECONDS";
/// The default request and connection timeout. A slower broker counts as not ready.
const RESPONSE_TIMEOUT_MS: u64 = 5_000;

pub(crate) async fn cub(arguments: &[String]) -> Result<(), Failure> {
    let usage = || Failure::Usage(CUB_USAGE.to_owned());
    let Some(("kafka-ready", rest)) = arguments.split_first().map(|(first, rest)| (first.as_str(), rest))
    else {
        return Err(usage());
    };
    let (mut bootstrap, mut properties, mut numbers) = (None, Properties::new(), Vec::new());
    let mut rest = rest.iter();
    while let Some(argument) = rest.next() {
        match &**argument {
            "-b" | "--bootstrap_broker_list" => bootstrap = rest.next(),
            "-c" | "--config" => properties = read(rest.next().ok_or_else(usage)?)?,
            "-s" | "--security-protocol" => drop(rest.next()),
            number => numbers.push(number.parse::<u32>().map_err(|_| usage())?),
        }
    }
    let (Some(bootstrap), [brokers, seconds]) = (bootstrap, &*numbers) else { return Err(usage()) };
    wait_for(bootstrap, &properties, *brokers, Duration::from_secs(u64::from(*seconds))).await
}

/// Warns about a failed connection, except for the causes that are normal while a broker starts.
fn warn_unless_starting(error: &ClientError) {
    let text = error.to_string();
    if !text.contains("no broker listens") && !text.contains("no response") {
        warn(error);
    }
}

/// Waits until at least `brokers` brokers are unfenced.
pub(crate) async fn wait_for(
    bootstrap: &str,
    properties: &Properties,
    brokers: u32,
    timeout: Duration,
) -> Result<(), Failure> {
    let mut properties = properties.clone();
    for name in ["request.timeout.ms", "socket.connection.setup.timeout.ms"] {
        properties.entry(name.to_owned()).or_insert_with(|| RESPONSE_TIMEOUT_MS.to_string());
    }
    let report: fn(&ClientError) = if timeout.is_zero() { |_| {} } else { warn_unless_starting };
    let cluster = Cluster::for_report(bootstrap, &properties, "ready", report)?.with_retry_timeout(timeout);
    let end = tokio::time::Instant::now() + timeout;
    loop {
        let described = cluster.retry(async || cluster.admin.describe_cluster().await).await?;
        let serving = described.brokers.iter().filter(|broker| !broker.fenced).count();
        if u32::try_from(serving).is_ok_and(|serving| serving >= brokers) {
            return Ok(());
        }
        if tokio::time::Instant::now() >= end {
            return Err(Failure::Failed(format!("{serving} of {brokers} brokers are ready")));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
