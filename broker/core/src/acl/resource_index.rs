//! An index of values by principal and resource pattern. Lookups use hash maps, so their cost does not depend on the number of
//! entries.

use bytestring::ByteString;
use imbl::{HashMap, OrdMap};

use super::{ANY, AclKey, Kind, LITERAL, PREFIXED};

/// Maps each principal and resource pattern to a value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ResourceIndex<T: Clone>(HashMap<(ByteString, i8), Names<T>>);

/// The entries for one principal and one resource type.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Names<T: Clone> {
    literal: HashMap<ByteString, (AclKey, T)>,
    /// Prefixed patterns, grouped by prefix length.
    prefixed: OrdMap<usize, HashMap<ByteString, (AclKey, T)>>,
}

impl<T: Clone + Default + PartialEq> ResourceIndex<T> {
    pub(super) fn is_clone_of(&self, other: &Self) -> bool {
        self.0.ptr_eq(&other.0)
    }

    /// Updates the value of a key. Removes the entry if the new value is the default.
    pub(super) fn change(&mut self, acl_key: &AclKey, change: impl FnOnce(&mut T)) {
        if ![LITERAL, PREFIXED].contains(&acl_key.pattern) {
            return;
        }
        let (key, length) = ((acl_key.principal.clone(), acl_key.kind), acl_key.name.len());
        let names = self.0.entry(key.clone()).or_default();
        let table = if acl_key.pattern == LITERAL {
            &mut names.literal
        } else {
            names.prefixed.entry(length).or_default()
        };
        let mut value = table.remove(&acl_key.name).map(|(_, value)| value).unwrap_or_default();
        change(&mut value);
        if value != T::default() {
            table.insert(acl_key.name.clone(), (acl_key.clone(), value));
        }
        if names.prefixed.get(&length).is_some_and(HashMap::is_empty) {
            names.prefixed.remove(&length);
        }
        if names.literal.is_empty() && names.prefixed.is_empty() {
            self.0.remove(&key);
        }
    }

    /// Returns all entries for a principal and resource type, in unspecified order.
    pub(super) fn all(
        &self,
        principal: &ByteString,
        kind: Kind,
    ) -> impl Iterator<Item = &(AclKey, T)> + use<'_, T> {
        let names = self.0.get(&(principal.clone(), kind as i8)).into_iter();
        names.flat_map(|names| names.prefixed.values().chain([&names.literal]).flat_map(HashMap::values))
    }

    /// Returns the entries that match a resource: its literal name, `*`, and every prefix of its name.
    pub(super) fn covering<'a>(
        &'a self,
        principal: &ByteString,
        kind: Kind,
        name: &'a str,
    ) -> impl Iterator<Item = &'a (AclKey, T)> + use<'a, T> {
        self.0.get(&(principal.clone(), kind as i8)).into_iter().flat_map(move |names| {
            let prefixed =
                names.prefixed.iter().filter_map(|(length, table)| table.get(name.get(..*length)?));
            [name, ANY].into_iter().filter_map(|name| names.literal.get(name)).chain(prefixed)
        })
    }
}
