//! Divides `memory.limit.bytes` among the purposes of a node. `docs/operations/sizing.md` lists the results.

use super::broker::{log, server, tier};
use super::{Key, Properties};
use crate::remote::CHUNK_BYTES;
use crate::{clamp, fetch_session};

const MIB: usize = 1 << 20;
/// A lower limit counts as this one, because smaller budgets would reject ordinary requests.
const LIMIT_MIN: usize = 128 * MIB;
/// The memory that is subtracted before the shares of state and transfers are computed.
const RESERVED_BYTES: usize = 96 * MIB;
/// A size that no pool reaches, and that can still be multiplied.
pub const UNLIMITED: usize = usize::MAX >> 8;
/// The estimated size of a partition in a fetch session, and of an entry in a DescribeConfigs response.
pub const ENTRY_BYTES: usize = 400;

/// A pool of memory that all clients share.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum Purpose {
    /// The task, socket and TLS state of each connection.
    Connections,
    /// Frames before authentication, and new connections for which [`Self::Connections`] has no room.
    Logins,
    /// Buffers that receive several requests at once. A connection can do without one.
    ReadBuffers,
    /// Frames that exceed the read buffer.
    Requests,
    /// The structures of the requests that are being handled.
    #[strum(serialize = "decoded_requests")]
    Decoded,
    /// Responses that are not sent yet, without the records in files.
    Responses,
    /// Records on their way from a file to a socket.
    Transfers,
    /// The state of each producer in each partition.
    Producers,
    /// Groups, offsets and transactional ids.
    Coordinators,
    /// Share sessions, and the share partitions that this broker leads.
    ShareSessions,
}

impl Purpose {
    /// Returns the name in metrics and errors.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// The memory limit of a node, if it has one. All sizes are in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Budget(Option<usize>);

impl From<&Properties> for Budget {
    fn from(properties: &Properties) -> Self {
        let limit = properties.integer(&server::MEMORY_LIMIT_BYTES).filter(|limit| *limit > 0);
        Self(limit.map(|limit| clamp::count(limit).clamp(LIMIT_MIN, UNLIMITED)))
    }
}

impl Budget {
    /// Returns the limit that is divided.
    pub fn limit(self) -> Option<usize> {
        self.0
    }

    fn share(self, divisor: usize, without_limit: usize) -> usize {
        self.0.map_or(without_limit, |limit| limit / divisor)
    }

    fn share_up_to(self, divisor: usize, max: usize) -> usize {
        self.share(divisor, max).min(max)
    }

    /// Returns the value of `key` if it is set, and otherwise a share up to its default.
    fn unless_set(properties: &Properties, key: &Key, divisor: usize) -> usize {
        let value = clamp::count(properties.long(key));
        if properties.explicit(key).is_some() {
            value
        } else {
            Self::from(properties).share_up_to(divisor, value)
        }
    }

    /// Returns the size of a pool.
    pub fn pool(self, purpose: Purpose) -> usize {
        let spare = Self(self.0.map(|limit| limit - RESERVED_BYTES));
        match purpose {
            Purpose::Connections => self.share(4, UNLIMITED),
            Purpose::Logins => self.share_up_to(128, 8 * MIB),
            Purpose::ReadBuffers => self.share(64, UNLIMITED),
            Purpose::Requests => self.share(32, 32 * MIB),
            Purpose::Decoded => self.share(32, 512 * MIB),
            Purpose::Responses => self.share(32, 64 * MIB),
            Purpose::Transfers | Purpose::Producers | Purpose::Coordinators => spare.share(8, UNLIMITED),
            Purpose::ShareSessions => self.share(32, UNLIMITED),
        }
    }

    /// Returns the limit for a client's frame, and for one of its batches after decompression.
    pub fn frame(self) -> usize {
        self.share(16, UNLIMITED)
    }

    /// Returns the limit for the structures of one request.
    pub fn decoded_request(self) -> usize {
        self.share_up_to(16, 128 * MIB)
    }

    /// Returns the number of requests that may run expensive work at the same time, given enough cores.
    pub fn expensive_requests(self) -> usize {
        self.share(2 * LIMIT_MIN, UNLIMITED).max(1)
    }

    /// Returns the limit for the records of a response to a consumer.
    pub fn fetch(self) -> usize {
        self.share(64, UNLIMITED)
    }

    /// Returns the limit for the batches that wait for the disk of one log directory.
    pub fn write_queue(self) -> usize {
        self.share_up_to(8, 128 * MIB)
    }

    /// Returns the limit for all fetch sessions.
    pub fn fetch_sessions(self) -> usize {
        self.share_up_to(32, fetch_session::PARTITIONS_MAX * ENTRY_BYTES)
    }

    /// Returns the number of configs in one DescribeConfigs response. The maximum is enough for 10,000 topics.
    pub fn described_configs(self) -> usize {
        self.share_up_to(16 * ENTRY_BYTES, 400_000)
    }

    /// Returns the size at which a new chunk ends.
    pub fn chunk(self) -> usize {
        self.share_up_to(32, CHUNK_BYTES)
    }

    /// Returns the number of chunks that may be in memory for an upload.
    pub fn chunk_uploads(self) -> usize {
        self.share_up_to(16 * CHUNK_BYTES, 4).max(1)
    }

    /// Returns the size at which a journal ends. Each log directory may fill an equal share of it, plus one batch.
    pub fn journal(self) -> usize {
        self.share_up_to(64, 64 * MIB)
    }

    /// Returns the limit for the key maps of all cleaner threads.
    pub fn cleaner(properties: &Properties) -> usize {
        Self::unless_set(properties, &log::LOG_CLEANER_DEDUPE_BUFFER_SIZE, 32)
    }

    /// Returns the size of the cache for reads from the bucket.
    pub fn bucket_cache(properties: &Properties) -> usize {
        Self::unless_set(properties, &tier::OBJECT_STORAGE_CACHE_BYTES, 16)
    }

    /// Returns the size that a follower requests from one leader.
    pub fn replica_fetch(properties: &Properties) -> usize {
        Self::unless_set(properties, &server::REPLICA_FETCH_RESPONSE_MAX_BYTES, 64)
    }
}
