//! `kafka-console-share-consumer`: prints records as a member of a share group, and accepts, releases or rejects them.

use std::pin::pin;
use std::time::Duration;

use milena_client::{AcknowledgeType, Acquired, ShareConsumer};
use milena_protocol::Uuid;
use tokio::time::{Instant, timeout};

use super::{Format, Limits, Outcome, Printer, properties};
use crate::Out;
use crate::connect::Cluster;
use crate::failure::{Failure, set_incomplete};
use crate::options::{Options, Spec, Takes};
use crate::output::Output;
use crate::signals::Signals;

const ABOUT: &str = "Print the records of a topic as a member of a share group.";
/// The options of `kafka-console-consumer` that this tool lacks.
const EXCLUDED_OPTIONS: [&str; 6] =
    ["include", "partition", "offset", "from-beginning", "isolation-level", "skip-message-on-error"];
const EXTRA_SPECS: [Spec; 3] = [
    ("release", Takes::Nothing, "release the records, so that they are delivered again"),
    ("reject", Takes::Nothing, "reject the records, so that they are not delivered again"),
    ("reject-message-on-error", Takes::Nothing, "reject a record that cannot be printed, and continue"),
];
/// The default group and client id.
const NAME: &str = "console-share-consumer";
const POLL_RECORDS_MAX: i32 = 500;
/// Half of the shortest lock duration that a group can have.
const RENEW_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let specs: Vec<_> = super::SPECS
        .iter()
        .copied()
        .filter(|spec| !EXCLUDED_OPTIONS.contains(&spec.0))
        .chain(EXTRA_SPECS)
        .collect();
    let options = Options::parse(arguments, ABOUT, &specs)?;
    options.exclude("reject", &["release"])?;
    let (topic, properties) = (options.required("topic")?, properties(&options)?);
    let (format, limits) =
        (Format::new(&options)?, Limits::from_options(&options, "reject-message-on-error")?);
    let acknowledge_type = match () {
        () if options.has("reject") => AcknowledgeType::Reject,
        () if options.has("release") => AcknowledgeType::Release,
        () => AcknowledgeType::Accept,
    };
    let cluster = Cluster::new(options.required("bootstrap-server")?, &properties, NAME)?;
    cluster.retry(async || cluster.admin.connection().await).await?;
    let group = properties.get("group.id").map_or(NAME, String::as_str);
    let mut member = ShareConsumer::new(cluster.admin.clone(), group, Uuid::new_v4(), topic);
    let mut printer = Printer { format, limits, output: Output::new(out)?, count: 0 };
    let result = print(&mut printer, &mut member, acknowledge_type).await;
    let closed = printer.output.commit(member.close()).await;
    printer.finish([result, closed]).await
}

/// Prints records, and acknowledges each one only after it was written to the output.
async fn print(
    printer: &mut Printer,
    member: &mut ShareConsumer,
    acknowledge_type: AcknowledgeType,
) -> Result<(), Failure> {
    let (mut last, mut signals) = (Instant::now(), Signals::new()?);
    while printer.records_left() > 0
        && printer.limits.idle_timeout.is_none_or(|idle_timeout| last.elapsed() < idle_timeout)
    {
        let records_max = i32::try_from(printer.records_left()).unwrap_or(i32::MAX).min(POLL_RECORDS_MAX);
        let Some(polled) = printer.output.signals.cancel(member.poll(records_max)).await.transpose()? else {
            break;
        };
        let records = polled.iter().flat_map(|acquired| &acquired.records);
        let (outcomes, result) = renew_during(printer.write(records), member, &polled, &mut signals).await;
        let mut all_types = outcomes.into_iter().map(|outcome| match outcome {
            Outcome::Printed => acknowledge_type,
            Outcome::Skipped => AcknowledgeType::Reject,
        });
        for acquired in &polled {
            let types: Vec<_> = all_types.by_ref().take(acquired.records.len()).collect();
            if types.is_empty() && !acquired.records.is_empty() {
                break;
            }
            if let Err(failure) = printer.output.commit(member.acknowledge(acquired, &types)).await {
                set_incomplete();
                printer.output.note(failure.message()).await;
            }
            last = Instant::now();
        }
        result?;
    }
    Ok(())
}

/// Keeps the membership and the locks of `polled` while `work` runs.
async fn renew_during<T>(
    work: impl Future<Output = T>,
    member: &mut ShareConsumer,
    polled: &[Acquired],
    signals: &mut Signals,
) -> T {
    let mut work = pin!(work);
    loop {
        if let Ok(result) = timeout(RENEW_INTERVAL, &mut work).await {
            return result;
        }
        let renew = async {
            for acquired in polled {
                // A group can disable renewals. If a lock expires, the acknowledgement fails and reports it.
                member.renew(acquired).await.ok();
            }
        };
        signals.cancel_after(RENEW_INTERVAL, renew).await;
    }
}
