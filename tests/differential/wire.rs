//! Requests with API keys or versions that neither broker supports. The broker closes the connection, except that ApiVersions
//! returns the supported versions (KIP-511).

use milena_tests::{Random, frame};

use crate::differences::Exchange;
use crate::lockstep::Lockstep;

/// API keys that neither broker serves: removed, future and invalid ones.
const NO_KEYS: &[i16] = &[4, 5, 6, 7, 95, 1_000, -1, i16::MAX, i16::MIN];
const VERSIONS: &[i16] = &[0, 1, -1, i16::MAX, i16::MIN];

/// Sends a request of a key or version that neither broker serves.
pub(crate) fn unserved(lockstep: &mut Lockstep, random: &mut Random) {
    let (key, version) = if random.percent(30) {
        (random.choose(NO_KEYS), random.choose(VERSIONS))
    } else {
        let (key, versions) = lockstep.served(random);
        let outside = [versions.start() - 1, versions.end() + 1, -1, i16::MAX, i16::MIN];
        (key, random.choose(&outside))
    };
    let body: Vec<u8> = random.several(40, |random| random.between(0, 255) as u8);
    let request = frame::raw_request(key, version, &body);
    *lockstep.sent.entry("unserved").or_default() += 1;
    let [theirs, ours] = [&mut lockstep.theirs, &mut lockstep.ours].map(|side| side.exchange_raw(&request));
    let request = format!("key {key} version {version} {body:?}");
    lockstep.record_difference(&Exchange { api: "unserved", version, request, responses: (theirs, ours) });
}
