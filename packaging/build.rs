//! Build script of the binaries. In a release build, it passes the Git commit to `--version`, and the order of the broker's
//! functions to the linker. Other builds omit the commit, because otherwise every commit would trigger a rebuild.

#![allow(clippy::print_stdout, reason = "Cargo reads what a build script prints")]

use std::env::var;
use std::process::Command;

/// The linker script that `make link-order` writes.
const LINK_ORDER: &str = include_str!("link_order.ld");

fn main() {
    println!("cargo:rerun-if-env-changed=MILENA_COMMIT");
    let from_env = var("MILENA_COMMIT").ok().filter(|commit| !commit.is_empty());
    let is_release = var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = from_env.or_else(|| if is_release { head() } else { None });
    let suffix = commit.map(|commit| format!(" ({commit})")).unwrap_or_default();
    println!("cargo:rustc-env=MILENA_VERSION={}{suffix}", env!("CARGO_PKG_VERSION"));
    if is_release && env!("CARGO_PKG_NAME") != "milena-operator" {
        match link_order_argument() {
            Some(argument) => println!("cargo:rustc-link-arg-bins={argument}"),
            None => println!(
                "cargo:warning=the linker rejects link_order.ld; the broker will need more CPU and memory"
            ),
        }
    }
}

/// Returns `None` unless the linker accepts the script for an empty program. lld and GNU ld do, but gold and mold do not.
fn link_order_argument() -> Option<String> {
    let out = var("OUT_DIR").ok()?;
    let (script, source) = (format!("{out}/link_order.ld"), format!("{out}/empty.rs"));
    std::fs::write(&script, LINK_ORDER).and_then(|()| std::fs::write(&source, "fn main() {}")).ok()?;
    let (argument, flags) = (format!("-T{script}"), var("CARGO_ENCODED_RUSTFLAGS").ok()?);
    let linked = Command::new(var("RUSTC").ok()?)
        .args([&source, "--out-dir", &out, "--target", &var("TARGET").ok()?])
        .args(var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .args(flags.split('\x1f').filter(|flag| !flag.is_empty()))
        .arg(format!("-Clink-arg={argument}"))
        .output();
    linked.ok()?.status.success().then_some(argument)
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
