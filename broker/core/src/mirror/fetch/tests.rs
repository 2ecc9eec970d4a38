//! Runs a fetcher against a model of a source cluster and of the local logs, with a virtual clock.

use milena_protocol::messages::fetch::{FetchPartition, FetchableTopicResponse, PartitionData};
use milena_protocol::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use milena_protocol::messages::metadata::{MetadataResponsePartition, MetadataResponseTopic};
use milena_protocol::{PartitionIndex, Records, Uuid};

use super::*;
use crate::mirror::divergence::records_match;
use crate::mirror::divergence::tests::{batch, without};

mod compaction;
mod expiry;
mod limits;
mod retention;
mod verification;

const TOPIC: &str = "orders";
const SOURCE_ID: Uuid = Uuid::from_u128(7);
const TICK_MS: i64 = 10;

#[derive(Debug, Clone, PartialEq, Default)]
struct Log {
    batches: Vec<RecordBatch>,
    start: i64,
    end: i64,
}

impl Log {
    fn write(&mut self, values: &str) {
        self.push(batch(self.end, values));
    }

    fn push(&mut self, batch: RecordBatch) {
        self.end = batch.header().next_offset().0;
        self.batches.push(batch);
    }
}

fn log(batches: &[&str]) -> Log {
    let mut log = Log::default();
    batches.iter().for_each(|values| log.write(values));
    log
}

/// A partition in both clusters.
#[derive(Default)]
struct Pair {
    source: Log,
    copy: Log,
    leader: i32,
    epoch: i32,
    high_watermark: Option<i64>,
    last_stable_offset: i64,
    is_padded: bool,
    idle_ms: i64,
    delete_retention_ms: Option<i64>,
    fetch_error: Option<ErrorCode>,
    append_error: Option<ErrorCode>,
    /// Replaces the records of each response.
    raw: Option<Vec<u8>>,
}

impl Pair {
    fn read(&self, params: &FetchPartition, has_room: bool) -> PartitionData {
        let (log, offset) = (&self.source, params.fetch_offset);
        let data = PartitionData { partition_index: params.partition, ..PartitionData::default() };
        let error = self
            .fetch_error
            .or((params.current_leader_epoch != self.epoch).then_some(ErrorCode::FencedLeaderEpoch))
            .or((!(log.start..=log.end).contains(&offset)).then_some(ErrorCode::OffsetOutOfRange));
        if let Some(code) = error {
            return PartitionData { error_code: code.code(), high_watermark: -1, ..data };
        }
        let high_watermark = self.high_watermark.unwrap_or(log.end);
        let batch =
            log.batches.iter().find(|it| (offset..high_watermark).contains(&it.header().last_offset().0));
        let bytes = self.raw.clone().map(bytes::Bytes::from).or(batch.map(|it| it.bytes().clone()));
        let records = bytes.filter(|_| has_room).map(Records::Bytes);
        PartitionData {
            high_watermark,
            last_stable_offset: self.last_stable_offset,
            log_start_offset: log.start,
            records,
            ..data
        }
    }

    fn run(&mut self, ticket: Ticket, work: Work) -> Event {
        let copy = &mut self.copy;
        match work {
            Work::ReadTail => {
                let (mut open, last) =
                    (OpenTransactions::default(), copy.batches.last().map(|it| *it.header()));
                open.apply(Offset::ZERO, &copy.batches).unwrap();
                let idle_ms = last.is_some().then_some(self.idle_ms);
                Event::Tail(
                    ticket,
                    Ok((Tail { end: Offset(copy.end), last, is_padded: self.is_padded, idle_ms }, open)),
                )
            }
            Work::Compare(batch) => {
                Event::Compared(ticket, Ok(records_match(copy.batches.last().unwrap(), &batch).unwrap()))
            }
            Work::Append { offset, batches, skip_to, source_start } => {
                if let Some(code) =
                    self.append_error.or((offset.0 != copy.end).then_some(ErrorCode::OffsetOutOfRange))
                {
                    return Event::Appended(ticket, Err(code));
                }
                assert!(batches.iter().all(|batch| batch.header().base_offset >= source_start));
                copy.start = copy.start.max(source_start.0.min(copy.end));
                batches.into_iter().for_each(|batch| copy.push(batch));
                copy.end = skip_to.map_or(copy.end, |end| end.0);
                Event::Appended(ticket, Ok(Offset(copy.end)))
            }
            Work::AwaitCommit(_) => Event::Committed(ticket),
        }
    }
}

/// The parameters of each partition in a session, and the offsets that were last reported for it.
type SourceSession = Vec<(FetchPartition, (i64, i64))>;

#[derive(Default)]
struct World {
    fetcher: MirrorFetcher,
    now: Timestamp,
    pairs: Vec<Pair>,
    source_id: Uuid,
    /// Without ids, the source also has no sessions.
    sessions: BTreeMap<NodeId, SourceSession>,
    /// Selects the commands that do not finish.
    holds: Option<fn(&Command) -> bool>,
    pending: Vec<Command>,
    is_down: bool,
    throttle_ms: i32,
    fetches: Vec<FetchRequest>,
}

fn key(index: usize) -> Key {
    Key { topic_id: TopicId(Uuid::from_u128(1)), partition: PartitionIndex(index as i32) }
}

impl World {
    fn new(sources: Vec<Log>, rate_bytes: Option<u64>) -> Self {
        let pairs = sources.into_iter().map(|source| Pair { source, ..Pair::default() }).collect();
        let mut world = Self {
            fetcher: MirrorFetcher::new(rate_bytes, false),
            pairs,
            source_id: SOURCE_ID,
            ..Self::default()
        };
        (0..world.pairs.len()).for_each(|index| world.lead(index));
        world
    }

    /// Returns one partition whose batches are already copied.
    fn copied(batches: &[&str]) -> Self {
        let mut world = Self::new(vec![log(batches)], None);
        world.assert_catches_up(0);
        world
    }

    fn lead(&mut self, index: usize) {
        self.fetcher.add(Assignment {
            key: key(index),
            topic: TOPIC.into(),
            source_id: Some(TopicId(SOURCE_ID)),
            dir: index,
        });
        self.fetcher.set_delete_retention(key(index), self.pairs[index].delete_retention_ms);
    }

    fn status(&self, index: usize) -> CopyStatus {
        self.fetcher.status(self.now, key(index))
    }

    #[track_caller]
    fn assert_catches_up(&mut self, index: usize) {
        self.run(10_000);
        let Pair { source, copy, .. } = &self.pairs[index];
        assert_eq!(
            self.status(index),
            CopyStatus { source_end: Some(Offset(source.end)), ..CopyStatus::default() }
        );
        assert_eq!((copy.start, copy.end), (source.start, source.end));
    }

    #[track_caller]
    fn assert_error(&self, index: usize, text: &str) {
        let status = self.status(index);
        assert!(
            status.failure.is_none() && status.error.as_ref().is_some_and(|it| it.contains(text)),
            "{status:?}"
        );
    }

    /// Each command takes one tick. As in the server, the fetcher is polled only after events and at its deadline.
    fn run(&mut self, ms: i64) {
        for tick in 0..ms / TICK_MS {
            self.now = self.now.plus_ms(TICK_MS);
            let mut is_due = tick == 0 || self.fetcher.next_deadline().is_some_and(|at| at <= self.now);
            for command in std::mem::take(&mut self.pending) {
                if self.holds.is_some_and(|holds| holds(&command)) {
                    self.pending.push(command);
                } else {
                    let event = self.execute(command);
                    self.fetcher.handle(self.now, event);
                    is_due = true;
                }
            }
            if is_due {
                self.pending.extend(self.fetcher.poll(self.now));
                assert!(self.fetcher.next_deadline().is_none_or(|at| at > self.now));
            }
        }
    }

    fn execute(&mut self, command: Command) -> Event {
        match command {
            Command::Local(ticket, work) => self.pairs[ticket.dir].run(ticket, work),
            Command::Metadata(_) if self.is_down => Event::Metadata(Err("refused".into())),
            Command::Send(node, _) if self.is_down => Event::Disconnected(node, Some("refused".into())),
            Command::Metadata(request) => {
                assert!(!request.allow_auto_topic_creation);
                Event::Metadata(Ok(self.metadata()))
            }
            Command::Send(node, SourceRequest::Fetch(request, version)) => {
                assert_eq!(version <= 12, self.source_id.is_nil());
                self.fetches.push(request.clone());
                Event::Fetched(node, self.fetch(node, request))
            }
            Command::Send(node, SourceRequest::ListOffsets(request)) => {
                let start = |it: &ListOffsetsPartition| ListOffsetsPartitionResponse {
                    partition_index: it.partition_index,
                    offset: self.pairs[it.partition_index as usize].source.start,
                    ..Default::default()
                };
                let partitions = request.topics[0].partitions.iter().map(start).collect();
                let topics = vec![ListOffsetsTopicResponse { name: TOPIC.into(), partitions }];
                Event::Listed(node, ListOffsetsResponse { topics, ..Default::default() })
            }
        }
    }

    fn metadata(&self) -> MetadataResponse {
        let partitions = (0..).zip(&self.pairs).map(|(partition_index, pair)| MetadataResponsePartition {
            partition_index,
            leader_id: pair.leader,
            leader_epoch: pair.epoch,
            ..Default::default()
        });
        let (name, partitions) = (Some(TOPIC.into()), partitions.collect());
        let topic =
            MetadataResponseTopic { name, topic_id: self.source_id, partitions, ..Default::default() };
        MetadataResponse { topics: vec![topic], ..Default::default() }
    }

    /// Returns at most one batch in the whole response.
    fn fetch(&mut self, node: NodeId, request: FetchRequest) -> FetchResponse {
        let session = self.sessions.entry(node).or_default();
        let forgotten =
            Vec::from_iter(request.forgotten_topics_data.into_iter().flat_map(|it| it.partitions));
        session.retain(|(it, _)| request.session_epoch > 0 && !forgotten.contains(&it.partition));
        assert!(request.topics.iter().all(|it| it.topic_id == SOURCE_ID && &*it.topic == TOPIC));
        for params in request.topics.into_iter().flat_map(|it| it.partitions) {
            match session.iter_mut().find(|(it, _)| it.partition == params.partition) {
                Some(entry) => entry.0 = params,
                None => session.push((params, (-1, -1))),
            }
        }
        let (mut partitions, mut served) = (Vec::new(), None);
        for (params, reported) in session.iter_mut().filter(|_| self.throttle_ms == 0) {
            let data = self.pairs[params.partition as usize].read(params, served.is_none());
            let offsets = (data.high_watermark, data.log_start_offset);
            served = served.or(data.records.is_some().then_some(params.partition));
            if std::mem::replace(reported, offsets) != offsets
                || data.records.is_some()
                || data.error_code != 0
            {
                partitions.push(data);
            }
        }
        session.sort_by_key(|(it, _)| Some(it.partition) == served);
        let (name, topic_id, session_id) =
            if self.source_id.is_nil() { (TOPIC, Uuid::nil(), 0) } else { ("", SOURCE_ID, 1) };
        let responses = vec![FetchableTopicResponse { topic: name.into(), topic_id, partitions }];
        FetchResponse { throttle_time_ms: self.throttle_ms, session_id, responses, ..Default::default() }
    }
}
