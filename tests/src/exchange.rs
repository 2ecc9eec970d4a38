//! Requests on a plain socket, for tests that choose each request and its version.

use std::net::TcpStream;

use milena_protocol::messages::fetch::PartitionData;
use milena_protocol::messages::produce::PartitionProduceResponse;
use milena_protocol::messages::{FetchRequest, ProduceRequest};
use milena_protocol::{ErrorCode, Request, Uuid};

use crate::broker::TIMEOUT;
use crate::{eventually, frame, request};

/// Sends requests on a connection from [`frame::connect`]. Every method panics if it gets no valid response.
pub trait Exchange {
    /// Sends a request and returns its response.
    fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response;

    /// Creates a topic with one replica and returns its id. Panics if the broker rejects the topic.
    fn create_topic(&mut self, name: &str, partitions: i32, configs: &[(&str, &str)]) -> Uuid {
        let create = request::create_topics([request::topic(name, partitions, 1, configs)], 30_000);
        let created = self.call(7, &create).topics.remove(0);
        assert_eq!(created.error_code, 0, "{created:?}");
        created.topic_id
    }

    /// Returns the response for the first partition.
    fn produce(&mut self, version: i16, request: &ProduceRequest) -> PartitionProduceResponse {
        self.call(version, request).responses.remove(0).partition_responses.remove(0)
    }

    /// Repeats `produce` until the broker leads the partition. Apache Kafka responds to CreateTopics before that.
    fn produce_when_leader(&mut self, version: i16, request: &ProduceRequest) -> PartitionProduceResponse {
        let early = [ErrorCode::UnknownTopicOrPartition, ErrorCode::NotLeaderOrFollower];
        eventually("a leader", TIMEOUT, || {
            let response = self.produce(version, request);
            (!early.contains(&ErrorCode::from(response.error_code))).then_some(response)
        })
    }

    /// Returns the response for the first partition.
    fn fetch(&mut self, version: i16, request: &FetchRequest) -> PartitionData {
        self.call(version, request).responses.remove(0).partitions.remove(0)
    }
}

impl Exchange for TcpStream {
    #[track_caller]
    fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        frame::exchange(self, version, request).expect("a response")
    }
}
