//! Subscriptions by regular expression. The caller of a heartbeat resolves its member's expression, with its own permissions and
//! outside the coordinator's task; the result is a record.

use std::sync::Arc;

use bytestring::ByteString;

use super::request::ResolvedPattern;
use super::{Change, Draft, Matches, ModernType};
use crate::group::Turn;
use crate::group::table::Groups;

/// How long a caller has for an expression before the next caller gets one.
const RESOLVING_MS: i64 = 1_000;
/// The least time between two searches for one expression, however many topics are created.
const SEARCH_PAUSE_MS: i64 = 10_000;

impl Draft {
    /// The member's expression, if it is new or its topics may have changed.
    pub(super) fn outdated_pattern(&mut self, turn: &Turn<'_>, member: &ByteString) -> Option<ByteString> {
        let pattern = self.group.members.get(member)?.pattern()?;
        let is_outdated = self.group.patterns.get(pattern).is_none_or(|matches| {
            let life_ms = match matches.version < turn.topics.names_version.0 {
                true => SEARCH_PAUSE_MS,
                false => turn.settings.group_consumer_regex_refresh_interval_ms,
            };
            !(0..life_ms).contains(&turn.now.0.saturating_sub(matches.timestamp))
        });
        if !is_outdated || (1..=RESOLVING_MS).contains(&self.notes.resolving_until.ms_since(turn.now)) {
            return None;
        }
        self.notes.resolving_until = turn.now.plus_ms(RESOLVING_MS);
        Some(pattern.clone())
    }
}

pub(in crate::group) fn resolved(groups: &mut Groups, turn: &mut Turn<'_>, resolved: ResolvedPattern) {
    let ResolvedPattern { group, pattern, topics, version } = resolved;
    let Ok(mut draft) = Draft::open(groups, &group, ModernType::Consumer) else { return };
    draft.notes.resolving_until = turn.now;
    if draft.group.members.values().any(|member| member.pattern() == Some(&pattern)) {
        draft.is_changed =
            draft.group.patterns.get(&pattern).map_or(&[][..], |before| &before.topics) != topics;
        let matches = Matches { topics, version: version.0, timestamp: turn.now.0 };
        draft.write(Change::Pattern(pattern, Some(Arc::new(matches))));
        draft.update_epoch(turn);
    }
    draft.finish(groups, turn);
}
