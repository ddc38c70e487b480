//! The language of event patterns, which select events by their fields. EventBridge's rules and the
//! filters of event source mappings use it. `read` has the syntax and AWS's errors, `matches`
//! applies a pattern to an event, and `index` finds the patterns that may match an event. Source:
//! <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-event-patterns.html>.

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

/// A parsed pattern. An event must match all of its conditions.
#[derive(Clone, Debug, PartialEq)]
pub struct Pattern(Vec<Condition>);

/// A condition for an object.
#[derive(Clone, Debug, PartialEq)]
enum Condition {
    /// The field with this name passes one of the tests.
    Field(String, Vec<Test>),
    /// The object in the field with this name matches all conditions.
    Inside(String, Vec<Condition>),
    /// The object matches all conditions of one of the lists: `$or`.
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
    /// The value is not a string that passes one of the tests.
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

/// A test of a string. For case-insensitive tests, the string is stored in lower case.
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
