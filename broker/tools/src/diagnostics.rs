//! Notes, warnings and errors on standard error.
//!
//! `eprint!` and `eprintln!` replace the standard macros in the whole crate. Those panic if standard error is closed or full,
//! which would end a tool before it has flushed its records or committed its offsets.

use std::fmt::Arguments;
use std::io::{self, Write as _};

macro_rules! eprint {
    ($($argument:tt)+) => { $crate::diagnostics::print(format_args!($($argument)+), "") };
}

macro_rules! eprintln {
    ($($argument:tt)+) => { $crate::diagnostics::print(format_args!($($argument)+), "\n") };
}

/// Like `eprintln!`, for work that was not done. The tool continues, and exits with code 1.
macro_rules! print_error {
    ($($argument:tt)+) => {{
        $crate::failure::set_incomplete();
        $crate::diagnostics::print(format_args!($($argument)+), "\n")
    }};
}

/// Like `writeln!`, for work that was not done and that Kafka's tool reports on standard output. The tool continues, and exits
/// with code 1.
macro_rules! write_error {
    ($($argument:tt)+) => {{
        $crate::failure::set_incomplete();
        writeln!($($argument)+)
    }};
}

/// Writes to standard error. A failed write is ignored, because there is no other place to report it.
pub(crate) fn print(text: Arguments<'_>, end: &str) {
    io::stderr().write_all(format!("{text}{end}").as_bytes()).ok();
}
