//! The manual: its links lead somewhere, and troubleshooting covers every alert and reason.

use std::collections::BTreeSet;
use std::path::Path;

use regex::Regex;

use crate::{assert_none, read, root, tracked};

/// The first capture group of every match.
fn captures(pattern: &str, text: &str) -> BTreeSet<String> {
    let pattern = Regex::new(pattern).expect("a valid pattern");
    pattern.captures_iter(text).map(|found| found[1].to_owned()).collect()
}

/// The anchors that GitHub derives from the headings of a page.
fn anchors(page: &Path) -> BTreeSet<String> {
    let is_kept = |letter: &char| letter.is_alphanumeric() || matches!(letter, '-' | '_');
    let anchor =
        |heading: &String| heading.to_lowercase().replace(' ', "-").chars().filter(is_kept).collect();
    captures(r"(?m)^#+ (.*)$", &read(page)).iter().map(anchor).collect()
}

#[test]
fn links_lead_to_files_and_headings() {
    let mut broken = Vec::new();
    for page in tracked(&["md"]) {
        for link in
            captures(r"\[[^\]]*\]\(([^)\s]+)\)", &read(&page)).iter().filter(|link| !link.contains("://"))
        {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            if !root().join(&target).exists() || !anchor.is_empty() && !anchors(&target).contains(anchor) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert_none(&broken);
}

#[test]
fn pages_that_the_code_names_exist() {
    let pages = Regex::new(r"\bdocs/[\w/-]+\.md").unwrap();
    let mut broken = Vec::new();
    for path in tracked(&["rs", "sh", "py", "yaml", "toml", "txt", "md"]) {
        let text = read(&path);
        let missing =
            pages.find_iter(&text).map(|page| page.as_str()).filter(|page| !root().join(page).exists());
        broken.extend(missing.map(|page| format!("{}: {page}", path.display())));
    }
    assert_none(&broken);
}

#[test]
fn index_lists_every_page() {
    let index = read(Path::new("docs/README.md"));
    let pages = tracked(&["md"]);
    let pages = pages.iter().filter_map(|page| page.strip_prefix("docs").ok()?.to_str());
    let missing = pages.filter(|page| *page != "README.md" && !index.contains(&format!("({page})")));
    assert_none(&Vec::from_iter(missing.map(|page| format!("docs/README.md lacks {page}"))));
}

#[test]
fn troubleshooting_explains_every_alert_and_reason() {
    let page = read(Path::new("docs/operations/troubleshooting.md"));
    let has_parts = |entry: &&str| ["Meaning", "Cause", "Remedy"].iter().all(|part| entry.contains(part));
    let entries: BTreeSet<_> =
        page.split("\n### ").filter(has_parts).filter_map(|entry| entry.lines().next()).collect();
    let chart: String =
        tracked(&["yaml"]).iter().filter(|path| path.starts_with("charts")).map(|path| read(path)).collect();
    let alerts = captures(r"alert: (\w+)", &chart);
    let reasons = read(Path::new("docs/reference/conditions.md"));
    let rows = reasons
        .lines()
        .skip_while(|line| !line.starts_with("## Reasons"))
        .filter(|line| line.starts_with('|'));
    let reasons = captures(r"`([A-Z][a-z]\w+)`", &rows.collect::<String>());
    assert!(alerts.len() > 10 && reasons.len() > 10, "{alerts:?} {reasons:?}");
    let missing = alerts.iter().chain(&reasons).filter(|name| !entries.contains(name.as_str()));
    assert_none(&Vec::from_iter(missing.map(|name| format!("troubleshooting.md lacks {name}"))));
}
