//! Prints the reference page of all configuration keys. `make docs` runs it.

use std::io::{self, Write as _};

fn main() -> io::Result<()> {
    io::stdout().write_all(milena_core::config::reference::markdown().as_bytes())
}
