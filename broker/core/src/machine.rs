//! The interface of every replicated state machine: groups, transactions and the controller.
//!
//! The server calls [`Machine::handle`], appends the records of the [`Outcome`], and only then passes each record to
//! [`Machine::replay`]. Replay is the only way in which durable state changes. The server sends a reply only after all earlier
//! records are committed, even if the request itself wrote no records. Effects, which are actions that the server performs
//! outside the machine, wait in the same way.
//!
//! A rejected append changes no durable state. When leadership is lost, the machine is dropped, and the next leader rebuilds it
//! by replaying the log. The rebuilt machine then reports again every effect that its state still requires.

use std::convert::Infallible;
use std::hash::{DefaultHasher, Hash, Hasher as _};

use milena_protocol::Timestamp;

/// Identifies a call, so that its reply can be delivered by a later step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct CallId(pub u64);

/// The result of a step: records to append, then replies to send and effects to execute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome<Rec, Reply, Effect = Infallible> {
    /// The records to append atomically, in this order.
    pub records: Vec<Rec>,
    /// The replies to send once these records and all earlier ones are committed.
    pub replies: Vec<(CallId, Reply)>,
    /// The effects to execute when the replies are sent.
    pub effects: Vec<Effect>,
}

impl<Rec, Reply, Effect> Default for Outcome<Rec, Reply, Effect> {
    fn default() -> Self {
        Self { records: Vec::new(), replies: Vec::new(), effects: Vec::new() }
    }
}

impl<Rec, Reply, Effect> Outcome<Rec, Reply, Effect> {
    /// Creates an outcome with one reply and no records.
    pub fn reply(call_id: CallId, reply: Reply) -> Self {
        Self { replies: vec![(call_id, reply)], ..Self::default() }
    }
}

/// A state machine whose durable state is the replay of a log.
pub trait Machine {
    /// The request type.
    type Request;
    /// The type of the records in the log.
    type Record;
    /// The reply type.
    type Reply;
    /// The type of actions that the caller performs outside the machine.
    type Effect;

    /// Handles a request. Durable state does not change until the returned records are passed to `replay`.
    fn handle(
        &mut self,
        now: Timestamp,
        call_id: CallId,
        request: Self::Request,
    ) -> Outcome<Self::Record, Self::Reply, Self::Effect>;

    /// Applies a record that is in the log.
    fn replay(&mut self, record: &Self::Record);

    /// Returns the time at which `on_deadline` is due, or `None` if no timer is running.
    fn next_deadline(&self) -> Option<Timestamp>;

    /// Runs the work that is due at `now`. It is safe to call this early or late.
    ///
    /// If an outcome has no records, the caller may drop its effects. A later call must therefore report those effects again.
    fn on_deadline(&mut self, now: Timestamp) -> Outcome<Self::Record, Self::Reply, Self::Effect>;
}

/// The effect of a record on the memory of a machine. The state is a table with one entry for each key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntrySize {
    /// A hash of the key.
    pub key: u64,
    /// The estimated size. 0 removes the entry.
    pub bytes: usize,
    /// True if the size is added to that of the entry, which belongs to an open transaction.
    pub is_added: bool,
}

impl EntrySize {
    pub(crate) fn new(key: impl Hash, bytes: Option<usize>) -> Self {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        Self { key: hasher.finish(), bytes: bytes.unwrap_or_default(), is_added: false }
    }
}

/// Estimates the memory of a machine's state, in bytes.
pub trait MemoryUse: Machine {
    /// Appends the entries that `record` changes.
    fn entry_sizes(record: &Self::Record, sizes: &mut Vec<EntrySize>);

    /// Returns the size of the state of `id` that no entry covers.
    fn other_bytes(&self, _id: &str) -> usize {
        0
    }

    /// Returns by how much `request` can raise [`Self::other_bytes`] without a new entry.
    fn other_growth(&self, _request: &Self::Request) -> usize {
        0
    }
}

/// A request to a machine with a statically known response type.
pub trait TypedRequest<M: Machine> {
    /// The response type.
    type Response;

    /// Converts this value to the machine's request type.
    fn into_request(self) -> M::Request;

    /// Extracts the response from a reply. Returns `None` if the reply belongs to another request type.
    fn from_reply(reply: M::Reply) -> Option<Self::Response>;
}

/// Implements [`TypedRequest`] for each listed type, from its request variant, its reply pattern and its response type.
macro_rules! typed_requests {
    ($machine:ty: $($question:ident($it:ident) => $request:expr, $reply:pat => $value:expr, $response:ty;)*) => {$(
        impl $crate::machine::TypedRequest<$machine> for $question {
            type Response = $response;

            fn into_request(self) -> <$machine as $crate::machine::Machine>::Request {
                let $it = self;
                $request
            }

            fn from_reply(reply: <$machine as $crate::machine::Machine>::Reply) -> Option<$response> {
                if let $reply = reply { Some($value) } else { None }
            }
        }
    )*};
}
pub(crate) use typed_requests;
