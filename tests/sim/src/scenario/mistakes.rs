//! The scenario of `--mistakes`: an administrator copies, restores and wipes the disks and the bucket of a small cluster.
//!
//! Each round begins with a working cluster, has one [`Mistake`] among faults of processes, the network and the bucket, and ends
//! with these checks:
//!
//! | invariant | checked in |
//! |---|---|
//! | the steps that the messages and the manual name lead to a working cluster | `health`, `remedies` |
//! | these steps empty an unchanged node only if a majority has lost data | `administrator` |
//! | all nodes have the same committed metadata | `audit` |
//! | each replica has all records that were acknowledged or read, at their offsets, unless the mistake permits their loss | `records` |
//! | a record always follows the same record, so no log mixes two histories | `records` |
//! | if the backup is current and readable, the two above hold for its points, which have no later records | `audit` |
//! | after an old copy, no key of a compacted topic is lost or returns, and no aborted record is delivered | `keys` |
//! | a current backup is readable, unless the administrator has removed objects | `audit` |

use clap::ValueEnum;
use milena_sim_runtime::Random;

use crate::Flaw;
use crate::counters::count;
use crate::features::Switches;
use crate::history::History;

mod administrator;
mod audit;
mod clients;
mod cluster;
mod health;
mod keys;
mod old_copies;
mod records;
mod remedies;
mod volumes;

use administrator::Administrator;
use cluster::Cluster;

const ROUNDS_MAX: u64 = 4;

/// An action of the administrator. The first three apply to a random set of directories, which can be on all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Mistake {
    /// Puts earlier copies back. They can be from before a restore.
    Rollback,
    /// Empties directories. The other nodes may return only later.
    Wipe,
    /// Starts nodes on empty mount points, and later mounts their volumes again.
    MissingMount,
    /// Restores the backup to an earlier time, and leaves `restore.time` in the configuration.
    RestoreTime,
    /// Runs a second cluster with the same URL for a while.
    SharedUrl,
    /// Deletes some or all objects, or puts an earlier copy of the bucket back.
    LostObjects,
    /// Restarts the nodes with the URL of an empty bucket.
    NewUrl,
    /// Sets clocks wrong for a while.
    WrongClock,
    /// Puts old, incomplete or mixed copies back on one or two of three nodes. A run with this mistake has no other.
    OldCopy,
}

impl Mistake {
    /// Returns the name used on the command line and in reports.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

/// Runs `seed` with mistakes of these kinds, and returns its history. The run ends at the first violation.
pub(super) async fn run(seed: u64, flaw: Option<Flaw>, kinds: &[Mistake], switches: &Switches) -> History {
    let history = History::default();
    let has_old_copies =
        kinds == [Mistake::OldCopy] || kinds.contains(&Mistake::OldCopy) && seed.is_multiple_of(4);
    let mut administrator =
        Administrator::new(Cluster::plan(seed, flaw, switches, &history, has_old_copies), seed);
    let result = match has_old_copies {
        true => old_copies::run(&mut administrator.cluster, Random::new(!seed)).await,
        false => rounds(&mut administrator, kinds, Random::new(!seed)).await,
    };
    if let Err(violation) = result {
        history.violated(format!("{violation} | {}", administrator.cluster.steps));
    }
    history
}

async fn rounds(
    administrator: &mut Administrator,
    kinds: &[Mistake],
    mut random: Random,
) -> Result<(), String> {
    administrator.begin().await?;
    let kinds: Vec<Mistake> = kinds.iter().copied().filter(|kind| administrator.can_make(*kind)).collect();
    for _ in 0..random.between(1, ROUNDS_MAX) {
        let Some(&mistake) = random.pick(&kinds) else {
            count("seeds without a possible mistake", 1);
            break;
        };
        administrator.round(mistake).await?;
        count("mistakes survived", 1);
    }
    Ok(())
}
