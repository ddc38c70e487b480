//! An index of patterns. Most patterns require a specific string in some field, so an event is
//! compared only with the patterns whose string it contains.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{Condition, NormalizedEvent, Pattern, ValueMatcher};

/// The path of an event field and the string that it must have. The string is `None` if any value
/// of the field matches.
type IndexKey = (String, Option<String>);

/// An index from keys to the patterns that may match an event with that key. Patterns are
/// identified by number.
#[derive(Debug, Default)]
pub struct PatternIndex {
    by_sign: BTreeMap<IndexKey, Vec<usize>>,
    /// Patterns without an index key.
    others: Vec<usize>,
    /// The length of the longest path in an index key, in bytes.
    longest: usize,
}

impl PatternIndex {
    /// Builds the index. A pattern's number is its position in `patterns`.
    pub fn new<'a>(patterns: impl IntoIterator<Item = &'a Pattern>) -> Self {
        let all: Vec<_> = patterns
            .into_iter()
            .map(|pattern| index_keys(&pattern.0, ""))
            .collect();
        let mut counts: BTreeMap<&IndexKey, usize> = BTreeMap::new();
        for sign in all.iter().flatten().flatten() {
            *counts.entry(sign).or_default() += 1;
        }
        let mut index = Self::default();
        for (number, sets) in all.iter().enumerate() {
            // Index each pattern under its rarest set of keys, so that an event has as few
            // candidate patterns as possible.
            let cost =
                |set: &&Vec<IndexKey>| -> usize { set.iter().map(|sign| counts[sign]).sum() };
            let Some(best) = sets.iter().min_by_key(cost) else {
                index.others.push(number);
                continue;
            };
            for sign in best {
                index.longest = index.longest.max(sign.0.len());
                let numbers = index.by_sign.entry(sign.clone()).or_default();
                numbers.push(number);
            }
        }
        index
    }

    /// Returns the numbers of the patterns that may match an event, in their order.
    pub fn candidates(&self, event: &NormalizedEvent<'_>) -> Vec<usize> {
        let mut signs = BTreeSet::new();
        self.find(&event.value, &mut String::new(), &mut signs);
        let mut found = self.others.clone();
        found.extend(signs.into_iter().flat_map(|sign| &self.by_sign[sign]));
        found.sort_unstable();
        found.dedup();
        found
    }

    /// Collects the keys of the index that occur in an event's value. `found` is a set, because a
    /// JSON array may repeat a key many times.
    fn find<'s>(&'s self, value: &Value, path: &mut String, found: &mut BTreeSet<&'s IndexKey>) {
        // Skip paths that are longer than any key in the index. They cannot match, and copying a
        // very long path for each of its values would take seconds.
        if path.len() > self.longest {
            return;
        }
        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    let length = path.len();
                    path.push('.');
                    path.push_str(name);
                    self.find(value, path, found);
                    path.truncate(length);
                }
            }
            Value::Array(values) => {
                for value in values {
                    self.find(value, path, found);
                }
            }
            value => {
                let text = value.as_str().map(str::to_owned);
                let text = text.map(|text| (path.clone(), Some(text)));
                for sign in text.into_iter().chain([(path.clone(), None)]) {
                    found.extend(self.by_sign.get_key_value(&sign).map(|(sign, _)| sign));
                }
            }
        }
    }
}

/// Returns sets of index keys. A matching event has at least one key from each set.
fn index_keys(conditions: &[Condition], path: &str) -> Vec<Vec<IndexKey>> {
    let mut sets = Vec::new();
    for condition in conditions {
        match condition {
            Condition::Field(name, tests) => {
                let path = format!("{path}.{name}");
                let text = |test: &ValueMatcher| match test {
                    ValueMatcher::Is(Value::String(text)) => {
                        Some((path.clone(), Some(text.clone())))
                    }
                    _ => None,
                };
                let texts: Option<Vec<IndexKey>> = tests.iter().map(text).collect();
                let may_be_absent = tests.contains(&ValueMatcher::Exists(false));
                if let Some(texts) = texts {
                    sets.push(texts);
                } else if !may_be_absent {
                    sets.push(vec![(path, None)]);
                }
            }
            Condition::Inside(name, inner) => {
                sets.extend(index_keys(inner, &format!("{path}.{name}")))
            }
            Condition::Any(choices) => {
                let first = |choice: &Vec<Condition>| index_keys(choice, path).into_iter().next();
                let firsts: Option<Vec<_>> = choices.iter().map(first).collect();
                sets.extend(firsts.map(|firsts| firsts.concat()));
            }
        }
    }
    sets
}
