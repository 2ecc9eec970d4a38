//! Subscriptions by regular expression. To resolve an expression means to find the topics that match it. The request handler of
//! the member's heartbeat does this outside the coordinator task, with the client's permissions. The result is stored as a
//! record.

use std::sync::Arc;

use bytestring::ByteString;

use super::request::ResolvedPattern;
use super::{Change, Matches, ModernType, PendingChanges};
use crate::group::StepContext;
use crate::group::table::Groups;

/// How long a request handler may take to resolve an expression. After this time, another request handler gets the work.
const RESOLVING_MS: i64 = 1_000;
/// The minimum time between two resolutions of the same expression, even if topics are created in between.
const SEARCH_PAUSE_MS: i64 = 10_000;

impl PendingChanges {
    /// Returns the member's regular expression if the caller must resolve it: the expression is new, or the topics that match it
    /// may have changed.
    pub(super) fn outdated_pattern(
        &mut self,
        context: &StepContext<'_>,
        member: &ByteString,
    ) -> Option<ByteString> {
        let pattern = self.group.members.get(member)?.pattern()?;
        let is_outdated = self.group.patterns.get(pattern).is_none_or(|matches| {
            let life_ms = match matches.version < context.topics.names_version.0 {
                true => SEARCH_PAUSE_MS,
                false => context.settings.group_consumer_regex_refresh_interval_ms,
            };
            !(0..life_ms).contains(&context.now.0.saturating_sub(matches.timestamp))
        });
        if !is_outdated || (1..=RESOLVING_MS).contains(&self.transient.resolving_until.ms_since(context.now))
        {
            return None;
        }
        self.transient.resolving_until = context.now.plus_ms(RESOLVING_MS);
        Some(pattern.clone())
    }
}

pub(in crate::group) fn resolved(
    groups: &mut Groups,
    context: &mut StepContext<'_>,
    resolved: ResolvedPattern,
) {
    let ResolvedPattern { group, pattern, topics, version } = resolved;
    let Ok(mut pending) = PendingChanges::open(groups, &group, ModernType::Consumer) else { return };
    pending.transient.resolving_until = context.now;
    if pending.group.members.values().any(|member| member.pattern() == Some(&pattern)) {
        pending.is_changed =
            pending.group.patterns.get(&pattern).map_or(&[][..], |before| &before.topics) != topics;
        let matches = Matches { topics, version: version.0, timestamp: context.now.0 };
        pending.write(Change::Pattern(pattern, Some(Arc::new(matches))));
        pending.update_epoch(context);
    }
    pending.finish(groups, context);
}
