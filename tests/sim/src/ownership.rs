//! Checks that a partition of a consumer group, or an active task of a streams group, has one owner.
//!
//! A member may get an item that another member has not released only if that other member was fenced. The fenced member must
//! not reach the new owner's epoch without rejoining. This check uses epochs, because a response does not prove that a session
//! was renewed: it may come from a former coordinator. If a member has such proof, it must also not be fenced before its timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use tokio::time::Instant;

/// A member's own view of its state since it last joined.
#[derive(Debug, Default)]
struct MemberView<T> {
    epoch: i32,
    /// Each owned item, with the epoch in which it was assigned.
    owned: BTreeMap<T, i32>,
    /// The epoch at which another member was assigned one of these items.
    fenced_at: Option<i32>,
    /// No other member may get one of these items before this time.
    exclusive_until: Option<Instant>,
}

/// The views of all members of a group, by member number.
#[derive(Debug, Default)]
pub(crate) struct Ownership<T>(BTreeMap<usize, MemberView<T>>);

impl<T: Clone + Debug + Default + Ord> Ownership<T> {
    pub(crate) fn epoch(&self, member: usize) -> i32 {
        self.0.get(&member).map_or(0, |view| view.epoch)
    }

    pub(crate) fn owned(&self, member: usize) -> BTreeSet<T> {
        self.0.get(&member).into_iter().flat_map(|view| view.owned.keys().cloned()).collect()
    }

    /// Records that a member releases all its items, in order to leave or rejoin.
    pub(crate) fn release_all(&mut self, member: usize) {
        self.0.remove(&member);
    }

    /// Records the items that a member owns after a heartbeat. Returns all views as an error if an item had two owners.
    pub(crate) fn update(&mut self, member: usize, epoch: i32, items: &BTreeSet<T>) -> Result<(), String> {
        let own = self.0.entry(member).or_default();
        if items.iter().any(|item| !own.owned.contains_key(item)) {
            // A former coordinator can assign an item that the member has already released.
            own.exclusive_until = None;
        }
        own.owned =
            items.iter().map(|item| (item.clone(), own.owned.get(item).copied().unwrap_or(epoch))).collect();
        own.epoch = epoch;
        for (_, other) in self.0.iter_mut().filter(|(other, _)| **other != member) {
            if items.iter().any(|item| other.owned.get(item).is_some_and(|since| *since <= epoch)) {
                other.fenced_at.get_or_insert(epoch);
            }
        }
        if self.0.values().any(|view| view.fenced_at.is_some_and(|at| view.epoch >= at)) {
            return Err(format!("{:?}", self.0));
        }
        Ok(())
    }

    /// Records that the current coordinator has confirmed the member's items, and that no timeout expires before `until`.
    pub(crate) fn renew(&mut self, member: usize, until: Instant) {
        self.0.entry(member).or_default().exclusive_until = Some(until);
    }

    /// Returns all views as an error if a member has lost an item to another member before its timeout.
    pub(crate) fn check_timeouts(&self, now: Instant) -> Result<(), String> {
        let mut fenced = self.0.values().filter(|view| view.fenced_at.is_some());
        if fenced.any(|view| view.exclusive_until.is_some_and(|until| now < until)) {
            return Err(format!("a member is fenced before its timeout, at {now:?}: {:?}", self.0));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Each heartbeat is a member, its epoch, and one letter for each item. Epoch 0 is a rejoin.
    fn first_violation(heartbeats: &[(usize, i32, &str)]) -> Option<usize> {
        let mut ownership = Ownership::<char>::default();
        heartbeats.iter().position(|&(member, epoch, items)| {
            if epoch == 0 {
                ownership.release_all(member);
            }
            ownership.update(member, epoch, &items.chars().collect()).is_err()
        })
    }

    #[test]
    fn two_owners_in_one_epoch_are_detected() {
        assert_eq!(first_violation(&[(0, 2, "ab"), (1, 2, "b")]), Some(1));
    }

    #[test]
    fn assignment_before_the_release_is_detected() {
        assert_eq!(first_violation(&[(0, 2, "ab"), (1, 3, "b"), (0, 2, "a"), (0, 3, "a")]), Some(3));
        assert_eq!(first_violation(&[(0, 2, "ab"), (0, 2, "a"), (1, 3, "b"), (0, 3, "a")]), None);
    }

    #[test]
    fn fencing_before_the_timeout_is_detected() {
        let start = Instant::now();
        let until = start + Duration::from_secs(2);
        // Member 0 has the items `later` after its renewal. Then member 1 gets `taken`.
        let is_violation = |later: &str, taken: &str, now: Instant| {
            let mut ownership = Ownership::<char>::default();
            ownership.update(0, 5, &BTreeSet::from(['a', 'b'])).unwrap();
            ownership.renew(0, until);
            ownership.update(0, 5, &later.chars().collect()).unwrap();
            ownership.update(1, 6, &taken.chars().collect()).unwrap();
            ownership.check_timeouts(now).is_err()
        };
        assert!(is_violation("ab", "b", start));
        assert!(is_violation("a", "a", start));
        assert!(!is_violation("ab", "b", until));
        assert!(!is_violation("a", "b", start));
        assert!(!is_violation("abc", "c", start));
    }

    #[test]
    fn fenced_member_is_not_an_owner() {
        assert_eq!(
            first_violation(&[(0, 2, "ab"), (1, 4, "ab"), (0, 2, "ab"), (0, 0, ""), (0, 5, "")]),
            None
        );
    }
}
