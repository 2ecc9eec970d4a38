//! Records that the image stores unchanged, for snapshots and for lookups: ACLs, SCRAM credentials, delegation tokens, and
//! records of types that this version does not know.

use bytestring::ByteString;
use imbl::OrdMap;
use milena_protocol::Uuid;
use milena_protocol::messages::metadata_records::{
    AccessControlEntryRecord, DelegationTokenRecord, MetadataRecord, UserScramCredentialRecord,
    ZkMigrationStateRecord,
};

/// The state of a finalized migration from ZooKeeper.
const POST_MIGRATION: i8 = 3;

/// Identifies a retained record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Acl(Uuid),
    Scram(ByteString, i8),
    Token(ByteString),
    ZkMigration,
    /// A record of an unknown type. Such records are numbered in log order, because this version cannot tell which of them
    /// replace each other.
    Unknown(usize),
}

/// Retained records by key. A later record replaces or removes an earlier one with the same key.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct RetainedRecords(OrdMap<Key, MetadataRecord>);

impl RetainedRecords {
    /// Applies `record` if it has one of the retained types.
    pub(super) fn replay(&mut self, record: &MetadataRecord) {
        let (key, removes) = match record {
            MetadataRecord::AccessControlEntryRecord(acl) => (Key::Acl(acl.id), false),
            MetadataRecord::RemoveAccessControlEntryRecord(acl) => (Key::Acl(acl.id), true),
            MetadataRecord::UserScramCredentialRecord(user) => {
                (Key::Scram(user.name.clone(), user.mechanism), false)
            }
            MetadataRecord::RemoveUserScramCredentialRecord(user) => {
                (Key::Scram(user.name.clone(), user.mechanism), true)
            }
            MetadataRecord::DelegationTokenRecord(token) => (Key::Token(token.token_id.clone()), false),
            MetadataRecord::RemoveDelegationTokenRecord(token) => (Key::Token(token.token_id.clone()), true),
            MetadataRecord::ZkMigrationStateRecord(ZkMigrationStateRecord { zk_migration_state }) => {
                (Key::ZkMigration, *zk_migration_state == 0)
            }
            MetadataRecord::Unknown(_) => (self.next_unknown(), false),
            _ => return,
        };
        if removes {
            self.0.remove(&key);
        } else {
            self.0.insert(key, record.clone());
        }
    }

    pub(super) fn credential(&self, user: &str, mechanism: i8) -> Option<&UserScramCredentialRecord> {
        as_credential(self.0.get(&Key::Scram(user.into(), mechanism))?)
    }

    pub(super) fn acl(&self, id: Uuid) -> Option<&AccessControlEntryRecord> {
        as_acl(self.0.get(&Key::Acl(id))?)
    }

    pub(super) fn acls(&self) -> impl Iterator<Item = &AccessControlEntryRecord> {
        let all = self.0.range(Key::Acl(Uuid::nil())..);
        all.map_while(|(key, record)| matches!(key, Key::Acl(_)).then_some(record)).filter_map(as_acl)
    }

    pub(super) fn credentials(&self) -> impl Iterator<Item = &UserScramCredentialRecord> {
        let first = Key::Scram(ByteString::new(), i8::MIN);
        self.0
            .range(first..)
            .map_while(|(key, record)| matches!(key, Key::Scram(..)).then_some(record))
            .filter_map(as_credential)
    }

    pub(super) fn token(&self, id: &str) -> Option<&DelegationTokenRecord> {
        as_token(self.0.get(&Key::Token(id.into()))?)
    }

    pub(super) fn tokens(&self) -> impl Iterator<Item = &DelegationTokenRecord> {
        let all = self.0.range(Key::Token(ByteString::new())..);
        all.map_while(|(key, record)| matches!(key, Key::Token(_)).then_some(record)).filter_map(as_token)
    }

    pub(super) fn is_migrating_from_zookeeper(&self) -> bool {
        matches!(self.0.get(&Key::ZkMigration), Some(MetadataRecord::ZkMigrationStateRecord(record))
            if record.zk_migration_state != POST_MIGRATION)
    }

    fn next_unknown(&self) -> Key {
        match self.0.keys().next_back() {
            Some(Key::Unknown(last)) => Key::Unknown(last + 1),
            _ => Key::Unknown(0),
        }
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &MetadataRecord> {
        self.0.values()
    }
}

fn as_acl(record: &MetadataRecord) -> Option<&AccessControlEntryRecord> {
    if let MetadataRecord::AccessControlEntryRecord(acl) = record { Some(acl) } else { None }
}

fn as_credential(record: &MetadataRecord) -> Option<&UserScramCredentialRecord> {
    if let MetadataRecord::UserScramCredentialRecord(credential) = record { Some(credential) } else { None }
}

fn as_token(record: &MetadataRecord) -> Option<&DelegationTokenRecord> {
    if let MetadataRecord::DelegationTokenRecord(token) = record { Some(token) } else { None }
}
