//! Log events with the fields that queries find in them. Source:
//! <https://docs.aws.amazon.com/AmazonCloudWatch/latest/logs/CWL_AnalyzeLogData-discoverable-fields.html>

use std::cell::OnceCell;
use std::collections::BTreeMap;

use serde_json::Value as Json;

use super::value::Value;

/// A log event that a query processes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Event {
    pub(crate) at_ms: u64,
    pub(crate) ingested_ms: u64,
    /// The account and the log group: `123456789012:/aws/lambda/f`.
    pub(crate) log: String,
    pub(crate) stream: String,
    pub(crate) message: String,
    /// An opaque pointer with which a client can fetch this event again.
    pub(crate) pointer: String,
}

/// An event, or a group of events, while a query works on it.
#[derive(Clone, Debug, Default)]
pub(super) struct QueryRow {
    /// The log event. It is `None` if the row is a group of events from `stats`.
    pub(super) event: Option<Event>,
    /// The fields that commands have added.
    pub(super) fields: BTreeMap<String, Value<'static>>,
    /// The JSON document in the event's message.
    json: OnceCell<Option<Json>>,
}

/// The maximum size of a row in bytes, including the fields that commands add. The limit is
/// Hearth's own.
const ROW_MAX_BYTES: usize = 4 << 20;

impl QueryRow {
    /// Sets a field. A string that would make the row too large is stored as missing instead.
    pub(super) fn set(&mut self, name: &str, value: Value<'static>) {
        let value = match value {
            Value::Text(text) if self.bytes() + text.len() > ROW_MAX_BYTES => Value::Missing,
            value => value,
        };
        self.fields.insert(name.to_owned(), value);
    }

    pub(super) fn of_event(event: Event) -> Self {
        Self {
            event: Some(event),
            ..Self::default()
        }
    }

    /// Drops the parsed JSON of the message, which takes many times the memory of its text. It is
    /// parsed again when a field is next needed.
    pub(super) fn shrink(&mut self) {
        self.json = OnceCell::new();
    }

    /// Returns the row's estimated memory use in bytes, excluding the JSON document.
    pub(super) fn bytes(&self) -> usize {
        let event = self.event.as_ref();
        let event = event.map_or(0, |event| 500 + event.message.len());
        let fields = self.fields.iter();
        let fields = fields.map(|(name, value)| match value {
            Value::Text(text) => 100 + name.len() + text.len(),
            Value::Missing | Value::Number(_) | Value::Time(_) => 100 + name.len(),
        });
        event + fields.sum::<usize>()
    }

    /// Returns a field by its name.
    pub(super) fn field(&self, name: &str) -> Value<'_> {
        if let Some(value) = self.fields.get(name) {
            return value.clone();
        }
        if let Some(event) = &self.event {
            let value = if name.starts_with('@') {
                system_field(event, name)
            } else {
                self.json().and_then(|json| member(json, name))
            };
            if let Some(value) = value {
                return value;
            }
        }
        // If a field contains JSON, a dotted name selects a member of it: "Use the dot access
        // operator (map.attribute) to access items in a map."
        let inner = name.split_once('.').and_then(|(field, path)| {
            let Value::Text(text) = self.fields.get(field)? else {
                return None;
            };
            // Harmless: a field that is not JSON has no members.
            let json: Json = hearth_core::json::from_str(text).ok()?;
            member(&json, path).map(Value::into_owned)
        });
        inner.unwrap_or(Value::Missing)
    }

    /// Returns the first JSON object in the message, as log lines of functions may have one after
    /// other text.
    fn json(&self) -> Option<&Json> {
        let json = self.json.get_or_init(|| {
            let message = &self.event.as_ref()?.message;
            let text = message.get(message.find('{')?..)?;
            hearth_core::json::from_prefix(text)
        });
        json.as_ref()
    }

    /// Returns the names of all fields of an event.
    fn names(&self) -> Vec<String> {
        let own = BUILT_IN_FIELDS.iter().map(|name| (*name).to_owned());
        let mut names: Vec<String> = own.filter(|name| !self.field(name).is_missing()).collect();
        if let Some(json) = self.json() {
            collect(json, "", &mut names);
        }
        names
    }
}

/// Returns all fields of an event with their values.
pub(crate) fn fields(event: Event) -> Vec<(String, String)> {
    let row = QueryRow::of_event(event);
    let names = row.names().into_iter();
    let fields = names.map(|name| {
        let value = row.field(&name).formatted().into_owned();
        (name, value)
    });
    fields.collect()
}

/// The fields that the service itself adds to events.
const BUILT_IN_FIELDS: [&str; 14] = [
    "@timestamp",
    "@ingestionTime",
    "@message",
    "@logStream",
    "@log",
    "@requestId",
    "@type",
    "@duration",
    "@billedDuration",
    "@initDuration",
    "@memorySize",
    "@maxMemoryUsed",
    "@xrayTraceId",
    "@xraySegmentId",
];

/// The maximum number of fields listed for one event.
const FIELDS_MAX: usize = 200;

/// Adds the names of all members that are neither lists nor objects.
fn collect(json: &Json, prefix: &str, names: &mut Vec<String>) {
    if names.len() >= FIELDS_MAX {
        return;
    }
    let join = |name: &str| match prefix {
        "" => name.to_owned(),
        prefix => format!("{prefix}.{name}"),
    };
    match json {
        Json::Object(members) => members
            .iter()
            .for_each(|(name, json)| collect(json, &join(name), names)),
        Json::Array(items) => items
            .iter()
            .enumerate()
            .for_each(|(index, json)| collect(json, &join(&index.to_string()), names)),
        Json::Null => {}
        Json::Bool(_) | Json::Number(_) | Json::String(_) => names.push(prefix.to_owned()),
    }
}

/// Returns a member by its path: `a.b.0`.
fn member<'a>(json: &'a Json, path: &str) -> Option<Value<'a>> {
    let (mut json, mut path) = (json, path);
    loop {
        let step = |name: &str| match json {
            Json::Object(members) => members.get(name),
            Json::Array(items) => items.get(name.parse::<usize>().ok()?),
            _ => None,
        };
        // Try the whole path as one member name first, because a name may itself contain dots.
        if let Some(found) = step(path) {
            return Some(Value::from_json(found));
        }
        let (first, rest) = path.split_once('.')?;
        json = step(first)?;
        path = rest;
    }
}

/// Returns a field that the service itself adds to events.
fn system_field<'a>(event: &'a Event, name: &str) -> Option<Value<'a>> {
    let text = |text: &'a str| Some(Value::Text(text.into()));
    let message = event.message.as_str();
    match name {
        "@timestamp" => Some(Value::Time(event.at_ms as f64)),
        "@ingestionTime" => Some(Value::Time(event.ingested_ms as f64)),
        "@message" => text(message),
        "@logStream" => text(&event.stream),
        "@log" => text(&event.log),
        "@ptr" => text(&event.pointer),
        "@requestId" => text(request_id(message)?),
        "@type" => text(kind(message)?),
        _ if kind(message)? != "REPORT" => None,
        "@duration" => reported(message, "Duration"),
        "@billedDuration" => reported(message, "Billed Duration"),
        "@initDuration" => reported(message, "Init Duration"),
        // The field is in bytes, but the log line gives megabytes. A megabyte is a million bytes
        // here.
        "@memorySize" => megabytes(message, "Memory Size"),
        "@maxMemoryUsed" => megabytes(message, "Max Memory Used"),
        "@xrayTraceId" => text(entry(message, "XRAY TraceId")?),
        "@xraySegmentId" => text(entry(message, "SegmentId")?),
        _ => None,
    }
}

/// Returns the kind of a line that the Lambda platform has written.
fn kind(message: &str) -> Option<&str> {
    let (kind, rest) = message.split_once(' ')?;
    let is_kind = matches!(kind, "START" | "END" | "REPORT");
    (is_kind && rest.starts_with("RequestId: ")).then_some(kind)
}

/// Extracts the request id from a Lambda function's log line. It appears in the platform's own
/// lines, and between tabs in the lines from the loggers of most runtimes.
fn request_id(message: &str) -> Option<&str> {
    if let Some((_, rest)) = message.split_once("RequestId: ") {
        return rest.split_whitespace().next();
    }
    let is_uuid = |text: &&str| {
        let is_dash = |index: usize| matches!(index, 8 | 13 | 18 | 23);
        let mut bytes = text.bytes().enumerate();
        text.len() == 36
            && bytes.all(|(index, byte)| {
                if is_dash(index) {
                    byte == b'-'
                } else {
                    byte.is_ascii_hexdigit()
                }
            })
    };
    message.split('\t').take(4).find(is_uuid)
}

/// Returns the text after a name in a `REPORT` line.
fn entry<'a>(message: &'a str, name: &str) -> Option<&'a str> {
    let mut entries = message.split('\t');
    entries.find_map(|entry| entry.trim().strip_prefix(name)?.strip_prefix(": "))
}

fn reported(message: &str, name: &str) -> Option<Value<'static>> {
    let number = entry(message, name)?.split(' ').next()?.parse().ok()?;
    Some(Value::Number(number))
}

fn megabytes(message: &str, name: &str) -> Option<Value<'static>> {
    let size = reported(message, name)?.number()?;
    Some(Value::Number(size * 1_000_000.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field_text(message: &str, name: &str) -> String {
        let row = QueryRow::of_event(Event {
            message: message.to_owned(),
            ..Event::default()
        });
        row.field(name).formatted().into_owned()
    }

    #[test]
    fn lines_of_the_platform_and_json_have_fields() {
        const ID: &str = "8286a188-ba32-4475-8077-530cd35c09a9";
        let report = format!(
            "REPORT RequestId: {ID}\tDuration: 12.34 ms\tBilled Duration: 13 ms\tMemory Size: 128 MB\tMax Memory Used: 36 MB\tInit Duration: 90.10 ms\t\nXRAY TraceId: 1-a\tSegmentId: b\tSampled: true"
        );
        let python = format!("[INFO]\t2030-01-01T00:00:00.000Z\t{ID}\t{{\"a\":1}} end");
        let json = r#"{"a":{"b":[{"c":"x"}],"d.e":true,"n":null},"status":404}"#;
        let (report, python) = (report.as_str(), python.as_str());
        for (message, name, expected) in [
            (report, "@type", "REPORT"),
            (report, "@requestId", ID),
            (report, "@duration", "12.34"),
            (report, "@billedDuration", "13"),
            (report, "@memorySize", "128000000"),
            (report, "@maxMemoryUsed", "36000000"),
            (report, "@initDuration", "90.1"),
            (report, "@xrayTraceId", "1-a"),
            (report, "@xraySegmentId", "b"),
            (python, "@requestId", ID),
            (python, "@duration", ""),
            (python, "a", "1"),
            (json, "a.b.0.c", "x"),
            (json, "a.d.e", "1"),
            (json, "a.n", ""),
            (json, "a.b", r#"[{"c":"x"}]"#),
            (json, "status", "404"),
            ("START of it", "@type", ""),
        ] {
            assert_eq!(field_text(message, name), expected, "{name}");
        }
    }

    #[test]
    fn all_fields_of_an_event_have_names() {
        let row = QueryRow::of_event(Event {
            message: r#"{"a":{"b":[1,null]},"c":"d"}"#.to_owned(),
            ..Event::default()
        });
        let names = row.names();
        assert!(names.iter().any(|name| name == "@message"));
        assert!(names.ends_with(&["a.b.0".to_owned(), "c".to_owned()]));
    }
}
