//! Describes the whole program for help and shell completion: Milena's commands, the broker and Kafka's tools.
//!
//! Kafka's tools have their own parser. Each tool returns its options when it runs with `--help`, so they are declared only once.

use std::collections::BTreeSet;
use std::io::Write as _;

use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgAction, Command, CommandFactory as _};

use super::Arguments;
use crate::failure::Failure;
use crate::options::{Help, Takes};
use crate::{Out, TOOLS, run_tool};

/// Returns the help text or the usage error for arguments that do not run one of Milena's commands.
pub(super) async fn explain(arguments: &[String], out: &mut Out) -> Failure {
    match program(out).await.try_get_matches_from(arguments) {
        Err(error) => Failure::Clap(error),
        Ok(matches) => {
            let name = matches.subcommand_name().unwrap_or("the command");
            Failure::Usage(format!("{name} must be the first argument of milena"))
        }
    }
}

pub(super) async fn completion(shell: clap_complete::Shell, out: &mut Out) -> Result<(), Failure> {
    // The generator panics if a write fails, so it writes to memory.
    let mut script: Vec<u8> = Vec::new();
    clap_complete::generate(shell, &mut program(out).await, "milena", &mut script);
    Ok(out.write_all(&script)?)
}

async fn program(out: &mut Out) -> Command {
    // The broker and the tools do not have the global options, so these move down to Milena's commands.
    let root = Arguments::command();
    let global: Vec<Arg> = root.get_arguments().cloned().collect();
    let mut program = root.mut_args(|option| option.global(false)).mut_subcommands(|command| {
        if command.get_name() == "broker" {
            command.args(milena_broker::command_line().get_arguments().cloned())
        } else {
            command.args(global.clone())
        }
    });
    for name in TOOLS {
        if let Err(Failure::Help(help)) = Box::pin(run_tool(name, vec!["--help".to_owned()], out)).await {
            program = program.subcommand(tool(name, help));
        }
    }
    program
}

fn tool(name: &'static str, Help { about, specs }: Help) -> Command {
    let mut tool = Command::new(name).about(about.lines().next().unwrap_or(about).trim_end_matches('.'));
    if let Some((_, commands)) = about.split_once("Commands: ") {
        let commands = PossibleValuesParser::new(commands.trim_end_matches('.').split(", "));
        tool = tool.arg(Arg::new("COMMAND").value_parser(commands));
    }
    // The parser of the tools uses the first option with a name.
    let mut names = BTreeSet::new();
    tool.args(specs.into_iter().filter(|(name, ..)| names.insert(*name)).map(|(name, takes, help)| {
        let option = Arg::new(name).long(name).help(help);
        match takes {
            Takes::Nothing => option.action(ArgAction::SetTrue),
            Takes::Value => option.value_name("VALUE"),
            Takes::Values => option.value_name("VALUE").action(ArgAction::Append),
            Takes::Optional => option.value_name("VALUE").num_args(0..=1),
        }
    }))
}
