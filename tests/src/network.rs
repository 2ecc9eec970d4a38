//! A private network for one test: hosts on one switch, with network partitions between them in one or both directions.
//!
//! A host is a network namespace with one address. The switch is a bridge in a separate namespace, so that the machine's firewall
//! does not apply. A cut silently drops the packets that one host receives from another, like a broken cable. The test process
//! also has an address and is never disconnected. Creating namespaces requires root.
//!
//! All names contain the process id. Everything is removed when the `Network` is dropped, even if the test panics. The next start
//! removes the namespaces and processes that a killed test left behind.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{self, Command};

/// Name prefix of all namespaces and of the test's network interface.
const PREFIX: &str = "milena";
/// Number of /24 subnets in 198.18.0.0/15, the range for network tests (RFC 2544). Each test uses one subnet.
const SUBNETS: u32 = 512;
/// Firewall rules that drop incoming packets from a set of senders. The set is initially empty.
const FIREWALL: &str = "add table inet cut; add set inet cut silenced { type ipv4_addr; }; \
    add chain inet cut input { type filter hook input priority 0; }; \
    add rule inet cut input ip saddr @silenced drop";

/// A network namespace and its address, in which programs can run.
#[derive(Debug, Clone)]
pub struct Host {
    namespace: String,
    address: String,
}

/// Hosts on one switch.
#[derive(Debug)]
pub struct Network {
    hosts: Vec<Host>,
    switch: String,
}

impl Network {
    /// Creates `hosts` hosts that can all reach each other.
    ///
    /// # Panics
    /// Without root, or without the packages that `make setup` installs.
    pub fn start(hosts: usize) -> Self {
        sweep();
        let name = |suffix: &str| format!("{PREFIX}-{}-{suffix}", process::id());
        let subnet = free_subnet();
        let host = |number: usize| Host {
            namespace: name(&number.to_string()),
            address: format!("{subnet}.{number}"),
        };
        let network = Self { hosts: (1..=hosts).map(host).collect(), switch: name("switch") };
        let (switch, outside) = (&network.switch, interface());
        run_or_panic(&format!(
            "ip netns add {switch}\n\
             ip -n {switch} link add switch type bridge forward_delay 0\n\
             ip -n {switch} link set switch up\n\
             ip link add {outside} type veth peer name port0 netns {switch}\n\
             ip -n {switch} link set port0 master switch up\n\
             ip address add {subnet}.254/24 dev {outside}\n\
             ip link set {outside} up"
        ));
        for (number, Host { namespace, address }) in (1..).zip(&network.hosts) {
            run_or_panic(&format!(
                "ip netns add {namespace}\n\
                 ip -n {switch} link add port{number} type veth peer name eth0 netns {namespace}\n\
                 ip -n {switch} link set port{number} master switch up\n\
                 ip -n {namespace} address add {address}/24 dev eth0\n\
                 ip -n {namespace} link set eth0 up\n\
                 ip -n {namespace} link set lo up\n\
                 ip netns exec {namespace} nft '{FIREWALL}'"
            ));
        }
        network
    }

    /// Returns the hosts in order.
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Drops all packets from `from` to `to`. The opposite direction is not affected.
    ///
    /// # Panics
    /// If the firewall command fails.
    pub fn cut(&self, from: &Host, to: &Host) {
        let Host { namespace, .. } = to;
        run_or_panic(&format!(
            "ip netns exec {namespace} nft 'add element inet cut silenced {{ {} }}'",
            from.address
        ));
    }

    /// Connects the host with this `number`, from 1, to the switch or disconnects it. Unlike a cut, this affects the test process too.
    ///
    /// # Panics
    /// If the host does not exist.
    pub fn set_connected(&self, number: i32, is_connected: bool) {
        let master = if is_connected { "master switch" } else { "nomaster" };
        run_or_panic(&format!("ip -n {} link set port{number} {master}", self.switch));
    }

    /// Removes all cuts, so that every host can reach every other host again.
    ///
    /// # Panics
    /// If the firewall command fails.
    pub fn heal(&self) {
        let heal =
            |host: &Host| format!("ip netns exec {} nft 'flush set inet cut silenced'\n", host.namespace);
        run_or_panic(&self.hosts.iter().map(heal).collect::<String>());
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        remove(&process::id().to_string());
    }
}

impl Host {
    /// Returns the host's IP address.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Wraps `command` so that it runs on this host. The wrapper keeps the process id.
    pub fn enter(&self, command: &Command) -> Command {
        let mut inside = Command::new("ip");
        inside.args(["netns", "exec", &self.namespace]).arg(command.get_program()).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => inside.env(name, value),
                None => inside.env_remove(name),
            };
        }
        if let Some(dir) = command.get_current_dir() {
            inside.current_dir(dir);
        }
        inside
    }
}

fn interface() -> String {
    format!("{PREFIX}{}", process::id())
}

/// Returns the first three octets of a subnet to which this machine has no route yet.
fn free_subnet() -> String {
    let routes = shell("ip -4 route show table all").1;
    let subnets = (0..SUBNETS).map(|add| (process::id() + add) % SUBNETS);
    let mut subnets = subnets.map(|subnet| format!("198.{}.{}", 18 + subnet / 256, subnet % 256));
    subnets.find(|subnet| !routes.contains(&format!("{subnet}."))).expect("one of 512 subnets is free")
}

/// Removes the networks of processes that no longer exist.
fn sweep() {
    let namespaces = shell("ip netns list").1;
    let owners = namespaces.lines().filter_map(|line| line.strip_prefix(PREFIX)?.split('-').nth(1));
    let owners = owners.filter(|owner| owner.parse::<u32>().is_ok());
    let gone = owners.filter(|owner| !Path::new("/proc").join(owner).exists());
    for owner in gone.collect::<BTreeSet<_>>() {
        eprintln!("removing the network that process {owner} left behind");
        remove(owner);
    }
}

/// Removes the network of a process and kills all processes that still run in it.
fn remove(owner: &str) {
    let prefix = format!("{PREFIX}-{owner}-");
    shell(&format!("ip link delete {PREFIX}{owner}"));
    for namespace in shell("ip netns list").1.split_whitespace().filter(|name| name.starts_with(&prefix)) {
        for pid in shell(&format!("ip netns pids {namespace}")).1.split_whitespace() {
            shell(&format!("kill -9 {pid}"));
        }
        shell(&format!("ip netns delete {namespace}"));
    }
}

fn run_or_panic(script: &str) {
    let (is_done, output_lines) = shell(script);
    assert!(
        is_done,
        "a network of namespaces requires root, iproute2 and nftables (make setup); this failed:\n{script}\n{output_lines}"
    );
}

/// Runs a script and stops at the first failing command. Returns whether it succeeded, and its output.
fn shell(script: &str) -> (bool, String) {
    let output = Command::new("sh").args(["-ec", script]).output().expect("a shell");
    let output_lines =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    (output.status.success(), output_lines.concat())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{Process, eventually};

    const TIMEOUT: Duration = Duration::from_secs(60);
    const LISTEN: &str = "import socket, sys
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
s.bind((sys.argv[1], 9))
print('listening', flush=True)
while True: print(s.recv(9).decode(), flush=True)";
    const SEND: &str = "import socket, sys
socket.socket(socket.AF_INET, socket.SOCK_DGRAM).sendto(sys.argv[1].encode(), (sys.argv[2], 9))";

    fn python(host: &Host, arguments: &[&str]) -> Process {
        Process::start(host.enter(Command::new("python3").arg("-c").args(arguments))).unwrap()
    }

    fn listen(host: &Host) -> Process {
        let mut listener = python(host, &[LISTEN, host.address()]);
        listener.line_with("listening", TIMEOUT);
        listener
    }

    fn send(from: &Host, word: &str, to: &Host) {
        let mut sender = python(from, &[SEND, word, to.address()]);
        let status = eventually("a datagram sent", TIMEOUT, || sender.ended());
        assert!(status.success(), "{:?}", sender.lines());
    }

    #[test]
    fn cut_is_one_way_until_it_is_healed_and_nothing_is_left() {
        let network = Network::start(2);
        let [one, two] = network.hosts() else { panic!("two hosts") };
        let (mut listener_one, mut listener_two) = (listen(one), listen(two));
        send(one, "before", two);
        listener_two.line_with("before", TIMEOUT);
        network.cut(one, two);
        send(one, "meanwhile", two);
        send(two, "back", one);
        listener_one.line_with("back", TIMEOUT);
        network.heal();
        send(one, "after", two);
        listener_two.line_with("after", TIMEOUT);
        assert_eq!(listener_two.lines(), ["listening", "before", "after"]);
        drop(network);
        let (namespaces, links) = (shell("ip netns list").1, shell("ip -o link show").1);
        let mine = format!("{PREFIX}-{}-", process::id());
        assert!(!namespaces.lines().any(|line| line.starts_with(&mine)), "{namespaces}");
        // "7: NAME@PEER: <BROADCAST,..."
        let mut names = links.lines().filter_map(|line| line.split([':', '@']).nth(1));
        assert!(!names.any(|name| name.trim() == interface()), "{links}");
    }
}
