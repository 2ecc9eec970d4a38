//! How the metadata log records the origin of a `min.insync.replicas`.
//!
//! All nodes must use the same value, so the controller stores the default and the value of the brokers' files as dynamic configs.
//! It must be able to change those again, and must not change a user's. Kafka rejects unknown topic keys, so the origin is in the
//! spelling of the number, which Kafka parses as usual:
//!
//! | stored | origin |
//! |---|---|
//! | `+2` | The controller |
//! | `1`, for all brokers | The creation of the cluster, with no value in the file |
//! | `02`, for all brokers | A user |
//! | any other | A user, or the file at the creation of the cluster |

use bytestring::ByteString;

use super::Properties;
use super::broker::log::MIN_INSYNC_REPLICAS;

/// The feature of a broker's registration whose highest level is the value in the broker's file, or 0 if the file has none.
/// Kafka stores unknown features that allow level 0.
pub const FILE_FEATURE: &str = "milena.min.insync.replicas";

/// Returns the highest level of [`FILE_FEATURE`] for a node with the static configuration `file`.
pub fn file_level(file: &Properties) -> i16 {
    let key = &MIN_INSYNC_REPLICAS;
    file.explicit(key).map_or(0, |_| i16::try_from(file.int(key)).unwrap_or(i16::MAX))
}

/// Spells a value that the controller has chosen.
pub(crate) fn automatic(count: i16) -> ByteString {
    format!("+{count}").into()
}

/// Returns true if the controller has chosen the stored value.
pub(crate) fn is_automatic(stored: &str) -> bool {
    stored.starts_with('+')
}

/// Spells a user's value for all brokers.
pub(crate) fn by_user(count: i32) -> ByteString {
    format!("{count:02}").into()
}

/// Returns true if a user has chosen the value that is stored for all brokers.
pub fn is_by_user(stored: &str) -> bool {
    !is_automatic(stored) && stored != "1"
}

/// Returns a stored value without the mark of its origin.
pub(crate) fn unmarked(stored: &str) -> String {
    stored.parse::<i32>().map_or_else(|_| stored.to_owned(), |count| count.to_string())
}
