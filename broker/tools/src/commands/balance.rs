//! `milena balance`: shows how even the brokers are, and controls the moves of the active controller.

use std::time::Duration;

use milena_client::{ClientError, Refused};
use milena_core::balance::State;
use milena_core::balance::messages::{BalanceRequest, BalanceResponse, Factor};
use milena_core::quantity::{self, format_bytes};
use milena_protocol::ErrorCode;
use serde_json::Value;

use super::confirm::ConfirmArgs;
use super::table::{Format, Table};
use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The moves in one response.
const PAGE_MOVES: i32 = 10_000;

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// Wait until all moves have ended, and print their progress
    #[arg(long, global = true)]
    wait: bool,
    /// Print the moves that the command would cause, and change nothing
    #[arg(long, global = true, conflicts_with = "wait")]
    dry_run: bool,
    /// Without a command, shows the share of each broker
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Show the state, and the bytes and time that are left
    Status,
    /// List the running and planned moves, with their reasons
    Plan,
    /// Keep the brokers balanced from now on; also ends a pause
    Start,
    /// Stop balancing; drains and replication factors continue
    Stop,
    /// Start no further move; the running ones finish
    Pause,
    /// End a pause
    Resume,
    /// Pause, and revert the running moves
    Cancel,
    /// Limit the bytes per second that each broker copies, such as 50Mi
    Rate {
        /// A quantity, or `default`
        #[arg(value_parser = rate)]
        rate: i64,
    },
    /// Restore the replicas of a broker on others once it has been down for this many seconds; 0 means never
    RestoreAfter {
        #[arg(value_parser = clap::value_parser!(i32).range(0..))]
        seconds: i32,
    },
    /// Move all replicas off these brokers too; without brokers, end all drains
    Drain {
        #[arg(value_name = "BROKER", value_delimiter = ',')]
        ids: Vec<i32>,
    },
    /// Change the replication factor of a topic
    Replicate {
        topic: String,
        replicas: i32,
        /// Do not ask before replicas are reduced to one
        #[arg(long)]
        yes: bool,
    },
}

fn rate(text: &str) -> Result<i64, &'static str> {
    let bytes = quantity::bytes(text).filter(|bytes| *bytes >= 1.0).map(|bytes| bytes as i64);
    bytes.or((text == "default").then_some(0)).ok_or("expected bytes per second, such as 50Mi, or `default`")
}

pub(super) async fn run(
    cluster: &Cluster,
    arguments: Arguments,
    format: Format,
    out: &mut Out,
) -> Result<(), Failure> {
    let mut request = BalanceRequest { validate_only: arguments.dry_run, ..BalanceRequest::default() };
    match &arguments.command {
        None | Some(Command::Status | Command::Plan) => {}
        Some(Command::Start) => (request.enable, request.pause) = (1, 0),
        Some(Command::Stop) => request.enable = 0,
        Some(Command::Pause) => request.pause = 1,
        Some(Command::Resume) => request.pause = 0,
        Some(Command::Cancel) => request.cancels = true,
        Some(Command::Rate { rate }) => request.rate_bytes = *rate,
        Some(Command::RestoreAfter { seconds }) => request.restore_seconds = *seconds,
        Some(Command::Drain { ids }) if ids.is_empty() => request.drain = Some(Vec::new()),
        Some(Command::Drain { ids }) => {
            request.drain = Some([send(cluster, &request).await?.drain, ids.clone()].concat())
        }
        Some(Command::Replicate { topic, replicas, yes }) => {
            let confirm = ConfirmArgs { yes: *yes || *replicas != 1 || arguments.dry_run, dry_run: false };
            if !confirm.confirm(&format!("keep only one replica of {topic}"))? {
                return Ok(());
            }
            request.factors = vec![Factor { topic: topic.as_str().into(), replicas: *replicas }];
        }
    }
    let mut report = send(cluster, &request).await?;
    if arguments.wait {
        report = wait(cluster, report).await?;
    }
    match arguments.command {
        _ if arguments.dry_run => print_moves(cluster, request, format, out).await?,
        Some(Command::Plan) => print_moves(cluster, request, format, out).await?,
        Some(Command::Status) => return print_status(&report, format, out),
        Some(_) => print_status(&report, format, out)?,
        None => {
            print_brokers(&report, format, out)?;
            let skew = report.skew().into_iter().map(|(measure, percent)| format!("{measure} +{percent}%"));
            eprintln!(
                "The highest broker exceeds the mean by: {}.\n{}",
                Vec::from_iter(skew).join(", "),
                summary(&report)
            );
        }
    }
    let is_unmet = arguments.wait && matches!(report.known_state(), Some(State::Blocked | State::Paused))
        || report.drain_blocker.is_some() && matches!(arguments.command, Some(Command::Drain { .. }));
    if is_unmet { Err(Failure::Failed(summary(&report))) } else { Ok(()) }
}

async fn send(cluster: &Cluster, request: &BalanceRequest) -> Result<BalanceResponse, Failure> {
    let call = async || {
        let response = cluster.admin.connection().await?.send(request).await?;
        match Refused::check(response.error_code, response.error_message.as_ref()) {
            // The controller knows all topics, so this error is final.
            Err(refused) if refused.code != ErrorCode::UnknownTopicOrPartition => Err(refused.into()),
            result => Ok(result.map(|()| response)),
        }
    };
    Ok(cluster.retry(call).await?.map_err(ClientError::from)?)
}

fn summary(report: &BalanceResponse) -> String {
    let separator = if report.message.is_empty() { "" } else { ": " };
    format!("The balance is {}{separator}{}.", report.state, report.message)
}

async fn wait(cluster: &Cluster, mut report: BalanceResponse) -> Result<BalanceResponse, Failure> {
    let mut shown = String::new();
    // Without balancing, only a drain or a replication factor has anything to wait for.
    let has_work = |it: &BalanceResponse| it.is_enabled || it.moves_left > 0;
    while report.known_state() == Some(State::Moving)
        || report.known_state() == Some(State::Waiting) && has_work(&report)
    {
        if std::mem::replace(&mut shown, summary(&report)) != shown {
            eprintln!("{shown}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        report = send(cluster, &BalanceRequest::default()).await?;
    }
    Ok(report)
}

/// Returns a size with a unit for people, and in bytes for programs.
fn size(bytes: i64, suffix: &str, format: Format) -> Value {
    let shown =
        |bytes| if format == Format::Text { (format_bytes(bytes) + suffix).into() } else { bytes.into() };
    u64::try_from(bytes).map_or(Value::Null, shown)
}

fn print_brokers(report: &BalanceResponse, format: Format, out: &mut Out) -> Result<(), Failure> {
    let mut table = Table::new([
        "broker",
        "rack",
        "replicas",
        "leaders",
        "size",
        "disk_percent",
        "produced",
        "consumed",
        "drained",
    ]);
    for it in &report.brokers {
        table.row([
            it.id.into(),
            it.rack.as_deref().into(),
            it.replicas.into(),
            it.leaders.into(),
            size(it.size_bytes, "", format),
            u64::try_from(it.disk_percent).ok().into(),
            size(it.produced, "/s", format),
            size(it.consumed, "/s", format),
            report.drain.contains(&it.id).into(),
        ]);
    }
    table.print(format, out)
}

fn print_status(report: &BalanceResponse, format: Format, out: &mut Out) -> Result<(), Failure> {
    let mut table =
        Table::new(["state", "enabled", "paused", "rate", "moves", "left", "total", "seconds", "message"]);
    table.row([
        (*report.state).into(),
        report.is_enabled.into(),
        report.is_paused.into(),
        size(report.rate_bytes, "/s", format),
        report.moves_left.into(),
        size(report.bytes_left, "", format),
        size(report.bytes_total, "", format),
        report.seconds_left.into(),
        (*report.message).into(),
    ]);
    table.print(format, out)
}

async fn print_moves(
    cluster: &Cluster,
    mut request: BalanceRequest,
    format: Format,
    out: &mut Out,
) -> Result<(), Failure> {
    let mut table = Table::new(["topic", "partition", "from", "to", "reason", "running", "left"]);
    request.moves_max = PAGE_MOVES;
    loop {
        let report = send(cluster, &request).await?;
        let is_last = report.moves.len() < PAGE_MOVES as usize;
        for it in report.moves {
            let (topic, reason, left) =
                ((*it.topic).into(), (*it.reason).into(), size(it.bytes_left, "", format));
            table.row([
                topic,
                it.partition.0.into(),
                it.from.into(),
                it.to.into(),
                reason,
                it.is_running.into(),
                left,
            ]);
        }
        if is_last {
            return table.print(format, out);
        }
        request.moves_skipped += PAGE_MOVES;
    }
}
