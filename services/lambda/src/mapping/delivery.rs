//! The values that pass between the reader of a source and its receiver: a batch of records, and an
//! outcome for each record. Records stay raw JSON, so no parser's limit applies to a whole batch.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

/// Records that a function or a pipe receives together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceBatch {
    /// The event for a function.
    pub event: Bytes,
    /// The records, each a JSON object. They share their memory with `event`.
    pub records: Vec<Bytes>,
    /// The members that a broker's event has once, and that a pipe adds to each record.
    pub shared: Vec<(&'static str, String)>,
}

impl SourceBatch {
    /// Creates the batch of a queue or a stream. `tail` is the text that follows the list.
    pub(super) fn from_records(records: &[&str], tail: &str) -> Self {
        Self::new(r#"{"Records":["#, records, &format!("]{tail}"))
    }

    /// Creates the batch of a broker. Its event has the records at `list.key`.
    pub(super) fn from_broker(
        mut shared: Vec<(&'static str, String)>,
        list: &str,
        key: &str,
        records: &[&str],
    ) -> Self {
        let mut head = "{".to_owned();
        for (name, value) in &shared {
            head.push_str(&format!(r#""{name}":{},"#, Value::from(value.as_str())));
        }
        head.push_str(&format!(r#""{list}":{{{}:["#, Value::from(key)));
        shared.push(("eventSourceKey", key.to_owned()));
        Self {
            shared,
            ..Self::new(&head, records, "]}}")
        }
    }

    fn new(head: &str, records: &[&str], tail: &str) -> Self {
        let event = Bytes::from([head, records.join(",").as_str(), tail].concat());
        let mut start = head.len();
        let records = records.iter().map(|record| {
            let slice = event.slice(start..start + record.len());
            start += record.len() + 1;
            slice
        });
        let records = records.collect();
        Self {
            event,
            records,
            shared: Vec::new(),
        }
    }

    /// Returns the function's event as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.event).into_owned()
    }
}

/// Whether each record of a batch was processed. A record without an outcome is retried.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordOutcomes(Vec<bool>);

impl FromIterator<bool> for RecordOutcomes {
    fn from_iter<I: IntoIterator<Item = bool>>(processed: I) -> Self {
        Self(processed.into_iter().collect())
    }
}

impl RecordOutcomes {
    /// Returns the outcomes of the records `ids`, after a function returned without an error.
    ///
    /// "Lambda treats a batch as a complete success if your function returns any of the following:
    /// an empty `batchItemFailures` list, a null `batchItemFailures` list, an empty
    /// `EventResponse`, a null `EventResponse`". Any other response must be a valid report.
    pub fn from_response(response: &[u8], ids: &[&str], reports_failures: bool) -> Self {
        let failed = match response.trim_ascii() {
            _ if !reports_failures => BTreeSet::new(),
            b"" | b"null" | b"\"\"" | b"[]" => BTreeSet::new(),
            report => match reported_failures(report) {
                Some(failed) => failed,
                None => return Self::default(),
            },
        };
        let known: BTreeSet<&str> = ids.iter().copied().collect();
        if failed.iter().any(|id| !known.contains(id.as_str())) {
            return Self::default();
        }
        ids.iter().map(|id| !failed.contains(*id)).collect()
    }

    /// Whether the record at an index was processed.
    pub fn is_processed(&self, index: usize) -> bool {
        self.0.get(index) == Some(&true)
    }

    /// Returns the indexes of the records to retry, in a batch of `count` records.
    pub fn retried(&self, count: usize) -> impl Iterator<Item = usize> + '_ {
        (0..count).filter(|index| !self.is_processed(*index))
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct FailureReport<'a> {
    #[serde(borrow)]
    batch_item_failures: Option<Vec<&'a RawValue>>,
}

/// Returns the ids in the `batchItemFailures` of a response, whose other members may have any size.
/// `None` means that the report is invalid, so the whole batch failed.
// Harmless: an invalid report fails the whole batch, as on AWS.
pub fn reported_failures(response: &[u8]) -> Option<BTreeSet<String>> {
    if !response.trim_ascii_start().starts_with(b"{") {
        return None;
    }
    let report: FailureReport<'_> = serde_json::from_slice(response).ok()?;
    let items = report.batch_item_failures.into_iter().flatten();
    let ids = items.map(|item| {
        let item: Value = hearth_core::json::from_str(item.get()).ok()?;
        let id = &item["itemIdentifier"];
        // Kafka's identifier is an object with a partition and an offset.
        let offset = id["offset"].as_u64().map(|offset| offset.to_string());
        offset.or_else(|| id.as_str().map(str::to_owned))
    });
    ids.collect()
}

/// A JSON object whose members are not parsed.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "BTreeMap<String, Box<RawValue>>")]
pub struct RawObject(BTreeMap<String, String>);

impl From<BTreeMap<String, Box<RawValue>>> for RawObject {
    fn from(members: BTreeMap<String, Box<RawValue>>) -> Self {
        let members = members.into_iter();
        let members = members.map(|(name, value)| (name, value.get().to_owned()));
        Self(members.collect())
    }
}

impl RawObject {
    /// Returns the JSON of a member.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Sets a member.
    pub fn insert(&mut self, name: &str, value: &Value) {
        self.0.insert(name.to_owned(), value.to_string());
    }

    /// Replaces a member, if it exists, with its own members.
    ///
    /// # Errors
    /// The member is not an object.
    pub fn flatten(&mut self, name: &str) -> Result<(), serde_json::Error> {
        if let Some(nested) = self.0.remove(name) {
            self.0.extend(serde_json::from_str::<Self>(&nested)?.0);
        }
        Ok(())
    }
}

impl fmt::Display for RawObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("{")?;
        for (index, (name, value)) in self.0.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            write!(f, "{comma}{}:{value}", Value::from(name.as_str()))?;
        }
        f.write_str("}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dense() -> String {
        format!("[{}]", vec![r#"{"":0}"#; 50_000].join(","))
    }

    #[test]
    fn records_are_slices_of_the_event() {
        let shared = vec![("eventSource", "s".to_owned())];
        let batch = SourceBatch::from_broker(shared, "records", "t-0", &["{}", r#"{"a":1}"#]);
        let event = r#"{"eventSource":"s","records":{"t-0":[{},{"a":1}]}}"#;
        assert_eq!(batch.text(), event);
        assert_eq!(batch.records, ["{}", r#"{"a":1}"#]);
        assert_eq!(batch.shared[1], ("eventSourceKey", "t-0".to_owned()));
    }

    #[test]
    fn a_record_without_an_outcome_is_retried() {
        let outcomes: RecordOutcomes = [true, false].into_iter().collect();
        assert_eq!(outcomes.retried(3).collect::<Vec<_>>(), [1, 2]);
    }

    #[test]
    fn reported_failures_are_retried_and_all_after_an_invalid_report() {
        let report = |item: &str| format!(r#"{{"batchItemFailures":[{item}]}}"#);
        let retried = |response: &str| {
            let outcomes = RecordOutcomes::from_response(response.as_bytes(), &["1", "2"], true);
            let indexes: Vec<usize> = outcomes.retried(2).collect();
            indexes
        };
        let null = r#"{"batchItemFailures":null}"#;
        let large = format!(r#"{{"other":{}}}"#, dense());
        for response in [
            "",
            "[]",
            "null",
            "{}",
            null,
            report("").as_str(),
            large.as_str(),
        ] {
            assert!(retried(response).is_empty(), "{response:.40}");
        }
        for item in [
            r#"{"itemIdentifier":"2"}"#,
            r#"{"itemIdentifier":{"offset":2}}"#,
        ] {
            assert_eq!(retried(&report(item)), [1], "{item}");
        }
        for item in [
            r#"{"itemIdentifier":""}"#,
            r#"{"itemIdentifier":null}"#,
            r#"{"id":"2"}"#,
            r#"{"itemIdentifier":"3"}"#,
        ] {
            assert_eq!(retried(&report(item)), [0, 1], "{item}");
        }
        for response in ["[1", r#""done""#, r#"{"batchItemFailures":1}"#] {
            assert_eq!(retried(response), [0, 1], "{response}");
        }
    }
}
