//! Copies, restores and empties the log directory of a node with the tools of an administrator.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use milena_tests::cluster::Node;
use milena_tests::eventually;

use crate::TIMEOUT;
use crate::retried::retry;

pub(crate) const CP: &[&str] = &["cp", "-a"];
/// Without the window, `rsync` would miss a change of the same size in the second of the copy.
pub(crate) const RSYNC: &[&str] = &["rsync", "-a", "--delete", "--modify-window=-1"];

/// Repeats the command until it succeeds, because a running node removes temporary files.
pub(crate) fn copy(tool: &[&str], from: &Path, to: &Path) {
    let run = || Command::new(tool[0]).args(&tool[1..]).arg(from.join(".")).arg(to).status().unwrap();
    eventually("a complete copy", TIMEOUT, || run().success().then_some(()));
}

pub(crate) fn save(node: &Node) {
    copy(RSYNC, &node.dir().join("data"), &node.dir().join("copy"));
}

pub(crate) fn put_back(tool: &[&str], node: &Node) {
    copy(tool, &node.dir().join("copy"), &node.dir().join("data"));
}

pub(crate) fn wipe(node: &Node) {
    fs::remove_dir_all(node.dir().join("data")).unwrap();
}

/// Waits until the node runs, is not ready, and names `reason`.
pub(crate) fn await_not_ready(node: &Node, reason: &str) {
    retry(&format!("see {reason:?} on node {}", node.id()), async || {
        let (status, text) = node.page("/readyz")?;
        ensure!(status == 503 && text.contains(reason), "{status} {text}");
        Ok(())
    });
}
