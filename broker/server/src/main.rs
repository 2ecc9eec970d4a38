//! The broker process. What it does is the library's, which the command-line tools contain too.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    milena_broker::command(std::env::args_os())
}
