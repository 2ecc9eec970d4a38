//! Asks for confirmation before a destructive action, and confirms a change afterwards. Both use standard error.

use std::io::{self, BufRead as _, IsTerminal as _};

use milena_client::Refused;

use crate::failure::Failure;

/// The flags of every command that deletes or resets something.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct ConfirmArgs {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(super) yes: bool,
    /// Print what would be done, without doing it
    #[arg(long)]
    pub(super) dry_run: bool,
}

impl ConfirmArgs {
    /// Returns whether to proceed. If standard input is not a terminal, `--yes` is required.
    pub(super) fn confirm(self, question: &str) -> Result<bool, Failure> {
        if self.dry_run {
            eprintln!("would {question}");
            return Ok(false);
        }
        if self.yes {
            return Ok(true);
        }
        if !io::stdin().is_terminal() {
            return Err(Failure::Usage(format!("add --yes to {question}")));
        }
        eprint!("{question}? [y/N] ");
        let mut input = String::new();
        io::stdin().lock().read_line(&mut input)?;
        if !input.trim().eq_ignore_ascii_case("y") {
            return Err(Failure::Failed("nothing was changed".to_owned()));
        }
        Ok(true)
    }
}

/// Prints a line such as `Created topic orders.` for each changed item. Returns an error that lists the failed items.
pub(super) fn report<T>(
    action: &str,
    results: impl IntoIterator<Item = (String, Result<T, Refused>)>,
) -> Result<(), Failure> {
    let mut failed = Vec::new();
    for (name, result) in results {
        match result {
            Ok(_) => eprintln!("{action} {name}."),
            Err(rejection) => failed.push(format!("{name}: {}", Failure::from(rejection).message())),
        }
    }
    if failed.is_empty() { Ok(()) } else { Err(Failure::Failed(failed.join("\n"))) }
}
