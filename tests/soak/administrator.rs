//! An administrator that deletes records and topics, adds partitions, changes configurations and commits offsets while the
//! writers run.

use std::io;
use std::thread;
use std::time::Duration;

use milena_tests::Random;

use crate::client::Client;
use crate::events::Event;
use crate::topics::Model;
use crate::writer::Fixture;

/// Pause between two checks of the writers' progress.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Performs random operations until the round is over or the broker connection fails.
pub(crate) fn run(fixture: Fixture<'_>, mut random: Random) -> io::Result<()> {
    let mut client = Client::connect(fixture.address)?;
    loop {
        let next = fixture.events.occurrences(Event::Acknowledged) + random.below(400);
        while fixture.events.occurrences(Event::Acknowledged) < next {
            if fixture.is_over() {
                return Ok(());
            }
            thread::sleep(POLL_INTERVAL);
        }
        let (event, is_done) = act(fixture, &mut random, &mut client)?;
        if is_done {
            fixture.events.count(event);
        }
    }
}

fn act(fixture: Fixture<'_>, random: &mut Random, client: &mut Client) -> io::Result<(Event, bool)> {
    Ok(match random.below(100) {
        0..40 => (Event::RecordsDeleted, delete_records(fixture, random, client)?),
        40..65 => (Event::OffsetCommitted, fixture.model.commit(random, client)?),
        65..80 => (Event::Reconfigured, Model::reconfigure(random, client)?),
        80..92 => (Event::TopicRecreated, fixture.model.recreate(random, client)?),
        _ => (Event::PartitionAdded, fixture.model.add_partition(random, client)?),
    })
}

/// Deletes some records of the longest partition, or of a random one.
fn delete_records(fixture: Fixture<'_>, random: &mut Random, client: &mut Client) -> io::Result<bool> {
    let longest_partition = fixture
        .model
        .all()
        .into_iter()
        .filter(|(partition_key, _)| fixture.model.allows_delete_records(*partition_key));
    let (partition_key, expected) = match longest_partition.max_by_key(|(_, expected)| expected.len()) {
        Some(longest_partition) if random.percent(60) => longest_partition,
        _ => fixture.model.any(random, |kind| !kind.is_compacted_only()),
    };
    let Some(offset) = expected.offset_at(random.below(100)) else { return Ok(false) };
    expected.deleting(offset);
    let start = client.delete_records(partition_key, offset)?;
    assert!(start >= Some(offset), "{partition_key:?} begins at {start:?} after the deletion up to {offset}");
    expected.deleted(offset);
    Ok(true)
}
