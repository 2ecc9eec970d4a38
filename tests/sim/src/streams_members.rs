//! A Kafka Streams application (KIP-1071) that repeatedly scales to 1, 4 and 2 members. Its members also release tasks late and
//! stop sending heartbeats. One member is static and restarts. The brokers create the repartition topic and the changelog topic.
//!
//! | invariant | checked |
//! |---|---|
//! | a task has one active owner; see `ownership` | each heartbeat, and each StreamsGroupDescribe |
//! | a member that got a new epoch keeps its tasks until it releases them or can time out | each heartbeat |
//! | the group loses no committed epoch; see `epochs` | each heartbeat |
//! | a process has a task at most once | each StreamsGroupDescribe |
//! | a stable group has all active and standby tasks | each StreamsGroupDescribe |
//! | the group becomes stable, and its members run the described active tasks | after the faults |

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use milena_client::{Admin, ClientError};
use milena_protocol::messages::streams_group_describe::{DescribedGroup, StreamsGroupDescribeRequest};
use milena_protocol::messages::streams_group_heartbeat::{
    RequestEndpoint, RequestTaskIds, ResponseTaskIds, StreamsGroupHeartbeatRequest as Heartbeat,
    StreamsGroupHeartbeatResponse as Response, Subtopology, TaskOffset, TopicInfo, Topology,
};
use milena_protocol::{ByteString, ErrorCode, Request};
use milena_sim_runtime::Random;
use tokio::time::{Instant, sleep};

use crate::clients::Client;
use crate::consumers::SILENCE;
use crate::counters::count;
use crate::history::PartitionName;
use crate::ownership::Ownership;

mod described;
mod epochs;

use epochs::Epochs;

const GROUP: &str = "counter";
const REPARTITION: &str = "counter-repartition";
const CHANGELOG: &str = "counter-changelog";
/// The ids of the two subtopologies.
const STATELESS: &str = "0";
const STATEFUL: &str = "1";
const MEMBERS: usize = 4;
/// The first and the last member share a process.
const PROCESSES: usize = MEMBERS - 1;
const STATIC_MEMBER: usize = 1;
const SIZES: [usize; 3] = [1, MEMBERS, 2];
/// Salt for the random streams of the members.
const STREAMS: u64 = 0x1071;
const DESCRIBE_INTERVAL: Duration = Duration::from_millis(400);
/// During faults, the application scales after this time even if the group is not stable.
const SCALE_INTERVAL: Duration = Duration::from_secs(4);
/// Time limit for the group to become stable after the faults.
const STABLE_TIMEOUT: Duration = Duration::from_secs(80);
/// Must not exceed the session timeout in `shape`.
const REBALANCE_TIMEOUT_MS: i32 = 2_000;
/// A heartbeat that writes a new member epoch restarts both timeouts, and so does a new coordinator. The member then stays in the
/// group for at least this time. The margin covers the rounding of clocks.
const MEMBERSHIP_MIN: Duration = Duration::from_millis(REBALANCE_TIMEOUT_MS as u64 - 10);

/// A subtopology id and a partition.
type Task = (ByteString, i32);

/// Returns the members and the client that scales them. They run until the group is stable after the faults.
pub(crate) fn clients(client: &Client, source: &[PartitionName]) -> Vec<LocalBoxFuture<'static, ()>> {
    let application = Rc::new(Application {
        client: client.clone(),
        source: source.to_vec(),
        size: Cell::new(SIZES[0]),
        highest_epoch: Cell::new(0),
        ownership: RefCell::default(),
    });
    let mut clients: Vec<LocalBoxFuture<'static, ()>> = vec![Box::pin(application.clone().scale())];
    for number in 0..MEMBERS {
        clients.push(Box::pin(Member::new(application.clone(), number).run()));
    }
    clients
}

struct Application {
    client: Client,
    /// The partitions of the source topic.
    source: Vec<PartitionName>,
    /// The members with a lower number are in the group. 0 stops all members.
    size: Cell<usize>,
    /// The highest epoch that a member has received from this cluster.
    highest_epoch: Cell<i32>,
    ownership: RefCell<Ownership<Task>>,
}

impl Application {
    async fn scale(self: Rc<Self>) {
        let admin = self.client.admin("streams-admin");
        for (step, size) in SIZES.into_iter().cycle().enumerate() {
            let is_last = step + 1 >= SIZES.len() && self.client.stop.is_cancelled();
            self.size.set(size);
            self.await_stable(&admin).await;
            if is_last {
                break;
            }
        }
        self.size.set(0);
    }

    /// Describes and checks the group until it is stable. A timeout is a violation only after the faults.
    async fn await_stable(&self, admin: &Admin) {
        let request = StreamsGroupDescribeRequest { group_ids: vec![GROUP.into()], ..Default::default() };
        let is_healed = self.client.stop.is_cancelled();
        let until = Instant::now() + if is_healed { STABLE_TIMEOUT } else { SCALE_INTERVAL };
        let mut last = None;
        while Instant::now() < until {
            sleep(DESCRIBE_INTERVAL).await;
            last = send(admin, &request).await.ok().and_then(|mut response| response.groups.pop());
            let Some(group) = &last else { continue };
            if let Err(violation) = described::check(group, self.source.len() as i32) {
                self.client.history.violated(format!("{violation}: {group:?}"));
            }
            if self.is_stable(group) {
                count("streams groups scaled", 1);
                return;
            }
        }
        if is_healed {
            let (size, views) = (self.size.get(), self.ownership.borrow());
            let violation =
                format!("the streams group is not stable with {size} members: {last:?}; {views:?}");
            self.client.history.violated(violation);
        }
    }

    fn is_stable(&self, group: &DescribedGroup) -> bool {
        let views = self.ownership.borrow();
        let mut running: Vec<_> =
            (0..self.size.get()).map(|number| (views.epoch(number), views.owned(number))).collect();
        let mut assigned: Vec<_> = group
            .members
            .iter()
            .map(|it| (it.member_epoch, described::tasks(&it.assignment.active_tasks)))
            .collect();
        running.sort();
        assigned.sort();
        &*group.group_state == described::STABLE && running == assigned
    }

    fn topology(&self) -> Topology {
        let internal = |name: &str| vec![TopicInfo { name: name.into(), ..TopicInfo::default() }];
        let stateless = Subtopology {
            subtopology_id: STATELESS.into(),
            source_topics: vec![self.source[0].0.as_str().into()],
            repartition_sink_topics: vec![REPARTITION.into()],
            ..Subtopology::default()
        };
        let stateful = Subtopology {
            subtopology_id: STATEFUL.into(),
            repartition_source_topics: internal(REPARTITION),
            state_changelog_topics: internal(CHANGELOG),
            ..Subtopology::default()
        };
        Topology { epoch: 0, subtopologies: vec![stateless, stateful] }
    }
}

/// One stream thread. Its epoch and its running active tasks are in the application's [`Ownership`].
struct Member {
    application: Rc<Application>,
    admin: Admin,
    random: Random,
    number: usize,
    /// `None` while the member does not try to be in the group.
    id: Option<ByteString>,
    epochs: Epochs,
    /// The last assignment.
    active: BTreeSet<Task>,
    standby: BTreeSet<Task>,
}

impl Member {
    fn new(application: Rc<Application>, number: usize) -> Self {
        let admin = application.client.admin("streams");
        let random = Random::new(application.client.seed ^ STREAMS ^ ((number as u64) << 40));
        Self {
            application,
            admin,
            random,
            number,
            id: None,
            epochs: Epochs::default(),
            active: BTreeSet::new(),
            standby: BTreeSet::new(),
        }
    }

    async fn run(mut self) {
        while self.application.size.get() > 0 {
            if self.number >= self.application.size.get() {
                self.leave(-1).await;
            } else if self.number == STATIC_MEMBER && self.has_fault(10) {
                self.leave(-2).await;
            } else {
                self.heartbeat().await;
            }
            let is_silent = self.id.is_some() && self.has_fault(40);
            sleep(if is_silent { SILENCE } else { Duration::from_millis(self.random.between(50, 500)) })
                .await;
        }
    }

    async fn leave(&mut self, member_epoch: i32) {
        let Some(member_id) = self.id.take() else { return };
        self.release_all();
        let leave = Heartbeat {
            group_id: GROUP.into(),
            member_id,
            member_epoch,
            instance_id: instance_id(self.number),
            ..Heartbeat::default()
        };
        // If the request fails, the session expires.
        send(&self.admin, &leave).await.ok();
    }

    async fn heartbeat(&mut self) {
        let (request, sent_at) = (self.request(), Instant::now());
        let result = send(&self.admin, &request).await;
        if !matches!(&result, Ok(response) if response.error_code == 0) {
            self.epochs.record_failure();
        }
        match result.map(|response| (ErrorCode::from(response.error_code), response)) {
            Ok((ErrorCode::None, response)) => {
                let epoch = response.member_epoch;
                self.reconcile(response);
                if let Err(violation) = self.check_membership(epoch, sent_at) {
                    self.application.client.history.violated(violation);
                }
            }
            // Join with a new id. After a timeout, the heartbeat may still arrive with an outdated list of tasks. A former
            // coordinator may not know the group; the epoch of the new id shows whether the group is lost.
            Err(ClientError::Timeout { .. }) | Ok((ErrorCode::GroupIdNotFound, _)) => {
                self.id = None;
                self.release_all();
            }
            Ok((ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch, _)) => {
                count("streams members fenced", 1);
                self.release_all();
            }
            // A former id of this member has the instance id until its session expires.
            Ok((ErrorCode::UnreleasedInstanceId | ErrorCode::FencedInstanceId, _)) => self.release_all(),
            Ok((code, response)) if !code.retriable() => {
                self.application.client.history.violated(format!("a streams heartbeat fails: {response:?}"));
            }
            _ => {}
        }
    }

    fn request(&mut self) -> Heartbeat {
        let (number, process) = (self.number, format!("process-{}", self.number % PROCESSES));
        if self.id.is_none() {
            self.epochs = Epochs::new(self.application.highest_epoch.get());
        }
        let id = self.id.get_or_insert_with(|| format!("{number}-{}", self.random.draw()).into());
        let views = self.application.ownership.borrow();
        let joins = views.epoch(number) == 0;
        let reports = joins || !self.random.one_in(5);
        let state = TaskOffset {
            subtopology_id: STATEFUL.into(),
            partition: number as i32 % 2,
            offset: number as i64,
        };
        Heartbeat {
            group_id: GROUP.into(),
            member_id: id.clone(),
            member_epoch: views.epoch(number),
            instance_id: instance_id(number),
            task_offsets: joins.then(|| vec![state]),
            rebalance_timeout_ms: if joins { REBALANCE_TIMEOUT_MS } else { -1 },
            topology: joins.then(|| self.application.topology()),
            process_id: joins.then(|| process.as_str().into()),
            user_endpoint: joins.then(|| RequestEndpoint { host: process.as_str().into(), port: 8080 }),
            active_tasks: reports.then(|| reported(&views.owned(number))),
            standby_tasks: reports.then(|| reported(&self.standby)),
            warmup_tasks: reports.then(Vec::new),
            ..Heartbeat::default()
        }
    }

    fn reconcile(&mut self, response: Response) {
        if let Some((active, standby)) = response.active_tasks.zip(response.standby_tasks) {
            (self.active, self.standby) = (assigned(&active), assigned(&standby));
        }
        let releases_late = self.has_fault(3);
        let mut views = self.application.ownership.borrow_mut();
        let mut running = self.active.clone();
        for revoked in views.owned(self.number).difference(&self.active) {
            if releases_late {
                running.insert(revoked.clone());
            } else {
                count("tasks revoked", 1);
            }
        }
        if let Err(views) = views.update(self.number, response.member_epoch, &running) {
            self.application.client.history.violated(format!("a task has two active owners: {views}"));
        }
    }

    /// Checks after a successful heartbeat that the group has not lost its epoch, or removed a member too early.
    fn check_membership(&mut self, epoch: i32, sent_at: Instant) -> Result<(), String> {
        let highest = &self.application.highest_epoch;
        highest.set(epoch.max(highest.get()));
        let mut views = self.application.ownership.borrow_mut();
        if self.epochs.record_success(epoch)? {
            count("streams sessions confirmed", 1);
            views.renew(self.number, sent_at + MEMBERSHIP_MIN);
        }
        views.check_timeouts(Instant::now())
    }

    fn release_all(&mut self) {
        self.application.ownership.borrow_mut().release_all(self.number);
        self.active.clear();
        self.standby.clear();
    }

    /// Returns true with a probability of 1 in `sides`, until the faults have ended.
    fn has_fault(&mut self, sides: u64) -> bool {
        self.random.one_in(sides) && !self.application.client.stop.is_cancelled()
    }
}

fn instance_id(number: usize) -> Option<ByteString> {
    (number == STATIC_MEMBER).then(|| "instance".into())
}

fn assigned(lists: &[ResponseTaskIds]) -> BTreeSet<Task> {
    lists
        .iter()
        .flat_map(|ids| ids.partitions.iter().map(move |at| (ids.subtopology_id.clone(), *at)))
        .collect()
}

fn reported(tasks: &BTreeSet<Task>) -> Vec<RequestTaskIds> {
    let tasks: Vec<_> = tasks.iter().collect();
    let lists = tasks.chunk_by(|a, b| a.0 == b.0).map(|chunk| RequestTaskIds {
        subtopology_id: chunk[0].0.clone(),
        partitions: chunk.iter().map(|task| task.1).collect(),
    });
    lists.collect()
}

async fn send<R: Request>(admin: &Admin, request: &R) -> Result<R::Response, ClientError> {
    admin.broker(admin.coordinator(GROUP).await?.id).await?.send(request).await
}
