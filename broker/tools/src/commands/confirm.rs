//! Asks before something is lost.

use std::io::{self, BufRead as _, IsTerminal as _};

use crate::failure::Failure;

/// What every command has that deletes or resets.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct Consent {
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    /// Say what would be done, and do nothing
    #[arg(long)]
    pub(super) dry_run: bool,
}

impl Consent {
    /// Whether to go on. Without a terminal nobody can be asked: `--yes` has to be there.
    pub(super) fn given(self, question: &str) -> Result<bool, Failure> {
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
        let mut answer = String::new();
        io::stdin().lock().read_line(&mut answer)?;
        if !answer.trim().eq_ignore_ascii_case("y") {
            return Err(Failure::Failed("nothing was changed".to_owned()));
        }
        Ok(true)
    }
}
