//! Kafka's command-line tools and the broker in one program. The name of the executable, with or without `.sh`, selects the tool.
//! `milena kafka-topics ...` also works. `milena topic ...` and similar commands are Milena's own.
//!
//! Options and output match Kafka's. Only results go to standard output, and everything else goes to standard error. Unlike in
//! Kafka, the exit code is 1 whenever a part of the work was not done.
//! Java's environment variables, such as `KAFKA_HEAP_OPTS`, have no effect.

use std::io::{self, BufWriter, Write as _};
use std::path::Path;
use std::process::ExitCode;

#[macro_use]
mod diagnostics;

mod acls;
mod broker_api_versions;
mod client_options;
mod cluster;
mod commands;
mod configs;
mod connect;
mod console_consumer;
mod console_producer;
mod consumer_groups;
mod delegation_tokens;
mod delete_records;
mod dump_log;
mod failure;
mod features;
mod get_offsets;
mod groups;
mod image;
mod java;
mod leader_election;
mod log_dirs;
mod metadata_quorum;
mod options;
mod output;
mod partitions;
mod perf;
mod reader;
mod ready;
mod reassign_partitions;
mod releases;
mod sender;
mod signals;
mod storage;
mod table;
mod topics;
mod transactions;

use failure::Failure;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Buffered standard output, for results.
type Out = BufWriter<output::Stdout>;

/// Executable names that start the broker.
const BROKERS: [&str; 2] = ["milena-broker", "kafka-server-start"];

/// Names of the tools.
const TOOLS: [&str; 26] = [
    "kafka-acls",
    "kafka-broker-api-versions",
    "kafka-cluster",
    "kafka-configs",
    "kafka-console-consumer",
    "kafka-console-producer",
    "kafka-console-share-consumer",
    "kafka-consumer-groups",
    "kafka-consumer-perf-test",
    "kafka-delegation-tokens",
    "kafka-delete-records",
    "kafka-dump-log",
    "kafka-features",
    "kafka-get-offsets",
    "kafka-groups",
    "kafka-leader-election",
    "kafka-log-dirs",
    "kafka-metadata-quorum",
    "kafka-producer-perf-test",
    "kafka-reassign-partitions",
    "kafka-run-class",
    "kafka-share-groups",
    "kafka-storage",
    "kafka-streams-groups",
    "kafka-topics",
    "kafka-transactions",
];

fn main() -> ExitCode {
    let name = |index| tool_name(&std::env::args_os().nth(index).unwrap_or_default().to_string_lossy());
    let is_broker = |name: &str| BROKERS.contains(&name) || name == "broker";
    let name_index = usize::from(!is_broker(&name(0)) && !is_tool(&name(0)));
    if is_broker(&name(name_index)) {
        return milena_broker::command(std::env::args_os().skip(name_index));
    }
    let mut arguments =
        std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()).peekable();
    let program = tool_name(&arguments.next().unwrap_or_default());
    let is_subcommand =
        !is_tool(&program) && arguments.peek().is_some_and(|first| is_tool(&tool_name(first)));
    let name = if is_subcommand { tool_name(&arguments.next().unwrap_or_default()) } else { program };
    let arguments: Vec<String> = arguments.collect();
    if is_tool(&name) && arguments.iter().any(|argument| argument == "--version") {
        return print_version();
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
    };
    let mut out = BufWriter::new(output::Stdout::default());
    let result = runtime.block_on(run(&name, arguments, &mut out));
    // Do not wait for a blocked name lookup or read of standard input.
    runtime.shutdown_background();
    let written = out.flush().map_err(Failure::from);
    match result.and(written) {
        // A closed pipe is not an error: the reader needs no more output.
        Ok(()) | Err(Failure::Closed) => failure::exit_code(),
        Err(failure) => failure.report(&name),
    }
}

/// Prints the Apache Kafka version that these tools match, and Milena's version.
fn print_version() -> ExitCode {
    match writeln!(io::stdout(), "4.4.0 (Milena {})", env!("MILENA_VERSION")) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

/// Strips the directory and `.sh`: `/opt/kafka/bin/kafka-topics.sh` becomes `kafka-topics`.
fn tool_name(path: &str) -> String {
    let name =
        Path::new(path).file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    name.strip_suffix(".sh").map(ToOwned::to_owned).unwrap_or(name)
}

fn is_tool(name: &str) -> bool {
    TOOLS.contains(&name) || image::TOOLS.contains(&name) || name == "cub"
}

async fn run(name: &str, arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    if is_tool(name) {
        run_tool(name, arguments, out).await
    } else {
        commands::run(name, arguments, out).await
    }
}

async fn run_tool(name: &str, arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    match name {
        "kafka-acls" => acls::run(arguments, out).await,
        "kafka-broker-api-versions" => broker_api_versions::run(arguments, out).await,
        "kafka-cluster" => cluster::run(arguments, out).await,
        "kafka-configs" => configs::run(arguments, out).await,
        "kafka-console-consumer" => console_consumer::run(arguments, out).await,
        "kafka-console-producer" => console_producer::run(arguments, out).await,
        "kafka-console-share-consumer" => console_consumer::share::run(arguments, out).await,
        "kafka-share-groups" => consumer_groups::share::run(arguments, out).await,
        "kafka-consumer-groups" => consumer_groups::run(arguments, out).await,
        "kafka-consumer-perf-test" => perf::consumer::run(arguments, out).await,
        "kafka-delegation-tokens" => delegation_tokens::run(arguments, out).await,
        "kafka-delete-records" => delete_records::run(arguments, out).await,
        "kafka-dump-log" => dump_log::run(arguments, out).await,
        "kafka-features" => features::run(arguments, out).await,
        "kafka-get-offsets" => get_offsets::run(arguments, out).await,
        "kafka-groups" => groups::run(arguments, out).await,
        "kafka-leader-election" => leader_election::run(arguments, out).await,
        "kafka-log-dirs" => log_dirs::run(arguments, out).await,
        "kafka-metadata-quorum" => metadata_quorum::run(arguments, out).await,
        "kafka-producer-perf-test" => perf::producer::run(arguments, out).await,
        "kafka-reassign-partitions" => reassign_partitions::run(arguments, out).await,
        "kafka-storage" => storage::run(arguments, out).await,
        "kafka-streams-groups" => consumer_groups::streams::run(arguments, out).await,
        "kafka-topics" => topics::run(arguments, out).await,
        "kafka-transactions" => transactions::run(arguments, out).await,
        "version" => Ok(writeln!(out, "milena {}", env!("MILENA_VERSION"))?),
        "names" => image::print_names(out),
        "environment" => image::print_environment(out),
        "nc" => image::nc(&arguments).await,
        "zookeeper-server-start" => Ok(()),
        "cub" => ready::cub(&arguments).await,
        // `kafka-run-class`: scripts use it to run a Java class by name.
        _ => match arguments.split_first() {
            Some((class, rest)) if class.ends_with(".GetOffsetShell") => {
                get_offsets::run(rest.to_vec(), out).await
            }
            Some((class, rest)) if class.ends_with(".DumpLogSegments") => {
                dump_log::run(rest.to_vec(), out).await
            }
            Some((class, _)) if class != "--help" => {
                Err(Failure::Failed(format!("{class} is not a supported Java class")))
            }
            _ => Err(Failure::Help(options::Help {
                about: "Run kafka.tools.GetOffsetShell or kafka.tools.DumpLogSegments.",
                specs: Vec::new(),
            })),
        },
    }
}
