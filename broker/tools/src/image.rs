//! Helper commands for the container image and its scripts.

use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use milena_broker::Config;
use tokio::net::TcpStream;

use crate::failure::Failure;
use crate::{BROKERS, Out, TOOLS as KAFKAS};

/// The helper commands. `zookeeper-server-start` does nothing. It exists because scripts for older Kafka versions call it before
/// they start the broker.
pub(crate) const TOOLS: [&str; 5] = ["environment", "names", "nc", "version", "zookeeper-server-start"];
/// Handles the `nc` modes that this program does not implement.
const BUSYBOX: &str = "/bin/busybox";
const NC_USAGE: &str = "usage: nc -z [-v] [-w SECONDS] HOST PORT";

/// Prints the names under which packages and images install this program.
pub(crate) fn print_names(out: &mut Out) -> Result<(), Failure> {
    for name in KAFKAS.iter().chain(&BROKERS) {
        writeln!(out, "{name}")?;
    }
    Ok(())
}

/// Prints the properties file that is equivalent to the environment variables.
pub(crate) fn print_environment(out: &mut Out) -> Result<(), Failure> {
    let file = Config::properties_from_environment(std::env::vars());
    write!(out, "{}", file.map_err(|error| Failure::Failed(format!("{error:#}")))?)?;
    Ok(())
}

/// Implements `nc -z`, which health checks use to test whether a port is open. Other uses are passed to busybox.
pub(crate) async fn nc(arguments: &[String]) -> Result<(), Failure> {
    let usage = || Failure::Usage(NC_USAGE.to_owned());
    let (mut is_scan, mut is_verbose, mut max_wait, mut address) = (false, false, None, Vec::new());
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let Some(flags) = argument.strip_prefix('-') else {
            address.push(&**argument);
            continue;
        };
        let (flags, seconds) =
            flags.split_once('w').map_or((flags, None), |(flags, value)| (flags, Some(value)));
        is_scan |= flags.contains('z');
        is_verbose |= flags.contains('v');
        if let Some(seconds) = seconds {
            let seconds = if seconds.is_empty() { rest.next().ok_or_else(usage)? } else { seconds };
            max_wait = Some(Duration::from_secs(seconds.parse().map_err(|_| usage())?));
        }
    }
    if !is_scan {
        return Err(Command::new(BUSYBOX).arg("nc").args(arguments).exec().into());
    }
    let [host, port] = &*address else { return Err(usage()) };
    let port: u16 = port.parse().map_err(|_| usage())?;
    let connected =
        tokio::time::timeout(max_wait.unwrap_or(Duration::MAX), TcpStream::connect((*host, port)));
    let result = connected
        .await
        .map_err(|_| "timed out".to_owned())
        .and_then(|result| result.map_err(|error| error.to_string()));
    if is_verbose {
        let outcome = result.as_ref().map_or_else(String::as_str, |_| "open");
        eprintln!("{host} {port}: {outcome}");
    }
    result.map(drop).map_err(|_| Failure::Reported)
}
