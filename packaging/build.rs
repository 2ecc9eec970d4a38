//! Build script of the binaries. In a release build, it passes the Git commit to `--version`, and the order of the broker's
//! functions to the linker. Other builds omit the commit, because otherwise every commit would trigger a rebuild.

#![allow(clippy::print_stdout, reason = "Cargo reads what a build script prints")]

use std::env::var;
use std::error::Error;
use std::fs;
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
            Ok(argument) => println!("cargo:rustc-link-arg-bins={argument}"),
            Err(error) => {
                println!("cargo:warning=without link_order.ld, the broker needs more CPU and memory: {error}")
            }
        }
    }
}

/// Fails unless the script works for an empty program. lld and GNU ld accept it, but gold and mold do not.
fn link_order_argument() -> Result<String, Box<dyn Error>> {
    let out = var("OUT_DIR")?;
    let [script, source, program] =
        ["link_order.ld", "empty.rs", "empty"].map(|name| format!("{out}/{name}"));
    fs::write(&script, LINK_ORDER)?;
    fs::write(&source, "fn main() {}")?;
    let (argument, flags) = (format!("-T{script}"), var("CARGO_ENCODED_RUSTFLAGS")?);
    let linked = Command::new(var("RUSTC")?)
        .args([&source, "-o", &program, "--target", &var("TARGET")?, "--cap-lints=allow"])
        .args(var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .args(flags.split('\x1f').filter(|flag| !flag.is_empty()))
        .args([&format!("-Clink-arg={argument}"), "-Cstrip=none"])
        .output()?;
    if !linked.status.success() {
        let log = format!("{out}/empty.log");
        fs::write(&log, linked.stderr)?;
        return Err(format!("a test of the linker failed; see {log}").into());
    }
    let has_legacy_names = String::from_utf8_lossy(&fs::read(program)?).contains("_ZN5empty4main");
    if has_legacy_names != LINK_ORDER.contains("_ZN13milena_broker") {
        return Err("this compiler has another scheme of symbol names; run `make link-order`".into());
    }
    Ok(argument)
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
