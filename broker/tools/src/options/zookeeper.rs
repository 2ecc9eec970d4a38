//! The `--zookeeper` option of old scripts.
//!
//! Without a bootstrap option, a tool connects to the local broker. A ZooKeeper on another host may belong to another cluster, so
//! a command that deletes is then rejected.

use super::Options;
use crate::connect::is_local;
use crate::failure::Failure;

/// The bootstrap server to use if `--zookeeper` is passed without a bootstrap option.
pub(super) const LOCAL: &str = "localhost:9092";
const HOST_NAME_PATH: &str = "/proc/sys/kernel/hostname";
/// The options with which a tool deletes something. `kafka-delete-records` requires `offset-json-file`.
const DELETING_OPTIONS: [&str; 8] = [
    "delete",
    "delete-all-internal-topics",
    "delete-config",
    "delete-internal-topic",
    "delete-offsets",
    "expire",
    "offset-json-file",
    "remove",
];
/// The subcommands that delete a node or discard a transaction.
const DELETING_COMMANDS: [&str; 5] =
    ["abort", "forceTerminateTransaction", "remove-controller", "unregister", "unregister-controller"];

/// Adds the bootstrap server that replaces `--zookeeper`, if the command needs one.
pub(super) fn replace(options: &mut Options) -> Result<(), Failure> {
    if options.has("bootstrap-server") || options.has("bootstrap-controller") {
        eprintln!("--zookeeper has no effect: there is no ZooKeeper");
        return Ok(());
    }
    let deletes = DELETING_OPTIONS.iter().any(|name| options.has(name))
        || options.rest.first().is_some_and(|command| DELETING_COMMANDS.contains(&command.as_str()));
    if deletes {
        require_local(options.values("zookeeper"), LOCAL)?;
    }
    eprintln!("--zookeeper has no effect: there is no ZooKeeper. Use --bootstrap-server (now {LOCAL})");
    options.entries.push(("bootstrap-server", Some(LOCAL.to_owned())));
    Ok(())
}

/// Applies the rule for deletions to unparsed arguments, before the kubectl plugin adds a bootstrap option to them.
pub(crate) fn check_for_plugin(arguments: &[String]) -> Result<(), Failure> {
    let (mut deletes, mut hosts) = (false, Vec::new());
    let mut words = arguments.iter().map(String::as_str);
    while let Some(word) = words.next() {
        let (name, value) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
        match name.strip_prefix("--").or(name.strip_prefix('-')) {
            Some("zookeeper") => hosts.extend(value.or_else(|| words.next())),
            Some(option) => deletes |= DELETING_OPTIONS.contains(&option),
            None => deletes |= DELETING_COMMANDS.contains(&word),
        }
    }
    if deletes { require_local(hosts.into_iter(), "the cluster that kubectl selects") } else { Ok(()) }
}

fn require_local<'a>(mut values: impl Iterator<Item = &'a str>, target: &str) -> Result<(), Failure> {
    let Some(remote) = values.find(|hosts| !is_this_machine(hosts)) else { return Ok(()) };
    Err(Failure::Usage(format!(
        "Nothing was deleted: --zookeeper {remote} names another host, but this command would run on {target}. \
         Select the cluster with --bootstrap-server HOST:PORT"
    )))
}

/// Returns whether each host of `HOST:PORT,HOST:PORT/PATH` is a loopback address or the name of this machine.
fn is_this_machine(hosts: &str) -> bool {
    let own_name = std::fs::read_to_string(HOST_NAME_PATH).ok();
    hosts.split_once('/').map_or(hosts, |(hosts, _)| hosts).split(',').all(|entry| {
        let host = entry.rsplit_once(':').map_or(entry, |(host, _)| host).trim();
        is_local(entry) || own_name.as_deref().is_some_and(|name| name.trim().eq_ignore_ascii_case(host))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::{CLUSTER, Takes};

    fn server(line: &str) -> Option<String> {
        let specs = [CLUSTER.as_slice(), &DELETING_OPTIONS.map(|name| (name, Takes::Nothing, ""))].concat();
        let options = Options::parse(line.split(' ').map(ToOwned::to_owned).collect(), "", &specs).ok()?;
        options.value("bootstrap-server").map(ToOwned::to_owned)
    }

    #[test]
    fn name_of_this_machine_is_local() {
        let name = std::fs::read_to_string(HOST_NAME_PATH).unwrap();
        assert_eq!(server(&format!("--delete --zookeeper {}:2181", name.trim())).as_deref(), Some(LOCAL));
    }

    #[test]
    fn deletion_needs_a_local_zookeeper_or_a_bootstrap_server() {
        let options = DELETING_OPTIONS.map(|name| format!("--{name}"));
        for action in options.iter().map(String::as_str).chain(DELETING_COMMANDS) {
            for hosts in ["localhost", "LOCALHOST:2181/kafka", ":2181", "127.0.0.1:1,[::1]:2", "::1", "[::1]"]
            {
                assert_eq!(
                    server(&format!("{action} --zookeeper {hosts}")).as_deref(),
                    Some(LOCAL),
                    "{hosts}"
                );
            }
            for hosts in
                ["z", "z:2181/localhost", "localhost:1,z:2", "localhost.example:1", "z --zookeeper :1"]
            {
                let line = format!("{action} --zookeeper={hosts}");
                assert_eq!(server(&line), None, "{line}");
                assert_eq!(server(&format!("{line} --bootstrap-server a:1")).as_deref(), Some("a:1"));
            }
        }
    }
}
