//! Notes, warnings and errors on standard error.
//!
//! These macros replace those of the standard library in the whole crate. The standard macros panic if standard error is closed
//! or full, which would end a tool before it has flushed its records or committed its offsets.

use std::fmt::Arguments;
use std::io::{self, Write as _};

macro_rules! eprint {
    ($($argument:tt)+) => { $crate::diagnostics::print(format_args!($($argument)+), "") };
}

macro_rules! eprintln {
    ($($argument:tt)+) => { $crate::diagnostics::print(format_args!($($argument)+), "\n") };
}

/// Writes to standard error. A failed write is ignored, because there is no other place to report it.
pub(crate) fn print(text: Arguments<'_>, end: &str) {
    io::stderr().write_all(format!("{text}{end}").as_bytes()).ok();
}
