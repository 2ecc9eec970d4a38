//! Tests each kind of anomaly, and histories without anomalies.

use super::*;

/// Session 1 of id 300 writes two records in its first transaction, to partitions 0 and 1.
const WRITTEN: [&str; 4] = ["i 3000001 10", "b 3000001 1 20", "w 3000001 1 1 0", "w 3000001 1 2 1"];
const COMMITTED: [&str; 2] = ["c 3000001 1 30", "o 3000001 1"];
/// Both records as an auditor reads them.
const BOTH: [&str; 2] = ["v 0 0 0 3000001 1 1 99", "v 0 1 0 3000001 1 2 99"];

fn steps(lines: &[&[&str]]) -> Vec<Step> {
    lines.concat().iter().map(|line| Step::parse(line).expect("a valid line")).collect()
}

/// Returns the kinds of anomalies in the lines of one process.
fn found(lines: &[&[&str]]) -> Vec<&'static str> {
    kinds(&[steps(lines)])
}

fn kinds(histories: &[Vec<Step>]) -> Vec<&'static str> {
    judge(histories).iter().map(Anomaly::kind).collect()
}

#[test]
fn whole_transaction_has_no_anomaly() {
    assert_eq!(found(&[&WRITTEN, &COMMITTED, &BOTH]), [""; 0]);
    assert_eq!(found(&[&WRITTEN]), [""; 0], "an aborted transaction has no anomaly");
}

#[test]
fn commit_without_a_response_may_succeed_or_fail() {
    assert_eq!(found(&[&WRITTEN, &COMMITTED[..1], &BOTH]), [""; 0]);
    assert_eq!(found(&[&WRITTEN, &COMMITTED[..1]]), [""; 0]);
}

#[test]
fn uncommitted_transaction_must_not_be_read() {
    assert_eq!(found(&[&WRITTEN, &BOTH]), ["aborted read", "aborted read"]);
    let early = ["v 3010001 0 0 3000001 1 1 25"];
    assert_eq!(found(&[&WRITTEN, &early, &COMMITTED, &BOTH]), ["early read"]);
}

#[test]
fn partial_and_missing_transactions_are_anomalies() {
    assert_eq!(found(&[&WRITTEN, &COMMITTED, &BOTH[..1]]), ["torn transaction"]);
    assert_eq!(found(&[&WRITTEN, &COMMITTED]), ["lost transactional write"; 2]);
    let polled = ["v 3000001 0 0 3000001 1 1 40"];
    assert_eq!(found(&[&WRITTEN, &COMMITTED[..1], &polled]), ["lost transactional write"; 2]);
}

#[test]
fn record_has_one_offset_and_offset_has_one_record() {
    let again = ["v 0 0 5 3000001 1 1 99"];
    assert_eq!(found(&[&WRITTEN, &COMMITTED, &BOTH, &again]), ["transactional duplicate"]);
    let other = ["v 1 0 0 3000001 1 2 99"];
    let all = found(&[&WRITTEN, &COMMITTED, &BOTH, &other, &BOTH[1..]]);
    assert!(all.contains(&"transactional phantom"), "{all:?}");
    let more = ["w 3000001 1 3 0", "c 3000001 1 30", "v 1 0 0 3000001 1 3 99", "v 0 0 0 3000001 1 1 99"];
    let all = found(&[&WRITTEN, &more]);
    assert!(all.contains(&"inconsistent transactional offset"), "{all:?}");
}

#[test]
fn reader_gets_everything_in_order() {
    let three = ["w 3000001 1 3 0", "w 3000001 1 4 0"];
    let log = ["v 0 0 0 3000001 1 1 99", "v 0 0 1 3000001 1 3 99", "v 0 0 2 3000001 1 4 99", BOTH[1]];
    let read = |lines: &[&str]| found(&[&WRITTEN, &three, &COMMITTED, lines, &log]);
    let [first, second, third] =
        ["v 7 0 0 3000001 1 1 50", "v 7 0 1 3000001 1 3 50", "v 7 0 2 3000001 1 4 50"]
            .map(|line| line.replace("v 7", "v 70"));
    assert_eq!(read(&[&first, &second, &third]), [""; 0]);
    assert_eq!(read(&[&first, &third]), ["skipped committed read"]);
    assert_eq!(read(&[&second, &first]), ["backward committed read"]);
    let swapped = ["v 0 0 0 3000001 1 3 99", "v 0 0 1 3000001 1 1 99", "v 0 0 2 3000001 1 4 99", BOTH[1]];
    assert_eq!(found(&[&WRITTEN, &three, &COMMITTED, &swapped]), ["reordered transactional write"]);
}

#[test]
fn transaction_of_a_session_that_is_over_is_a_zombie() {
    let successor = |at: i64| vec![Step::SessionBegan { writer: 3_000_101, at }];
    let zombie = steps(&[&WRITTEN, &COMMITTED, &BOTH]);
    assert_eq!(
        kinds(&[zombie.clone(), successor(25)]),
        [""; 0],
        "the transaction began before the new session"
    );
    assert_eq!(kinds(&[zombie, successor(15)]), ["zombie write"; 2]);
}

#[test]
fn transactions_that_read_from_each_other_are_circular() {
    let one = ["b 3000001 1 1", "w 3000001 1 1 0", "v 3000001 1 0 3010001 1 1 40", "c 3000001 1 30"];
    let other = ["b 3010001 1 1", "w 3010001 1 1 1", "v 3010001 0 0 3000001 1 1 40", "c 3010001 1 30"];
    let log = ["v 0 0 0 3000001 1 1 99", "v 0 1 0 3010001 1 1 99"];
    assert_eq!(kinds(&[steps(&[&one]), steps(&[&other]), steps(&[&log])]), ["circular information"; 2]);
    assert_eq!(kinds(&[steps(&[&one]), steps(&[&other[..2], &other[3..]]), steps(&[&log])]), [""; 0]);
}

#[test]
fn each_record_before_the_offset_of_a_group_has_one_copy() {
    let copies = ["y 0 300 0 0", "y 0 300 1 0"];
    let reached = ["g 300 0 1", "g 300 1 1"];
    let judged = |copies: &[&str], reached: &[&str]| found(&[&WRITTEN, &COMMITTED, &BOTH, copies, reached]);
    assert_eq!(judged(&copies, &reached), [""; 0]);
    assert_eq!(judged(&copies[..1], &reached), ["broken exactly-once"]);
    assert_eq!(judged(&[copies[0], copies[0], copies[1]], &reached), ["broken exactly-once"]);
    assert_eq!(judged(&copies, &["g 300 0 1", "g 300 1 0"]), ["broken exactly-once"]);
}

#[test]
fn anomalies_of_version_1_are_set_apart() {
    let lines: Vec<String> =
        WRITTEN.iter().chain(&BOTH).map(|line| line.replace("3000001", "4000001")).collect();
    let history = lines.iter().map(|line| Step::parse(line).expect("a valid line")).collect();
    let anomalies = judge(&[history]);
    assert!(anomalies.len() == 2 && anomalies.iter().all(Anomaly::is_from_version_1), "{anomalies:?}");
}

#[test]
fn open_transaction_and_stalled_copier_are_anomalies() {
    assert_eq!(found(&[&["u 300 1", "z 300"]]), ["transaction that stays open", "stalled copier"]);
}
