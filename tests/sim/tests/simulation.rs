//! The simulation tests that run in CI. They check that a seed is deterministic, that a time-limited range of seeds has no
//! violation, that every kind of fault and transition and every pair of features is reached, and that each injectable bug is
//! found. The tests in `slow` run only in `make test-sim-searches`.

use std::process::Command;

/// Maximum number of seeds in CI.
const CI_SEEDS: &str = "200";
/// After this many seconds, no further seed is started if all required events were reached.
const CI_SECONDS: &str = "20";
/// Number of seeds within which an injected bug or a rare event must be found.
const SEARCH: &str = "400";
/// Only one seed in several hundred shows a lost vote.
const BUG_SEARCH: &str = "3000";
/// Number of seeds within which every pair of features must occur.
const PAIR_SEARCH: &str = "2000";
/// Minimum number of events in every seed.
const EVENTS_MIN: u64 = 5_000;
/// The events that the CI seeds must reach.
const REACHED: [&str; 75] = [
    "elections of the quorum",
    "leaders of partitions",
    "in-sync replicas left",
    "in-sync replicas joined",
    "truncations",
    "brokers detected as down",
    "fenced as their processes were gone",
    "fenced as their sessions ended",
    "snapshots written",
    "snapshots fetched",
    "voters added",
    "voters removed",
    "generations joined",
    "offsets committed",
    "committed offsets read",
    "partitions revoked",
    "consumers fenced",
    "tasks revoked",
    "streams members fenced",
    "streams groups scaled",
    "streams sessions confirmed",
    "shared records finished",
    "shared records delivered again",
    "dead letters of rejected records",
    "dead letters of exhausted records",
    "transactions committed",
    "transactions left open",
    "open transactions looked at",
    "writers with a successor",
    "crashes of processes",
    "losses of power",
    "pauses",
    "cuts both ways",
    "cuts one way",
    "cuts from all",
    "connections reset",
    "full disks",
    "failing disks",
    "disks without a metadata log",
    "disks whose logs were removed",
    "disks replaced",
    "wrong clocks",
    "reassignments",
    "records acknowledged",
    "single calls failed with ENOSPC",
    "single calls failed with EMFILE",
    "single calls failed with EIO",
    "damaged logs repaired",
    "committed records delivered",
    "aborted records hidden",
    "replicas read in full",
    "hangs on one node",
    "hangs on all nodes",
    "slow disk calls",
    "stalled directories",
    "stalls that ended",
    "stalled leaders replaced",
    "single replicas without power",
    "losses of power inside a disk call",
    "brokers checked for disk waits",
    "WAL reads after a crash",
    "mirrors promoted",
    "mirrors failed over",
    "mirrored records read",
    "mirrored group offsets read",
    "cuts between clusters",
    "images at an old metadata version",
    "local starts raised",
    "reads of chunks",
    "deletions of chunks",
    "slow buckets",
    "bucket outages",
    "buckets with late writes",
    "restored records read",
    "crashes during a restore",
];
/// Events that about one seed in a hundred reaches, each with options that shorten its search.
const RARE: [(&str, &[&str]); 6] = [
    ("checks of copies that keep deleted records", &["--only", "mirror,delete-records,kills"]),
    ("snapshots of disks", &["--from", "123", "--without", "mirror,old-metadata,tiering,backup"]),
    ("disks not mounted", &["--from", "15", "--only", "kills"]),
    ("disks that came back as they were", &["--from", "57", "--only", "kills"]),
    ("kills during a hang", &["--only", "stalls,kills"]),
    ("shutdowns during a hang", &["--only", "stalls,clean-stops"]),
];
/// The events that a search with backups must reach.
const BACKUP_EVENTS: [&str; 10] = [
    "total losses during faults",
    "total losses after faults",
    "repeated total losses",
    "total losses during an import",
    "clones verified",
    "commit markers reverted",
    "commit markers added",
    "abort markers added",
    "compacted copies restored",
    "deletions of journals",
];

fn sim(arguments: &[&str]) -> (bool, String) {
    let output =
        Command::new(env!("CARGO_BIN_EXE_milena-sim")).args(arguments).output().expect("run the simulation");
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn the_same_seed_produces_the_same_run() {
    let runs = [sim(&["one", "--seed", "1"]), sim(&["one", "--seed", "1"])];
    assert!(runs[0].0, "{}", runs[0].1);
    assert_eq!(runs[0], runs[1]);
    assert_ne!(runs[0].1, sim(&["one", "--seed", "2"]).1);
}

#[test]
fn the_same_seed_produces_the_same_run_with_a_mirror() {
    let arguments = ["one", "--seed", "1", "--only", "mirror,kills"];
    let first = sim(&arguments);
    assert!(first.0, "{}", first.1);
    assert_eq!(first, sim(&arguments));
}

#[test]
fn the_same_seed_produces_the_same_run_with_tiering() {
    let arguments = ["one", "--seed", "1", "--only", "tiering,small-segments,delete-records,kills"];
    let first = sim(&arguments);
    assert!(first.0 && first.1.contains("reads of chunks"), "{}", first.1);
    assert_eq!(first, sim(&arguments));
}

#[test]
fn the_same_seed_produces_the_same_run_with_a_backup() {
    let arguments = ["one", "--seed", "1", "--only", "backup,compaction,kills"];
    let first = sim(&arguments);
    assert!(first.0 && first.1.contains("restores verified"), "{}", first.1);
    assert_eq!(first, sim(&arguments));
}

#[test]
fn clusters_survive_the_mistakes_of_an_administrator() {
    let (has_passed, output) = sim(&["many", "--seeds", "8", "--mistakes"]);
    assert!(has_passed && output.contains("remedies"), "{output}");
}

#[test]
fn old_copies_override_no_newer_data() {
    let (has_passed, output) = sim(&["many", "--seeds", "6", "--mistakes=old-copy"]);
    assert!(has_passed && output.contains("keys compared"), "{output}");
}

#[test]
fn the_same_seed_produces_the_same_run_with_an_administrator() {
    let arguments = ["one", "--seed", "1", "--with", "backup,tiering", "--mistakes=wrong-clock"];
    let first = sim(&arguments);
    assert!(
        first.0 && first.1.contains("mistakes survived") && first.1.contains("backups verified"),
        "{}",
        first.1
    );
    assert_eq!(first, sim(&arguments));
}

#[test]
fn the_first_seeds_keep_every_invariant() {
    let (succeeded, output) = sim(&["many", "--seeds", "12"]);
    assert!(succeeded && output.contains("  records acknowledged\n"), "{output}");
}

mod slow {
    use super::*;

    #[test]
    fn a_share_of_the_seeds_keeps_every_invariant_and_reaches_every_fault() {
        let required = REACHED.join(",");
        let (succeeded, output) = sim(&[
            "many",
            "--seeds",
            CI_SEEDS,
            "--seconds",
            CI_SECONDS,
            "--until",
            &required,
            "--each-feature",
        ]);
        assert!(succeeded, "{output}");
        for name in REACHED {
            assert!(output.contains(&format!("  {name}\n")), "{name} was not reached:\n{output}");
        }
        let fewest =
            output.split("at least ").nth(1).and_then(|rest| rest.split(' ').next()?.parse::<u64>().ok());
        assert!(fewest.is_some_and(|fewest| fewest >= EVENTS_MIN), "{output}");
    }

    #[test]
    fn rare_faults_keep_every_invariant() {
        for (name, options) in RARE {
            let (succeeded, output) =
                sim(&[&["many", "--seeds", SEARCH, "--seconds", "0", "--until", name], options].concat());
            assert!(succeeded && output.contains(&format!("  {name}\n")), "{name}:\n{output}");
        }
    }

    #[test]
    fn rare_faults_of_restores_keep_every_invariant() {
        let required = BACKUP_EVENTS.join(",");
        let (succeeded, output) =
            sim(&["many", "--with", "backup", "--seeds", SEARCH, "--seconds", "0", "--until", &required]);
        assert!(succeeded, "{output}");
        for name in BACKUP_EVENTS {
            assert!(output.contains(&format!("  {name}\n")), "{name} was not reached:\n{output}");
        }
    }

    #[test]
    fn every_pair_of_features_keeps_every_invariant() {
        let (succeeded, output) = sim(&["many", "--seeds", PAIR_SEARCH, "--seconds", "0", "--all-pairs"]);
        assert!(succeeded && output.contains(" pairs of features, 0 missing"), "{output}");
    }

    #[test]
    fn every_injected_bug_is_found() {
        for flaw in ["acks", "truncation", "vote"] {
            let (is_found, output) = sim(&["many", "--flaw", flaw, "--seeds", BUG_SEARCH, "--find"]);
            assert!(is_found, "{flaw}:\n{output}");
        }
    }

    #[test]
    fn lost_record_is_found_with_an_administrator() {
        let search =
            ["many", "--mistakes=wrong-clock", "--without", "tiering,backup", "--seeds", SEARCH, "--find"];
        let (is_found, output) = sim(&[&search[..], &["--flaw", "acks"]].concat());
        assert!(is_found && output.contains(" was replaced by the newer record "), "{output}");
    }

    #[test]
    fn wal_without_syncs_is_found() {
        let (is_found, output) =
            sim(&["many", "--flaw", "wal", "--only", "synced-writes", "--seeds", SEARCH, "--find"]);
        assert!(is_found, "{output}");
        let seed =
            output.lines().find_map(|line| line.strip_prefix("seed ")?.split_once(" failed: ")).unwrap().0;
        let (succeeded, output) = sim(&["one", "--only", "synced-writes", "--seed", seed]);
        assert!(succeeded, "the seed also fails without the bug:\n{output}");
    }
}
