//! `milena recover`: shows and changes the verdicts of a stopped node.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};

use milena_broker::Config;
use milena_broker::recover_tool::{Step, StoppedNode};

use super::confirm::ConfirmArgs;
use super::table::{Format, Table};
use crate::Out;
use crate::failure::Failure;

/// The file of the Debian package and of the operator's pods.
const DEFAULT_CONFIG: &str = "/etc/milena/server.properties";

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// The node's properties file; KAFKA_* variables apply too [default: /etc/milena/server.properties, if it exists]
    #[arg(long, global = true, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Show or declare only this directory of the node
    #[arg(long, global = true)]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Declare that the data is a copy or snapshot, so that it never overrides other nodes
    Restored(ConfirmArgs),
    /// Declare that the data has all that this node has written, so that it starts and votes
    Current(ConfirmArgs),
    /// Write the metadata log to standard output, as a tar file
    Export,
    /// Replace the metadata log with another node's export, from standard input
    Import(ConfirmArgs),
    /// Give a voter that has lost its volume its old directory id
    Identity {
        /// The id that /readyz of the voters names
        #[arg(allow_hyphen_values = true)]
        directory_id: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

pub(super) fn run(arguments: Arguments, format: Format, out: &mut Out) -> Result<(), Failure> {
    let failed = |error: anyhow::Error| Failure::Failed(format!("{error:#}"));
    if arguments.dir.is_some()
        && matches!(arguments.action, Some(Action::Export | Action::Import(_) | Action::Identity { .. }))
    {
        return Err(Failure::Usage(
            "this action always uses the directory of the metadata log; omit --dir".to_owned(),
        ));
    }
    let file = arguments.config.as_deref().or(Some(Path::new(DEFAULT_CONFIG)).filter(|it| it.exists()));
    let config = Config::load(file, &[], std::env::vars()).map_err(failed)?;
    let is_import = matches!(arguments.action, Some(Action::Import(_)));
    let node = StoppedNode::open(config, arguments.dir.as_deref(), is_import).map_err(failed)?;
    node.missing_dirs()
        .iter()
        .for_each(|it| eprintln!("{} is not a directory, and is left out", it.display()));
    let (steps, confirm) = match arguments.action {
        None => return show(&node, format, out).map_err(failed),
        Some(Action::Export) if io::stdout().is_terminal() => {
            return Err(Failure::Usage("redirect the export to a file or a pipe".to_owned()));
        }
        Some(Action::Export) => return node.export(out).map_err(failed),
        Some(Action::Restored(confirm)) => (node.declare_restored(), confirm),
        Some(Action::Current(confirm)) => (node.declare_current(), confirm),
        Some(Action::Import(_)) if io::stdin().is_terminal() => {
            return Err(Failure::Usage(
                "pass the output of `milena recover export` as standard input".to_owned(),
            ));
        }
        Some(Action::Import(confirm)) => (node.import(&mut io::stdin().lock()), confirm),
        Some(Action::Identity { directory_id, confirm }) => (node.set_identity(&directory_id), confirm),
    };
    let steps = steps.map_err(failed)?;
    steps.iter().for_each(|step| eprintln!("- {}", step.text));
    if confirm.confirm("make these changes")? {
        node.perform(steps).map_err(failed)?;
        eprintln!("Done. Start the node.");
    }
    Ok(())
}

fn show(node: &StoppedNode, format: Format, out: &mut Out) -> anyhow::Result<()> {
    let findings = node.findings()?;
    let choices: [(&str, Vec<Step<'_>>); 2] =
        [("restored", node.declare_restored()?), ("current", node.declare_current()?)];
    if format != Format::Text {
        let mut table = Table::new(["directory", "verdict", "evidence"]);
        findings.into_iter().for_each(|it| {
            table.row([it.path.display().to_string().into(), it.verdict.into(), it.evidence.into()])
        });
        return table.print(format, out).map_err(|it| anyhow::anyhow!("{}", it.message()));
    }
    for finding in findings {
        writeln!(out, "{}: {}", finding.path.display(), finding.verdict)?;
        finding.evidence.iter().try_for_each(|line| writeln!(out, "- {line}"))?;
    }
    for (name, steps) in choices {
        writeln!(out, "\n`milena recover {name}` would:")?;
        steps.iter().try_for_each(|step| writeln!(out, "- {}", step.text))?;
    }
    Ok(())
}
