//! The latest offset of each key, in a size-limited open-addressing hash table like Apache Kafka's `SkimpyOffsetMap`.
//!
//! The table stores no keys, only a 128-bit hash that is randomly seeded for each table. A collision would delete the record of
//! the older key. With 100 million keys that happens once in 10^22 compactions, and the seed prevents an attacker from choosing
//! keys that collide.
//!
//! The table grows with the number of keys. During growth, the old table temporarily adds one eighth to the memory use.

use std::hash::{BuildHasher, RandomState};

use milena_protocol::Offset;

/// Bytes of an entry: 16 of the hash, 8 of the offset.
const ENTRY_BYTES: u64 = 24;

/// Maximum initial number of entries. A table with a higher limit starts smaller and grows.
const FIRST_ENTRIES_MAX: usize = 1 << 15;
/// The factor by which the table grows in one step.
const GROWTH: usize = 8;

/// The last offset of each key.
#[derive(Debug)]
pub(super) struct KeyTable {
    hashers: [RandomState; 2],
    /// The key's hash and its offset plus one. Zero marks an empty entry, so zeroed memory needs no initialization.
    entries: Vec<([u64; 2], u64)>,
    len: usize,
    /// The maximum number of entries.
    entries_max: usize,
    load_factor: f64,
}

impl KeyTable {
    /// Creates a table for up to `records` keys. It uses at most `bytes_max` bytes and is filled up to `load_factor`.
    pub(super) fn new(records: u64, bytes_max: u64, load_factor: f64) -> Self {
        let load_factor = load_factor.clamp(0.1, 0.95);
        let needed = records as f64 / load_factor;
        let count = (bytes_max / ENTRY_BYTES).min(needed as u64 + 2).max(2);
        let count = usize::try_from(count).unwrap_or(usize::MAX / ENTRY_BYTES as usize);
        let first = sizes(count).find(|size| *size <= FIRST_ENTRIES_MAX).unwrap_or(count);
        let hashers = [RandomState::new(), RandomState::new()];
        Self { hashers, entries: vec![([0; 2], 0); first], len: 0, entries_max: count, load_factor }
    }

    /// Records `offset` as the latest offset of `key`. Offsets must increase. Returns false if the table is full.
    pub(super) fn put(&mut self, key: &[u8], offset: Offset) -> bool {
        let hash = self.hash(key);
        let mut index = self.find(hash);
        if self.entries[index].1 == 0 {
            if self.is_full() {
                if !self.grow() {
                    return false;
                }
                index = self.find(hash);
            }
            self.len += 1;
            debug_assert!(self.len < self.entries.len(), "an empty entry ends each search");
        }
        self.entries[index] = (hash, offset.0.cast_unsigned() + 1);
        true
    }

    fn is_full(&self) -> bool {
        // The load factor is below 1, so one entry stays empty.
        self.len >= ((self.entries.len() as f64 * self.load_factor) as usize).max(1)
    }

    /// Grows the table. Returns false if it already has its maximum size.
    fn grow(&mut self) -> bool {
        let larger = sizes(self.entries_max).take_while(|size| *size > self.entries.len()).last();
        let Some(count) = larger else { return false };
        for entry in std::mem::replace(&mut self.entries, vec![([0; 2], 0); count]) {
            if entry.1 != 0 {
                let index = self.find(entry.0);
                self.entries[index] = entry;
            }
        }
        true
    }

    /// The last offset of `key`.
    pub(super) fn get(&self, key: &[u8]) -> Option<Offset> {
        let index = self.find(self.hash(key));
        self.entries.get(index).filter(|entry| entry.1 != 0).map(|entry| Offset((entry.1 - 1).cast_signed()))
    }

    /// Number of keys.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    fn hash(&self, key: &[u8]) -> [u64; 2] {
        [self.hashers[0].hash_one(key), self.hashers[1].hash_one(key)]
    }

    /// Returns the index of the key's entry, or of the empty entry that it would use. One entry is always empty, so the search
    /// ends.
    fn find(&self, hash: [u64; 2]) -> usize {
        let mut index = (hash[0] % self.entries.len() as u64) as usize;
        while let Some((found, offset)) = self.entries.get(index)
            && *offset != 0
            && *found != hash
        {
            index = (index + 1) % self.entries.len();
        }
        index
    }
}

/// Returns the sizes that a table with the limit `entries_max` grows through, largest first.
fn sizes(entries_max: usize) -> impl Iterator<Item = usize> {
    std::iter::successors(Some(entries_max), |size| Some(size / GROWTH).filter(|size| *size >= 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_offset_of_every_key_is_found() {
        let mut table = KeyTable::new(1_000, 1 << 20, 0.9);
        for offset in 0..3_000_i64 {
            assert!(table.put(&(offset % 1_000).to_be_bytes(), Offset(offset)));
        }
        assert_eq!(table.len(), 1_000);
        for key in 0..1_000_i64 {
            assert_eq!(table.get(&key.to_be_bytes()), Some(Offset(2_000 + key)));
        }
        assert_eq!(table.get(b"unknown"), None);
    }

    #[test]
    fn table_grows_with_its_keys() {
        let mut table = KeyTable::new(10_000_000, 128 << 20, 0.9);
        assert!(table.entries.len() <= FIRST_ENTRIES_MAX);
        assert!((0..40_000_i64).all(|key| table.put(&key.to_be_bytes(), Offset(key))));
        assert!((0..40_000_i64).all(|key| table.get(&key.to_be_bytes()) == Some(Offset(key))));
        assert!(table.entries.len() <= 40_000 * GROWTH);
    }

    #[test]
    fn full_table_takes_known_keys_only() {
        let mut table = KeyTable::new(1_000_000, 100 * ENTRY_BYTES, 0.9);
        let taken = (0..200_i64).take_while(|key| table.put(&key.to_be_bytes(), Offset(*key))).count();
        assert_eq!(taken, 90);
        assert!(table.put(&5_i64.to_be_bytes(), Offset(900)));
        assert_eq!(table.get(&5_i64.to_be_bytes()), Some(Offset(900)));
        assert_eq!(table.get(&150_i64.to_be_bytes()), None);
    }
}
