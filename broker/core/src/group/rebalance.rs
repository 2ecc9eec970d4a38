//! The steps of a classic rebalance: preparing, completing the join phase, distributing assignments and renewing sessions.

use milena_protocol::ErrorCode;

use super::classic::{ClassicGroup, InitialDelay, State};
use super::deadlines::Timer;
use super::member::Member;
use super::request::{JoinGroup, JoinRejection, Reply};
use super::settings::{EMPTY_GENERATION_RETRY_MS, INITIAL_DELAY_MS_MIN, NEW_MEMBER_JOIN_TIMEOUT_MS};
use super::{CallId, StepContext};

impl ClassicGroup {
    /// Adds a member and starts or continues a rebalance.
    pub(super) fn admit(
        &mut self,
        context: &mut StepContext<'_>,
        member: Member,
        protocol_type: bytestring::ByteString,
    ) {
        let id = member.id.clone();
        if let Some(initial) = &mut self.initial {
            initial.member_added = true;
        }
        self.add(member, protocol_type);
        context
            .deadlines
            .set(Timer::Session(self.id.clone(), id), context.after_ms(NEW_MEMBER_JOIN_TIMEOUT_MS));
        self.rebalance_or_complete(context);
    }

    /// Updates a member from its new JoinGroup, keeps the request pending, and starts or continues a rebalance.
    pub(super) fn rejoin(&mut self, context: &mut StepContext<'_>, call_id: CallId, request: JoinGroup) {
        if let Some(member) = self.members.get_mut(&request.member) {
            member.set_protocols(request.protocols);
            member.rebalance_timeout_ms = request.rebalance_timeout_ms;
            member.session_timeout_ms = request.session_timeout_ms;
            if let Some(superseded) = member.awaiting_join.replace(call_id) {
                reject_join(context, superseded, ErrorCode::RebalanceInProgress, member.id.clone());
            }
        }
        self.rebalance_or_complete(context);
    }

    /// Starts a rebalance. If a rebalance is already in its join phase, completes that phase once all members have joined.
    pub(super) fn rebalance_or_complete(&mut self, context: &mut StepContext<'_>) {
        if self.is(State::PreparingRebalance) {
            self.complete_if_all_joined(context);
        } else {
            self.prepare_rebalance(context);
        }
    }

    /// Starts a rebalance. Members that are waiting for their assignment get an error and must rejoin.
    pub(super) fn prepare_rebalance(&mut self, context: &mut StepContext<'_>) {
        if self.is(State::CompletingRebalance) {
            self.reject_syncs(context);
        }
        self.pending_sync.clear();
        context.deadlines.cancel(&Timer::Sync(self.id.clone()));
        let was_empty = self.is(State::Empty);
        self.enter(State::PreparingRebalance, context.now);
        if was_empty {
            self.delay_initial(context);
        } else if self.all_joined() {
            self.complete_join(context);
        } else {
            self.wait_for_joins(context);
        }
    }

    /// Delays the first rebalance of an empty group, so that more members can join it.
    fn delay_initial(&mut self, context: &mut StepContext<'_>) {
        let delay_ms = self.initial_delay_ms(context);
        let remaining_ms = self.rebalance_timeout_ms().saturating_sub(delay_ms).max(0);
        self.initial = Some(InitialDelay { delay_ms, remaining_ms, member_added: false });
        context.deadlines.set(Timer::Join(self.id.clone()), context.after_ms(delay_ms));
    }

    /// An empty group has a protocol only if a restore removed its members. They are already running, so the group does not wait.
    fn initial_delay_ms(&self, context: &StepContext<'_>) -> i32 {
        if self.protocol.is_some() { INITIAL_DELAY_MS_MIN } else { context.settings.initial_delay_ms() }
    }

    fn wait_for_joins(&self, context: &mut StepContext<'_>) {
        context.deadlines.set(Timer::Join(self.id.clone()), context.after_ms(self.rebalance_timeout_ms()));
    }

    /// Handles the end of the initial delay. Extends the delay if members joined during it, and otherwise completes the join
    /// phase.
    pub(super) fn end_initial_delay(&mut self, context: &mut StepContext<'_>, initial: InitialDelay) {
        if !initial.member_added || initial.remaining_ms == 0 {
            return self.complete_join(context);
        }
        let delay_ms = self.initial_delay_ms(context).min(initial.remaining_ms);
        let remaining_ms = (initial.remaining_ms - initial.delay_ms).max(0);
        self.initial = Some(InitialDelay { delay_ms, remaining_ms, member_added: false });
        context.deadlines.set(Timer::Join(self.id.clone()), context.after_ms(delay_ms));
    }

    /// Completes the join phase if all members have joined and the initial delay is not running.
    pub(super) fn complete_if_all_joined(&mut self, context: &mut StepContext<'_>) {
        if self.is(State::PreparingRebalance) && self.initial.is_none() && self.all_joined() {
            self.complete_join(context);
        }
    }

    /// Completes the join phase. Dynamic members that have not joined are removed. Static members stay until their session
    /// expires.
    pub(super) fn complete_join(&mut self, context: &mut StepContext<'_>) {
        debug_assert_eq!(self.state, State::PreparingRebalance, "only a rebalance has a join phase");
        context.deadlines.cancel(&Timer::Join(self.id.clone()));
        let missing = |member: &&Member| member.awaiting_join.is_none() && !member.is_static();
        let missing: Vec<_> = self.members.values().filter(missing).map(|member| member.id.clone()).collect();
        for id in missing {
            self.remove(&id);
            context.deadlines.cancel(&Timer::Session(self.id.clone(), id));
        }
        if self.members.is_empty() {
            self.write_empty_generation(context);
        } else if self.elect_joined_leader() {
            self.begin_generation(context);
        } else {
            self.wait_for_joins(context);
        }
    }

    /// Writes the record of a generation without members. The group becomes empty when the record is replayed. If the append
    /// fails, the join timer retries it.
    fn write_empty_generation(&mut self, context: &mut StepContext<'_>) {
        context.out.records.extend(self.conversion_tombstones());
        context.out.records.push(self.empty_record(self.generation.saturating_add(1), context.now));
        context.deadlines.set(Timer::Join(self.id.clone()), context.now.plus_ms(EMPTY_GENERATION_RETRY_MS));
    }

    fn begin_generation(&mut self, context: &mut StepContext<'_>) {
        let has_joined = |member: &Member| member.awaiting_join.is_some();
        debug_assert!(
            self.leader.as_ref().and_then(|id| self.members.get(id)).is_some_and(has_joined),
            "the leader of a generation has joined it"
        );
        debug_assert!(
            self.members.values().all(|it| it.is_static() || has_joined(it)),
            "each dynamic member of a generation has joined it"
        );
        self.generation = self.generation.saturating_add(1);
        self.protocol = Self::vote(self.members.values());
        self.update_subscriptions();
        self.initial = None;
        self.enter(State::CompletingRebalance, context.now);
        self.pending_sync = self.members.keys().cloned().collect();
        let ids: Vec<_> = self.members.keys().cloned().collect();
        for id in ids {
            let joined = self.join_response(&id);
            let Some(member) = self.members.get_mut(&id) else { continue };
            member.is_new = false;
            if let Some(call_id) = member.awaiting_join.take() {
                context.reply(call_id, Reply::Join(Ok(joined)));
            }
            self.renew_session(context, &id);
        }
        debug_assert_eq!(self.awaiting_join(), 0, "each waiting JoinGroup has a response");
        context.deadlines.set(Timer::Sync(self.id.clone()), context.after_ms(self.rebalance_timeout_ms()));
    }

    fn reject_syncs(&mut self, context: &mut StepContext<'_>) {
        let mut responded = Vec::new();
        for member in self.members.values_mut() {
            member.assignment.clear();
            if let Some(call_id) = member.awaiting_sync.take() {
                context.reply(call_id, Reply::Sync(Err(ErrorCode::RebalanceInProgress)));
                responded.push(member.id.clone());
            }
        }
        for id in responded {
            self.renew_session(context, &id);
        }
    }

    /// Restarts the member's session timer.
    pub(super) fn renew_session(&self, context: &mut StepContext<'_>, id: &str) {
        if let Some(member) = self.members.get(id) {
            let timer = Timer::Session(self.id.clone(), member.id.clone());
            context.deadlines.set(timer, context.after_ms(member.session_timeout_ms));
        }
    }

    /// Removes a member. Its pending requests fail with UNKNOWN_MEMBER_ID, so the client must join as a new member.
    pub(super) fn expel(&mut self, context: &mut StepContext<'_>, id: &str) {
        let Some(member) = self.remove(id) else { return };
        if let Some(call_id) = member.awaiting_join {
            reject_join(context, call_id, ErrorCode::UnknownMemberId, bytestring::ByteString::new());
        }
        if let Some(call_id) = member.awaiting_sync {
            context.reply(call_id, Reply::Sync(Err(ErrorCode::UnknownMemberId)));
        }
        context.deadlines.cancel(&Timer::Session(self.id.clone(), member.id));
    }
}

/// Responds to a JoinGroup with an error.
pub(super) fn reject_join(
    context: &mut StepContext<'_>,
    call_id: CallId,
    error: ErrorCode,
    member: bytestring::ByteString,
) {
    context.reply(call_id, Reply::Join(Err(JoinRejection { error, member })));
}
