//! Tests of delegation tokens with the default periods: expiry after a day, and a maximum lifetime of a week.

use super::*;
use crate::controller::{CreateToken, ExpireToken, RenewToken};

const DAY: i64 = 24 * 60 * 60 * 1000;

impl Quorum {
    fn issue_token(&mut self, lifetime_ms: i64, renewers: &[&str]) -> DelegationTokenRecord {
        let renewers = renewers.iter().map(|it| (*it).into()).collect();
        let (owner, requester) = ("User:alice".into(), "User:bob".into());
        let request = CreateToken { owner, requester, renewers, lifetime_ms };
        let (records, reply) = self.send(ControllerRequest::CreateToken(request));
        let ControllerReply::TokenCreated(Ok(token)) = reply else { panic!("{reply:?}") };
        assert_eq!(records, [token.clone().into()]);
        token
    }

    fn change(&mut self, now: i64, request: ControllerRequest) -> Result<i64, ErrorCode> {
        let (records, reply) = self.send_at(Timestamp(now), request);
        let ControllerReply::TokenChanged(result) = reply else { panic!("{reply:?}") };
        assert_eq!(records.len(), usize::from(result.is_ok()));
        result.map_err(|rejection| rejection.code)
    }

    fn renew(&mut self, now: i64, id: &str, requester: &str, period_ms: i64) -> Result<i64, ErrorCode> {
        let request = RenewToken { token_id: id.into(), requester: requester.into(), period_ms };
        self.change(now, ControllerRequest::RenewToken(request))
    }

    fn expire(&mut self, now: i64, id: &str, requester: &str, period_ms: i64) -> Result<i64, ErrorCode> {
        let request = ExpireToken { token_id: id.into(), requester: requester.into(), period_ms };
        self.change(now, ControllerRequest::ExpireToken(request))
    }
}

#[test]
fn tokens_live_as_long_as_they_are_renewed_and_no_longer() {
    let mut quorum = Quorum::new();
    let token = quorum.issue_token(-1, &["User:carol"]);
    assert_eq!((token.expiration_timestamp, token.max_timestamp), (DAY, 7 * DAY));
    let id = &*token.token_id;
    assert_eq!(quorum.renew(10, id, "User:carol", -1), Ok(DAY + 10));
    assert_eq!(quorum.renew(10, id, "User:alice", 1000), Ok(1010));
    assert_eq!(quorum.renew(1011, id, "User:alice", -1), Err(ErrorCode::DelegationTokenExpired));
    assert_eq!(quorum.expire(1011, id, "User:alice", 5), Err(ErrorCode::DelegationTokenExpired));
    let short = quorum.issue_token(DAY / 2, &[]);
    let ends_at = DAY / 2;
    assert_eq!((short.expiration_timestamp, short.max_timestamp), (ends_at, ends_at));
    assert_eq!(quorum.renew(10, &short.token_id, "User:alice", i64::MAX), Ok(ends_at));
}

#[test]
fn owners_and_renewers_alone_change_tokens() {
    let mut quorum = Quorum::new();
    let token = quorum.issue_token(-1, &["User:carol"]);
    let id = &*token.token_id;
    for stranger in ["User:bob", "User:dave", "User:alic"] {
        assert_eq!(quorum.renew(0, id, stranger, -1), Err(ErrorCode::DelegationTokenOwnerMismatch));
        assert_eq!(quorum.expire(0, id, stranger, -1), Err(ErrorCode::DelegationTokenOwnerMismatch));
    }
    assert_eq!(quorum.expire(0, id, "User:carol", 500), Ok(500));
    assert_eq!(quorum.expire(7, id, "User:alice", -1), Ok(7));
    assert_eq!(quorum.image().token(id), None);
    for result in [quorum.renew(7, id, "User:alice", -1), quorum.expire(7, id, "User:alice", -1)] {
        assert_eq!(result, Err(ErrorCode::DelegationTokenNotFound));
    }
    let many = vec!["User:carol".into(); 10_000];
    let request = CreateToken {
        owner: "User:alice".into(),
        requester: "User:alice".into(),
        renewers: many,
        lifetime_ms: -1,
    };
    let (records, reply) = quorum.send(ControllerRequest::CreateToken(request));
    assert!(records.is_empty() && matches!(reply, ControllerReply::TokenCreated(Err(_))), "{reply:?}");
}

#[test]
fn expired_tokens_are_removed_while_others_stay() {
    let mut quorum = Quorum::new();
    assert_eq!(quorum.0.on_deadline(Timestamp(0)).records, []);
    let deadline = quorum.0.next_deadline();
    let (short, long) = (quorum.issue_token(1000, &[]), quorum.issue_token(-1, &[]));
    assert!(quorum.0.next_deadline() < deadline, "an expiry check is scheduled");
    for now in [0, 2000, DAY / 24] {
        let outcome = quorum.0.on_deadline(Timestamp(now));
        outcome.records.iter().for_each(|record| quorum.0.replay(record));
        // The expiry check runs once per hour.
        let is_there = quorum.image().token(&short.token_id).is_some();
        assert_eq!(
            (is_there, quorum.image().token(&long.token_id).is_some()),
            (now < DAY / 24, true),
            "{now}"
        );
    }
}
