//! The kinds of network partitions and the links that each one cuts.
//!
//! The first hosts are the brokers, ordered by id starting at 1. They are followed by one host per client program.

use milena_tests::Random;

/// A one-way link, from the first host to the second.
pub(crate) type Link = (usize, usize);

/// A kind of network partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cut {
    /// Cuts a broker from all other brokers in both directions. Clients can still reach it.
    Isolate,
    /// A broker can send to the other brokers but receives nothing from them.
    Deafen,
    /// A broker receives from the other brokers but cannot send to them.
    Silence,
    /// Splits the brokers into two groups.
    Split,
    /// Cuts two brokers from each other in both directions. The other brokers can reach both.
    Pair,
    /// Cuts two brokers from each other in one direction.
    PairOneWay,
    /// Cuts a client program from a broker in both directions.
    Client,
    /// Cuts a client program from a broker in one direction.
    ClientOneWay,
    /// Cuts a broker from all other brokers and all clients in both directions.
    Unplug,
}

/// Returns the links to cut for a partition around the broker host `at`. Other choices are random.
pub(crate) fn links_to_cut(
    cut: Cut,
    at: usize,
    brokers: usize,
    clients: usize,
    random: &mut Random,
) -> Vec<Link> {
    let others = |end: usize| (0..end).filter(move |host| *host != at);
    let to = |hosts: Vec<usize>| hosts.into_iter().map(move |host| (at, host));
    let from = |hosts: Vec<usize>| hosts.into_iter().map(move |host| (host, at));
    let one_way = |host: usize, random: &mut Random| random.choose(&[(at, host), (host, at)]);
    let both = |hosts: Vec<usize>| to(hosts.clone()).chain(from(hosts)).collect();
    let brokers_left: Vec<_> = others(brokers).collect();
    match cut {
        Cut::Isolate => both(brokers_left),
        Cut::Deafen => from(brokers_left).collect(),
        Cut::Silence => to(brokers_left).collect(),
        Cut::Split => split(at, brokers, random),
        Cut::Pair => both(vec![random.choose(&brokers_left)]),
        Cut::PairOneWay => vec![one_way(random.choose(&brokers_left), random)],
        Cut::Client => both(vec![brokers + random.below(clients)]),
        Cut::ClientOneWay => vec![one_way(brokers + random.below(clients), random)],
        Cut::Unplug => both(others(brokers + clients).collect()),
    }
}

/// Splits the brokers so that the smaller group contains `at`.
fn split(at: usize, brokers: usize, random: &mut Random) -> Vec<Link> {
    let size = 1 + random.below(brokers / 2);
    let is_here = |host: usize| (host + brokers - at) % brokers < size;
    let pairs = (0..brokers).flat_map(|one| (0..brokers).map(move |two| (one, two)));
    pairs.filter(|(one, two)| is_here(*one) != is_here(*two)).collect()
}

#[test]
fn cuts_are_of_their_kind() {
    let links_for = |cut| {
        let mut links = links_to_cut(cut, 1, 3, 2, &mut Random::new(1, 1));
        links.sort_unstable();
        links
    };
    assert_eq!(links_for(Cut::Isolate), [(0, 1), (1, 0), (1, 2), (2, 1)]);
    assert_eq!(links_for(Cut::Split), links_for(Cut::Isolate));
    assert_eq!(links_for(Cut::Deafen), [(0, 1), (2, 1)]);
    assert_eq!(links_for(Cut::Silence), [(1, 0), (1, 2)]);
    assert_eq!(links_for(Cut::Pair).len(), 2);
    assert!(matches!(links_for(Cut::PairOneWay)[..], [(1, 0 | 2) | (0 | 2, 1)]));
    assert!(matches!(links_for(Cut::Client)[..], [(1, 3 | 4), (3 | 4, 1)]));
    assert!(matches!(links_for(Cut::ClientOneWay)[..], [(1, 3 | 4) | (3 | 4, 1)]));
    assert_eq!(links_for(Cut::Unplug).len(), 8);
}
