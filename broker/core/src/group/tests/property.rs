//! Property test: under random member actions, the group stays consistent and no request waits forever.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

const CLIENTS: usize = 4;

#[derive(Debug, Clone)]
enum Action {
    Join { client: usize, is_static: bool, prefers_second: bool },
    Sync { client: usize },
    Heartbeat { client: usize },
    Commit { client: usize },
    Leave { client: usize },
    Pass { ms: i64 },
    FailOver,
    RejectAppends { reject: bool },
}

fn act() -> impl Strategy<Value = Action> {
    let client = 0..CLIENTS;
    prop_oneof![
        4 => (client.clone(), any::<bool>(), any::<bool>())
            .prop_map(|(client, is_static, prefers_second)| Action::Join { client, is_static, prefers_second }),
        4 => client.clone().prop_map(|client| Action::Sync { client }),
        2 => client.clone().prop_map(|client| Action::Heartbeat { client }),
        2 => client.clone().prop_map(|client| Action::Commit { client }),
        1 => client.prop_map(|client| Action::Leave { client }),
        4 => (1..20_000i64).prop_map(|ms| Action::Pass { ms }),
        1 => Just(Action::FailOver),
        1 => any::<bool>().prop_map(|reject| Action::RejectAppends { reject }),
    ]
}

/// The client-side state of the simulated members.
#[derive(Default)]
struct Clients {
    members: [ByteString; CLIENTS],
    generations: [i32; CLIENTS],
    instances: [Option<ByteString>; CLIENTS],
    /// The generation and member ids that each client last received as leader.
    led: [Option<(i32, Vec<ByteString>)>; CLIENTS],
    pending: BTreeMap<CallId, usize>,
    random: u128,
}

impl Clients {
    fn caller(&self, client: usize) -> Caller {
        let caller = caller(&self.members[client], self.generations[client]);
        Caller { instance: self.instances[client].clone(), ..caller }
    }

    fn request(&mut self, act: &Action) -> Option<(usize, Request)> {
        Some(match *act {
            Action::Join { client, is_static, prefers_second } => {
                if self.members[client].is_empty() {
                    self.instances[client] = is_static.then(|| format!("instance-{client}").into());
                }
                self.random += 1;
                let mut protocols = vec![protocol("range"), protocol("roundrobin")];
                if prefers_second {
                    protocols.reverse();
                }
                let request = JoinGroup {
                    member: self.members[client].clone(),
                    instance: self.instances[client].clone(),
                    protocols,
                    random: Uuid::from_u128(self.random),
                    ..join("client")
                };
                (client, Request::Join(request))
            }
            Action::Sync { client } => {
                let generation = self.generations[client];
                let led = self.led[client].as_ref().filter(|(led, _)| *led == generation);
                let assignments = led.into_iter().flat_map(|(_, members)| members);
                let assignments =
                    assignments.map(|member| (member.clone(), assignment_for(member))).collect();
                let caller = self.caller(client);
                (
                    client,
                    Request::Sync(SyncGroup { caller, protocol_type: None, protocol: None, assignments }),
                )
            }
            Action::Heartbeat { client } => (client, Request::Heartbeat(self.caller(client))),
            Action::Commit { client } => {
                (client, commit(self.caller(client), i64::from(self.generations[client])))
            }
            Action::Leave { client } => {
                let members = vec![(self.members[client].clone(), self.instances[client].clone())];
                (client, Request::Leave(LeaveGroup { group: GROUP.into(), members }))
            }
            Action::Pass { .. } | Action::FailOver | Action::RejectAppends { .. } => return None,
        })
    }

    fn on_reply(&mut self, client: usize, reply: Reply) {
        match reply {
            Reply::Join(Ok(joined)) => {
                assert!(joined.generation >= 1);
                self.generations[client] = joined.generation;
                let members: Vec<_> = joined.members.iter().map(|member| member.member.clone()).collect();
                if joined.leader == joined.member {
                    assert!(members.contains(&joined.member), "a leader receives the member list");
                    self.led[client] = Some((joined.generation, members));
                }
                self.members[client] = joined.member;
            }
            Reply::Join(Err(rejection)) if rejection.error == ErrorCode::MemberIdRequired => {
                self.members[client] = rejection.member;
            }
            Reply::Join(Err(JoinRejection {
                error: ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId,
                ..
            })) => {
                self.members[client] = ByteString::new();
            }
            Reply::Heartbeat(Err(ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId)) => {
                self.members[client] = ByteString::new();
            }
            Reply::Sync(Ok(synced)) => {
                assert_ne!(self.members[client], "", "only members are assigned anything");
                let own = assignment_for(&self.members[client]);
                // A static member that rejoined keeps the assignment of its previous id.
                let is_static = self.instances[client].is_some();
                assert!(synced.assignment.is_empty() || synced.assignment == own || is_static);
            }
            _ => {}
        }
    }
}

fn run(acts: &[Action]) -> Fixture {
    let mut fixture = Fixture::new();
    let mut clients = Clients::default();
    let mut generation = 0;
    for act in acts {
        match act {
            Action::Pass { ms } => fixture.pass_ms(*ms),
            Action::FailOver => {
                fixture.fail_over();
                clients.pending.clear();
                generation = 0;
            }
            Action::RejectAppends { reject } => fixture.rejects_appends = *reject,
            _ => {
                let (client, request) = clients.request(act).expect("every other act is a request");
                let call_id = fixture.send(request);
                clients.pending.insert(call_id, client);
            }
        }
        for (call_id, reply) in std::mem::take(&mut fixture.inbox) {
            let client = clients.pending.remove(&call_id).expect("every call gets one reply");
            clients.on_reply(client, reply);
        }
        if let Some(group) = fixture.coordinator.groups.classic(GROUP) {
            check(group, &fixture.coordinator.deadlines);
            assert!(group.generation >= generation, "generations grow");
            generation = group.generation;
        } else {
            generation = 0;
        }
    }
    fixture
}

/// Checks the invariants that hold after every step.
fn check(group: &ClassicGroup, deadlines: &Deadlines) {
    for (id, member) in &group.members {
        assert_eq!(*id, member.id);
        assert!(!group.pending.contains(id));
        if let Some(instance) = &member.instance {
            assert_eq!(group.static_member(instance), Some(id), "an instance id maps to one member");
        }
        let is_watched = deadlines.at(&Timer::Session(group.id.clone(), id.clone())).is_some();
        assert!(
            is_watched || member.is_awaiting_response(),
            "every member has a session timer or a pending request"
        );
        if member.awaiting_join.is_some() {
            assert_eq!(group.state, State::PreparingRebalance);
        }
        if member.awaiting_sync.is_some() {
            assert_eq!(group.state, State::CompletingRebalance);
        }
    }
    if let Some(leader) = &group.leader {
        assert!(group.members.contains_key(leader), "the leader is a member");
    }
    let join_timer = deadlines.at(&Timer::Join(group.id.clone())).is_some();
    let sync_timer = deadlines.at(&Timer::Sync(group.id.clone())).is_some();
    match group.state {
        State::Empty => assert!(group.members.is_empty()),
        State::PreparingRebalance => assert!(join_timer, "the join phase has a deadline"),
        State::CompletingRebalance => {
            assert!(sync_timer || group.pending_sync.is_empty(), "the sync phase has a deadline")
        }
        State::Stable => {
            assert!(!group.members.is_empty());
            assert!(group.members.values().all(|member| member.supports(group.protocol.as_ref().unwrap())));
        }
    }
}

use super::classic::State;

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn groups_stay_whole_whatever_members_do(acts in prop::collection::vec(act(), 1..120)) {
        run(&acts);
    }

    #[test]
    fn same_input_has_same_outcome(acts in prop::collection::vec(act(), 1..60)) {
        let (one, two) = (run(&acts), run(&acts));
        prop_assert_eq!(one.coordinator, two.coordinator);
        prop_assert_eq!(one.log, two.log);
    }

    #[test]
    fn all_members_expire_without_heartbeats(acts in prop::collection::vec(act(), 1..80)) {
        let mut fixture = run(&acts);
        fixture.rejects_appends = false;
        fixture.pass_ms(20 * 60 * 1000);
        let state = fixture.state();
        prop_assert!(state == "Empty" || state == "Dead", "{}", state);
        let before = fixture.coordinator.offsets.clone();
        fixture.fail_over();
        prop_assert_eq!(&fixture.coordinator.offsets, &before);
    }
}
