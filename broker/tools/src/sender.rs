//! Sends lines of standard input as records, and ends the tools that produce without losing records.
//!
//! Every queued record is delivered or reported before a tool exits, also after a signal, an invalid line or a failed write to
//! the output. Only a second signal ends that wait.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use milena_client::{ClientError, Delivery, Producer, ProducerRecord};
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::Out;
use crate::failure::{Failure, set_incomplete};
use crate::output::Output;
use crate::signals::Signals;

mod input;
mod separator;

pub(crate) use input::{LINE_BYTES_MAX, Lines};
pub(crate) use separator::Separator;

/// Sending pauses while this many delivery results are unread. The default producer buffer holds fewer records.
pub(crate) const DELIVERIES_MAX: usize = 400_000;
/// Signals within this time count as one, because programs such as `timeout` signal both a process and its group.
const SECOND_SIGNAL_DELAY: Duration = Duration::from_secs(1);

/// How a tool treats the delivery result of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Reports a failure and continues.
    Continue,
    /// Stops reading after a failure. Later lines may already be queued.
    Stop,
    /// Waits for each result, so no line is sent after a failure.
    Synchronous,
}

/// The outcome of [`send_lines`].
pub(crate) struct Sent {
    /// The number of delivered records.
    pub(crate) count: u64,
    pub(crate) result: Result<(), Failure>,
}

/// Installs the signal handlers, and returns the output of a tool. The tool must end with [`finish`].
pub(crate) fn start(out: &mut Out) -> io::Result<Output> {
    let output = Output::new(out)?;
    tokio::spawn(exit_on_second_signal(Output::new(out)?));
    Ok(output)
}

async fn exit_on_second_signal(mut output: Output) {
    output.signals.wait().await;
    sleep(SECOND_SIGNAL_DELAY).await;
    let mut second = Signals::new().expect("the handlers are already installed");
    output.note("sending the remaining records; press Ctrl-C again to exit without them").await;
    second.wait().await;
    output.note("exiting: records that no broker has acknowledged may be lost").await;
    second.exit_if_received();
}

/// Prints the errors of a tool. After a signal, exits with the code of that signal.
pub(crate) async fn finish(mut output: Output, result: Result<(), Failure>) -> Result<(), Failure> {
    let result = output.report([result]).await;
    // A listener sees a signal only while it waits.
    output.signals.cancel(yield_now()).await;
    output.signals.exit_if_received();
    result
}

/// Sends each line as it arrives. `parse` gets a line and its number, and returns `None` to skip it.
pub(crate) async fn send_lines(
    producer: &Producer,
    mut lines: Lines,
    parse: impl Fn(Bytes, u64) -> Result<Option<ProducerRecord>, Failure>,
    mode: Mode,
    output: &mut Output,
) -> Sent {
    let (queue, deliveries) = mpsc::channel(DELIVERIES_MAX);
    let (mut last_queued, mut awaited) = (0_u64, 0_u64);
    let send = async {
        let read = async {
            while let Some(line) = lines.next_line().await? {
                let number = lines.number();
                let Some(record) = parse(line, number)? else { continue };
                let Ok(slot) = queue.reserve().await else { break };
                let failed = |error| Failure::Failed(not_delivered(number, error));
                let delivery = producer.send(record).await.map_err(failed)?;
                last_queued = number;
                if mode == Mode::Synchronous {
                    delivery.outcome().await.map_err(failed)?;
                    awaited += 1;
                } else {
                    slot.send((number, delivery));
                }
            }
            Ok::<(), Failure>(())
        };
        let result = tokio::select! {
            result = read => result,
            () = queue.closed() => Ok(()),
        };
        drop(queue);
        producer.flush().await;
        result
    };
    let (mut result, Counts { delivered, failed }) =
        tokio::join!(send, count_deliveries(deliveries, mode, output));
    if failed > 0 {
        let summary = format!("failed to deliver {failed} of the records up to line {last_queued}");
        if mode == Mode::Stop && result.is_ok() {
            result = Err(Failure::Failed(format!("{summary}; no later line was sent")));
        } else {
            output.note(&summary).await;
        }
    }
    Sent { count: delivered + awaited, result }
}

#[derive(Default)]
struct Counts {
    delivered: u64,
    failed: u64,
}

async fn count_deliveries(
    mut deliveries: mpsc::Receiver<(u64, Delivery)>,
    mode: Mode,
    output: &mut Output,
) -> Counts {
    let mut counts = Counts::default();
    while let Some((number, delivery)) = deliveries.recv().await {
        let Err(error) = delivery.outcome().await else {
            counts.delivered += 1;
            continue;
        };
        counts.failed += 1;
        if mode == Mode::Stop {
            deliveries.close();
        }
        note_failure(output, &not_delivered(number, error)).await;
    }
    counts
}

/// Reports a failed record. Only one is reported after a signal, because each write to a full pipe delays the exit.
pub(crate) async fn note_failure(output: &mut Output, message: &str) {
    set_incomplete();
    if output.signals.received().is_none() {
        output.note(message).await;
    }
}

fn not_delivered(number: u64, error: ClientError) -> String {
    format!("line {number}: record not delivered: {}", Failure::from(error).message())
}
