//! The cases of the model test, and the strategies that generate them.

use std::fmt;
use std::ops::Range;

use milena_storage::disk::FileDamage;
use proptest::collection::vec;
use proptest::prelude::*;
use rustix::io::Errno;

/// Number of producers of each kind.
pub(super) const PRODUCERS: u8 = 2;
const KEYS: u8 = 3;

#[derive(Debug, Clone)]
pub(super) struct Case {
    pub(super) topic: Topic,
    pub(super) steps: Vec<Step>,
}

/// The configuration of the topic.
#[derive(Debug, Clone, Copy)]
pub(super) struct Topic {
    pub(super) compact: bool,
    pub(super) delete: bool,
    /// A batch has about 75 bytes.
    pub(super) segment_bytes: u32,
    pub(super) retention_bytes: Option<u64>,
    pub(super) has_retention_ms: bool,
    /// `delete.retention.ms` is 0.
    pub(super) drops_tombstones: bool,
    /// `file.delete.delay.ms` is 0.
    pub(super) removes_files_at_once: bool,
    /// A [`Operation::Commit`] follows each append, and a leader commits only synced records.
    pub(super) commits_appends: bool,
    /// `Some` for a mirrored topic: the size of the gap before some of the source's batches.
    pub(super) mirror_gap: Option<i64>,
    /// `Some` for a tiered topic.
    pub(super) local_retention_bytes: Option<u64>,
    pub(super) is_backed_up: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Step {
    pub(super) operation: Operation,
    pub(super) disturbance: Option<Disturbance>,
}

#[derive(Debug, Clone)]
pub(super) enum Operation {
    /// The replica leads and appends the batches one by one. Before a promotion, it copies them from the source.
    Produce(Vec<NewBatch>),
    /// The replica leads, and its source has deleted `count` offsets more than the markers of the open transactions need.
    Miss {
        count: i64,
        has_own_retention: bool,
    },
    /// The replica leads, and the topic fails over. If `is_delayed`, the replica then follows, and learns of the promotion only
    /// when it leads again.
    Promote {
        is_delayed: bool,
    },
    /// The replica leads, and an idempotent producer sends its last batch again.
    Retry(u8),
    /// The replica follows. The high watermark stays `lag` batches behind. For a compacted topic, each batch follows an offset
    /// gap of `gap`.
    Fetch {
        batches: Vec<NewBatch>,
        lag: usize,
        gap: i64,
    },
    /// The replica follows and removes this many batches.
    Truncate(usize),
    /// DeleteRecords up to this many offsets before the high watermark.
    DeleteRecords(i64),
    Retention,
    /// Applies `retention.bytes` as after it was lowered, also inside a segment.
    Trim,
    Compact,
    /// The replica leads and uploads the chunks that are due.
    Upload,
    /// Local retention.
    Offload,
    /// Deletes the expired and the replaced chunks.
    Collect,
    /// A kill, after which the checkpoint of the log start offsets is missing.
    LoseCheckpoint {
        loses_remote_file: bool,
    },
    /// The backup's job uploads, collects, and raises the retention limit. A round uploads one chunk and one part of a
    /// compacted copy.
    BackUp {
        rounds: u16,
        /// Short chunks are due.
        is_overdue: bool,
    },
    /// The replica leads for this many ticks of the backup's journals.
    Journal(u8),
    /// The older half of the points expires.
    AdvanceHorizon,
    /// Moves the wall clock by this many seconds.
    StepClock(i64),
    /// Reads each point from the bucket alone. The case continues with a new topic.
    LoseDisk,
    /// Syncs the log.
    Flush,
    /// Makes the log durable as `flush.messages` does: through the WAL, if possible.
    Commit,
    /// The periodic work: syncs finished segments, removes deleted files, writes the checkpoints.
    Maintain,
    /// Begins a move to the other log directory, or continues it.
    Move,
    /// Deletes the topic and creates it again.
    Recreate,
    /// Damages a file of the log, and repairs it from another replica. A disturbance applies to the repair.
    Damage(Damage),
    /// Reads the log at both isolation levels.
    Read,
    Restart {
        stop: Stop,
        recreate: Option<Recreate>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    Clean,
    Kill,
    /// The seed selects the unsynced writes that survive.
    PowerLoss(u64),
    /// A kill that also corrupts one byte in the n-th batch from the end, if that batch is above the recovery point.
    Damage(usize),
    /// A shutdown or a kill, after which a tool copies all files.
    Copied {
        is_clean: bool,
        has_attributes: bool,
    },
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Damage {
    /// Selects one of the files, of which the `.log` files count twice.
    pub(super) file: usize,
    pub(super) kind: FileDamage,
    pub(super) position: usize,
    /// The broker is down meanwhile.
    pub(super) stop: Option<Stop>,
    /// The other replica has never been compacted. Otherwise it has the same batches.
    pub(super) has_all_records: bool,
}

/// The moment of a restart at which the topic is deleted and created again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Recreate {
    WhileDown,
    DuringRecovery,
}

#[derive(Debug, Clone)]
pub(super) struct NewBatch {
    pub(super) kind: Kind,
    /// The key of each record, and whether it is a tombstone.
    pub(super) records: Vec<(u8, bool)>,
    /// The timestamp is older than `retention.ms`.
    pub(super) is_old: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Plain,
    Idempotent(u8),
    Transactional(u8),
    Marker { producer: u8, commits: bool },
}

/// A fault injected at one disk call. `call` counts from 0 over the operation's calls to which the fault can apply.
#[derive(Debug, Clone)]
pub(super) enum Disturbance {
    /// One call fails.
    Fail { call: u32, errno: Errno },
    /// This call and the later ones of the operation fail.
    FailFrom { call: u32, errno: Errno },
    /// The process or the machine stops at this call.
    Crash { call: u32, stop: Stop },
    /// Another operation runs before this call, or before the first later call at which it needs no held lock.
    Concurrent { call: u32, operation: Box<Operation> },
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?}", self.topic)?;
        self.steps.iter().try_for_each(|step| writeln!(f, "  {:?} {:?}", step.operation, step.disturbance))
    }
}

pub(super) fn case(length: Range<usize>, is_disturbed: bool) -> impl Strategy<Value = Case> {
    let disturbance = proptest::option::weighted(0.25, disturbance());
    let step = (operation(), disturbance).prop_map(move |(operation, disturbance)| Step {
        operation,
        disturbance: disturbance.filter(|_| is_disturbed),
    });
    (topic(), vec(step, length)).prop_map(|(topic, steps)| Case { topic, steps })
}

pub(super) fn damaged_case(length: Range<usize>) -> impl Strategy<Value = Case> {
    let stop = proptest::option::of(prop_oneof![Just(Stop::Clean), Just(Stop::Kill)]);
    let damage =
        (0..100_usize, proptest::sample::select(&FileDamage::ALL[..]), 0..2_000_usize, stop, any::<bool>())
            .prop_map(|(file, kind, position, stop, has_all_records)| Damage {
                file,
                kind,
                position,
                stop,
                has_all_records,
            });
    let steps = vec(
        (any::<proptest::sample::Index>(), damage, proptest::option::weighted(0.25, disturbance())),
        1..4,
    );
    let cases = prop_oneof![6 => case(length.clone(), true), 1 => mirrored_case(length.clone(), true), 1 => tiered_case(length)];
    (cases, steps).prop_map(|(mut case, steps)| {
        for (position, damage, disturbance) in steps {
            case.steps.insert(
                position.index(case.steps.len()) + 1,
                Step { operation: Operation::Damage(damage), disturbance },
            );
        }
        case
    })
}

pub(super) fn copied_case(length: Range<usize>) -> impl Strategy<Value = Case> {
    let cases = prop_oneof![6 => case(length.clone(), false), 1 => mirrored_case(length, false)];
    let copies = vec(any::<(proptest::sample::Index, bool, bool)>(), 1..4);
    (cases, copies).prop_map(|(mut case, copies)| {
        for (position, is_clean, has_attributes) in copies {
            let operation =
                Operation::Restart { stop: Stop::Copied { is_clean, has_attributes }, recreate: None };
            case.steps.insert(position.index(case.steps.len()) + 1, Step { operation, disturbance: None });
        }
        case
    })
}

pub(super) fn mirrored_case(length: Range<usize>, is_disturbed: bool) -> impl Strategy<Value = Case> {
    let promotion = any::<bool>().prop_map(|is_delayed| Operation::Promote { is_delayed });
    let miss = (0..4_i64, any::<bool>())
        .prop_map(|(count, has_own_retention)| Operation::Miss { count, has_own_retention });
    let place = || (any::<proptest::sample::Index>(), proptest::option::weighted(0.25, disturbance()));
    let added = (vec((promotion, place()), 1..3), vec((miss, place()), 0..3));
    let gap = prop_oneof![3 => 0..4_i64, 1 => Just(3_i64 << 30)];
    (case(length, is_disturbed), gap, added).prop_map(move |(mut case, gap, (promotions, misses))| {
        // The cleaner sizes its table by the range of offsets, so large gaps would make the test slow.
        case.topic.mirror_gap = Some(if case.topic.compact { gap.min(100) } else { gap });
        for (operation, (position, disturbance)) in promotions.into_iter().chain(misses) {
            let disturbance = disturbance.filter(|_| is_disturbed);
            case.steps.insert(position.index(case.steps.len()) + 1, Step { operation, disturbance });
        }
        case
    })
}

pub(super) fn tiered_case(length: Range<usize>) -> impl Strategy<Value = Case> {
    let tier = prop_oneof![
        4 => Just(Operation::Upload),
        4 => Just(Operation::Offload),
        1 => Just(Operation::Collect),
        1 => any::<bool>().prop_map(|loses_remote_file| Operation::LoseCheckpoint { loses_remote_file }),
    ];
    let step = (prop_oneof![3 => operation(), 2 => tier], proptest::option::weighted(0.25, disturbance()))
        .prop_map(|(operation, disturbance)| Step { operation, disturbance });
    let offload_during_read = (0..10_u32).prop_map(|call| Step {
        operation: Operation::Read,
        disturbance: Some(Disturbance::Concurrent { call, operation: Box::new(Operation::Offload) }),
    });
    let steps = vec(prop_oneof![20 => step, 1 => offload_during_read], length);
    (topic(), prop_oneof![Just(0_u64), 200..=201_u64], steps).prop_map(|(topic, bytes, steps)| Case {
        topic: Topic { compact: false, delete: true, local_retention_bytes: Some(bytes), ..topic },
        steps,
    })
}

pub(super) fn backed_up_case(length: Range<usize>) -> impl Strategy<Value = Case> {
    let job = (prop_oneof![1..4_u16, Just(100_u16)], any::<bool>());
    let operation = prop_oneof![
        50 => operation(),
        8 => Just(Operation::Compact),
        4 => Just(Operation::Retention),
        20 => job.prop_map(|(rounds, is_overdue)| Operation::BackUp { rounds, is_overdue }),
        14 => (1..4_u8).prop_map(Operation::Journal),
        3 => Just(Operation::AdvanceHorizon),
        // All steps together stay below `retention.ms`.
        4 => (-30..60_i64).prop_map(Operation::StepClock),
        1 => Just(Operation::LoseDisk),
    ];
    let step = (operation, proptest::option::weighted(0.15, disturbance()))
        .prop_map(|(operation, disturbance)| Step { operation, disturbance });
    (topic(), vec(step, length))
        .prop_map(|(topic, steps)| Case { topic: Topic { is_backed_up: true, ..topic }, steps })
}

fn topic() -> impl Strategy<Value = Topic> {
    let policy = prop_oneof![Just((false, true)), Just((true, false)), Just((true, true))];
    let segment_bytes = prop_oneof![Just(250), Just(130), Just(700), Just(2_000)];
    (policy, segment_bytes, proptest::option::of(0..900_u64), any::<[bool; 4]>()).prop_map(
        |((compact, delete), segment_bytes, retention_bytes, [by_time, drops, removes, commits])| Topic {
            compact,
            delete,
            segment_bytes,
            retention_bytes,
            has_retention_ms: by_time,
            drops_tombstones: drops,
            removes_files_at_once: removes,
            commits_appends: commits,
            mirror_gap: None,
            local_retention_bytes: None,
            is_backed_up: false,
        },
    )
}

fn operation() -> impl Strategy<Value = Operation> {
    let recreate = prop_oneof![Just(Recreate::WhileDown), Just(Recreate::DuringRecovery)];
    let stop = prop_oneof![2 => Just(Stop::Clean), 4 => crash(), 1 => (0..4_usize).prop_map(Stop::Damage)];
    let restart = (stop, proptest::option::weighted(0.05, recreate));
    let gap = prop_oneof![4 => Just(0), 1 => 1..3_i64];
    prop_oneof![
        2 => Just(Operation::Read),
        16 => vec(batch(), 1..6).prop_map(Operation::Produce),
        6 => (vec(batch(), 1..6), 0..4_usize, gap)
            .prop_map(|(batches, lag, gap)| Operation::Fetch { batches, lag, gap }),
        2 => (0..PRODUCERS).prop_map(Operation::Retry),
        3 => (1..6_usize).prop_map(Operation::Truncate),
        18 => background(),
        2 => Just(Operation::Flush),
        3 => Just(Operation::Commit),
        1 => Just(Operation::Recreate),
        7 => restart.prop_map(|(stop, recreate)| Operation::Restart { stop, recreate }),
    ]
}

fn background() -> impl Strategy<Value = Operation> {
    prop_oneof![
        3 => Just(Operation::Retention),
        2 => Just(Operation::Trim),
        5 => Just(Operation::Compact),
        3 => Just(Operation::Maintain),
        4 => Just(Operation::Move),
        2 => (0..12_i64).prop_map(Operation::DeleteRecords),
    ]
}

fn crash() -> impl Strategy<Value = Stop> {
    prop_oneof![Just(Stop::Kill), (0..1_000_u64).prop_map(Stop::PowerLoss)]
}

fn batch() -> impl Strategy<Value = NewBatch> {
    let kind = prop_oneof![
        2 => Just(Kind::Plain),
        2 => (0..PRODUCERS).prop_map(Kind::Idempotent),
        4 => (0..PRODUCERS).prop_map(Kind::Transactional),
        4 => (0..PRODUCERS, any::<bool>()).prop_map(|(producer, commits)| Kind::Marker { producer, commits }),
    ];
    let records = vec((0..KEYS, proptest::bool::weighted(0.15)), 1..4);
    (kind, records, any::<bool>()).prop_map(|(kind, records, is_old)| NewBatch { kind, records, is_old })
}

fn disturbance() -> impl Strategy<Value = Disturbance> {
    let call = || prop_oneof![0..6_u32, 0..20_u32, 0..80_u32];
    let errno = || prop_oneof![2 => Just(Errno::NOSPC), 2 => Just(Errno::MFILE), 1 => Just(Errno::IO)];
    let concurrent = prop_oneof![
        2 => Just(Operation::Read),
        2 => vec(batch(), 1..3).prop_map(Operation::Produce),
        1 => background(),
    ];
    prop_oneof![
        3 => (call(), errno()).prop_map(|(call, errno)| Disturbance::Fail { call, errno }),
        1 => (call(), errno()).prop_map(|(call, errno)| Disturbance::FailFrom { call, errno }),
        2 => (call(), crash()).prop_map(|(call, stop)| Disturbance::Crash { call, stop }),
        4 => (call(), concurrent)
            .prop_map(|(call, operation)| Disturbance::Concurrent { call, operation: Box::new(operation) }),
    ]
}
