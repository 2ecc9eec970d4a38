//! One network namespace per cluster node, connected by a bridge, so that a node can be disconnected.
//!
//! Clients stay in this program's namespace, which has a separate link to the bridge. Requires root. Dropping the value removes
//! all namespaces and links. The addresses are from the benchmark range of RFC 2544.

use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::{Context, ensure};

/// Name of both the local veth device and the bridge that it connects to.
const BRIDGE: &str = "bench-milena";
/// The namespace of the bridge.
const SWITCH: &str = "bench-milena-switch";
/// Address of the local veth device. Node `n` has this address plus `n`.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 77, 1);
const PREFIX_BITS: u8 = 24;

/// Connected namespaces for nodes 1 to `count`.
#[derive(Debug)]
pub(crate) struct Network {
    count: u32,
}

impl Network {
    /// Creates the namespaces, after removing any that an earlier run left behind.
    pub(crate) fn new(count: u32) -> anyhow::Result<Self> {
        let network = Self { count };
        network.remove();
        // A bridge in the host namespace would be subject to the host's firewall.
        ip(&format!("netns add {SWITCH}")).context("creating namespaces requires root")?;
        ip(&format!("-n {SWITCH} link add {BRIDGE} type bridge"))?;
        ip(&format!("-n {SWITCH} link set {BRIDGE} up"))?;
        ip(&format!("link add {BRIDGE} type veth peer name port0 netns {SWITCH}"))?;
        ip(&format!("-n {SWITCH} link set port0 master {BRIDGE} up"))?;
        ip(&format!("addr add {FIRST_ADDRESS}/{PREFIX_BITS} dev {BRIDGE}"))?;
        ip(&format!("link set {BRIDGE} up"))?;
        (1..=count).try_for_each(|node| network.add(node))?;
        Ok(network)
    }

    fn add(&self, node: u32) -> anyhow::Result<()> {
        let (name, address) = (name(node), self.address(node));
        ip(&format!("netns add {name}"))?;
        ip(&format!("-n {SWITCH} link add port{node} type veth peer name eth0 netns {name}"))?;
        ip(&format!("-n {SWITCH} link set port{node} master {BRIDGE} up"))?;
        ip(&format!("-n {name} addr add {address}/{PREFIX_BITS} dev eth0"))?;
        ip(&format!("-n {name} link set lo up"))?;
        ip(&format!("-n {name} link set eth0 up"))
    }

    /// Returns the IP address of `node`.
    #[expect(clippy::unused_self, reason = "an address exists as long as its network does")]
    pub(crate) fn address(&self, node: u32) -> Ipv4Addr {
        Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + node)
    }

    /// Returns a command that runs `program` in the namespace of `node`. The caller adds arguments and environment.
    #[expect(clippy::unused_self, reason = "a namespace exists as long as its network does")]
    pub(crate) fn command(&self, node: u32, program: &std::ffi::OsStr) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &name(node)]).arg(program);
        command
    }

    /// Silently drops all traffic to and from the node.
    #[expect(clippy::unused_self, reason = "a link exists as long as its network does")]
    pub(crate) fn cut(&self, node: u32) -> anyhow::Result<()> {
        ip(&format!("-n {SWITCH} link set port{node} nomaster"))
    }

    /// Undoes [`Network::cut`].
    #[expect(clippy::unused_self, reason = "a link exists as long as its network does")]
    pub(crate) fn heal(&self, node: u32) -> anyhow::Result<()> {
        ip(&format!("-n {SWITCH} link set port{node} master {BRIDGE}"))
    }

    fn remove(&self) {
        for node in 1..=self.count {
            ip(&format!("netns del {}", name(node))).ok();
        }
        ip(&format!("link del {BRIDGE}")).ok();
        ip(&format!("netns del {SWITCH}")).ok();
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.remove();
    }
}

fn name(node: u32) -> String {
    format!("{BRIDGE}-{node}")
}

fn ip(arguments: &str) -> anyhow::Result<()> {
    let output = Command::new("ip").args(arguments.split(' ')).output().context("run ip")?;
    ensure!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
