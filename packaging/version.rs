//! Build script of the binaries: hands the commit that they are built from to `--version`. Quick builds for tests go without, or
//! every commit would compile them anew.

#![allow(clippy::print_stdout, reason = "Cargo reads what a build script prints")]

use std::process::Command;

fn main() {
    println!("cargo:rerun-if-env-changed=MILENA_COMMIT");
    let given = std::env::var("MILENA_COMMIT").ok().filter(|commit| !commit.is_empty());
    let is_release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = given.or_else(|| if is_release { head() } else { None });
    let suffix = commit.map(|commit| format!(" ({commit})")).unwrap_or_default();
    println!("cargo:rustc-env=MILENA_VERSION={}{suffix}", env!("CARGO_PKG_VERSION"));
}

/// The commit that is checked out, if this is a checkout.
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
