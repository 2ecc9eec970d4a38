//! Remembers the listings that reads have requested. If a read finds a chunk missing or damaged, it first requests a new listing,
//! and fails only if the chunk is still unreadable afterwards. A read keeps no state between its attempts, so this table tells it
//! whether that listing is still running or has finished.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use milena_bucket::Reply;
use milena_core::fetcher::Key;
use milena_protocol::{LeaderEpoch, Offset};
use tokio::time::{Instant, sleep};

use crate::object_storage::tiering::Loading;
use crate::object_storage::tiering::cache::RETRY_PAUSE;
use crate::runtime::task;

/// Maximum number of remembered listings. If that many are still running, a read waits before it starts another one.
const ENTRIES_MAX: usize = 1024;
/// For this long after a listing, a read that still fails returns its error instead of causing another listing.
const VALID_TIME: Duration = Duration::from_secs(10);

/// The reason for a listing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cause {
    pub(super) key: Key,
    pub(super) epoch: LeaderEpoch,
    /// The offset that cannot be read, or `None` if the partition has no catalog.
    pub(super) offset: Option<Offset>,
}

pub(super) enum Listing {
    Pending(Loading),
    /// `is_new` is true only for the first caller that sees this result, so that the failure is reported once.
    Complete {
        is_new: bool,
    },
}

struct Entry {
    /// Resolves to the time at which the listing succeeded, or to `None` if it failed.
    listing: Shared<BoxFuture<'static, Option<Instant>>>,
    is_new: bool,
}

#[derive(Default)]
pub(super) struct Listings(BTreeMap<Cause, Entry>);

impl Listings {
    /// Returns the state of the listing for `cause`. Calls `list` to start one, unless one is running or has recently succeeded.
    pub(super) fn request<T: Send + 'static>(
        &mut self,
        cause: Cause,
        now: Instant,
        list: impl FnOnce() -> Reply<T>,
    ) -> Listing {
        if let Some(entry) = self.0.get_mut(&cause) {
            match entry.listing.peek().copied() {
                None => return Listing::Pending(entry.listing.clone().map(drop).boxed()),
                Some(Some(at)) if now < at + VALID_TIME => {
                    return Listing::Complete { is_new: std::mem::take(&mut entry.is_new) };
                }
                Some(_) => {}
            }
        }
        if self.0.len() >= ENTRIES_MAX {
            self.0.retain(|_, entry| entry.listing.peek().is_none());
        }
        if self.0.len() >= ENTRIES_MAX {
            return Listing::Pending(sleep(RETRY_PAUSE).boxed());
        }
        let reply = list();
        let listing = async move {
            if reply.await.is_ok() {
                return Some(Instant::now());
            }
            sleep(RETRY_PAUSE).await;
            None
        };
        let listing = listing.boxed().shared();
        task::spawn(listing.clone());
        self.0.insert(cause, Entry { listing: listing.clone(), is_new: true });
        Listing::Pending(listing.map(drop).boxed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object_storage::tiering::cache::tests::KEY;
    use milena_bucket::BucketError;

    #[tokio::test]
    async fn only_a_recent_successful_listing_confirms_a_failure() {
        let (mut listings, now) = (Listings::default(), Instant::now());
        let cause = Cause { key: KEY, epoch: LeaderEpoch(0), offset: Some(Offset(7)) };
        let mut request = |at: Instant, result: Option<Result<(), BucketError>>| {
            listings.request(cause, at, || std::future::ready(result.expect("no listing is due")).boxed())
        };
        for result in [Err(BucketError::Unreachable("down".into())), Ok(())] {
            assert!(matches!(request(now, Some(result)), Listing::Pending(_)));
            let Listing::Pending(shared) = request(now, None) else { panic!("the listing has not run yet") };
            shared.await;
        }
        assert!(matches!(request(now, None), Listing::Complete { is_new: true }));
        assert!(matches!(request(now, None), Listing::Complete { is_new: false }));
        assert!(matches!(request(Instant::now() + VALID_TIME, Some(Ok(()))), Listing::Pending(_)));
    }
}
