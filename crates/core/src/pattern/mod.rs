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

use address::CidrBlock;
pub use index::PatternIndex;
pub use matches::NormalizedEvent;
pub use read::InvalidPattern;
use wildcard::Wildcard;

/// A parsed pattern. An event must match all of its conditions.
#[derive(Clone, Debug, PartialEq)]
pub struct Pattern(Vec<Condition>);

/// A condition for an object.
#[derive(Clone, Debug, PartialEq)]
enum Condition {
    /// The field with this name passes one of the tests.
    Field(String, Vec<ValueMatcher>),
    /// The object in the field with this name matches all conditions.
    Inside(String, Vec<Condition>),
    /// The object matches all conditions of one of the lists: `$or`.
    Any(Vec<Vec<Condition>>),
}

/// A test of a field's value.
#[derive(Clone, Debug, PartialEq)]
enum ValueMatcher {
    /// The value is this one.
    Is(Value),
    Exists(bool),
    Text(StringMatcher),
    /// All of the comparisons hold for the number.
    Number(Vec<(NumericOperator, f64)>),
    Address(CidrBlock),
    /// The value is none of these.
    NoneOf(Vec<Value>),
    /// The value is not a string that passes one of the tests.
    NoText(Vec<StringMatcher>),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum NumericOperator {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// A test of a string. For case-insensitive tests, the string is stored in lower case.
#[derive(Clone, Debug, PartialEq)]
enum StringMatcher {
    Prefix(String),
    Suffix(String),
    EqualInAnyCase(String),
    PrefixInAnyCase(String),
    SuffixInAnyCase(String),
    Like(Wildcard),
}

#[cfg(test)]
mod tests;
