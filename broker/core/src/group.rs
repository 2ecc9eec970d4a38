//! The coordinator of the groups of one `__consumer_offsets` partition: classic groups, consumer groups and share groups
//! (`modern.rs`), and committed offsets. Streams groups are kept (`foreign.rs`).
//!
//! Called by the coordinator task of `broker`; the states of a group are listed in `classic.rs`. Requests that wait for
//! others (JoinGroup for the rebalance, SyncGroup for the leader) keep their ticket in the member and are answered by a
//! later step. Everything behaves as Apache Kafka 4.3's `GroupMetadataManager` and `OffsetMetadataManager`, except:
//!
//! - a request that is sent again while the first is parked answers the first with REBALANCE_IN_PROGRESS; Kafka never
//!   answers it;
//! - a JoinGroup that is refused leaves no group behind; Kafka writes an empty one even so;
//! - where Kafka's choice hangs on the order of a hash table (the next leader, a tie of votes) ours is the smallest
//!   member id, so that one input has one outcome.

use std::convert::Infallible;
use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::Timestamp;

use crate::machine::{Machine, Outcome, Ticket};
use crate::metadata::MetadataImage;

mod classic;
mod deadlines;
mod describe;
mod expiry;
mod join;
mod leave;
mod member;
mod modern;
mod offsets;
mod re2;
mod rebalance;
mod record;
mod request;
mod settings;
mod streams;
mod sync;
mod table;

pub use modern::request::*;
pub use modern::{Assignor, ModernRecord, ModernType, Partitions, TopicPartition, by_topic, of_topic};
pub use re2::compile_pattern;
pub use record::GroupRecord;
pub use request::*;
pub use settings::GroupSettings;

use classic::ClassicGroup;
use deadlines::{Deadlines, Timer};
use modern::topics::Topics;
use modern::{classic_members, removal, share_partitions};
use offsets::Offsets;
use table::Groups;

/// What a step yields.
pub type GroupOutcome = Outcome<GroupRecord, Reply>;

/// The groups of one partition.
#[derive(Debug, Clone, PartialEq)]
pub struct Coordinator {
    settings: GroupSettings,
    groups: Groups,
    offsets: Offsets,
    deadlines: Deadlines,
    topics: Topics,
}

/// One step: what time it is, and where its effects go.
struct Turn<'a> {
    now: Timestamp,
    settings: &'a GroupSettings,
    deadlines: &'a mut Deadlines,
    topics: &'a mut Topics,
    out: GroupOutcome,
}

impl Turn<'_> {
    fn reply(&mut self, ticket: Ticket, reply: Reply) {
        self.out.replies.push((ticket, reply));
    }

    fn after_ms(&self, ms: i32) -> Timestamp {
        self.now.plus_ms(i64::from(ms.max(0)))
    }
}

impl Coordinator {
    /// A coordinator of nothing; `replay` fills it.
    pub fn new(settings: GroupSettings) -> Self {
        Self {
            settings,
            groups: Groups::default(),
            offsets: Offsets::default(),
            deadlines: Deadlines::default(),
            topics: Topics::default(),
        }
    }

    /// Ends the replay of the log: from here on members must show that they are alive.
    pub fn loaded(&mut self, now: Timestamp) -> GroupOutcome {
        self.groups.members_until = now.plus_ms(settings::FOREIGN_SESSION_MS_MAX);
        self.turn(now, |groups, _, turn| expiry::watch_loaded(groups, turn))
    }

    /// Takes in how far the time of day is ahead of a clock that nobody sets: where somebody sets the time of day, timers
    /// move along. To be called before each step.
    pub fn set_clock_ahead(&mut self, ahead_ms: i64) {
        self.deadlines.ahead_ms = ahead_ms;
    }

    /// Takes in the metadata, from which partitions are assigned. To be called before each step.
    pub fn set_image(&mut self, image: Arc<MetadataImage>) {
        self.topics.follow(image);
    }

    /// Runs one step with the state taken apart, so that groups and timers can change side by side.
    fn turn(
        &mut self,
        now: Timestamp,
        step: impl FnOnce(&mut Groups, &Offsets, &mut Turn<'_>),
    ) -> GroupOutcome {
        let Self { settings, groups, offsets, deadlines, topics } = self;
        let mut turn = Turn { now, settings, deadlines, topics, out: Outcome::default() };
        step(groups, offsets, &mut turn);
        turn.out
    }
}

impl Coordinator {
    /// Offsets outlive a group that changes its type.
    fn keep_offsets(&mut self, group: &ByteString) {
        if self.offsets.of_group(group).next().is_some() {
            self.hold_offsets(group);
        }
    }

    /// Makes sure that there is a group, for offsets to belong to.
    fn hold_offsets(&mut self, group: &ByteString) {
        if !self.groups.contains(group) {
            self.groups.insert(ClassicGroup::new(group.clone()));
        }
    }
}

impl Machine for Coordinator {
    type Request = Request;
    type Record = GroupRecord;
    type Reply = Reply;
    type Effect = Infallible;

    fn handle(&mut self, now: Timestamp, ticket: Ticket, request: Request) -> GroupOutcome {
        self.turn(now, |groups, offsets, turn| {
            let is_consumer = |group: &str| groups.consumer(group).is_some();
            let reply = match request {
                Request::Join(request) => return join::join(groups, turn, ticket, request),
                Request::Sync(request) if is_consumer(&request.caller.group) => {
                    Reply::Sync(classic_members::sync(groups, turn, request))
                }
                Request::Sync(request) => return sync::sync(groups, turn, ticket, request),
                Request::Heartbeat(caller) if is_consumer(&caller.group) => {
                    Reply::Heartbeat(classic_members::heartbeat(groups, turn, &caller))
                }
                Request::Heartbeat(caller) => Reply::Heartbeat(leave::heartbeat(groups, turn, &caller)),
                Request::Leave(request) if is_consumer(&request.group) => {
                    Reply::Leave(removal::leave(groups, turn, request))
                }
                Request::Leave(request) => return leave::leave(groups, turn, ticket, request),
                Request::Member(beat) => Reply::Member(modern::heartbeat::heartbeat(groups, turn, &beat)),
                Request::Resolved(resolved) => {
                    modern::patterns::resolved(groups, turn, resolved);
                    Reply::Resolved
                }
                Request::AlterStarts(request) => {
                    Reply::AlterStarts(share_partitions::alter(groups, turn, request))
                }
                Request::Shared(request) => Reply::Shared(share_partitions::step(groups, turn, request)),
                Request::Commit(request) => Reply::Commit(offsets::commit(groups, turn, request)),
                Request::Fetch(request) => Reply::Fetch(offsets.fetch(groups, turn.topics, request)),
                Request::Describe(ids) => Reply::Describe(describe::describe(groups, ids)),
                Request::DescribeModern(request) => {
                    Reply::DescribeModern(modern::describe::describe(groups, turn, request))
                }
                Request::List(filter) => Reply::List(describe::list(groups, turn, &filter)),
                Request::Delete(ids) => Reply::Delete(describe::delete(groups, offsets, turn, ids)),
                Request::DeleteOffsets(request) => {
                    Reply::DeleteOffsets(offsets.delete(groups, turn, request))
                }
                Request::EndTransaction(ended) => {
                    turn.out.records.push(GroupRecord::Ended(ended));
                    Reply::EndTransaction
                }
                Request::Progress(max) => {
                    Reply::Progress(describe::progress(groups, offsets, turn.topics, max))
                }
                Request::TopicsDeleted(topics) => {
                    turn.out.records = offsets.of_deleted(&topics);
                    share_partitions::topics_deleted(groups, turn, &topics);
                    Reply::TopicsDeleted
                }
            };
            turn.reply(ticket, reply);
        })
    }

    fn replay(&mut self, record: &GroupRecord) {
        match record {
            GroupRecord::Offset { key, value: Some(value) } => {
                self.hold_offsets(&key.group);
                self.offsets.put(key, value);
            }
            GroupRecord::Offset { key, value: None } => self.offsets.remove(key),
            GroupRecord::Pending { producer, key, value, .. } => {
                self.hold_offsets(&key.group);
                self.offsets.put_pending(*producer, key, value);
            }
            GroupRecord::Ended(ended) => self.offsets.end(ended.producer, ended.is_commit),
            GroupRecord::Group { key, value: Some(value) } => {
                if self.groups.classic(&key.group).is_none() {
                    self.groups.insert(ClassicGroup::new(key.group.clone()));
                }
                let Some(group) = self.groups.classic_mut(&key.group) else { return };
                group.adopt(value);
                if group.members.is_empty() {
                    self.deadlines.cancel(&Timer::Join(key.group.clone()));
                }
            }
            GroupRecord::Group { key, value: None } => {
                if let Some(group) = self.groups.remove(&key.group) {
                    expiry::forget(&group, &mut self.deadlines);
                }
            }
            GroupRecord::Modern(record) => {
                if self.groups.replay_modern(record) {
                    self.keep_offsets(&record.group);
                }
            }
            GroupRecord::Foreign { group, key, value } => {
                if self.groups.replay_foreign(group, key, value.is_some()) {
                    self.keep_offsets(group);
                }
            }
        }
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        self.deadlines.next()
    }

    fn on_deadline(&mut self, now: Timestamp) -> GroupOutcome {
        let Some(timer) = self.deadlines.pop_due(now) else { return Outcome::default() };
        self.turn(now, |groups, offsets, turn| match timer {
            Timer::Session(group, member) if groups.modern(&group).is_some() => {
                removal::session_ended(groups, turn, &group, member)
            }
            Timer::Rebalance(group, member) => removal::rebalance_ended(groups, turn, &group, member),
            Timer::Converted(group) => expiry::watch_converted(groups, turn, &group),
            Timer::Session(group, member) => expiry::session(groups, turn, &group, &member),
            Timer::Join(group) => expiry::join(groups, turn, &group),
            Timer::Sync(group) => expiry::sync(groups, turn, &group),
            Timer::Retention => expiry::retention(groups, offsets, turn),
        })
    }
}

#[cfg(test)]
mod tests;
