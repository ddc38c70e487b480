//! The data that states pass on, and their failures.

use std::fmt::{self, Display, Write as _};
use std::sync::Arc;

use hearth_core::bounded::memory_limit;
use hearth_core::json;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// "Maximum input or output size for a task, state, or execution: 256 KiB of data as a UTF-8
/// encoded string."
pub(crate) const PAYLOAD_MAX_BYTES: usize = 256 << 10;
/// The maximum nesting of a payload. The limit is Hearth's own, and below that of the JSON parser.
pub(crate) const DEPTH_MAX: usize = 120;
/// The memory of a payload in a list or a map, without its text.
pub(crate) const PAYLOAD_BYTES: usize = 64;
/// The memory by which [`Payload::parse`] may exceed the limit of other JSON.
const DENSE_BYTES: usize = 28 << 20;
const ERROR_MAX_BYTES: usize = 256;
const CAUSE_MAX_BYTES: usize = 32 << 10;

pub(crate) const DATA_LIMIT_EXCEEDED: &str = "States.DataLimitExceeded";
pub(crate) const QUERY_EVALUATION_ERROR: &str = "States.QueryEvaluationError";
pub(crate) const RUNTIME: &str = "States.Runtime";
pub(crate) const TASK_FAILED: &str = "States.TaskFailed";
pub(crate) const TIMEOUT: &str = "States.Timeout";

/// The clock, the random numbers, the memory and the JSONata evaluator of an execution.
pub(crate) trait Sources {
    /// Returns the time in milliseconds since 1970.
    fn now_ms(&self) -> u64;
    fn fill_random(&self, buffer: &mut [u8]);
    /// Reserves memory for a state that is about to hold `bytes` in all. After `false`, the state
    /// fails, and its step should be discarded and repeated later.
    fn reserve(&self, bytes: usize) -> bool;
    /// Passes a request to [`evaluate_jsonata`](super::jsonata::evaluate_jsonata) where it can do no
    /// harm. The error is the message for an exceeded limit.
    fn evaluate_jsonata(&self, request: &str) -> Result<String, String>;
}

/// A JSON text. Executions hold their data as text, which is up to 150 times smaller than a parsed
/// value and is what the history needs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[serde(transparent)]
#[debug("{} bytes of JSON", _0.len())]
pub(crate) struct Payload(Arc<str>);

impl Payload {
    /// Returns `None` if the text is not JSON.
    pub(crate) fn from_text(text: &str) -> Option<Self> {
        json::is_well_formed(text).then(|| Self(text.into()))
    }

    /// Returns `None` if the value's text is longer than `max`. No more than that is written.
    pub(crate) fn within(value: &Value, max: usize) -> Option<Self> {
        let mut prefix = Prefix::new(max);
        let is_whole = write!(prefix, "{value}").is_ok();
        is_whole.then(|| Self(prefix.text.into()))
    }

    /// Returns the array of some payloads.
    pub(crate) fn array<'a>(items: impl IntoIterator<Item = &'a Self>) -> Self {
        let items: Vec<&str> = items.into_iter().map(Self::as_str).collect();
        Self(format!("[{}]", items.join(",")).into())
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the memory of the payload itself.
    pub(crate) fn bytes(&self) -> usize {
        PAYLOAD_BYTES + self.len()
    }

    /// Returns the memory that [`Self::parse`] takes.
    pub(crate) fn parsed_bytes(&self) -> usize {
        parsed_bytes(&self.0)
    }

    /// # Errors
    /// The value is nested too deeply, or needs too much memory.
    pub(crate) fn parse(&self) -> Result<Value, Fault> {
        // Harmless: the text is JSON, so only a limit can fail, and that is reported below.
        let value = json::from_accepted::<Value>(self.0.as_bytes()).ok();
        let value = value.filter(|value| json::depth_of(value) <= DEPTH_MAX);
        value.ok_or_else(|| Fault::runtime("The data has too many values or levels of nesting."))
    }
}

impl From<&Value> for Payload {
    fn from(value: &Value) -> Self {
        Self(value.to_string().into())
    }
}

/// The error of a state or an execution, as `Retry` and `Catch` see it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) error: Option<String>,
    pub(crate) cause: Option<String>,
    /// Whether this is a `States.Timeout` that `States.HeartbeatTimeout` matches too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_heartbeat: bool,
}

impl Failure {
    pub(crate) fn new(error: impl Into<String>, cause: impl Into<String>) -> Self {
        Self::from_parts(Some(error.into()), Some(cause.into()))
    }

    /// Creates a failure, and shortens its parts to the limits of the API.
    pub(crate) fn from_parts(error: Option<String>, cause: Option<String>) -> Self {
        let shorten = |mut text: String, max| {
            text.truncate(text.floor_char_boundary(max));
            text.shrink_to_fit();
            text
        };
        Self {
            error: error.map(|text| shorten(text, ERROR_MAX_BYTES)),
            cause: cause.map(|text| shorten(text, CAUSE_MAX_BYTES)),
            is_heartbeat: false,
        }
    }

    pub(crate) fn data_limit(name: &str) -> Self {
        let cause = format!(
            "The state/task '{name}' returned a result with a size exceeding the maximum number of bytes service limit."
        );
        Self::new(DATA_LIMIT_EXCEEDED, cause)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.error.iter().chain(&self.cause).map(String::len).sum()
    }

    pub(crate) fn is(&self, name: &str) -> bool {
        self.error.as_deref() == Some(name)
    }

    /// Whether a name in `ErrorEquals` matches.
    pub(crate) fn matches(&self, name: &str) -> bool {
        match name {
            // "A States.Runtime error isn't retriable, and will always cause the execution to fail."
            _ if self.is(RUNTIME) => false,
            // AWS also catches `States.DataLimitExceeded` with it, although its guide denies that.
            "States.ALL" => true,
            "States.HeartbeatTimeout" if self.is_heartbeat => true,
            TASK_FAILED => !self.is(TIMEOUT) && !self.is(QUERY_EVALUATION_ERROR),
            name => self.is(name),
        }
    }

    /// Returns the error output that a catcher passes on.
    pub(crate) fn output(&self) -> Value {
        let members = [("Error", &self.error), ("Cause", &self.cause)];
        let members = members.map(|(name, text)| (name.to_owned(), text.clone().into()));
        Value::Object(Map::from_iter(members))
    }
}

/// The reason why a state did not complete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// A task or a branch failed.
    Failure(Failure),
    /// The state's own fields cannot be evaluated. The cause will name the state.
    Evaluation {
        error: &'static str,
        message: String,
        /// The field of a JSONata expression, such as `Arguments/Payload`.
        location: Option<String>,
    },
}

impl Fault {
    pub(crate) fn new(error: &'static str, message: impl Into<String>) -> Self {
        Self::Evaluation {
            error,
            message: message.into(),
            location: None,
        }
    }

    pub(crate) fn runtime(message: impl Into<String>) -> Self {
        Self::new(RUNTIME, message)
    }

    pub(crate) fn no_memory() -> Self {
        Self::runtime("The account's workflows have used up their share of the gateway's memory.")
    }

    /// Returns the failure, with `prefix` before the message of an evaluation.
    pub(crate) fn into_failure(self, prefix: &str) -> Failure {
        match self {
            Self::Failure(failure) => failure,
            Self::Evaluation { error, message, .. } => {
                Failure::new(error, format!("{prefix}{message}"))
            }
        }
    }
}

impl From<Failure> for Fault {
    fn from(failure: Failure) -> Self {
        Self::Failure(failure)
    }
}

impl From<hearth_core::bounded::LimitExceeded> for Fault {
    fn from(_: hearth_core::bounded::LimitExceeded) -> Self {
        Self::runtime("The state's paths and functions need too much work or memory.")
    }
}

/// Returns the memory that it takes to parse a text as a payload.
pub(crate) fn parsed_bytes(text: &str) -> usize {
    let size = json::parsed_size(text.as_bytes());
    // The estimate stops at the limit of other JSON.
    let is_dense = size > memory_limit(text.len());
    text.len() + size + if is_dense { DENSE_BYTES } else { 0 }
}

/// Returns the length of a value's JSON, without writing it.
pub(crate) fn text_bytes(value: &Value) -> usize {
    struct Counter(usize);
    impl fmt::Write for Counter {
        fn write_str(&mut self, part: &str) -> fmt::Result {
            self.0 += part.len();
            Ok(())
        }
    }
    let mut counter = Counter(0);
    write!(counter, "{value}").map_or(usize::MAX, |()| counter.0)
}

/// Returns at most `max` bytes of a text, without writing the rest.
pub(crate) fn shortened(text: impl Display, max: usize) -> String {
    let mut prefix = Prefix::new(max);
    // Harmless: the error only says that the text was cut off.
    let _ = write!(prefix, "{text}");
    prefix.text
}

/// A writer that fails when it is full.
struct Prefix {
    text: String,
    max: usize,
}

impl Prefix {
    fn new(max: usize) -> Self {
        let text = String::new();
        Self { text, max }
    }
}

impl fmt::Write for Prefix {
    fn write_str(&mut self, part: &str) -> fmt::Result {
        let end = part.floor_char_boundary(self.max - self.text.len());
        self.text.push_str(&part[..end]);
        (end == part.len()).then_some(()).ok_or(fmt::Error)
    }
}

/// Parses a timestamp as the specification requires it: RFC 3339 with a capital `T` and `Z`.
pub(crate) fn parse_timestamp(text: &str) -> Option<OffsetDateTime> {
    let is_strict = text.as_bytes().get(10) == Some(&b'T') && !text.ends_with('z');
    // Harmless: `None` is the result for a text that is no timestamp.
    OffsetDateTime::parse(text, &Rfc3339)
        .ok()
        .filter(|_| is_strict)
}

/// Formats milliseconds since 1970 as in the context object: `2019-03-26T20:14:13.192Z`.
pub(crate) fn format_time(unix_ms: u64) -> String {
    let at = hearth_kit::timestamp(unix_ms).0;
    let (hour, minute, second, milli) = at.to_hms_milli();
    format!(
        "{}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z",
        at.date()
    )
}

/// Returns a number without its fraction, limited to the range of `i64`.
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
pub(crate) fn truncate(number: f64) -> i64 {
    number as i64
}

/// Returns the integer that a JSON number is, also if it is written as `2.0`.
pub(crate) fn as_integer(value: &Value) -> Option<i64> {
    let whole = || value.as_f64().filter(|number| number.fract() == 0.0);
    value.as_i64().or_else(|| whole().map(truncate))
}

/// Returns a string itself, and any other value as JSON.
pub(crate) fn as_text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

/// Formats random bytes as a UUID of version 4.
pub(crate) fn uuid(mut bytes: [u8; 16]) -> String {
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    hearth_kit::uuid::from_hex(&hex::encode(bytes))
}

pub(crate) fn random_bytes(sources: &dyn Sources) -> [u8; 16] {
    let mut bytes = [0; 16];
    sources.fill_random(&mut bytes);
    bytes
}
