//! Tests of streams group members that apply an assignment later than they receive it.

use proptest::prelude::*;

use super::*;

/// Active and standby tasks.
type Assignment = (Vec<i32>, Vec<i32>);

/// Like Kafka's client, this one applies one assignment at a time, and reports only tasks that differ from its last report.
#[derive(Debug, Default)]
struct SlowClient {
    /// Has the tasks of the last response.
    received: Client,
    applying: Option<Assignment>,
    running: Assignment,
    last_report: Option<Assignment>,
    /// The tasks from before a rejoin. They are reported until an assignment is applied.
    former: Option<Assignment>,
}

impl SlowClient {
    fn join(fixture: &mut Fixture, id: &str) -> Self {
        let mut client = Self { received: Client::new(id), ..Self::default() };
        client.received.beat(fixture);
        client.start_applying();
        client
    }

    /// Closes all tasks, leaves and joins, as a stream thread does after `TaskMigratedException`.
    fn rejoin(&mut self, fixture: &mut Fixture) {
        accepted(fixture, leaving(&self.received.id));
        let joined = Self::join(fixture, &self.received.id);
        *self = Self { former: Some(self.report()), last_report: self.last_report.take(), ..joined };
        // The first assignment is applied even if it is empty.
        self.applying.get_or_insert_default();
    }

    fn report(&self) -> Assignment {
        self.former.as_ref().unwrap_or(&self.running).clone()
    }

    fn request(&self) -> HeartbeatRequest {
        let has_reported = self.last_report == Some(self.report());
        let (active, standby) = self.report();
        Client { active, standby, has_reported, ..self.received.clone() }.request()
    }

    /// Skips two cases. A second loss in a row can fence the member. After a loss with a report of former tasks, the coordinator
    /// can take the next report for a confirmation; see `heartbeat/session.rs`.
    fn lose_response(&mut self, fixture: &mut Fixture) {
        if self.last_report.is_some() && self.former.is_none() {
            send(fixture, self.request());
            self.last_report = None;
        }
    }

    fn beat(&mut self, fixture: &mut Fixture) {
        let request = self.request();
        let has_report = request.active_tasks.is_some();
        let result = send(fixture, request).unwrap();
        self.last_report = result.is_ok().then(|| self.report());
        match result {
            Ok(membership) => self.received.receive(&membership.response),
            Err(rejection) => {
                assert_eq!((rejection.code, has_report), (ErrorCode::CoordinatorLoadInProgress, false))
            }
        }
        self.start_applying();
    }

    fn start_applying(&mut self) {
        let target = (self.received.active.clone(), self.received.standby.clone());
        if self.applying.is_none() && target != self.running {
            self.applying = Some(target);
        }
    }

    fn finish_applying(&mut self) {
        if let Some(assignment) = self.applying.take() {
            (self.running, self.former) = (assignment, None);
        }
        self.start_applying();
    }

    fn may_run(&self, task: i32) -> bool {
        self.applying.iter().chain([&self.running]).any(|(active, _)| active.contains(&task))
    }
}

/// Lets the members apply and report all changes. No time passes, so no timeout helps them.
fn converge(fixture: &mut Fixture, clients: &mut [SlowClient]) {
    for _ in 0..12 {
        for client in &mut *clients {
            client.finish_applying();
            client.beat(fixture);
        }
    }
    assert_eq!(described(fixture).group_state, "Stable", "{clients:?}");
}

#[test]
fn old_report_does_not_release_a_task_that_is_about_to_start() {
    let mut fixture = with_topics(&[]);
    let mut clients = ["a", "b"].map(|id| SlowClient::join(&mut fixture, id));
    for _ in 0..3 {
        fixture.pass_ms(INTERVAL_MS.into());
        clients.iter_mut().for_each(|client| client.beat(&mut fixture));
        assert!(clients[0].may_run(1) && !clients[1].may_run(1), "{clients:?}");
    }
    converge(&mut fixture, &mut clients);
    assert_eq!(clients.map(|client| client.running.0), [[0], [1]]);
    fixture.pass_ms(REVOKE_MS.into());
    assert_eq!(member_count(&mut fixture), 2);
}

#[test]
fn task_that_moves_again_before_it_is_reported_reaches_its_next_owner() {
    let mut fixture = with_topics(&[]);
    let mut clients = ["a", "b"].map(|id| SlowClient::join(&mut fixture, id));
    converge(&mut fixture, &mut clients);
    accepted(&mut fixture, leaving("b"));
    clients[0].beat(&mut fixture);
    clients[1] = SlowClient::join(&mut fixture, "c");
    clients[0].beat(&mut fixture);
    clients[0].finish_applying();
    converge(&mut fixture, &mut clients);
    assert_eq!(clients.map(|client| client.running.0), [[0], [1]]);
}

#[test]
fn member_is_asked_for_its_tasks_after_a_load_a_rejoin_or_a_late_request() {
    let events: [fn(&mut Fixture); 3] = [
        Fixture::fail_over,
        |fixture| drop(accepted(fixture, joining("a"))),
        |fixture| drop(accepted(fixture, Client { epoch: 2, ..Client::new("a") }.request())),
    ];
    for event in events {
        let mut fixture = with_topics(&[]);
        let [mut member] = settled(&mut fixture, [Client::new("a")]);
        event(&mut fixture);
        member.beat(&mut fixture);
        accepted(&mut fixture, joining("b"));
        assert_eq!(rejected(&mut fixture, member.request()).code, ErrorCode::CoordinatorLoadInProgress);
        member.has_reported = false;
        member.beat(&mut fixture);
        assert_eq!(member.active, [0]);
    }
}

#[test]
fn report_of_other_tasks_gets_the_assigned_tasks_while_a_revocation_is_due() {
    let mut fixture = with_topics(&[]);
    let [member] = settled(&mut fixture, [Client::new("a")]);
    accepted(&mut fixture, joining("b"));
    let mut member = Client { active: vec![0], has_reported: false, ..member };
    member.beat(&mut fixture);
    assert_eq!(member.active, [0, 1]);
    assert_eq!(accepted(&mut fixture, joining("b")).active_tasks, Some(vec![]));
    member.beat(&mut fixture);
    assert_eq!(member.active, [0]);
}

#[test]
fn member_is_asked_for_its_tasks_one_interval_after_two_late_requests() {
    let mut fixture = with_topics(&[]);
    let [mut member] = settled(&mut fixture, [Client::new("a")]);
    for _ in 0..2 {
        accepted(&mut fixture, Client { epoch: 2, ..Client::new("a") }.request());
    }
    accepted(&mut fixture, joining("b"));
    fixture.pass_ms(i64::from(INTERVAL_MS) - 1);
    assert_eq!(member.beat(&mut fixture).active_tasks, None);
    fixture.pass_ms(1);
    assert_eq!(rejected(&mut fixture, member.request()).code, ErrorCode::CoordinatorLoadInProgress);
    member.has_reported = false;
    member.beat(&mut fixture);
    assert_eq!(member.active, [0]);
}

#[test]
fn member_that_delays_a_revocation_is_removed_after_its_rebalance_timeout() {
    let mut fixture = with_topics(&[]);
    let [mut member, _] = ["a", "b"].map(|id| SlowClient::join(&mut fixture, id));
    member.beat(&mut fixture);
    fixture.pass_ms(i64::from(REVOKE_MS) - 1);
    // The first heartbeat is rejected, and the second repeats the report.
    member.beat(&mut fixture);
    member.beat(&mut fixture);
    fixture.pass_ms(1);
    assert_eq!(rejected(&mut fixture, member.received.request()).code, ErrorCode::UnknownMemberId);
}

#[test]
fn new_tasks_do_not_wait_for_a_report() {
    let mut fixture = with_topics(&[]);
    let mut member = SlowClient::join(&mut fixture, "a");
    add_partitions(&mut fixture, &[SOURCE, CHANGELOG], 1);
    member.beat(&mut fixture);
    assert_eq!(member.received.active, [0, 1, 2]);
}

proptest! {
    #[test]
    fn slow_members_never_share_an_active_task_and_converge(
        steps in prop::collection::vec((0..4_usize, 0..15_u8), 1..150),
    ) {
        let mut fixture = with_topics(&[("num.standby.replicas", "1")]);
        add_partitions(&mut fixture, &[SOURCE, CHANGELOG], 4);
        let mut clients = vec![SlowClient::join(&mut fixture, "a1")];
        for (number, step) in steps {
            let id = ["a1", "a2", "b", "c"][number];
            match (clients.iter().position(|client| &*client.received.id == id), step) {
                (None, _) => clients.push(SlowClient::join(&mut fixture, id)),
                (_, 0) => fixture.fail_over(),
                (Some(index), 1 | 2) if clients.len() > 1 => {
                    clients.remove(index);
                    accepted(&mut fixture, leaving(id));
                }
                (Some(index), 3..=6) => clients[index].finish_applying(),
                (Some(index), 7) => clients[index].rejoin(&mut fixture),
                (Some(index), 8 | 9) => clients[index].lose_response(&mut fixture),
                (Some(index), _) => clients[index].beat(&mut fixture),
            }
            for task in 0..6 {
                prop_assert!(clients.iter().filter(|client| client.may_run(task)).count() <= 1, "{:?}", clients);
            }
        }
        converge(&mut fixture, &mut clients);
        prop_assert_eq!(clients.iter().map(|client| client.running.0.len()).sum::<usize>(), 6);
    }
}
