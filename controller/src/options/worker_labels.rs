//! The labels that the operator gives to workers in the controllers' options.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use hearth_core::ids::NodeId;
use hearth_core::provider::Labels;
use serde::{Deserialize, Serialize};

/// The labels of workers, by an id (`101`) or a range of ids (`101-200`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct WorkerLabels(pub BTreeMap<String, Labels>);

fn parse_ids(key: &str) -> Option<RangeInclusive<u64>> {
    let (first, last) = key.split_once('-').unwrap_or((key, key));
    let ids: RangeInclusive<u64> = first.parse().ok()?..=last.parse().ok()?;
    (!ids.is_empty()).then_some(ids)
}

impl WorkerLabels {
    /// Returns the labels of a worker, if a key includes its id.
    pub(crate) fn get(&self, worker: NodeId) -> Option<&Labels> {
        let includes = |key: &str| parse_ids(key).is_some_and(|ids| ids.contains(&worker.0));
        let found = self.0.iter().find(|(key, _)| includes(key));
        found.map(|(_, labels)| labels)
    }

    /// Whether all keys are ids or ranges, and no two of them overlap.
    pub(super) fn is_valid(&self) -> bool {
        let ranges: Option<Vec<_>> = self.0.keys().map(|key| parse_ids(key)).collect();
        ranges.is_some_and(|mut ranges| {
            ranges.sort_by_key(|ids| *ids.start());
            let mut neighbors = ranges.iter().zip(ranges.iter().skip(1));
            neighbors.all(|(lower, upper)| lower.end() < upper.start())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(keys: &[&str]) -> WorkerLabels {
        let entry = |key: &&str| ((*key).to_owned(), Labels::new());
        WorkerLabels(keys.iter().map(entry).collect())
    }

    #[test]
    fn keys_are_ids_or_ranges_that_do_not_overlap() {
        let valid = table(&["7", "101-200"]);
        assert!(valid.is_valid());
        for (id, has_labels) in [(7, true), (100, false), (200, true), (201, false)] {
            assert_eq!(valid.get(NodeId(id)).is_some(), has_labels, "{id}");
        }
        for key in ["*", "9-8", "5-", "1-7"] {
            assert!(!table(&["7", key]).is_valid(), "{key}");
        }
    }
}
