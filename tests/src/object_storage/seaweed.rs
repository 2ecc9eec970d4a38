//! SeaweedFS, a real S3 server, with one bucket. It listens only on 127.0.0.1.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use serde_json::json;
use tempfile::TempDir;

use crate::broker::TIMEOUT;
use crate::ports::free_port;
use crate::{ObjectStorage, Process, java, paths, within};

const BUCKET: &str = "milena";
const REGION: &str = "us-east-1";
const ACCESS_KEY: &str = "milena";
const SECRET_KEY: &str = "milena-secret";
const ARGUMENTS: [&str; 13] = [
    "-logtostderr",
    "server",
    "-s3",
    "-ip=127.0.0.1",
    "-ip.bind=127.0.0.1",
    "-master.telemetry=false",
    // A single master then starts without an election.
    "-master.peers=none",
    "-dir=.",
    "-volume.max=64",
    "-filer.localSocket=filer.sock",
    "-s3.localSocket=s3.sock",
    "-s3.config=s3.json",
    "-s3.port.iceberg=0",
];

/// A server that is killed when it is dropped.
#[derive(Debug)]
pub struct SeaweedFs {
    process: Process,
    port: u16,
    /// SeaweedFS has no option for these paths.
    sockets: Vec<String>,
    _directory: TempDir,
}

impl SeaweedFs {
    /// Returns the path that `hack/weed.sh` prints, or `None` if `SKIP_S3=1` is set. Fails if the program is not available.
    pub fn program() -> anyhow::Result<Option<PathBuf>> {
        let output =
            Command::new(paths::repository().join("hack/weed.sh")).stderr(Stdio::inherit()).output()?;
        ensure!(output.status.success(), "hack/weed.sh: {}", output.status);
        Ok(String::from_utf8(output.stdout)?.lines().next().map(PathBuf::from))
    }

    /// Starts a server, and waits until its bucket accepts objects.
    pub fn start() -> anyhow::Result<Self> {
        let directory = TempDir::with_prefix("milena-seaweedfs-")?;
        let keys = json!({"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY});
        let config = json!({"identities": [{"name": "tests", "credentials": [keys], "actions": ["Admin"]}]});
        fs::write(directory.path().join("s3.json"), config.to_string())?;
        let mut command =
            Command::new(Self::program()?.context("SKIP_S3=1 is set, but SeaweedFS is needed")?);
        command.env_clear().current_dir(directory.path()).args(ARGUMENTS);
        let (port, mut sockets) = (free_port()?, Vec::new());
        for (service, http) in
            [("master", free_port()?), ("volume", free_port()?), ("filer", free_port()?), ("s3", port)]
        {
            let grpc = free_port()?;
            command.arg(format!("-{service}.port={http}")).arg(format!("-{service}.port.grpc={grpc}"));
            sockets.push(format!("/tmp/seaweedfs-{service}-grpc-{grpc}.sock"));
        }
        let server = Self { process: Process::start(command)?, port, sockets, _directory: directory };
        for (path, body) in [("", ""), ("/ready", "ready")] {
            if within(TIMEOUT, || server.put(path, body).ok()).is_none() {
                server.put(path, body).with_context(|| server.process.lines().join("\n"))?;
            }
        }
        Ok(server)
    }

    /// Returns the port of the S3 API.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Describes a prefix of the bucket. `port` belongs to a server or to its [`FaultProxy`](super::FaultProxy).
    pub fn storage(port: u16, prefix: &str) -> ObjectStorage {
        let (url, endpoint) = (format!("s3://{BUCKET}/{prefix}"), format!("http://127.0.0.1:{port}"));
        let keys = [
            ("object.storage.url", url.as_str()),
            ("object.storage.endpoint", endpoint.as_str()),
            ("object.storage.region", REGION),
        ];
        // The last two override the developer's environment.
        let variables = [
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
            ("AWS_SESSION_TOKEN", ""),
            ("NO_PROXY", "127.0.0.1"),
        ];
        ObjectStorage::new(&keys, &variables)
    }

    fn put(&self, path: &str, body: &str) -> anyhow::Result<()> {
        let mut curl = Command::new("curl");
        curl.args(["--disable", "--silent", "--show-error", "--fail", "--noproxy", "*", "--max-time", "60"]);
        curl.arg("--aws-sigv4").arg(format!("aws:amz:{REGION}:s3"));
        curl.arg("--user").arg(format!("{ACCESS_KEY}:{SECRET_KEY}"));
        curl.args([
            "--header",
            "x-amz-content-sha256: UNSIGNED-PAYLOAD",
            "--request",
            "PUT",
            "--data-binary",
            body,
        ]);
        curl.arg(format!("http://127.0.0.1:{}/{BUCKET}{path}", self.port));
        java::run(curl, "").map(drop)
    }
}

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        self.process.kill();
        for socket in &self.sockets {
            fs::remove_file(socket).ok();
        }
    }
}
