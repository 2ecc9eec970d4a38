//! Checks whether a cluster is ready: `milena ready` for health checks, and `cub kafka-ready` as in Confluent's images.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use milena_client::ClientError;

use crate::connect::{Cluster, Properties, read, warn};
use crate::failure::Failure;

const CUB_USAGE: &str = "usage: cub kafka-ready -b HOST:PORT [-c FILE] BROKERS SECONDS";
/// The default request and connection timeout. A slower broker counts as not ready.
const RESPONSE_TIMEOUT_MS: u64 = 5_000;
/// Failed connections are normal while a broker starts, so they cause no warning at first.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

static STARTED_AT: OnceLock<Instant> = OnceLock::new();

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

fn warn_after_quiet_period(error: &ClientError) {
    if STARTED_AT.get().is_some_and(|start| start.elapsed() >= QUIET_PERIOD) {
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
    STARTED_AT.get_or_init(Instant::now);
    let cluster = Cluster::for_report(bootstrap, &properties, "ready", warn_after_quiet_period)?
        .with_retry_timeout(timeout);
    let end = Instant::now() + timeout;
    loop {
        let described = cluster.retry(async || cluster.admin.describe_cluster().await).await?;
        let serving = described.brokers.iter().filter(|broker| !broker.fenced).count();
        if u32::try_from(serving).is_ok_and(|serving| serving >= brokers) {
            return Ok(());
        }
        if Instant::now() >= end {
            return Err(Failure::Failed(format!("{serving} of {brokers} brokers are ready")));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
