//! A table by the place of a rule. The places that cover a resource are found by hashes, so their number does not matter.

use bytestring::ByteString;
use imbl::{HashMap, OrdMap};

use super::{ANY, Kind, LITERAL, PREFIXED, Place};

/// See the file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Places<T: Clone>(HashMap<(ByteString, i8), Names<T>>);

/// The places of one principal and one kind of resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Names<T: Clone> {
    literal: HashMap<ByteString, (Place, T)>,
    /// By the length of the prefix.
    prefixed: OrdMap<usize, HashMap<ByteString, (Place, T)>>,
}

impl<T: Clone + Default + PartialEq> Places<T> {
    /// Changes the value of a place. A place with the default value is not stored.
    pub(super) fn change(&mut self, place: &Place, change: impl FnOnce(&mut T)) {
        if ![LITERAL, PREFIXED].contains(&place.pattern) {
            return;
        }
        let (key, length) = ((place.principal.clone(), place.kind), place.name.len());
        let names = self.0.entry(key.clone()).or_default();
        let table = if place.pattern == LITERAL {
            &mut names.literal
        } else {
            names.prefixed.entry(length).or_default()
        };
        let mut value = table.remove(&place.name).map(|(_, value)| value).unwrap_or_default();
        change(&mut value);
        if value != T::default() {
            table.insert(place.name.clone(), (place.clone(), value));
        }
        if names.prefixed.get(&length).is_some_and(HashMap::is_empty) {
            names.prefixed.remove(&length);
        }
        if names.literal.is_empty() && names.prefixed.is_empty() {
            self.0.remove(&key);
        }
    }

    /// The places of a principal and a kind, in no order.
    pub(super) fn all(
        &self,
        principal: &ByteString,
        kind: Kind,
    ) -> impl Iterator<Item = &(Place, T)> + use<'_, T> {
        let names = self.0.get(&(principal.clone(), kind as i8)).into_iter();
        names.flat_map(|names| names.prefixed.values().chain([&names.literal]).flat_map(HashMap::values))
    }

    /// The places that cover a resource: its name, `*`, and every beginning of its name.
    pub(super) fn covering<'a>(
        &'a self,
        principal: &ByteString,
        kind: Kind,
        name: &'a str,
    ) -> impl Iterator<Item = &'a (Place, T)> + use<'a, T> {
        self.0.get(&(principal.clone(), kind as i8)).into_iter().flat_map(move |names| {
            let prefixed =
                names.prefixed.iter().filter_map(|(length, table)| table.get(name.get(..*length)?));
            [name, ANY].into_iter().filter_map(|name| names.literal.get(name)).chain(prefixed)
        })
    }
}
