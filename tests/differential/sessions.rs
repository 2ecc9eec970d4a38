//! Random fetch session requests (KIP-227): opening, adding and removing partitions, closing, and invalid continuations.

use milena_protocol::messages::FetchRequest;
use milena_protocol::messages::fetch::{FetchPartition, FetchTopic, ForgottenTopic};
use milena_tests::Random;

use crate::lockstep::{Effect, Lockstep};
use crate::records;
use crate::side::Side;
use crate::topics;

/// The epochs that open and close a session.
const OPENS: i32 = 0;
const CLOSES: i32 = -1;
/// Fetch versions with sessions. The first two use topic names, and the others use topic ids.
const VERSIONS: &[i16] = &[7, 12, 13, 18];
/// A session id that no broker has assigned.
const NO_SESSION: i32 = 77;

/// The state of a reader's fetch session. Both brokers have the same epoch but different session ids.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Session {
    pub(crate) id: i32,
    epoch: i32,
    version: i16,
}

/// Fetches in a session.
pub(crate) fn fetch(lockstep: &mut Lockstep, random: &mut Random) {
    let Session { id, epoch, version } = lockstep.theirs.session;
    let epoch = match random.below(20) {
        _ if id == 0 => OPENS,
        0 => OPENS,
        1 => CLOSES,
        2 => random.choose(&[epoch - 1, epoch + 1, i32::MAX, i32::MIN, -2]),
        _ => epoch,
    };
    let opens = random.choose(VERSIONS);
    let version = if epoch == OPENS { opens } else { random.mostly(&[version; 8], VERSIONS) };
    let is_known = !random.percent(2);
    let make = |random: &mut Random, side: &Side| FetchRequest {
        max_bytes: i32::MAX,
        session_id: if is_known { side.session.id } else { NO_SESSION },
        session_epoch: epoch,
        topics: if random.percent(60) {
            random.several(3, |random| fetch_topic(random, side))
        } else {
            Vec::new()
        },
        forgotten_topics_data: if random.percent(20) {
            random.several(2, |random| forgotten(random, side))
        } else {
            Vec::new()
        },
        ..FetchRequest::default()
    };
    // The request advances the session epoch, so it cannot be repeated.
    let responses = lockstep.compare_at(version, Effect::Writes, random, make, records::tidy_fetched);
    let Some((theirs, ours)) = responses else { return };
    for (side, response) in [(&mut lockstep.theirs, theirs), (&mut lockstep.ours, ours)] {
        if response.error_code == 0 {
            side.session = Session { id: response.session_id, epoch: epoch.wrapping_add(1), version };
        }
    }
}

fn fetch_topic(random: &mut Random, side: &Side) -> FetchTopic {
    // Avoid overlong names: Milena closes the session for them, to limit the session's memory.
    let name = random.mostly(topics::NAMES, &["", "käse", "fleet_truck.gps", "eta.9"]);
    // The order of the partitions depends on the broker, so give each enough space.
    let roomy = |partition| FetchPartition { partition_max_bytes: 1 << 20, ..partition };
    let partitions = random.several(3, records::fetched).into_iter().map(roomy).collect();
    FetchTopic { topic: name.into(), topic_id: side.topic_id(name), partitions }
}

fn forgotten(random: &mut Random, side: &Side) -> ForgottenTopic {
    let name = topics::name(random);
    let partitions = random.several(3, records::partition);
    ForgottenTopic { topic: name.into(), topic_id: side.topic_id(name), partitions }
}
