//! The `range` assignor, which every client supports. For each topic, each member gets a contiguous range of partitions.
//!
//! Members are sorted by instance id, then by member id. If the partitions do not divide evenly, the first members get one extra
//! partition.

use std::collections::BTreeMap;

use bytestring::ByteString;

/// A member of a group and the topics that it reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Subscriber {
    pub(super) member: ByteString,
    pub(super) instance: Option<ByteString>,
    pub(super) topics: Vec<ByteString>,
}

/// Partitions by topic.
pub(super) type Assignment = BTreeMap<ByteString, Vec<i32>>;

/// Returns the assignment of each member. `counts` holds the partition count of every existing topic.
pub(super) fn range(
    mut members: Vec<Subscriber>,
    counts: &BTreeMap<ByteString, i32>,
) -> BTreeMap<ByteString, Assignment> {
    // Static members come first.
    members.sort_by(|one, other| {
        let key = |it: &Subscriber| (it.instance.is_none(), it.instance.clone(), it.member.clone());
        key(one).cmp(&key(other))
    });
    let mut assignments: BTreeMap<_, _> =
        members.iter().map(|member| (member.member.clone(), Assignment::new())).collect();
    for (topic, count) in counts {
        let readers: Vec<_> = members.iter().filter(|member| member.topics.contains(topic)).collect();
        let Ok(number) = i32::try_from(readers.len()) else { continue };
        let mut next = 0;
        for (index, reader) in (0..).zip(readers) {
            let end = next + count / number + i32::from(index < count % number);
            if let Some(assignment) = assignments.get_mut(&reader.member).filter(|_| end > next) {
                assignment.insert(topic.clone(), (next..end).collect());
            }
            next = end;
        }
    }
    assignments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_get_a_range_of_partitions_per_topic() {
        let member = |member: &str, instance: Option<&str>, topics: &[&str]| Subscriber {
            member: member.into(),
            instance: instance.map(Into::into),
            topics: topics.iter().map(|topic| (*topic).into()).collect(),
        };
        let members = vec![
            member("a", None, &["t", "u"]),
            member("b", None, &["t"]),
            member("c", Some("first"), &["t", "gone"]),
        ];
        let counts = [("t".into(), 5), ("u".into(), 1)].into();
        let assigned = range(members, &counts);
        let partitions_of = |member: &str| {
            let assignment = &assigned[&ByteString::from(member)];
            assignment
                .iter()
                .map(|(topic, partitions)| (topic.to_string(), partitions.clone()))
                .collect::<Vec<_>>()
        };
        assert_eq!(partitions_of("c"), [("t".to_owned(), vec![0, 1])]);
        assert_eq!(partitions_of("a"), [("t".to_owned(), vec![2, 3]), ("u".to_owned(), vec![0])]);
        assert_eq!(partitions_of("b"), [("t".to_owned(), vec![4])]);
    }
}
