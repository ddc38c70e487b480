//! Matches events against patterns.

use std::borrow::Cow;

use hearth_core::bounded::{Allowance, LimitExceeded};
use serde_json::{Map, Value};

use super::{Condition, NumericOperator, Pattern, StringMatcher, ValueMatcher};

/// The maximum number of dots in field names that are expanded into nested objects along one path
/// of an event. No pattern is nested deeper. The limit is Hearth's own, and bounds the recursion.
const DOTS_MAX: usize = 64;
/// The maximum number of nested objects that dotted field names may expand to in a whole event.
/// Each object takes 700 bytes of memory. The limit is Hearth's own.
const DOTTED_OBJECTS_MAX: usize = 8_192;
/// The maximum number of steps spent on matching an event against one pattern and, in the next
/// constant, against all patterns. A step compares one value or 16 bytes of a string. The limits
/// are Hearth's own.
const PATTERN_WORK_MAX: usize = 2_000_000;
const EVENT_WORK_MAX: usize = 20_000_000;
const STEP_BYTES: usize = 16;

type MatchResult = Result<bool, LimitExceeded>;

/// An event prepared for matching: dotted field names are expanded into nested objects, as they are
/// in patterns.
#[derive(Debug)]
pub struct NormalizedEvent<'a> {
    pub(super) value: Cow<'a, Value>,
    work: Allowance,
}

impl<'a> From<&'a Value> for NormalizedEvent<'a> {
    fn from(event: &'a Value) -> Self {
        let mut objects = DOTTED_OBJECTS_MAX;
        let value = if has_dots(event) {
            Cow::Owned(without_dots(event, DOTS_MAX, &mut objects))
        } else {
            Cow::Borrowed(event)
        };
        let work = Allowance::new(EVENT_WORK_MAX);
        Self { value, work }
    }
}

fn has_dots(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields
            .iter()
            .any(|(name, value)| name.contains('.') || has_dots(value)),
        Value::Array(values) => values.iter().any(has_dots),
        _ => false,
    }
}

/// Expands dotted field names into nested objects. `left` is the number of dots that may still be
/// expanded on this path, and `objects` the number for the whole event. A name with more dots stays
/// unexpanded, so no pattern matches it.
fn without_dots(value: &Value, left: usize, objects: &mut usize) -> Value {
    match value {
        Value::Object(fields) => {
            let mut all = Map::new();
            for (name, value) in fields {
                let dots = name.matches('.').count();
                let (parts, left) = match left.checked_sub(dots).filter(|_| dots <= *objects) {
                    Some(left) => (dots + 1, left),
                    None => (1, left),
                };
                *objects -= parts - 1;
                let mut names = name.rsplitn(parts, '.');
                let last = names.next().unwrap_or_default();
                let mut inner =
                    Map::from_iter([(last.to_owned(), without_dots(value, left, objects))]);
                for name in names {
                    inner = Map::from_iter([(name.to_owned(), Value::Object(inner))]);
                }
                merge(&mut all, inner);
            }
            Value::Object(all)
        }
        Value::Array(values) => values
            .iter()
            .map(|one| without_dots(one, left, objects))
            .collect(),
        value => value.clone(),
    }
}

fn merge(into: &mut Map<String, Value>, from: Map<String, Value>) {
    for (name, value) in from {
        match (into.get_mut(&name), value) {
            (Some(Value::Object(into)), Value::Object(from)) => merge(into, from),
            (_, value) => drop(into.insert(name, value)),
        }
    }
}

impl Pattern {
    /// Whether an event matches.
    ///
    /// # Errors
    /// The comparison needs too many steps, so its result is unknown.
    pub fn matches(&self, event: &NormalizedEvent<'_>) -> MatchResult {
        self.matches_with_text(event, None)
    }

    /// Whether an event matches, when the field named by `text` holds plain text instead of JSON. A
    /// condition on fields nested in that field never matches, not even one that asks for a missing
    /// field.
    ///
    /// # Errors
    /// As [`Self::matches`].
    pub fn matches_with_text(
        &self,
        event: &NormalizedEvent<'_>,
        text: Option<&str>,
    ) -> MatchResult {
        let granted = event.work.left().min(PATTERN_WORK_MAX);
        let work = Allowance::new(granted);
        let matched = all(&self.0, &event.value, text, &work);
        event.work.spend(granted - work.left())?;
        matched
    }
}

/// Whether any item passes a test. The test fails with an error if it exceeds the step limit.
fn any<T>(items: &[T], passes: impl Fn(&T) -> MatchResult) -> MatchResult {
    let mut results = items.iter().map(passes);
    results.find(|one| *one != Ok(false)).unwrap_or(Ok(false))
}

fn all(
    conditions: &[Condition],
    event: &Value,
    text: Option<&str>,
    work: &Allowance,
) -> MatchResult {
    let holds = |condition: &Condition| {
        work.spend(1)?;
        match condition {
            Condition::Any(choices) => any(choices, |choice| all(choice, event, text, work)),
            Condition::Field(name, tests) => {
                let field = event.get(name);
                any(tests, |test| passes(field, test, work))
            }
            Condition::Inside(name, _) if text == Some(name.as_str()) => Ok(false),
            Condition::Inside(name, inner) => match event.get(name) {
                Some(field @ Value::Array(_)) => any_item(inner, field, work),
                // Evaluate the nested conditions even if the field is missing, because they may
                // require that a nested field does not exist.
                field => all(inner, field.unwrap_or(&Value::Null), None, work),
            },
        }
    };
    let mut results = conditions.iter().map(holds);
    results.find(|one| *one != Ok(true)).unwrap_or(Ok(true))
}

/// Whether an item of a list, or of a list within it, matches all conditions.
fn any_item(conditions: &[Condition], value: &Value, work: &Allowance) -> MatchResult {
    work.spend(1)?;
    match value {
        Value::Array(values) => any(values, |one| any_item(conditions, one, work)),
        item => all(conditions, item, None, work),
    }
}

/// Whether a field passes a test. If the field is an array, it is enough that one element passes.
fn passes(field: Option<&Value>, test: &ValueMatcher, work: &Allowance) -> MatchResult {
    work.spend(1)?;
    match (field, test) {
        (None, test) => Ok(*test == ValueMatcher::Exists(false)),
        (Some(value), ValueMatcher::Exists(expected)) => Ok(*expected == is_leaf(value, work)?),
        (Some(Value::Array(values)), test) => any(values, |one| passes(Some(one), test, work)),
        (Some(value), test) => {
            let reading = value.as_str().map_or(0, str::len) / STEP_BYTES;
            work.spend(match test {
                ValueMatcher::Text(text) => text.work(reading),
                ValueMatcher::NoText(texts) => texts.iter().map(|text| text.work(reading)).sum(),
                ValueMatcher::NoneOf(values) => values.len(),
                _ => 0,
            })?;
            Ok(is(value, test))
        }
    }
}

/// Whether a field has a leaf value. Objects and empty arrays do not count as leaf values.
fn is_leaf(value: &Value, work: &Allowance) -> MatchResult {
    work.spend(1)?;
    match value {
        Value::Array(values) => any(values, |one| is_leaf(one, work)),
        value => Ok(!value.is_object()),
    }
}

fn is(value: &Value, test: &ValueMatcher) -> bool {
    let has = |text: &StringMatcher| value.as_str().is_some_and(|value| text.is(value));
    match test {
        ValueMatcher::Is(expected) => is_same(value, expected),
        ValueMatcher::Exists(expected) => *expected,
        ValueMatcher::Text(text) => has(text),
        ValueMatcher::Address(block) => value.as_str().is_some_and(|text| block.has(text)),
        ValueMatcher::NoneOf(values) => {
            !value.is_object() && !values.iter().any(|one| is_same(value, one))
        }
        ValueMatcher::NoText(texts) => !value.is_object() && !texts.iter().any(has),
        ValueMatcher::Number(comparisons) => {
            let holds = |value: f64| {
                comparisons
                    .iter()
                    .all(|(order, of)| order.holds(value, *of))
            };
            value.as_f64().is_some_and(holds)
        }
    }
}

/// Whether two values are equal. Numbers are compared by value, regardless of notation. Integers
/// are compared exactly, so that long numeric ids are told apart.
fn is_same(value: &Value, expected: &Value) -> bool {
    let are_whole = [value, expected].iter().all(|n| n.is_i64() || n.is_u64());
    match (value.as_f64(), expected.as_f64()) {
        (Some(value), Some(expected)) if !are_whole => value == expected,
        _ => value == expected,
    }
}

impl NumericOperator {
    fn holds(self, value: f64, of: f64) -> bool {
        match self {
            Self::Equal => value == of,
            Self::Less => value < of,
            Self::LessOrEqual => value <= of,
            Self::Greater => value > of,
            Self::GreaterOrEqual => value >= of,
        }
    }
}

impl StringMatcher {
    /// Returns the number of steps that this test costs. `reading` is the cost of reading the whole
    /// string.
    fn work(&self, reading: usize) -> usize {
        match self {
            Self::Prefix(_) | Self::Suffix(_) => 1,
            _ => 2 + reading,
        }
    }

    fn is(&self, text: &str) -> bool {
        match self {
            Self::Prefix(of) => text.starts_with(of),
            Self::Suffix(of) => text.ends_with(of),
            Self::EqualInAnyCase(of) => text.to_lowercase() == *of,
            Self::PrefixInAnyCase(of) => text.to_lowercase().starts_with(of),
            Self::SuffixInAnyCase(of) => text.to_lowercase().ends_with(of),
            Self::Like(wildcard) => wildcard.matches(text),
        }
    }
}
