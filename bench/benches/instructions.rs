//! Counts the instructions of each step of produce and fetch with valgrind: `make bench-steps`. Valgrind emulates a processor
//! without AVX-512, so the counts are the same on every machine. Not part of CI.

#![allow(missing_docs, reason = "the macros make public items")]

use bytes::Bytes;
use gungraun::{library_benchmark, library_benchmark_group, main};
use milena_protocol::Records;
use milena_protocol::messages::ProduceRequest;
use milena_protocol::records::{Compression, RecordBatch, Rejection, ValidBatch, validate_produced};
use milena_storage::{StorageError, TimestampedOffset};

#[path = "shared/steps.rs"]
mod steps;

use steps::{FilledLog, NOW, RULES, mk_batch, mk_filled, mk_frame};

fn mk_bytes(record_bytes: usize, compression: Compression) -> Bytes {
    mk_batch(record_bytes, compression).into_bytes()
}

fn mk_append() -> (FilledLog, RecordBatch) {
    (mk_filled(), mk_batch(1024, Compression::None))
}

#[library_benchmark]
#[bench::one_batch(mk_frame())]
fn decode(frame: Bytes) -> ProduceRequest {
    steps::decode(&frame)
}

#[library_benchmark]
#[bench::one_kilobyte(mk_bytes(1024, Compression::None))]
#[bench::hundred_bytes(mk_bytes(100, Compression::None))]
#[bench::zstd(mk_bytes(1024, Compression::Zstd))]
fn check(batch: Bytes) -> Result<ValidBatch, Rejection> {
    validate_produced(batch, &RULES, NOW)
}

#[library_benchmark]
#[bench::one_batch(mk_append())]
fn append((filled, batch): (FilledLog, RecordBatch)) -> FilledLog {
    steps::append(&filled.log, &batch);
    filled
}

#[library_benchmark]
#[bench::offset(mk_filled())]
fn look_up(filled: FilledLog) -> (FilledLog, Result<Records, StorageError>) {
    let records = filled.look_up(7919);
    (filled, records)
}

#[library_benchmark]
#[bench::time(mk_filled())]
fn look_up_time(filled: FilledLog) -> (FilledLog, Result<Option<TimestampedOffset>, StorageError>) {
    let found = filled.offset_of_time();
    (filled, found)
}

library_benchmark_group!(name = produce; benchmarks = decode, check, append);
library_benchmark_group!(name = fetch; benchmarks = look_up, look_up_time);
main!(library_benchmark_groups = produce, fetch);
