//! Random clusters with racks, unequal disks and skewed traffic, whose brokers are added, drained and restarted, and whose
//! controller changes. `make balance-model` runs more of them.

use milena_core::balance::State;
use milena_core::balance::messages::Factor;
use milena_core::balance::wish::Wish;
use milena_protocol::NodeId;

use crate::cluster::{Cluster, GIB, Load, MIB};

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

struct Run {
    cluster: Cluster,
    racks: usize,
    /// The capacity of an average disk, and whether the disks are so large that they never limit a move.
    capacity: f64,
    is_roomy: bool,
    next_id: i32,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut cluster = Cluster::new(seed);
        let (racks, is_roomy) = (cluster.random.below(5), cluster.random.below(2) == 0);
        let mut run = Self { cluster, racks, capacity: 0.0, is_roomy, next_id: 0 };
        let brokers = 1 + run.cluster.random.below(6);
        (0..brokers).for_each(|_| run.add_broker());
        for topic in 0..1 + run.cluster.random.below(8) {
            let random = &mut run.cluster.random;
            let (most, replicas) = ([1, 6, 18][random.below(3)], (1 + random.below(3)).min(brokers));
            let (partitions, skew) = (1 + random.below(most), [0.1, 0.9][random.below(2)]);
            let (size, produced, readers) =
                (MIB * (8 << random.below(9)) as f64, (1_024 << random.below(13)) as f64, random.below(4));
            run.cluster.create(&format!("t{topic}"), partitions, replicas, |random| {
                let (share, size) = (random.around(skew), size * random.around(skew));
                Load {
                    size: size.round(),
                    produced: produced * share,
                    consumed: produced * share * readers as f64,
                }
            });
        }
        let fullest = run.cluster.disks.keys().map(|node| run.cluster.used_bytes(*node)).fold(0.0, f64::max);
        run.capacity = if is_roomy { 10_000.0 * GIB } else { fullest * 2.0 };
        for capacity in run.cluster.disks.values_mut() {
            *capacity = run.capacity * run.cluster.random.around(0.45);
        }
        let rate = [5, 50, 500][run.cluster.random.below(3)] << 20;
        run.cluster.wish(|it| (it.enable, it.rate_bytes) = (1, rate));
        run
    }

    fn add_broker(&mut self) {
        let rack = (self.racks > 0).then(|| self.cluster.random.below(self.racks).to_string());
        let capacity = self.capacity * self.cluster.random.around(0.45);
        self.cluster.add_broker(self.next_id, rack.as_deref(), Some(capacity));
        self.next_id += 1;
    }

    fn pass_time(&mut self) {
        (0..self.cluster.random.below(8)).for_each(|_| drop(self.cluster.tick(5)));
    }

    fn disturb(&mut self) {
        let ids = Vec::from_iter(self.cluster.image().brokers().map(|it| it.id.0));
        let id = ids[self.cluster.random.below(ids.len())];
        match self.cluster.random.below(6) {
            0 | 1 => (0..=self.cluster.random.below(3)).for_each(|_| self.add_broker()),
            2 => self.cluster.wish(|it| it.drain = Some(vec![id])),
            3 => self.cluster.fail_over(),
            4 => {
                self.cluster.kill(id);
                self.pass_time();
                self.cluster.start(id);
            }
            _ => {
                let replicas = 1 + self.cluster.random.below(ids.len().min(3)) as i32;
                self.cluster.wish(|it| it.factors = vec![Factor { topic: "t0".into(), replicas }]);
            }
        }
        self.pass_time();
    }

    /// Removes the drained broker, or ends a drain that is refused.
    fn end_drain(&mut self) {
        let report = self.cluster.settle();
        let Some(id) = report.drain.first().copied() else { return };
        if let Some(blocker) = report.drain_blocker {
            assert!(!self.is_roomy || blocker.contains("more replicas than"), "{blocker}");
            return self.cluster.wish(|it| it.drain = Some(Vec::new()));
        }
        assert!(
            self.cluster.partitions().all(|(_, it)| !it.replicas.contains(&NodeId(id))),
            "broker {id} is not empty"
        );
        self.cluster.unregister(id);
    }

    fn check_spread(&self) {
        let (image, cluster) = (self.cluster.image(), &self.cluster);
        let available = cluster.racks(image.brokers().map(|it| it.id));
        for (_, it) in cluster.partitions() {
            assert_eq!(
                cluster.racks(it.replicas.iter().copied()),
                available.min(it.replicas.len()),
                "{it:?}"
            );
        }
        let racks = Vec::from_iter(image.brokers().map(|it| &it.rack));
        for topic in image.topics() {
            let (replicas, leaders) = cluster.counts(&topic.name);
            for (a, b) in (0..racks.len())
                .flat_map(|a| (0..a).map(move |b| (a, b)))
                .filter(|(a, b)| racks[*a] == racks[*b])
            {
                let gap = replicas[a].abs_diff(replicas[b]).max(leaders[a].abs_diff(leaders[b]));
                assert!(
                    gap <= 1,
                    "{} has the replicas {replicas:?} and the leaders {leaders:?} in {racks:?}",
                    topic.name
                );
            }
        }
    }

    fn run(mut self) {
        (0..=self.cluster.random.below(6)).for_each(|_| self.disturb());
        self.end_drain();
        let report = self.cluster.settle();
        assert!(!self.cluster.has_throttle());
        let brokers = self.cluster.image().brokers().count() as i32;
        if self.is_roomy && report.factors.iter().all(|it| it.replicas <= brokers) {
            assert_eq!(report.known_state(), Some(State::Even), "{report:?}");
            assert!(Wish::read(self.cluster.image()).factors.is_empty() && report.drain.is_empty());
            self.check_spread();
        }
        self.cluster.fail_over();
        (0..17).for_each(|_| assert_eq!(self.cluster.tick(20).moves, [], "a second plan is not empty"));
        let steps = self.cluster.steps;
        self.cluster.noise = 0.3;
        // A replication factor that waits for room may use it as soon as there is enough.
        for _ in (0..180).take_while(|_| report.factors.is_empty()) {
            let report = self.cluster.tick(20);
            assert_eq!(self.cluster.steps, steps, "noise causes a move: {:?}", report.moves);
        }
    }
}

#[test]
fn random_clusters_become_even_and_stay_still() {
    let first = variable("MILENA_BALANCE_SEED", 1);
    let seeds = first..first + variable("MILENA_BALANCE_CLUSTERS", 30);
    let failed =
        Vec::from_iter(seeds.filter(|seed| std::panic::catch_unwind(|| Run::new(*seed).run()).is_err()));
    assert_eq!(failed, [0; 0], "these seeds have failed");
}
