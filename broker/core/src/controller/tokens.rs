//! Delegation tokens (KIP-48, KIP-373): temporary credentials that act on behalf of a user. The owner and the listed renewers can
//! renew and expire a token.
//!
//! The records contain no secrets. The server derives a token's secret by signing its id with a configured key.
//!
//! Source: `DelegationTokenControlManager` of Apache Kafka.

use std::collections::BTreeSet;

use bytestring::ByteString;
use milena_protocol::messages::metadata_records::{
    DelegationTokenRecord, MetadataRecord, RemoveDelegationTokenRecord,
};
use milena_protocol::{ErrorCode, Timestamp};

use super::request::{CreateToken, ExpireToken, RenewToken};
use super::{Controller, ControllerReply, Decision, Rejection};

/// The maximum number of expired tokens that one check removes.
const SWEPT_MAX: usize = 1000;
/// The maximum size of a token's record, which includes the list of renewers.
const RECORD_BYTES_MAX: usize = 64 * 1024;

impl Controller {
    pub(super) fn create_token(&mut self, now: Timestamp, request: CreateToken) -> Decision {
        let CreateToken { owner, requester, renewers, lifetime_ms } = request;
        let lifetime_max_ms = self.settings.token_lifetime_max_ms();
        let lifetime_ms = if lifetime_ms > 0 { lifetime_ms.min(lifetime_max_ms) } else { lifetime_max_ms };
        let max_timestamp = later(now, lifetime_ms);
        let token = DelegationTokenRecord {
            owner,
            requester,
            renewers,
            issue_timestamp: now.0,
            max_timestamp,
            expiration_timestamp: max_timestamp.min(later(now, self.settings.token_lifetime_ms())),
            token_id: self.random.topic_id().to_string().into(),
        };
        let record = MetadataRecord::from(token.clone());
        if let Err(error) = record.check() {
            let rejection = Rejection::new(ErrorCode::InvalidRequest, format!("Invalid principal: {error}"));
            return (Vec::new(), ControllerReply::TokenCreated(Err(rejection)));
        }
        if record.to_bytes().len() > RECORD_BYTES_MAX {
            let rejection = Rejection::new(ErrorCode::InvalidRequest, "The token has too many renewers");
            return (Vec::new(), ControllerReply::TokenCreated(Err(rejection)));
        }
        (vec![record], ControllerReply::TokenCreated(Ok(token)))
    }

    pub(super) fn renew_token(&self, now: Timestamp, request: &RenewToken) -> Decision {
        let RenewToken { token_id, requester, period_ms } = request;
        let renewed = self.find_token(token_id).and_then(|token| {
            if has_expired(token, now) {
                return Err(ErrorCode::DelegationTokenExpired.into());
            }
            check_renewer(token, requester)?;
            let usual_ms = self.settings.token_lifetime_ms();
            let period_ms = if *period_ms > 0 { usual_ms.min(*period_ms) } else { usual_ms };
            Ok(expiring(token, later(now, period_ms)))
        });
        changed(renewed)
    }

    /// Changes the token's expiry time. A negative period removes the token immediately.
    pub(super) fn expire_token(&self, now: Timestamp, request: &ExpireToken) -> Decision {
        let ExpireToken { token_id, requester, period_ms } = request;
        let token = self.find_token(token_id).and_then(|token| {
            check_renewer(token, requester)?;
            Ok(token)
        });
        match token {
            Ok(_) if *period_ms < 0 => (vec![removal(token_id)], ControllerReply::TokenChanged(Ok(now.0))),
            Ok(token) if has_expired(token, now) => changed(Err(ErrorCode::DelegationTokenExpired.into())),
            token => changed(token.map(|token| expiring(token, later(now, *period_ms)))),
        }
    }

    fn find_token(&self, id: &str) -> Result<&DelegationTokenRecord, Rejection> {
        self.image.token(id).ok_or(ErrorCode::DelegationTokenNotFound.into())
    }

    /// Removes the tokens that act as one of `users`.
    pub(super) fn remove_tokens_of(&self, users: &BTreeSet<&str>) -> Vec<MetadataRecord> {
        let is_listed =
            |principal: &str| principal.strip_prefix("User:").is_some_and(|it| users.contains(it));
        let tokens = self.image.tokens().filter(|token| is_listed(&token.owner));
        tokens.map(|token| removal(&token.token_id)).collect()
    }

    /// Removes expired tokens.
    pub(super) fn sweep_tokens(&mut self, now: Timestamp) -> Vec<MetadataRecord> {
        if self.next_token_sweep().is_none_or(|due| due > now) {
            return Vec::new();
        }
        let expired = self.image.tokens().filter(|token| has_expired(token, now));
        let records: Vec<_> = expired.take(SWEPT_MAX).map(|token| removal(&token.token_id)).collect();
        // If the limit was reached, run again immediately.
        let is_done = records.len() < SWEPT_MAX;
        let pause_ms = if is_done { self.settings.token_sweep_interval_ms() } else { 0 };
        self.next_token_sweep_at = Timestamp(later(now, pause_ms));
        records
    }

    /// Returns the time of the next check for expired tokens, or `None` if there are no tokens.
    pub(super) fn next_token_sweep(&self) -> Option<Timestamp> {
        self.image.tokens().next().map(|_| self.next_token_sweep_at)
    }
}

fn has_expired(token: &DelegationTokenRecord, now: Timestamp) -> bool {
    token.max_timestamp.min(token.expiration_timestamp) < now.0
}

fn check_renewer(token: &DelegationTokenRecord, requester: &ByteString) -> Result<(), Rejection> {
    let may = token.owner == *requester || token.renewers.contains(requester);
    if may { Ok(()) } else { Err(ErrorCode::DelegationTokenOwnerMismatch.into()) }
}

/// Returns the token with its expiry time set to `timestamp`, capped at its maximum lifetime.
fn expiring(token: &DelegationTokenRecord, timestamp: i64) -> DelegationTokenRecord {
    DelegationTokenRecord { expiration_timestamp: timestamp.min(token.max_timestamp), ..token.clone() }
}

fn removal(id: &ByteString) -> MetadataRecord {
    RemoveDelegationTokenRecord { token_id: id.clone() }.into()
}

fn changed(token: Result<DelegationTokenRecord, Rejection>) -> Decision {
    match token {
        Ok(token) => {
            let expires_at = token.expiration_timestamp;
            (vec![token.into()], ControllerReply::TokenChanged(Ok(expires_at)))
        }
        Err(rejection) => (Vec::new(), ControllerReply::TokenChanged(Err(rejection))),
    }
}

fn later(now: Timestamp, ms: i64) -> i64 {
    now.0.saturating_add(ms)
}
