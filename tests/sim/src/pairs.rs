//! Coverage of pairs of features: in how many runs both features of each pair occurred.

use std::collections::BTreeMap;

use clap::ValueEnum as _;

use crate::features::Feature;

/// How many of the rarest pairs a report shows.
const RAREST: usize = 5;

/// The number of runs for each pair. A feature paired with itself counts the runs in which it occurred.
#[derive(Debug, Default)]
pub(crate) struct Pairs(BTreeMap<(Feature, Feature), u64>);

impl Pairs {
    /// Adds a run, given the names of the features that occurred in it, separated by commas.
    pub(crate) fn add(&mut self, names: &str) {
        let features: Vec<_> =
            names.split(',').filter_map(|name| Feature::from_str(name, false).ok()).collect();
        for first in &features {
            for second in features.iter().filter(|second| first <= *second) {
                *self.0.entry((*first, *second)).or_default() += 1;
            }
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.rarest_first().iter().all(|(runs, ..)| *runs > 0)
    }

    pub(crate) fn has_each_feature(&self) -> bool {
        Feature::value_variants().iter().all(|feature| self.runs(*feature, *feature) > 0)
    }

    /// Prints the runs of each feature, then all missing pairs or the rarest ones.
    pub(crate) fn report(&self) {
        for feature in Feature::value_variants() {
            println!("{:>12}  runs with {}", self.runs(*feature, *feature), feature.name());
        }
        let pairs = self.rarest_first();
        let missing = pairs.iter().filter(|(runs, ..)| *runs == 0).count();
        println!("{} pairs of features, {missing} missing; the rarest:", pairs.len());
        for (runs, first, second) in pairs.iter().take(missing.max(RAREST)) {
            println!("{runs:>12}  runs with {} and {}", first.name(), second.name());
        }
    }

    fn runs(&self, first: Feature, second: Feature) -> u64 {
        self.0.get(&(first, second)).copied().unwrap_or(0)
    }

    fn rarest_first(&self) -> Vec<(u64, Feature, Feature)> {
        let (all, mut pairs) = (Feature::value_variants(), Vec::new());
        for (index, first) in all.iter().enumerate() {
            pairs.extend(all[index + 1..].iter().map(|second| (self.runs(*first, *second), *first, *second)));
        }
        pairs.sort();
        pairs
    }
}
