//! Build script of the binaries. It passes the Git commit to `--version`. Non-release builds omit the commit, because otherwise
//! every commit would trigger a rebuild.

#![allow(clippy::print_stdout, reason = "Cargo reads what a build script prints")]

use std::process::Command;

fn main() {
    println!("cargo:rerun-if-env-changed=MILENA_COMMIT");
    let from_env = std::env::var("MILENA_COMMIT").ok().filter(|commit| !commit.is_empty());
    let is_release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = from_env.or_else(|| if is_release { head() } else { None });
    let suffix = commit.map(|commit| format!(" ({commit})")).unwrap_or_default();
    println!("cargo:rustc-env=MILENA_VERSION={}{suffix}", env!("CARGO_PKG_VERSION"));
}

/// Returns the current commit, or `None` outside a Git checkout.
fn head() -> Option<String> {
    let git = |arguments: &[&str]| {
        let output =
            Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
        Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
    };
    for file in ["HEAD", "logs/HEAD"] {
        println!(
            "cargo:rerun-if-changed={}",
            git(&["rev-parse", "--path-format=absolute", "--git-path", file])?
        );
    }
    git(&["rev-parse", "--short=12", "HEAD"])
}
