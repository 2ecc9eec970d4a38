//! Fuzzes every message at every version. A decoded message must survive another encode and decode unchanged.
//!
//! Input: two bytes choose the message, one the version, the rest is the message.

use bytes::Bytes;
use milena_protocol::DECODED_BYTES_PER_BYTE_MAX;
use milena_protocol::catalogue::Entry;
use milena_protocol::messages::{CATALOGUE, EXTENSIONS};

use super::bounded;
use crate::input::Input;
use crate::vector;

/// The part of the allocation limit that does not depend on the input size.
const ALLOCATED_BYTES_BASE: usize = 2 * 1024 * 1024;

pub(super) fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let index = usize::from(input.u16()) % (CATALOGUE.len() + EXTENSIONS.len());
    let entry = CATALOGUE.get(index).unwrap_or_else(|| &EXTENSIONS[index - CATALOGUE.len()]);
    let step = i16::from(input.byte()) % (entry.versions.end() - entry.versions.start() + 1);
    check(entry, entry.versions.start() + step, input.rest());
}

pub(super) fn check(entry: &Entry, version: i16, bytes: Bytes) {
    let limit = ALLOCATED_BYTES_BASE + 2 * DECODED_BYTES_PER_BYTE_MAX * bytes.len();
    let Ok((written, read)) = bounded(limit, || (entry.recode)(bytes.clone(), version)) else { return };
    assert!(read <= bytes.len());
    let length = written.len();
    assert_eq!((entry.recode)(written.clone(), version), Ok((written, length)), "{} {version}", entry.name);
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let seed = |(index, entry): (usize, &'static Entry)| {
        let which = u16::try_from(index).expect("few messages").to_be_bytes();
        vector::for_message(entry).into_iter().flat_map(move |vector| {
            // The first and the last version of a range with the same bytes.
            [*vector.versions.start(), *vector.versions.end()].map(|version| {
                let step = u8::try_from(version - entry.versions.start()).expect("few versions");
                [&which[..], &[step], &vector.bytes].concat()
            })
        })
    };
    let mut seeds: Vec<_> = CATALOGUE.iter().enumerate().flat_map(seed).collect();
    for (index, entry) in (CATALOGUE.len()..).zip(EXTENSIONS) {
        let which = u16::try_from(index).expect("few messages").to_be_bytes();
        seeds.push([&which[..], &[0], &(entry.default_bytes)(*entry.versions.start())].concat());
    }
    seeds.dedup();
    seeds
}
