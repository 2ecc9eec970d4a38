//! `kafka-console-share-consumer`: prints records as a member of a share group, and accepts, releases or rejects them.

use std::io::{self, Write as _};

use milena_client::{AcknowledgeType, ShareConsumer};
use milena_protocol::Uuid;
use tokio::time::Instant;

use super::{Format, Limits, properties};
use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::options::{Options, Spec, Takes};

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
    let mut printer = Printer {
        format: Format::new(&options)?,
        limits: Limits::from_options(&options, "reject-message-on-error")?,
        acknowledge_type: match () {
            () if options.has("reject") => AcknowledgeType::Reject,
            () if options.has("release") => AcknowledgeType::Release,
            () => AcknowledgeType::Accept,
        },
        count: 0,
    };
    let cluster = Cluster::new(options.required("bootstrap-server")?, &properties, NAME)?;
    cluster.retry(async || cluster.admin.connection().await).await?;
    let group = properties.get("group.id").map_or(NAME, String::as_str);
    let mut member = ShareConsumer::new(cluster.admin.clone(), group, Uuid::new_v4(), topic);
    let result = tokio::select! {
        result = printer.print(&mut member, out) => result,
        _ = tokio::signal::ctrl_c() => Ok(()),
    };
    let closed = member.close().await;
    eprintln!("Processed a total of {} messages", printer.count);
    result.and(closed.map_err(Failure::from))
}

struct Printer {
    format: Format,
    limits: Limits,
    acknowledge_type: AcknowledgeType,
    count: u64,
}

impl Printer {
    fn records_left(&self) -> usize {
        self.limits.records.and_then(|max| usize::try_from(max - self.count).ok()).unwrap_or(usize::MAX)
    }

    async fn print(&mut self, member: &mut ShareConsumer, out: &mut Out) -> Result<(), Failure> {
        let mut last = Instant::now();
        while self.records_left() > 0
            && self.limits.idle_timeout.is_none_or(|idle_timeout| last.elapsed() < idle_timeout)
        {
            for acquired in member
                .poll(i32::try_from(self.records_left()).unwrap_or(i32::MAX).min(POLL_RECORDS_MAX))
                .await?
            {
                let (mut acknowledge_types, mut written) = (Vec::new(), Ok(()));
                for record in acquired.records.iter().take(self.records_left()) {
                    self.count += 1;
                    acknowledge_types.push(match self.format.write(record, out) {
                        Ok(()) => self.acknowledge_type,
                        Err(error)
                            if self.limits.skips_errors && error.kind() == io::ErrorKind::InvalidData =>
                        {
                            AcknowledgeType::Reject
                        }
                        Err(error) => {
                            written = Err(error);
                            break;
                        }
                    });
                }
                // Flush first, so that a record is accepted only after it was written to the output.
                out.flush()?;
                if let Err(error) = member.acknowledge(&acquired, &acknowledge_types).await {
                    eprintln!("records may be delivered again: {error}");
                }
                written?;
                last = Instant::now();
            }
        }
        Ok(())
    }
}
