//! Reads a password. It is never an argument, because process lists and the shell's history would show it.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _};

use crate::failure::Failure;

const LINE_BYTES_MAX: u64 = 4096;

/// Asks for the password of `user` on a terminal. Otherwise reads the first line of standard input.
pub(super) fn read(user: &str) -> Result<String, Failure> {
    let failed = |error: io::Error| Failure::Failed(format!("cannot read the password: {error}"));
    let mut line = String::new();
    if io::stdin().is_terminal() {
        line = rpassword::prompt_password(format!("Password of {user}: ")).map_err(failed)?;
    } else {
        io::stdin().lock().take(LINE_BYTES_MAX + 1).read_line(&mut line).map_err(failed)?;
    }
    if line.len() as u64 > LINE_BYTES_MAX {
        return Err(Failure::Failed(format!(
            "the line with the password has more than {LINE_BYTES_MAX} bytes"
        )));
    }
    match encoding_rs::UTF_8.decode(line.as_bytes()).0.trim_end_matches(['\r', '\n']) {
        "" => Err(Failure::Failed("the password is empty: type it, or pass it on standard input".to_owned())),
        password => Ok(password.to_owned()),
    }
}
