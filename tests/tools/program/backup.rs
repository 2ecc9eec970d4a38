//! `milena backup` on a directory without journals.

use std::fs;

use super::Shell;

#[test]
fn timeline_without_a_backup_is_listed_and_deleted_after_confirmation() {
    let (shell, timeline) = (Shell::new(), "0000000001000-0000000000000007");
    let start = shell.0.path().join(timeline).join("start");
    fs::create_dir(start.parent().unwrap()).unwrap();
    fs::write(&start, milena_storage::pack::encode_start("cluster")).unwrap();
    let check = |line: &str, code, note: &str| {
        shell.check(&format!("backup {line} --url file://{}", shell.0.path().display()), code, note)
    };
    assert!(check("list -o json", 0, "").contains(&format!(r#""timeline":"{timeline}""#)));
    check("verify", 1, "has no backup");
    check("describe --time yesterday", 2, "--time");
    check(&format!("delete --timeline {timeline}"), 1, "add --yes");
    check(&format!("delete --timeline {timeline} --yes"), 0, "Deleted timeline");
    assert!(!start.exists());
}
