//! The broker binary. The implementation is in the library, which the command-line tools also link.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    milena_broker::command(std::env::args_os())
}
