//! `kubectl milena console`: forwards a local port to the console's Service, and opens the console in a browser.

use std::io::Write as _;
use std::process::{Command, Stdio};

use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::signal::unix::{SignalKind, signal};

use crate::Out;
use crate::failure::Failure;

const BROWSER: &str = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };

/// Forwards the port until a signal arrives or kubectl exits.
pub(super) async fn open(
    mut kubectl: Command,
    cluster: &str,
    port: Option<u16>,
    with_browser: bool,
    out: &mut Out,
) -> Result<(), Failure> {
    let (mut terminated, mut interrupted) =
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    kubectl.args([
        "port-forward",
        &format!("service/{cluster}-console"),
        &format!("{}:http", port.unwrap_or(0)),
    ]);
    let mut forward =
        tokio::process::Command::from(kubectl).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut lines = BufReader::new(forward.stdout.take().expect("stdout is piped")).lines();
    let forwarded = async {
        // Read the local port from kubectl's first line, such as `Forwarding from 127.0.0.1:41234 -> 9645`.
        let first = lines.next_line().await?.unwrap_or_default();
        let Some((_, port)) = first.split_once(" -> ").and_then(|(local, _)| local.rsplit_once(':')) else {
            return Err(Failure::Failed(format!(
                "the console cannot be reached; `console: {{}}` in the spec of {cluster} turns it on"
            )));
        };
        let url = format!("http://localhost:{port}/");
        writeln!(out, "The console of {cluster} is at {url} until you press Ctrl-C.")?;
        out.flush()?;
        if with_browser {
            // Ignore a missing browser, because the URL was already printed.
            Command::new(BROWSER).arg(url).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok();
        }
        while lines.next_line().await?.is_some() {}
        Err(Failure::Failed("kubectl port-forward has exited".to_owned()))
    };
    tokio::select! {
        biased;
        _ = terminated.recv() => Ok(()),
        _ = interrupted.recv() => Ok(()),
        ended = forwarded => ended,
    }
}
