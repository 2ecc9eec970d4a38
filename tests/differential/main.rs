//! Sends random valid and invalid requests to Apache Kafka and Milena in lockstep. The responses must agree.
//!
//! A run is defined by a seed and a number of steps: `make differential SEED=7 STEPS=20000`. The random choices of a step depend
//! only on the seed and the step number, so every reported mismatch is reproducible. Parts that may differ are masked (error
//! messages, clocks, ports) or replaced by common names (topic ids, member ids). `differences` lists the intentional differences.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::sync::LazyLock;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use lockstep::Lockstep;
use milena_tests::{Random, setting};

mod cluster;
mod configs;
mod differences;
mod groups;
mod leaders;
mod lockstep;
mod pending;
mod records;
mod sessions;
mod side;
mod streams;
mod text;
mod topics;
mod transactions;
mod wire;

/// Timestamp of the earliest record: two hours ago, which is within the retention time.
pub(crate) static START_MS: LazyLock<i64> = LazyLock::new(|| {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    now.as_millis() as i64 - 2 * HOUR_MS
});
/// A timestamp that is at least this much later than the earliest record comes from a broker's clock.
pub(crate) const HOUR_MS: i64 = 3_600_000;
const SEED: u64 = 1;
const STEPS: u64 = 400;

type Step = fn(&mut Lockstep, &mut Random);

/// The kinds of steps and their relative weights.
const STEPS_BY_WEIGHT: &[(usize, Step)] = &[
    (6, topics::create),
    (3, topics::add_partitions),
    (3, topics::delete),
    (8, topics::metadata),
    (2, topics::create_by_name),
    (6, topics::describe_partitions),
    (8, configs::describe),
    (6, configs::alter),
    (4, configs::replace),
    (3, configs::list),
    (24, records::produce),
    (4, records::produce_without_acks),
    (16, records::fetch),
    (12, sessions::fetch),
    (3, records::delete),
    (12, records::list_offsets),
    (4, records::epochs),
    (3, records::init_producer),
    (4, records::describe_producers),
    (16, groups::join),
    (8, groups::sync),
    (6, groups::heartbeat),
    (4, groups::leave),
    (6, groups::describe),
    (4, groups::list),
    (2, groups::delete),
    (8, groups::commit),
    (8, groups::offsets),
    (3, groups::delete_offsets),
    (3, streams::one_member),
    (1, streams::scale),
    (1, streams::convert),
    (4, leaders::reassign),
    (2, leaders::list_reassignments),
    (3, leaders::elect),
    (1, leaders::unregister),
    (4, transactions::init),
    (5, transactions::add),
    (3, transactions::add_offsets),
    (10, transactions::produce),
    (6, transactions::commit_offsets),
    (8, transactions::end),
    (3, transactions::describe),
    (2, transactions::list),
    (5, transactions::read_committed),
    (2, transactions::describe_producers),
    (2, cluster::api_versions),
    (2, cluster::update_features),
    (3, wire::unserved),
    (3, cluster::describe),
    (4, cluster::log_dirs),
    (3, cluster::find_coordinator),
];

#[test]
fn responses_match_apache_kafka() {
    let (seed, steps) =
        (setting("MILENA_DIFFERENTIAL_SEED", SEED), setting("MILENA_DIFFERENTIAL_STEPS", STEPS));
    let mut lockstep = Lockstep::start(seed).unwrap();
    let started = Instant::now();
    streams::prepare(&mut lockstep, &mut Random::new(seed, 0));
    for _ in 0..steps {
        let mut random = lockstep.next_step();
        one_of(&mut random)(&mut lockstep, &mut random);
        if lockstep.is_over() {
            break;
        }
    }
    eprintln!("seed {seed}: {steps} steps in {:?}; sent {:?}", started.elapsed(), lockstep.sent);
    eprintln!("intentional differences: {:?}", lockstep.known_differences);
    let report = |(report, count): &(String, usize)| format!("{report}\n  {count} of this kind\n");
    let mismatches: String = lockstep.mismatches.values().map(report).collect();
    assert!(mismatches.is_empty(), "responses differ:\n{mismatches}");
}

fn one_of(random: &mut Random) -> Step {
    let mut point = random.below(STEPS_BY_WEIGHT.iter().map(|(weight, _)| weight).sum());
    for (weight, step) in STEPS_BY_WEIGHT {
        match point.checked_sub(*weight) {
            Some(rest) => point = rest,
            None => return *step,
        }
    }
    unreachable!("the point lies below the sum of the weights")
}
