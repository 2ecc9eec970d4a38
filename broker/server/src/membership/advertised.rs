//! The parts of a registration that change while the broker runs: addresses, such as those of load balancers, and the rack.
//!
//! `advertised.listeners.file` names a properties file that all brokers of a cluster share. Each line has the form
//! `<node id>.<LISTENER>=host:port` and overrides `advertised.listeners`. If a line has only a port, the host from
//! `advertised.listeners` is kept. If a line has no address, the listener is not advertised. `broker.rack.file` has lines of the form
//! `<node id>=rack`, for brokers without `broker.rack`. The broker reads the files every [`POLL_INTERVAL`] and registers again when
//! the lines with its node id change.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytestring::ByteString;
use milena_core::config::file::entries;
use milena_protocol::NodeId;
use milena_protocol::messages::broker_registration::Listener;
use tokio::sync::watch;

use crate::config::Config;
use crate::runtime::task;

/// Interval between two reads of the file.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum file size. Larger files are rejected.
const BYTES_MAX: u64 = 1024 * 1024;

/// Host and port by listener name. The value is `None` while the listener has no address.
type AddressMap = BTreeMap<String, Option<(String, u16)>>;

/// This broker's lines of the files.
#[derive(Debug, Default, PartialEq, Eq)]
struct Lines {
    addresses: AddressMap,
    rack: Option<String>,
}

/// The current advertised addresses and rack of this broker.
#[derive(Debug, Clone)]
pub(crate) struct Advertised(watch::Receiver<Lines>);

impl Advertised {
    /// Reads the files that are configured, and starts a task that watches them for changes.
    pub(crate) fn follow(config: &Config) -> anyhow::Result<Self> {
        let racks = config.rack_file.clone().filter(|_| config.rack.is_none());
        let (addresses, node_id) = (config.addresses.clone(), config.node_id);
        if addresses.is_none() && racks.is_none() {
            return Ok(Self(watch::channel(Lines::default()).1));
        }
        let read_both = move || {
            let rack = racks
                .as_deref()
                .map(read_entries)
                .transpose()?
                .and_then(|mut it| it.remove(&node_id.to_string()));
            let addresses =
                addresses.as_deref().map(|file| read(file, node_id)).transpose()?.unwrap_or_default();
            anyhow::Ok(Lines { addresses, rack: rack.filter(|it| !it.is_empty()) })
        };
        let (sender, receiver) = watch::channel(read_both()?);
        task::spawn_essential("addresses", async move {
            let mut failed = false;
            while !sender.is_closed() {
                tokio::time::sleep(POLL_INTERVAL).await;
                let Ok(read) = task::spawn_blocking(read_both.clone()).await else { return };
                match read {
                    Ok(next) => {
                        failed = false;
                        sender.send_if_modified(|current| std::mem::replace(current, next) != *current);
                    }
                    Err(error) if !failed => {
                        failed = true;
                        tracing::warn!("{error:#}; keeping the previous addresses and rack");
                    }
                    Err(_) => {}
                }
            }
        });
        Ok(Self(receiver))
    }

    /// Waits until the lines change. Never completes if no file is configured.
    pub(crate) async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    pub(crate) fn rack(&self) -> Option<ByteString> {
        self.0.borrow().rack.as_deref().map(Into::into)
    }

    /// Returns `listeners` with the addresses from the file. Omits listeners that have no address yet.
    pub(crate) fn apply(&self, listeners: &[Listener]) -> Vec<Listener> {
        let lines = self.0.borrow();
        let apply = |listener: &Listener| match lines.addresses.get(&*listener.name) {
            None => Some(listener.clone()),
            Some(None) => None,
            Some(Some((host, port))) => {
                let host = if host.is_empty() { listener.host.clone() } else { host.as_str().into() };
                Some(Listener { host, port: *port, ..listener.clone() })
            }
        };
        listeners.iter().filter_map(apply).collect()
    }
}

fn read_entries(file: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let path = file.display();
    let mut bytes = Vec::new();
    let opened = std::fs::File::open(file).with_context(|| format!("open {path}"))?;
    opened.take(BYTES_MAX + 1).read_to_end(&mut bytes).with_context(|| format!("read {path}"))?;
    ensure!(bytes.len() as u64 <= BYTES_MAX, "{path} has more than {BYTES_MAX} bytes");
    Ok(entries(&bytes).with_context(|| format!("read {path}"))?.into_iter().collect())
}

fn read(file: &Path, node_id: NodeId) -> anyhow::Result<AddressMap> {
    let path = file.display();
    let own = format!("{node_id}.");
    let lines = read_entries(file)?.into_iter();
    let lines = lines.filter_map(|(name, address)| Some((name.strip_prefix(&own)?.to_uppercase(), address)));
    let parse = |(name, address): (String, String)| {
        let address = address.trim();
        if address.is_empty() {
            return Ok((name, None));
        }
        let (host, port) =
            address.rsplit_once(':').with_context(|| format!("{path}: {address} has no port"))?;
        let port = port.parse().ok().filter(|port| *port > 0);
        let port = port.with_context(|| format!("{path}: {address} has no port between 1 and 65535"))?;
        let host = host.trim_start_matches('[').trim_end_matches(']');
        Ok((name, Some((host.to_owned(), port))))
    };
    lines.map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_text(text: &str) -> anyhow::Result<AddressMap> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        read(file.path(), NodeId(1))
    }

    #[test]
    fn a_broker_reads_its_own_lines() {
        let addresses =
            read_text("0.outer=a:1\n1.outer = b.example.org:9094 \n11.outer=c:2\n1.V6=[::1]:5\n1.later=\n");
        let address = |host: &str, port| Some((host.to_owned(), port));
        let expected =
            [("OUTER", address("b.example.org", 9094)), ("V6", address("::1", 5)), ("LATER", None)];
        assert_eq!(addresses.unwrap(), expected.map(|(name, address)| (name.to_owned(), address)).into());
        for text in ["1.a=b", "1.a=b:0", "1.a=b:70000"] {
            assert!(read_text(text).is_err(), "{text}");
        }
        assert!(read_text(&"#".repeat(1024 * 1024 + 1)).is_err());
    }

    #[test]
    fn only_listeners_with_an_address_are_advertised() {
        let configured_addresses = read_text("1.OUTER=b:2\n1.LATER=\n1.NODE=:3").unwrap();
        let addresses = Advertised(watch::channel(Lines { addresses: configured_addresses, rack: None }).1);
        let listener = |name: &'static str, host: &'static str, port| Listener {
            name: name.into(),
            host: host.into(),
            port,
            ..Listener::default()
        };
        let configured = ["PLAIN", "OUTER", "LATER", "NODE"].map(|name| listener(name, "a", 1));
        let expected = [("PLAIN", "a", 1), ("OUTER", "b", 2), ("NODE", "a", 3)];
        assert_eq!(
            addresses.apply(&configured),
            expected.map(|(name, host, port)| listener(name, host, port))
        );
    }
}
