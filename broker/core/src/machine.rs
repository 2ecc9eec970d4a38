//! The shape of every replicated state machine: groups, transactions, the controller.
//!
//! The shell calls [`Machine::handle`], appends the records of the [`Outcome`], and only then gives each of them to
//! [`Machine::replay`], the one way in which durable state changes. Replies leave when what was appended before them is
//! committed, those without records included, and so do effects: what the shell is to do elsewhere. A refused append
//! changes nothing durable; lost leadership drops the machine and the next leader rebuilds it by replaying the log. After
//! that the machine names every effect again that its state still asks for.

use std::convert::Infallible;

use milena_protocol::Timestamp;

/// Names a caller whose answer is not known yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Ticket(pub u64);

/// What a step asks of the shell: append these records, then answer these callers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome<Rec, Reply, Effect = Infallible> {
    /// To be appended as one unit, in this order.
    pub records: Vec<Rec>,
    /// To be released once the records, and all appended before them, are committed.
    pub replies: Vec<(Ticket, Reply)>,
    /// To be carried out then, too.
    pub effects: Vec<Effect>,
}

impl<Rec, Reply, Effect> Default for Outcome<Rec, Reply, Effect> {
    fn default() -> Self {
        Self { records: Vec::new(), replies: Vec::new(), effects: Vec::new() }
    }
}

impl<Rec, Reply, Effect> Outcome<Rec, Reply, Effect> {
    /// An answer that changes nothing.
    pub fn reply(ticket: Ticket, reply: Reply) -> Self {
        Self { replies: vec![(ticket, reply)], ..Self::default() }
    }
}

/// A state machine whose durable state is the replay of a log.
pub trait Machine {
    /// What callers ask.
    type Request;
    /// What the log holds.
    type Record;
    /// What callers are told.
    type Reply;
    /// What happens elsewhere.
    type Effect;

    /// Decides on a request. Durable state stays as it is until the records come back through `replay`.
    fn handle(
        &mut self,
        now: Timestamp,
        ticket: Ticket,
        request: Self::Request,
    ) -> Outcome<Self::Record, Self::Reply, Self::Effect>;

    /// Takes in a record that is in the log.
    fn replay(&mut self, record: &Self::Record);

    /// When `on_deadline` is due; `None` while nothing is waited for.
    fn next_deadline(&self) -> Option<Timestamp>;

    /// Does what time has made due. May be called early or late.
    ///
    /// The caller may drop the effects of an outcome without records, so a later call must report them again.
    fn on_deadline(&mut self, now: Timestamp) -> Outcome<Self::Record, Self::Reply, Self::Effect>;
}

/// A request of a machine, and the type of its answer.
pub trait Question<M: Machine> {
    /// What the caller gets.
    type Answer;

    /// The request, as the machine takes it.
    fn into_request(self) -> M::Request;

    /// Takes the answer out of a reply; `None` out of the reply to another request.
    fn answer(reply: M::Reply) -> Option<Self::Answer>;
}

/// Says which request of a machine a type is, which reply answers it, and what the caller gets of that.
macro_rules! questions {
    ($machine:ty: $($question:ident($it:ident) => $request:expr, $reply:pat => $value:expr, $answer:ty;)*) => {$(
        impl $crate::machine::Question<$machine> for $question {
            type Answer = $answer;

            fn into_request(self) -> <$machine as $crate::machine::Machine>::Request {
                let $it = self;
                $request
            }

            fn answer(reply: <$machine as $crate::machine::Machine>::Reply) -> Option<$answer> {
                if let $reply = reply { Some($value) } else { None }
            }
        }
    )*};
}
pub(crate) use questions;
