//! A PostgreSQL server with logical replication, on 127.0.0.1 and in a temporary directory.

use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use milena_tests::ports::free_port;
use milena_tests::{Process, java, within};
use tempfile::TempDir;

use crate::{TIMEOUT, installed};

/// Its superuser and its database are called `postgres`. It requires no password.
pub(super) struct Postgres {
    pub(super) port: u16,
    process: Process,
    _data: TempDir,
}

impl Postgres {
    pub(super) fn start() -> Self {
        let (data, port) = (TempDir::with_prefix("milena-postgres-").unwrap(), free_port().unwrap());
        let mut initdb = server_command("initdb", &data);
        initdb.args(["--username=postgres", "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync"]);
        java::run(initdb, "").unwrap();
        let mut server = server_command("postgres", &data);
        server.arg(format!("--port={port}"));
        server.args(["--listen_addresses=127.0.0.1", "--unix_socket_directories="]);
        server.args(["--wal_level=logical", "--fsync=off", "--jit=off"]);
        let mut process = Process::start(server).unwrap();
        process.line_with("ready to accept connections", TIMEOUT);
        Self { port, process, _data: data }
    }

    /// Runs the statements in one transaction, and returns the selected value.
    pub(super) fn run(&self, statements: &str) -> String {
        let mut psql = Command::new(installed("postgresql/bin/psql"));
        psql.args(["--no-psqlrc", "--tuples-only", "--command", statements]);
        psql.arg(format!("postgresql://postgres@127.0.0.1:{}/postgres", self.port));
        java::run(psql, "").unwrap().trim().to_owned()
    }
}

impl Drop for Postgres {
    /// After SIGKILL, the server's shared memory would stay allocated.
    fn drop(&mut self) {
        if self.process.ended().is_none() {
            self.process.signal("QUIT");
            within(TIMEOUT, || self.process.ended());
        }
    }
}

/// PostgreSQL does not run as root. In a user namespace it has another user id, but can still read root's cache.
fn server_command(name: &str, data: &TempDir) -> Command {
    let program = installed("postgresql/bin").join(name);
    let mut command = Command::new(&program);
    if data.path().metadata().unwrap().uid() == 0 {
        command = Command::new("unshare");
        command.arg("--map-user=65534").arg(program);
    }
    command.arg("-D").arg(data.path());
    command
}
