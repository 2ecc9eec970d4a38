//! Rejects each kind of object in turn.
//!
//! A kind is rejected from its first write on. When the operator only repeats rejected writes, the kind that it wrote last is
//! accepted again. So each kind stays rejected while all writes that follow it succeed.

use std::collections::{HashMap, HashSet};

/// The number of rejections of one object after which the operator counts as stuck.
const REPEATS: usize = 4;

#[derive(Default)]
pub(super) struct Rejections {
    seen_kinds: HashSet<String>,
    rejected_kinds: Vec<String>,
    accepted_paths: HashSet<String>,
    /// The rejections of each path since the operator last made progress.
    repeats: HashMap<String, usize>,
}

impl Rejections {
    pub(super) fn rejects(&mut self, path: &str) -> bool {
        let mut in_namespace = path.split('/').skip_while(|it| *it != "namespaces");
        let kind = in_namespace.nth(2).unwrap_or(path).to_owned();
        if self.seen_kinds.insert(kind.clone()) {
            self.rejected_kinds.push(kind.clone());
            self.repeats.clear();
        }
        if !self.rejected_kinds.contains(&kind) {
            if self.accepted_paths.insert(path.to_owned()) {
                self.repeats.clear();
            }
            return false;
        }
        let repeats = self.repeats.entry(path.to_owned()).or_default();
        *repeats += 1;
        if *repeats == REPEATS {
            self.rejected_kinds.pop();
            self.repeats.clear();
        }
        true
    }
}
