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

#[test]
fn cidr_host_matches_the_addresses_of_its_range() {
    let (user, topic) = (ByteString::from("User:a"), ByteString::from("t"));
    for (host, inside, outside) in [
        ("10.0.2.0/23", "10.0.2.0 10.0.3.255 ::ffff:10.0.2.1", "10.0.1.255 10.0.4.0 ::10.0.2.1"),
        ("010.0.0.7/08", "10.9.9.9", "8.0.0.7"),
        ("10.0.0.1/32", "10.0.0.1", "10.0.0.0"),
        ("0.0.0.0/0", "255.255.255.255", "::1"),
        ("2001:db8::1/32", "2001:db8:: 2001:db8:ffff::1", "2001:db9::"),
        ("[fe80::1%1]/128", "fe80::1", "fe80::"),
        ("::/0", "ffff::1", "10.0.0.1 ::ffff:10.0.0.1"),
        ("10.0.0.1/33", "", "10.0.0.1"),
    ] {
        let allowing = acls(&[&format!("allow User:a read topic t {host}")]);
        let denying = acls(&["allow User:a read topic t", &format!("deny User:a read topic t {host}")]);
        for (addresses, is_inside) in [(inside, true), (outside, false)] {
            for address in addresses.split_whitespace().map(|it| it.parse::<IpAddr>().unwrap()) {
                let matches = [
                    allowing.authorize(&user, address, Read, Kind::Topic, &topic) == Verdict::Allowed,
                    allowing.allows_any(&user, address, Read, Kind::Topic),
                    denying.authorize(&user, address, Read, Kind::Topic, &topic) == Verdict::Denied,
                    denying.denied_by(&user, address, Read, Kind::Topic, &topic).is_some(),
                ];
                assert_eq!(matches, [is_inside; 4], "{address} in {host}");
            }
        }
    }
}

#[test]
fn invalid_cidr_host_has_the_message_of_kafka() {
    for host in ["/", "10.0.0/8", "1.2.3.4.5/8", "10.0.0.0/", "10.0.0.0/+8", "10.0.0.0/008", "10.0.0.0/8/8"] {
        assert_eq!(Subnet::parse(host).unwrap_err().to_string(), format!("Could not parse [{host}]"));
    }
    for (host, message) in [
        ("10.0.0.256/33", "Value [256] not in range [0,255]"),
        ("10.0.0.0/33", "Value [33] not in range [0,32]"),
        ("::/x", "Could not parse [::/x] - invalid prefix length"),
        ("::/129", "Could not parse [::/129] - prefix length must be between 0 and 128"),
        (":::/8", "Could not parse [:::]"),
        ("::ffff:10.0.0.0/104", "Could not parse [::ffff:10.0.0.0] - not an IPv6 address"),
    ] {
        assert_eq!(Subnet::parse(host).unwrap_err().to_string(), message);
    }
}
