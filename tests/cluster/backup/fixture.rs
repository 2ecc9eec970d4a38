//! Adds backups to the fixture of tiered storage: their status, `milena backup`, and the loss of all disks.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use milena_protocol::Timestamp;
use milena_protocol::messages::ProduceRequest;
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_tests::{ObjectStorage, now_ms, paths, request};
use serde_json::Value;

use crate::retried::retry;
use crate::tiered::fixture::Tiered;

pub(crate) const BACKUP: &[(&str, &str)] = &[
    ("backup.enable", "true"),
    ("backup.interval.ms", "100"),
    ("remote.log.manager.task.interval.ms", "250"),
];
/// Transactions and group offsets are cut shortly before the point. This is ten times that distance on an idle machine.
const CUT_DISTANCE_MS_MAX: i64 = 1000;

pub(crate) fn directory() -> ObjectStorage {
    ObjectStorage::directory().unwrap()
}

pub(crate) fn start(storage: ObjectStorage, nodes: usize, settings: &[(&str, &str)]) -> Tiered {
    Tiered::start_with(storage, nodes, &[BACKUP, settings].concat())
}

pub(super) fn url(storage: &ObjectStorage) -> &str {
    storage.keys().into_iter().find(|(key, _)| *key == "object.storage.url").unwrap().1
}

/// Runs `milena backup` and returns the rows of its table. The error has the exit status and the message.
pub(crate) fn backup_tool(storage: &ObjectStorage, arguments: &[&str]) -> anyhow::Result<Vec<Value>> {
    let mut command = Command::new(paths::binary("milena"));
    command.arg("backup").args(arguments).args(["-o", "json"]).envs(storage.variables());
    for (key, value) in storage.keys() {
        command.arg(key.replace("object.storage.", "--")).arg(value);
    }
    let output = command.output()?;
    ensure!(output.status.success(), "{}: {}", output.status, String::from_utf8_lossy(&output.stderr));
    Ok(if output.stdout.is_empty() { Vec::new() } else { serde_json::from_slice(&output.stdout)? })
}

#[track_caller]
pub(super) fn assert_tool_fails(storage: &ObjectStorage, arguments: &[&str], cause: &str) {
    let error = backup_tool(storage, arguments).unwrap_err().to_string();
    assert!(error.starts_with("exit status: 1:") && error.contains(cause), "{error}");
}

/// Inverts the byte at the position that `position` returns for the file's size. Returns the file's name.
pub(crate) fn damage(path: &Path, position: fn(usize) -> usize) -> &str {
    let bytes = fs::read(path).unwrap();
    let position = position(bytes.len());
    // A running node may read or extend the file, so only this byte is written.
    let file = fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(&[!bytes[position]], position as u64).unwrap();
    path.file_name().unwrap().to_str().unwrap()
}

/// Builds a request with one record, whose timestamp is the current time.
pub(crate) fn produce_request(
    partition: (&str, i32),
    mut batch: BatchBuilder,
    key: &str,
    value: Option<&str>,
) -> ProduceRequest {
    let (key, value) = (Some(key.as_bytes()), value.map(str::as_bytes));
    batch.push(NewRecord { timestamp: Timestamp(now_ms()), key, value, ..NewRecord::default() });
    ProduceRequest { timeout_ms: 10_000, ..request::produce(partition, -1, batch.build().into_bytes()) }
}

pub(super) fn parse_time_ms(time: &Value) -> Option<i64> {
    Some(time.as_str()?.parse::<jiff::Timestamp>().ok()?.as_millisecond())
}

impl Tiered {
    /// Waits until a restore has everything that was acknowledged before this call. Returns its `restore.time`.
    pub(crate) fn await_backup(&self) -> String {
        let needed = Some(now_ms() + CUT_DISTANCE_MS_MAX);
        retry("see a current backup", async || {
            let status = self.find_status(|status| parse_time_ms(&status["until"]) >= needed)?;
            let until = status["until"].as_str().unwrap();
            // After a late journal, the point is earlier than `until`.
            let rows = backup_tool(&self.storage, &["describe", "--time", until])?;
            ensure!(rows.first().and_then(|row| parse_time_ms(&row["time"])) >= needed, "{rows:?}");
            Ok(until.to_owned())
        })
    }

    /// Waits until the `/backup` page of any running node meets a condition.
    pub(super) fn await_status(&self, description: &str, holds: impl Fn(&Value) -> bool) -> Value {
        retry(&format!("see {description}"), async || self.find_status(&holds))
    }

    pub(crate) fn await_imported(&self) {
        self.await_status("the end of the import", |status| status["restore"]["state"] == "Done");
    }

    /// Waits until a restore reports an error that contains `cause`, and checks that no timeline has begun.
    pub(super) fn await_blocked_restore(&self, cause: &str) {
        let status = self.await_status(cause, |status| {
            let restore = &status["restore"];
            restore["state"] == "Waiting" && restore["message"].as_str().is_some_and(|it| it.contains(cause))
        });
        assert!(status["timeline"].is_null() && status["knowsVoters"] == true, "{status}");
    }

    pub(crate) fn timeline(&self) -> String {
        let status = self.await_status("a timeline", |status| status["timeline"].is_string());
        status["timeline"].as_str().unwrap().to_owned()
    }

    /// Returns the sum of a metric over all its labels and the running nodes.
    pub(super) fn metric(&self, name: &str) -> f64 {
        let pages = retry("read the metrics", async || self.pages("/metrics"));
        let series = pages.iter().flat_map(|page| page.lines()).filter(|line| line.starts_with(name));
        series.map(|line| line.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap()).sum()
    }

    /// Kills all nodes and deletes their data.
    pub(crate) fn lose_disks(&mut self) {
        self.cluster.kill_all();
        for node in self.cluster.nodes() {
            fs::remove_dir_all(node.dir().join("data")).unwrap();
        }
    }

    fn find_status(&self, holds: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        let pages = self.pages("/backup")?;
        let mut statuses = pages.iter().filter_map(|page| serde_json::from_str::<Value>(page).ok());
        statuses.find(holds).with_context(|| pages.join(" "))
    }

    fn pages(&self, path: &str) -> anyhow::Result<Vec<String>> {
        let running = self.cluster.nodes().iter().filter(|node| node.process().is_some());
        running.map(|node| node.page(path).map(|(_, body)| body)).collect()
    }
}
