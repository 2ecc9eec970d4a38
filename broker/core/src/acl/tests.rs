//! Tests of ACL evaluation and lookup.

use core::net::Ipv4Addr;

use milena_protocol::Uuid;

use super::Operation::{Delete, Describe, DescribeConfigs, Read, Write};
use super::*;

const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// Parses `allow User:alice read topic orders [host]`. A name that ends in `~` is a prefix.
fn record(text: &str) -> AccessControlEntryRecord {
    let words: Vec<&str> = text.split(' ').collect();
    let operations =
        ["", "", "all", "read", "write", "create", "delete", "alter", "describe", "", "", "alterconfigs"];
    let number = |word: &str| operations.iter().position(|known| *known == word).unwrap() as i8;
    let prefix = words[4].strip_suffix('~');
    AccessControlEntryRecord {
        id: Uuid::from_u128(1),
        resource_type: if words[3] == "topic" { 2 } else { 3 },
        resource_name: prefix.unwrap_or(words[4]).into(),
        pattern_type: if prefix.is_some() { PREFIXED } else { LITERAL },
        principal: words[1].into(),
        host: words.get(5).copied().unwrap_or("*").into(),
        operation: number(words[2]),
        permission_type: if words[0] == "deny" { DENY } else { 3 },
    }
}

fn acls(lines: &[&str]) -> Acls {
    let mut acls = Acls::default();
    lines.iter().for_each(|line| acls.add(&record(line)));
    acls
}

fn authorize(acls: &Acls, principal: &str, operation: Operation, topic: &str) -> Verdict {
    acls.authorize(&principal.into(), LOCALHOST, operation, Kind::Topic, &topic.into())
}

#[test]
fn deny_takes_precedence_and_the_default_is_deny() {
    let acls = acls(&[
        "allow User:alice read topic orders",
        "allow User:alice write topic or~",
        "deny User:alice write topic orders",
        "allow User:* describe topic *",
        "allow User:bob all topic o~ 10.0.0.1",
        "allow User:carol alterconfigs topic orders",
    ]);
    for (principal, operation, topic, expected) in [
        ("User:alice", Read, "orders", Verdict::Allowed),
        ("User:alice", Describe, "orders", Verdict::Allowed),
        ("User:alice", Write, "orders", Verdict::Denied),
        ("User:alice", Write, "order", Verdict::Allowed),
        ("User:alice", Write, "o", Verdict::Denied),
        ("User:alice", Delete, "orders", Verdict::Denied),
        ("User:dave", Describe, "any", Verdict::Allowed),
        ("User:dave", Read, "any", Verdict::Denied),
        ("User:bob", Read, "orders", Verdict::Denied),
        ("User:carol", DescribeConfigs, "orders", Verdict::Allowed),
        ("User:Alice", Read, "orders", Verdict::Denied),
    ] {
        assert_eq!(
            authorize(&acls, principal, operation, topic),
            expected,
            "{principal} {operation:?} {topic}"
        );
    }
    let from = |address: &str| {
        acls.authorize(&"User:bob".into(), address.parse().unwrap(), Read, Kind::Topic, &"orders".into())
    };
    assert_eq!(
        [from("10.0.0.1"), from("::ffff:10.0.0.1"), from("10.0.0.2")].map(|it| it == Verdict::Allowed),
        [true, true, false]
    );
    let group = acls.authorize(&"User:alice".into(), LOCALHOST, Read, Kind::Group, &"orders".into());
    assert_eq!(group, Verdict::NoAcls);
}

/// The matching prefixes are mixed with other names that share their first letters.
#[test]
fn every_prefix_of_a_name_is_found() {
    let names = ["a", "ab", "abc", "abd", "abcd", "abce", "abzz", "b", "ä", "äb", "", "abcde"];
    for skipped in 0..names.len() {
        let prefixes: Vec<_> =
            names.iter().enumerate().filter(|(at, _)| *at != skipped).map(|(_, name)| *name).collect();
        let mut acls = Acls::default();
        prefixes.iter().for_each(|name| acls.add(&record(&format!("allow User:a read topic {name}~"))));
        for name in ["abcd", "abcde", "ab", "äbc", "c", "abzzz"] {
            let found = acls.by_key.covering(&"User:a".into(), Kind::Topic, name).count();
            let expected = prefixes.iter().filter(|prefixes| name.starts_with(**prefixes)).count();
            assert_eq!(found, expected, "{name} among {prefixes:?}");
        }
    }
}

#[test]
fn removed_acls_leave_no_index_entries() {
    let mut acls = acls(&["allow User:a read topic t", "allow User:a write topic t"]);
    acls.remove(&record("allow User:a read topic t"));
    assert_eq!(authorize(&acls, "User:a", Read, "t"), Verdict::Denied);
    acls.remove(&record("allow User:a write topic t"));
    assert_eq!(acls, Acls::default());
    assert_eq!(authorize(&acls, "User:a", Read, "t"), Verdict::NoAcls);
}

#[test]
fn one_resource_is_enough_for_any() {
    let allows = |lines: &[&str]| acls(lines).allows_any(&"User:a".into(), LOCALHOST, Write, Kind::Topic);
    assert!(allows(&["allow User:a write topic t"]));
    assert!(allows(&["allow User:* write topic t~", "deny User:a write topic ta"]));
    assert!(allows(&["allow User:a write topic *", "deny User:a write topic t~"]));
    for denied in ["deny User:a write topic *", "deny User:* all topic t~", "deny User:a write topic t"] {
        assert!(!allows(&["allow User:a write topic t", denied]), "{denied}");
    }
    assert!(!allows(&["allow User:a read topic t", "allow User:b write topic t"]));
}
