//! `cargo install --git` rejects a crate that depends on a directory of another workspace, and `tests` contains such workspaces.

use std::path::{Component, Path, PathBuf};

use super::{assert_none, read, tracked};

#[test]
fn the_product_depends_on_no_test_directory() {
    let manifests: Vec<_> = tracked(&["toml"])
        .into_iter()
        .filter(|path| path.ends_with("Cargo.toml"))
        .filter(|path| path.starts_with("broker") || path.starts_with("operator"))
        .collect();
    assert!(
        manifests.iter().any(|path| path == Path::new("broker/server/Cargo.toml")),
        "the broker has no manifest"
    );
    let mut broken = Vec::new();
    for manifest in manifests {
        let directory = manifest.parent().expect("a manifest is in a directory");
        for path in paths(&read(&manifest)) {
            let target = resolved(&directory.join(&path));
            if target.starts_with("tests") {
                broken.push(format!("{} depends on {}", manifest.display(), target.display()));
            }
        }
    }
    assert_none(&broken);
}

/// The values of `path = "..."` in a manifest.
fn paths(manifest: &str) -> Vec<String> {
    let values = manifest.split("path = \"").skip(1);
    values.filter_map(|rest| rest.split('"').next()).map(str::to_owned).collect()
}

/// `path` without its `..`.
fn resolved(path: &Path) -> PathBuf {
    let mut resolved = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(component);
        }
    }
    resolved
}
