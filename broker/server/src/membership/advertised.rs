//! Advertised addresses that change while the broker runs, such as the addresses of load balancers and nodes.
//!
//! `advertised.listeners.file` names a properties file that all brokers of a cluster share. Each line has the form
//! `<node id>.<LISTENER>=host:port` and overrides `advertised.listeners`. If a line has only a port, the host from
//! `advertised.listeners` is kept. If a line has no address, the listener is not advertised. The broker reads the file every
//! [`POLL_INTERVAL`] and registers again when the lines with its node id change.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use milena_core::config::file::entries;
use milena_protocol::NodeId;
use milena_protocol::messages::broker_registration::Listener;
use tokio::sync::watch;

use crate::runtime::task;

/// Interval between two reads of the file.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum file size. Larger files are rejected.
const BYTES_MAX: u64 = 1024 * 1024;

/// Host and port by listener name. The value is `None` while the listener has no address.
type AddressMap = BTreeMap<String, Option<(String, u16)>>;

/// The current advertised addresses of this broker.
#[derive(Debug, Clone)]
pub(crate) struct Addresses(watch::Receiver<AddressMap>);

impl Addresses {
    /// Reads the file, if one is configured, and starts a task that watches it for changes.
    pub(crate) fn follow(file: Option<&PathBuf>, node_id: NodeId) -> anyhow::Result<Self> {
        let Some(file) = file.cloned() else { return Ok(Self(watch::channel(AddressMap::new()).1)) };
        let (sender, receiver) = watch::channel(read(&file, node_id)?);
        task::spawn_essential("addresses", async move {
            let mut failed = false;
            while !sender.is_closed() {
                tokio::time::sleep(POLL_INTERVAL).await;
                let path = file.clone();
                let Ok(read) = task::spawn_blocking(move || read(&path, node_id)).await else { return };
                match read {
                    Ok(next) => {
                        failed = false;
                        sender.send_if_modified(|current| std::mem::replace(current, next) != *current);
                    }
                    Err(error) if !failed => {
                        failed = true;
                        tracing::warn!("{error:#}; keeping the previous addresses");
                    }
                    Err(_) => {}
                }
            }
        });
        Ok(Self(receiver))
    }

    /// Waits until the addresses change. Never completes if no file is configured.
    pub(crate) async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Returns `listeners` with the addresses from the file. Omits listeners that have no address yet.
    pub(crate) fn apply(&self, listeners: &[Listener]) -> Vec<Listener> {
        let addresses = self.0.borrow();
        let apply = |listener: &Listener| match addresses.get(&*listener.name) {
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

fn read(file: &Path, node_id: NodeId) -> anyhow::Result<AddressMap> {
    let path = file.display();
    let mut bytes = Vec::new();
    let opened = std::fs::File::open(file).with_context(|| format!("open {path}"))?;
    opened.take(BYTES_MAX + 1).read_to_end(&mut bytes).with_context(|| format!("read {path}"))?;
    ensure!(bytes.len() as u64 <= BYTES_MAX, "{path} has more than {BYTES_MAX} bytes");
    let own = format!("{node_id}.");
    let lines = entries(&bytes).with_context(|| format!("read {path}"))?.into_iter();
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
        let addresses = Addresses(watch::channel(configured_addresses).1);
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
