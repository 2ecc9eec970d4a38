//! Runs transactions in a model of three brokers, and checks that each point has exactly those that were committed in time.
//!
//! Clocks differ, ticks are late, skipped or split, markers are slow, and former leaders keep their claims for several ticks.

use twox_hash::XxHash3_64;

use super::*;

const SEEDS: u64 = 60;
const TOPICS: usize = 4;
const PRODUCERS: usize = 3;
const TIMES: std::ops::Range<i64> = 10_000..30_000;

#[derive(Default, Clone)]
struct Log {
    leader: usize,
    epoch: LeaderEpoch,
    end: Offset,
    open: BTreeMap<ProducerId, OpenTransaction>,
    ended: Vec<EndedTransaction>,
}

#[derive(Debug, Default)]
struct Transaction {
    producer: ProducerId,
    /// The offsets of the records by topic.
    records: BTreeMap<usize, Vec<Offset>>,
    /// The time of the decision, and whether it commits.
    decision: Option<(Timestamp, bool)>,
}

#[derive(Default)]
struct Producer {
    epoch: ProducerEpoch,
    last_decided: Timestamp,
    transaction: Transaction,
}

#[derive(Default)]
struct Broker {
    skew_ms: i64,
    next_tick: Timestamp,
    sequence: u64,
    /// The last entry of each claimed topic.
    entries: BTreeMap<usize, Entry>,
    /// Each topic as it was when this broker lost its leadership.
    deposed: BTreeMap<usize, Log>,
    commits: Vec<Commit>,
}

#[derive(Default)]
struct Model {
    random: u64,
    now: Timestamp,
    /// Transaction version 2 raises the producer epoch after each transaction.
    raises_epochs: bool,
    brokers: [Broker; 3],
    logs: [Log; TOPICS],
    producers: [Producer; PRODUCERS],
    finished: Vec<Transaction>,
    window: Window,
}

impl Model {
    fn run(seed: u64) -> Self {
        let mut model = Self { random: seed, raises_epochs: seed.is_multiple_of(2), ..Self::default() };
        for node in 0..3 {
            model.brokers[node].skew_ms = model.below([1, 60, 400][seed as usize % 3]) as i64;
        }
        (0..TOPICS).for_each(|topic| model.elect(topic));
        for now in TIMES.step_by(10) {
            model.now = Timestamp(now);
            let topic = model.below(600);
            if topic < TOPICS {
                model.elect(topic);
            }
            for (index, odds) in [1, 5, 40].into_iter().enumerate() {
                if model.below(odds) == 0 {
                    model.advance(index);
                }
                if model.clock(index) >= model.brokers[index].next_tick && model.below(odds) == 0 {
                    model.tick(index);
                }
            }
        }
        model
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random = XxHash3_64::oneshot(&self.random.to_le_bytes());
        self.random as usize % limit
    }

    fn clock(&self, node: usize) -> Timestamp {
        self.now.plus_ms(self.brokers[node].skew_ms)
    }

    fn elect(&mut self, topic: usize) {
        let (leader, epoch) = (self.below(3), self.logs[topic].epoch.next());
        if topic == 0 {
            let commits = self.brokers[self.logs[0].leader].commits.iter();
            self.brokers[leader].commits = commits.filter(|it| it.completed.is_none()).cloned().collect();
        }
        self.brokers[self.logs[topic].leader].deposed.insert(topic, self.logs[topic].clone());
        (self.logs[topic].leader, self.logs[topic].epoch) = (leader, epoch);
        let (end, since) = (self.logs[topic].end, self.clock(leader));
        let entry = Entry { epoch, claim: Claim::Pending, since, base: end, end, ..mk_entry(topic) };
        self.brokers[leader].entries.insert(topic, entry);
    }

    /// Runs the next step of a transaction: appends a record, decides, appends a marker or completes.
    fn advance(&mut self, index: usize) {
        let (topic, choice, coordinator) = (1 + self.below(TOPICS - 1), self.below(12), self.logs[0].leader);
        let (producer, now) = (ProducerId(index as i64), self.clock(coordinator));
        let Producer { epoch, last_decided, transaction } = &mut self.producers[index];
        let commits = &mut self.brokers[coordinator].commits;
        let is_open = self.logs.iter().any(|log| log.open.contains_key(&producer));
        let log = &mut self.logs[topic];
        match transaction.decision {
            None if choice >= 4 || !is_open => {
                log.open.entry(producer).or_insert(OpenTransaction {
                    producer,
                    epoch: *epoch,
                    first: log.end,
                });
                transaction.producer = producer;
                transaction.records.entry(topic).or_default().push(log.end);
                log.end += 1;
            }
            None => {
                *last_decided = now.max(last_decided.plus_ms(1));
                transaction.decision = Some((*last_decided, choice > 0));
                if choice > 0 {
                    let partitions = transaction.records.keys().copied().map(mk_key).collect();
                    commits.push(Commit { producer, decided: *last_decided, completed: None, partitions });
                }
            }
            Some((time, is_commit)) if is_open => {
                let Some(open) = log.open.remove(&producer) else { return };
                log.ended.push(EndedTransaction {
                    producer,
                    first: open.first,
                    marker: log.end,
                    is_commit,
                    time,
                });
                log.end += 1;
            }
            Some(_) => {
                for commit in commits.iter_mut().filter(|it| it.producer == producer) {
                    commit.completed = commit.completed.or(Some(now));
                }
                epoch.0 += i16::from(self.raises_epochs);
                self.finished.push(std::mem::take(transaction));
            }
        }
    }

    fn tick(&mut self, node: usize) {
        let (taken, releases, splits) = (self.clock(node), self.below(4) == 0, self.below(5) == 0);
        let broker = &mut self.brokers[node];
        let clock = Some(mk_clock(-broker.skew_ms));
        let mut journal = Journal {
            taken,
            clock,
            commits: broker.commits.clone(),
            entries: Vec::new(),
            ..mk_journal(node, broker.sequence)
        };
        journal.name.time = Timestamp(taken.0 / 500 * 500);
        for (&topic, entry) in &mut broker.entries {
            let (leads, old_claim) = (self.logs[topic].leader == node, entry.claim);
            let log = if leads { &self.logs[topic] } else { &broker.deposed[&topic] };
            (entry.base, entry.ended) = (entry.end, Vec::new());
            if leads || (!releases && old_claim != Claim::Pending) {
                entry.ended = log.ended[log.ended.partition_point(|it| it.marker < entry.base)..].to_vec();
                (entry.claim, entry.end, entry.open) =
                    (Claim::Covered, log.end, log.open.values().copied().collect());
            } else {
                entry.claim = Claim::Released;
            }
            if journal.is_full || entry.claim != old_claim || entry.base < entry.end {
                journal.entries.push(entry.clone());
            }
        }
        broker.entries.retain(|_, it| it.claim != Claim::Released);
        let coordinates = broker.entries.contains_key(&0);
        broker.commits.retain(|it| coordinates && it.completed.is_none());
        if splits {
            let entries = journal.entries.drain(..journal.entries.len() / 2).collect();
            self.window.insert(Arc::new(Journal { is_partial: true, entries, ..journal.clone() }));
            journal.name.sequence += 1;
        }
        (broker.sequence, broker.next_tick) = (journal.name.sequence + 1, journal.name.time.plus_ms(500));
        self.window.insert(Arc::new(journal));
    }

    /// Returns whether a `read_committed` consumer of the restored topic gets the record.
    fn is_visible(&self, point: &Point, topic: usize, producer: ProducerId, offset: Offset) -> bool {
        let (partition, ended) = (&point.partitions[&mk_key(topic)], &self.logs[topic].ended);
        let next =
            ended[ended.partition_point(|it| it.marker < offset)..].iter().find(|it| it.producer == producer);
        match next {
            _ if offset >= partition.end => false,
            Some(it) if it.marker < partition.end => it.is_commit && !partition.reverted.contains(it),
            _ => partition.added.iter().find(|(it, _)| it.producer == producer).unwrap().1,
        }
    }
}

#[test]
fn transactions_are_whole_or_absent_at_every_point() {
    let image = mk_image(TOPICS, &[]);
    let (mut points, mut reverted, mut completed) = (0, 0, 0);
    for seed in 0..SEEDS {
        let model = Model::run(seed);
        for point in TIMES.step_by(500).filter_map(|time| model.window.cut(Timestamp(time), &image).ok()) {
            let deadline = point.time.plus_ms(-2 * point.margin_ms);
            for transaction in model.finished.iter().chain(model.producers.iter().map(|it| &it.transaction)) {
                let expected =
                    transaction.decision.is_some_and(|(time, is_commit)| is_commit && time <= deadline);
                for (&topic, offsets) in &transaction.records {
                    let is_right = offsets
                        .iter()
                        .all(|it| model.is_visible(&point, topic, transaction.producer, *it) == expected);
                    assert!(is_right, "seed {seed}, topic {topic}: {transaction:?} at {point:?}");
                }
            }
            points += 1;
            reverted += point.partitions.values().map(|it| it.reverted.len()).sum::<usize>();
            completed += point.partitions.values().flat_map(|it| &it.added).filter(|it| it.1).count();
        }
    }
    assert!(points > 10 * SEEDS && reverted > 100 && completed > 100, "{points}, {reverted}, {completed}");
}
