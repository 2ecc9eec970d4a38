//! A list of all message types, for code that handles every message in the same way: header versions, golden vectors, fuzzing.

use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::primitives::DecodeError;
use crate::wire::{Message, Request};

/// The role of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A request with this API key.
    Request(i16),
    /// The response to a request with this API key.
    Response(i16),
    /// A header, or a record of a log.
    Other,
}

/// A runtime description of a message type.
#[derive(Debug, Clone)]
pub struct Entry {
    /// The schema's name.
    pub name: &'static str,
    /// The role of the message.
    pub kind: Kind,
    /// The versions that can be read and written.
    pub versions: RangeInclusive<i16>,
    /// The first flexible version.
    pub flexible: Option<i16>,
    /// Decodes one message and encodes it again. Returns the encoded bytes and the number of input bytes consumed.
    pub recode: fn(Bytes, i16) -> Result<(Bytes, usize), DecodeError>,
    /// Encodes the message with the default value in every field.
    pub default_bytes: fn(i16) -> Bytes,
}

impl Entry {
    /// Returns the entry for `M`.
    pub(crate) const fn of<M: Message>(kind: Kind) -> Self {
        Self {
            name: M::NAME,
            kind,
            versions: M::VERSIONS,
            flexible: M::FLEXIBLE,
            recode: recode::<M>,
            default_bytes: default_bytes::<M>,
        }
    }

    /// Returns the entry for request `R`.
    pub(crate) const fn request<R: Request>() -> Self {
        Self::of::<R>(Kind::Request(R::KEY))
    }

    /// Returns the entry for the response to `R`.
    pub(crate) const fn response<R: Request>() -> Self {
        Self::of::<R::Response>(Kind::Response(R::KEY))
    }
}

fn recode<M: Message>(bytes: Bytes, version: i16) -> Result<(Bytes, usize), DecodeError> {
    let mut decoder = crate::Decoder::new(bytes);
    let message = M::decode(&mut decoder, version)?;
    Ok((message.to_bytes(version), decoder.position()))
}

fn default_bytes<M: Message>(version: i16) -> Bytes {
    M::default().to_bytes(version)
}

/// Declares the module of each of Kafka's APIs and records, exports the messages, and lists them.
macro_rules! catalogue {
    (
        requests { $($api:ident: $request:ident, $response:ident;)* }
        extensions { $($own_api:ident: $extension:ident, $own_response:ident;)* }
        records { $(#[$doc:meta] $log:ident $(+ $export:path)? { $($file:ident: $($record:ident),+;)* })* }
    ) => {
        $(pub mod $api; pub use $api::{$request, $response};)*
        $(pub use $own_api::{$extension, $own_response};)*
        $(
            #[$doc]
            pub mod $log {
                $(pub mod $file; pub use $file::{$($record),+};)*
                $(pub use $export;)?
            }
        )*

        /// Every message of Kafka: requests and responses by key, then headers and records.
        pub static CATALOGUE: &[crate::catalogue::Entry] = &[
            $(
                crate::catalogue::Entry::request::<$request>(),
                crate::catalogue::Entry::response::<$request>(),
            )*
            crate::catalogue::Entry::of::<RequestHeader>(crate::catalogue::Kind::Other),
            crate::catalogue::Entry::of::<ResponseHeader>(crate::catalogue::Kind::Other),
            $($($(crate::catalogue::Entry::of::<$log::$record>(crate::catalogue::Kind::Other),)+)*)*
        ];

        /// The requests and responses that Milena has and Kafka does not.
        pub static EXTENSIONS: &[crate::catalogue::Entry] = &[
            $(
                crate::catalogue::Entry::request::<$extension>(),
                crate::catalogue::Entry::response::<$extension>(),
            )*
        ];

        /// Returns whether request `key` is flexible at `version`, even for a version newer than the known ones. Returns `None`
        /// for an unknown key.
        pub fn request_flexible(key: i16, version: i16) -> Option<bool> {
            match key {
                $(<$request as crate::Request>::KEY => Some(<$request as crate::Message>::is_flexible(version)),)*
                $(<$extension as crate::Request>::KEY => Some(<$extension as crate::Message>::is_flexible(version)),)*
                _ => None,
            }
        }
    };
}

pub(crate) use catalogue;
