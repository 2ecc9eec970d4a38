//! The first example of docs/operations/tls-and-authentication.md, run as it is written but for its ports. The later
//! examples for that broker run too: delegation tokens, and those of docs/operations/acls-and-quotas.md.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use milena_protocol::messages::MetadataRequest;
use milena_tests::ports::free_port;
use milena_tests::{Process, frame, paths};
use tempfile::TempDir;

const SECTION: &str = "## A closed broker in two minutes";
const BROKER: &str = "milena broker ";
const PORTS: [&str; 4] = ["9092", "9093", "9094", "9644"];
const TIMEOUT: Duration = Duration::from_secs(60);

/// Builds a shell command that has `milena` on its PATH.
fn shell(line: &str, dir: &Path) -> Command {
    let programs = paths::binary("milena").parent().unwrap().display().to_string();
    let path = format!("{programs}:{}", std::env::var("PATH").unwrap());
    let mut command = Command::new("bash");
    command.args(["-c", line]).current_dir(dir).env("PATH", path).env("MILENA_HTTP_LISTEN", "127.0.0.1:0");
    command.env("MILENA_READY_LINE", "it serves");
    command
}

/// Runs the commands of a code block and compares their output with the output shown on the page.
fn run(block: &str, dir: &Path, broker: &mut Option<Process>) {
    for call in block.split("$ ").skip(1) {
        let (line, expected) = call.split_once('\n').unwrap();
        if line.starts_with(BROKER) {
            let mut process = Process::start(shell(&format!("exec {line}"), dir)).unwrap();
            process.line_with("it serves", TIMEOUT);
            *broker = Some(process);
            continue;
        }
        let output = shell(line, dir).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{line}: {output:?}");
        assert!(expected.is_empty() || printed == expected, "{line}: {output:?}");
    }
}

#[test]
fn documented_example_secures_a_broker() {
    let dir = TempDir::new().unwrap();
    let page =
        fs::read_to_string(paths::repository().join("docs/operations/tls-and-authentication.md")).unwrap();
    let section = page.split_once(SECTION).unwrap().1.split("\n## ").next().unwrap();
    let ports = PORTS.map(|port| (format!(":{port}"), format!(":{}", free_port().unwrap())));
    let with_ports =
        |text: &str| ports.iter().fold(text.to_owned(), |text, (old, new)| text.replace(old, new));
    let section = with_ports(section);
    let mut broker = None;
    let mut parts = section.split("```");
    let mut count = 0;
    while let (Some(text), Some(block)) = (parts.next(), parts.next()) {
        let (language, block) = block.split_once('\n').unwrap();
        match language {
            "properties" if text.contains("client.properties") => {
                fs::write(dir.path().join("client.properties"), block).unwrap();
            }
            "properties" => fs::write(dir.path().join("server.properties"), block).unwrap(),
            _ => run(block, dir.path(), &mut broker),
        }
        count += 1;
    }
    assert!(count >= 5 && broker.is_some(), "{section}");
    let tokens = page.split_once("## Use delegation tokens").unwrap().1.split("\n## ").next().unwrap();
    let acls = fs::read_to_string(paths::repository().join("docs/operations/acls-and-quotas.md")).unwrap();
    for block in with_ports(&format!("{tokens}{acls}")).split("```sh\n").skip(1) {
        let script = format!("set -e\n{}", block.split_once("```").unwrap().0);
        let output = shell(&script, dir.path()).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    }
    let port = section.split_once("CLIENTS://:").unwrap().1.split(',').next().unwrap();
    let mut unauthenticated = frame::connect(&format!("localhost:{port}")).unwrap();
    assert!(
        frame::exchange(&mut unauthenticated, 12, &MetadataRequest::default()).is_err(),
        "an unauthenticated client is rejected"
    );
}
