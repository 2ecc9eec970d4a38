//! The features that a seed enables, and the record of the features that actually occurred in its run.
//!
//! `one` prints the features that occurred. `many` counts, for each pair of them, the runs in which both occurred.

use std::cell::Cell;

use clap::{Args, ValueEnum};
use milena_sim_runtime::Random;

use crate::counters::count;
use crate::scenario::Mistake;

/// A behaviour of logs, clients or machines. The comment on each variant states when it counts as occurred.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Feature {
    /// One replica rolled several segments of less than a second each.
    SmallSegments,
    /// A record was deleted, and only `retention.ms` allowed that.
    TimeRetention,
    /// A record was deleted, and only `retention.bytes` allowed that.
    SizeRetention,
    /// A record was deleted, and only a DeleteRecords request allowed that.
    DeleteRecords,
    /// A fetch skipped a record that the cleaner had removed.
    Compaction,
    /// The copy of a log in another log directory replaced the log.
    Moves,
    /// A topic that was deleted and created again acknowledged a record.
    Recreation,
    /// The controller confirmed a change of a topic while a broker was recovering its logs.
    RecoveryChanges,
    /// A single disk call failed with ENOSPC, EMFILE or EIO.
    FailedCalls,
    /// A disk that was full for a while rejected a write.
    FullDisk,
    /// After the other faults, the disk of a leader was full until another replica took over.
    FullLeader,
    /// A file of a log was damaged.
    Damage,
    /// Background work was suspended between two disk calls, so that requests ran meanwhile.
    Interleaving,
    /// A transaction with records in a storage topic was committed or aborted.
    Transactions,
    /// A storage topic acknowledged a batch of an idempotent producer.
    Idempotence,
    /// A broker completed a controlled shutdown.
    CleanStops,
    /// A broker process was killed.
    Kills,
    /// A node lost power.
    PowerLosses,
    /// A disk call hung.
    Stalls,
    /// A read missed the page cache.
    ColdReads,
    /// All topics have `flush.messages=1`, and all nodes lost power at the same time.
    SyncedWrites,
    /// A second cluster copied records, and accepted writes after a promotion or a failover.
    Mirror,
    /// A cluster committed metadata at a `metadata.version` below the highest one.
    OldMetadata,
    /// A replica had records only in the bucket.
    Tiering,
    /// A cluster that started from the backup passed all checks.
    Backup,
    /// The controller moved replicas or leaders for balance.
    Balance,
}

impl Feature {
    /// Returns the name used on the command line and in reports.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    fn bit(self) -> u32 {
        1 << self as u32
    }

    /// Returns in how many of four seeds the feature is enabled. Features that often fail to occur get more seeds.
    fn seeds_of_four(self) -> u64 {
        match self {
            Self::CleanStops | Self::Kills | Self::PowerLosses => 4,
            Self::SmallSegments | Self::Transactions | Self::Damage => 3,
            // Syncs hide the bugs that only unsynced data can show.
            Self::SyncedWrites => 1,
            // A second cluster makes a run much slower.
            Self::Mirror | Self::Backup => 1,
            // Only migrated clusters have a lower level.
            Self::OldMetadata => 1,
            // A tiered topic does not test the retention of local logs.
            Self::Tiering => 1,
            // Its end adds to the length of a run.
            Self::Balance => 1,
            _ => 2,
        }
    }
}

/// A set of features.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Features(u32);

impl Features {
    pub(crate) fn has(self, feature: Feature) -> bool {
        self.0 & feature.bit() != 0
    }

    /// Returns the comma-separated names.
    pub(crate) fn names(self) -> String {
        let members = Feature::value_variants().iter().filter(|feature| self.has(**feature));
        members.map(|feature| feature.name()).collect::<Vec<_>>().join(",")
    }
}

impl FromIterator<Feature> for Features {
    fn from_iter<I: IntoIterator<Item = Feature>>(features: I) -> Self {
        Self(features.into_iter().fold(0, |bits, feature| bits | feature.bit()))
    }
}

/// Overrides of the features that a seed selects.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Switches {
    /// Enable these features in every seed.
    #[arg(long, value_enum, value_delimiter = ',')]
    with: Vec<Feature>,
    /// Disable these features in every seed.
    #[arg(long, value_enum, value_delimiter = ',')]
    without: Vec<Feature>,
    /// Enable these features and no others.
    #[arg(long, value_enum, value_delimiter = ',', conflicts_with_all = ["with", "without"])]
    only: Vec<Feature>,
    /// Simulate an administrator who makes these mistakes, or all of them. Of the features, only tiering and backup apply.
    #[arg(long, value_enum, value_delimiter = ',', num_args = 0..)]
    mistakes: Option<Vec<Mistake>>,
}

impl Switches {
    /// Selects the features of a run. A switch does not affect the random choice of the other features.
    pub(crate) fn select(&self, random: &mut Random) -> Features {
        if !self.only.is_empty() {
            return self.only.iter().copied().collect();
        }
        let is_enabled = |feature: &Feature| {
            // These features take no number from the stream that configures the topics.
            let drawn = match feature {
                Feature::Mirror => Random::new(random.clone().draw()).below(4),
                Feature::OldMetadata => Random::new(!random.clone().draw()).below(4),
                Feature::Tiering => Random::new(random.clone().draw().rotate_left(32)).below(4),
                Feature::Backup => Random::new(random.clone().draw().rotate_left(16)).below(4),
                Feature::Balance => Random::new(random.clone().draw().rotate_left(8)).below(4),
                _ => random.below(4),
            };
            self.decide(*feature, drawn < feature.seeds_of_four())
        };
        Feature::value_variants().iter().copied().filter(is_enabled).collect()
    }

    /// Returns whether `feature` is enabled. `is_drawn` is the choice of the seed.
    pub(crate) fn decide(&self, feature: Feature, is_drawn: bool) -> bool {
        if !self.only.is_empty() {
            return self.only.contains(&feature);
        }
        (is_drawn || self.with.contains(&feature)) && !self.without.contains(&feature)
    }

    /// Returns the administrator's mistakes, or `None` for the scenario without them.
    pub(crate) fn mistakes(&self) -> Option<&[Mistake]> {
        self.mistakes.as_deref().map(|kinds| if kinds.is_empty() { Mistake::value_variants() } else { kinds })
    }

    /// Returns the switches as command-line arguments.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let lists = [("with", &self.with), ("without", &self.without), ("only", &self.only)];
        let non_empty = lists.into_iter().filter(|(_, list)| !list.is_empty());
        let mistakes = self.mistakes.iter().map(|kinds| {
            let names: Vec<_> = kinds.iter().map(|kind| kind.name()).collect();
            if names.is_empty() { "--mistakes".to_owned() } else { format!("--mistakes={}", names.join(",")) }
        });
        non_empty
            .map(|(name, list)| format!("--{name}={}", list.iter().copied().collect::<Features>().names()))
            .chain(mistakes)
            .collect()
    }
}

thread_local! {
    static OCCURRED: Cell<Features> = const { Cell::new(Features(0)) };
}

/// Records that `feature` occurred, and increments the counter `name`.
pub(crate) fn occur(feature: Feature, name: &'static str) {
    OCCURRED.set(Features(OCCURRED.get().0 | feature.bit()));
    count(name, 1);
}

/// Returns the features that have occurred so far.
pub(crate) fn occurred() -> Features {
    OCCURRED.get()
}
