//! Model test of one replica on the in-memory disk.
//!
//! A case is a topic configuration and a sequence of steps ([`steps`]). A step is an operation, and optionally a disturbance
//! at one of its disk calls ([`disk`]): a failure, a crash, or a concurrent operation. After each step the replica
//! ([`node`]) must agree with the model ([`expected`]). `proptest` shrinks a failing case.
//!
//! `MILENA_MODEL_CASES` and `MILENA_MODEL_SEED` select the cases (`make model`).

use std::cell::Cell;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestError, TestRunner};
use rustix::io::Errno;

use run::Run;
use steps::{Case, Disturbance};

use super::disk;

mod expected;
mod node;
mod read;
mod regressions;
mod run;
mod steps;

/// Number of random sequences if `MILENA_MODEL_CASES` is not set.
const CASES: u32 = 1_500;
/// For every this many random sequences, one short sequence is run with each possible single failure.
const CASES_PER_EXHAUSTIVE_CASE: u32 = 250;
/// Number of runs per case while shrinking. Directory names are random and affect which data survives a power loss, so a case may
/// fail only in some runs.
const RUNS_WHILE_SHRINKING: u32 = 8;

fn variable<T: std::str::FromStr>(name: &str) -> Option<T> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name}={value} is not a number")))
}

fn check(cases_divisor: u32, strategy: impl Strategy<Value = Case>, test: impl Fn(&Case)) {
    let config = Config {
        cases: variable("MILENA_MODEL_CASES").unwrap_or(CASES).div_ceil(cases_divisor),
        rng_seed: RngSeed::Fixed(variable("MILENA_MODEL_SEED").unwrap_or(1)),
        max_shrink_iters: 5_000,
        failure_persistence: None,
        ..Config::default()
    };
    let is_shrinking = Cell::new(false);
    let result = TestRunner::new(config).run(&strategy, |case| {
        let was_shrinking = is_shrinking.replace(true);
        (0..if was_shrinking { RUNS_WHILE_SHRINKING } else { 1 }).for_each(|_| test(&case));
        is_shrinking.set(was_shrinking);
        Ok(())
    });
    match result {
        Ok(()) => {}
        Err(TestError::Fail(reason, case)) => panic!("{reason}\nshortest case: {case}"),
        Err(error) => panic!("{error}"),
    }
}

/// Runs the case once for each disk call of the step at `index`, with a disturbance at that call.
fn at_every_call(case: &Case, index: usize, disturbance: impl Fn(u32) -> Disturbance) {
    let mut case = case.clone();
    for call in 0.. {
        case.steps[index].disturbance = Some(disturbance(call));
        let run = std::panic::catch_unwind(|| Run::new(case.topic).all(&case.steps));
        if run.unwrap_or_else(|_| panic!("case: {case}")) == 0 {
            return;
        }
    }
}

#[test]
fn replica_agrees_with_the_model() {
    check(1, steps::case(1..40, true), |case| {
        Run::new(case.topic).all(&case.steps);
    });
}

#[test]
fn mirrored_replica_agrees_with_the_model() {
    check(2, steps::mirrored_case(1..40, true), |case| {
        Run::new(case.topic).all(&case.steps);
    });
}

#[test]
fn replica_agrees_with_the_model_whichever_disk_call_fails() {
    check_every_failure(steps::case(4..12, false));
}

#[test]
fn mirrored_replica_agrees_with_the_model_whichever_disk_call_fails() {
    check_every_failure(steps::mirrored_case(3..8, false));
}

#[test]
fn tiered_replica_agrees_with_the_model() {
    check(6, steps::tiered_case(1..30), |case| {
        Run::new(case.topic).all(&case.steps);
    });
}

#[test]
fn damaged_replica_agrees_with_the_model() {
    check(1, steps::damaged_case(1..25), |case| {
        Run::new(case.topic).all(&case.steps);
    });
}

#[test]
fn copied_replica_agrees_with_the_model() {
    check(2, steps::copied_case(1..30), |case| {
        Run::new(case.topic).all(&case.steps);
    });
}

#[test]
fn backup_agrees_with_the_model() {
    check(10, steps::backed_up_case(1..40), |case| {
        Run::new(case.topic).all(&case.steps);
    });
}

fn check_every_failure(strategy: impl Strategy<Value = Case>) {
    check(CASES_PER_EXHAUSTIVE_CASE, strategy, |case| {
        for index in 0..case.steps.len() {
            for errno in [Errno::NOSPC, Errno::MFILE, Errno::IO] {
                at_every_call(case, index, |call| Disturbance::Fail { call, errno });
            }
        }
    });
}
