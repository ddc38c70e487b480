//! The language of event patterns, which choose events by their fields. EventBridge's rules and the
//! filters of event source mappings use it. `read` has the syntax and AWS's errors, `matches`
//! applies a pattern to an event, and `index` finds the patterns that may match an event.
//! Source: <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-event-patterns.html>.

mod address;
mod index;
mod matches;
mod read;
mod wildcard;

use serde_json::Value;

use address::Block;
pub use index::Index;
pub use matches::Event;
pub use read::Invalid;
use wildcard::Wildcard;

/// A pattern that was read. An event must meet all of the conditions.
#[derive(Clone, Debug, PartialEq)]
pub struct Pattern(Vec<Condition>);

/// A condition for an object.
#[derive(Clone, Debug, PartialEq)]
enum Condition {
    /// The field with this name meets one of the tests.
    Field(String, Vec<Test>),
    /// The object in the field with this name meets all conditions.
    Inside(String, Vec<Condition>),
    /// The object meets all conditions of one of the lists: `$or`.
    Any(Vec<Vec<Condition>>),
}

/// A test of a field's value.
#[derive(Clone, Debug, PartialEq)]
enum Test {
    /// The value is this one.
    Is(Value),
    Exists(bool),
    Text(Text),
    /// All of the comparisons hold for the number.
    Number(Vec<(Order, f64)>),
    Address(Block),
    /// The value is none of these.
    NoneOf(Vec<Value>),
    /// The value is no text that passes one of the tests.
    NoText(Vec<Text>),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Order {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// A test of a text. The text of a test without regard to case is in lower case.
#[derive(Clone, Debug, PartialEq)]
enum Text {
    Prefix(String),
    Suffix(String),
    EqualInAnyCase(String),
    PrefixInAnyCase(String),
    SuffixInAnyCase(String),
    Like(Wildcard),
}

#[cfg(test)]
mod tests;
