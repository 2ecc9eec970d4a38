//! The groups of a coordinator, of every type, by their ids.

use std::collections::BTreeMap;

use bytes::Bytes;
use bytestring::ByteString;
use milena_protocol::{ErrorCode, Timestamp};

use super::classic::ClassicGroup;
use super::modern::{ModernGroup, ModernRecord, ModernType, Notes};
use super::record::GroupRecord;
use super::streams::ForeignGroup;

/// A group.
#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "most groups are classic")]
pub(super) enum Group {
    Classic(ClassicGroup),
    Modern(ModernGroup),
    /// Of a type that is not built.
    Foreign(ForeignGroup),
}

/// All groups of a coordinator.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Groups {
    by_id: BTreeMap<ByteString, Group>,
    /// Of consumer groups and share groups.
    pub(super) notes: BTreeMap<ByteString, Notes>,
    /// Until then members of foreign groups that the log knows may be alive.
    pub(super) members_until: Timestamp,
}

impl Groups {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn contains(&self, id: &ByteString) -> bool {
        self.by_id.contains_key(id)
    }

    pub(super) fn classic(&self, id: &str) -> Option<&ClassicGroup> {
        self.by_id.get(id).and_then(of_classic)
    }

    pub(super) fn classic_mut(&mut self, id: &str) -> Option<&mut ClassicGroup> {
        self.by_id.get_mut(id).and_then(of_classic_mut)
    }

    pub(super) fn classics(&self) -> impl Iterator<Item = &ClassicGroup> {
        self.by_id.values().filter_map(of_classic)
    }

    pub(super) fn classics_mut(&mut self) -> impl Iterator<Item = &mut ClassicGroup> {
        self.by_id.values_mut().filter_map(of_classic_mut)
    }

    pub(super) fn modern(&self, id: &str) -> Option<&ModernGroup> {
        self.by_id.get(id).and_then(of_modern)
    }

    pub(super) fn consumer(&self, id: &str) -> Option<&ModernGroup> {
        self.modern(id).filter(|group| group.kind == ModernType::Consumer)
    }

    pub(super) fn moderns(&self) -> impl Iterator<Item = &ModernGroup> {
        self.by_id.values().filter_map(of_modern)
    }

    /// A group that is not classic, also if a classic group has taken its place and its records are not removed yet.
    fn other(&self, id: &str) -> Option<&Group> {
        match self.by_id.get(id)? {
            Group::Classic(group) => group.replaces.as_deref(),
            other => Some(other),
        }
    }

    fn other_mut(&mut self, id: &str) -> Option<&mut Group> {
        match self.by_id.get_mut(id)? {
            Group::Classic(group) => group.replaces.as_deref_mut(),
            other => Some(other),
        }
    }

    pub(super) fn foreign(&self, id: &str) -> Option<&ForeignGroup> {
        if let Group::Foreign(group) = self.other(id)? { Some(group) } else { None }
    }

    /// The records that remove a group that is not classic. The state of a share group must be deleted first.
    pub(super) fn remove_other(
        &self,
        id: &ByteString,
        now: Timestamp,
    ) -> Result<Vec<GroupRecord>, ErrorCode> {
        match self.other(id) {
            None => Ok(Vec::new()),
            Some(Group::Modern(group)) if group.is_empty() && !group.has_share_state() => {
                Ok(group.tombstones())
            }
            Some(Group::Foreign(group)) if !self.has_members(group, now) => Ok(group.tombstones(id)),
            Some(_) => Err(ErrorCode::NonEmptyGroup),
        }
    }

    /// Whether a classic group may be called `id`, and the records that make room for it.
    pub(super) fn make_room(&self, id: &ByteString, now: Timestamp) -> Result<Vec<GroupRecord>, ErrorCode> {
        let is_share = self.modern(id).is_some_and(|group| group.kind == ModernType::Share);
        self.remove_other(id, now).ok().filter(|_| !is_share).ok_or(ErrorCode::InconsistentGroupProtocol)
    }

    /// Forgets the notes of groups whose first records the log has refused.
    pub(super) fn sweep_notes(&mut self) {
        self.notes.retain(|id, _| self.by_id.contains_key(id));
    }

    pub(super) fn foreigners(&self) -> impl Iterator<Item = (&ByteString, &ForeignGroup)> {
        self.by_id.iter().filter_map(|(id, group)| match group {
            Group::Foreign(group) => Some((id, group)),
            _ => None,
        })
    }

    /// Takes in a classic group. Where it replaces another one, that is known until its records are removed.
    pub(super) fn insert(&mut self, mut group: ClassicGroup) {
        let id = group.id.clone();
        group.replaces = match self.by_id.remove(&id) {
            Some(Group::Classic(before)) => before.replaces,
            other => other.map(Box::new),
        };
        self.by_id.insert(id, Group::Classic(group));
    }

    /// Removes a classic group. What it was to replace is there again.
    pub(super) fn remove(&mut self, id: &ByteString) -> Option<ClassicGroup> {
        self.classic(id)?;
        let Some(Group::Classic(mut group)) = self.by_id.remove(id) else { return None };
        if let Some(replaced) = group.replaces.take() {
            self.by_id.insert(id.clone(), *replaced);
        }
        Some(group)
    }

    /// Takes in a record of a consumer group or a share group. True when it removes the group.
    pub(super) fn replay_modern(&mut self, record: &ModernRecord) -> bool {
        if !record.is_tombstone() && self.modern(&record.group).is_none_or(|group| group.kind != record.kind)
        {
            let group = ModernGroup::new(&record.group, record.kind);
            self.by_id.insert(group.id.clone(), Group::Modern(group));
        }
        let Some(Group::Modern(group)) = self.other_mut(&record.group) else { return false };
        group.kind == record.kind && group.replay(record) && self.forget_other(&record.group)
    }

    /// Takes in a record of a foreign group. True when it was the last one.
    pub(super) fn replay_foreign(&mut self, id: &ByteString, key: &Bytes, is_there: bool) -> bool {
        if is_there && self.foreign(id).is_none() {
            self.by_id.insert(id.clone(), Group::Foreign(ForeignGroup::default()));
        }
        let Some(Group::Foreign(group)) = self.other_mut(id) else { return false };
        let is_changed = if is_there { group.keys.insert(key.clone()) } else { group.keys.remove(key) };
        is_changed && group.keys.is_empty() && self.forget_other(id)
    }

    fn forget_other(&mut self, id: &str) -> bool {
        self.notes.remove(id);
        match self.classic_mut(id) {
            Some(group) => group.replaces.take().is_some(),
            None => self.by_id.remove(id).is_some(),
        }
    }
}

fn of_modern(group: &Group) -> Option<&ModernGroup> {
    if let Group::Modern(group) = group { Some(group) } else { None }
}

fn of_classic(group: &Group) -> Option<&ClassicGroup> {
    if let Group::Classic(group) = group { Some(group) } else { None }
}

fn of_classic_mut(group: &mut Group) -> Option<&mut ClassicGroup> {
    if let Group::Classic(group) = group { Some(group) } else { None }
}
