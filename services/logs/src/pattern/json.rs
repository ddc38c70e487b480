//! Patterns for lines that are JSON: `{ $.a.b[0] = "x*" && ($.n >= 3 || $.m IS NULL) }`. A line
//! that is not JSON matches no such pattern.

use serde_json::Value;
use tracing::warn;

use super::PatternError;
use super::expression::Expression;
use super::scanner::Scanner;
use super::selector::Selector;
use super::value::Comparison;

#[derive(Clone, Debug)]
enum ValueTest {
    Compare(Comparison),
    /// An `IS` test with the value that it expects: "The IS variable can match fields that contain
    /// the values NULL, TRUE, or FALSE."
    Is(Value),
    /// A `NOT EXISTS` test, which matches if the field is absent. AWS: "NOT EXISTS variable to
    /// return JSON logs that don't contain specific fields in the log data".
    NotExists,
}

#[derive(Clone, Debug)]
struct JsonCondition {
    selector: Selector,
    /// The selector as written in the pattern.
    text: String,
    test: ValueTest,
}

/// A parsed JSON filter pattern: its conditions and the logical operators that join them.
#[derive(Clone, Debug)]
pub(super) struct JsonPattern(Expression<JsonCondition>);

impl JsonPattern {
    /// Parses the text between the braces.
    pub(super) fn parse(scanner: &mut Scanner<'_>) -> Result<Self, PatternError> {
        let expression = Expression::parse(scanner, &mut JsonCondition::parse)?;
        if scanner.skip_blanks() {
            return Err(scanner.expected("&& or ||"));
        }
        Ok(Self(expression))
    }

    pub(super) fn matches(&self, line: &str) -> bool {
        // A line that does not start with an object or array need not be parsed.
        if !line.trim_start().starts_with(['{', '[']) {
            return false;
        }
        parse_line(line).is_some_and(|root| self.0.holds(&|condition| condition.holds(&root)))
    }

    /// Returns the selectors of all conditions.
    pub(super) fn references(&self) -> Vec<String> {
        let mut references = Vec::new();
        self.0
            .each(&mut |condition: &JsonCondition| references.push(condition.text.clone()));
        references
    }

    /// Returns the values that the selectors pick, as strings.
    pub(super) fn extract(line: &str, references: &[&str]) -> Vec<Option<String>> {
        let root = parse_line(line).unwrap_or(Value::Null);
        let selected = references
            .iter()
            .map(|text| Selector::read(text)?.text(&root));
        selected.collect()
    }
}

/// Parses a line. `None`: it is not JSON, or has too many values, which is logged.
fn parse_line(line: &str) -> Option<Value> {
    let parsed = hearth_core::json::from_accepted(line.as_bytes());
    if parsed.is_err() && hearth_core::json::is_well_formed(line) {
        warn!("a log event has too many values for JSON filters");
    }
    // Harmless: a line that is not JSON matches no pattern, and the other case is logged above.
    parsed.ok()
}

impl JsonCondition {
    fn parse(scanner: &mut Scanner<'_>) -> Result<Self, PatternError> {
        let start = scanner.clone();
        let selector = Selector::parse(scanner)?;
        let text = scanner.since(&start).to_owned();
        scanner.skip_blanks();
        let test = match Comparison::parse(scanner)? {
            Some(comparison) => ValueTest::Compare(comparison),
            None => word_test(scanner)?,
        };
        Ok(Self {
            selector,
            text,
            test,
        })
    }

    fn holds(&self, root: &Value) -> bool {
        match &self.test {
            ValueTest::Compare(comparison) => {
                self.selector.any(root, &|node| compares(comparison, node))
            }
            ValueTest::Is(value) => self.selector.any(root, &|node| node == value),
            ValueTest::NotExists => !self.selector.any(root, &|_| true),
        }
    }
}

/// Whether a comparison holds for a value. "Value nodes can be strings or numbers." and "If a
/// property selector points to an array or object, the filter pattern won't match the log format."
/// So neither `=` nor `!=` holds for any other value, or for a missing one.
fn compares(comparison: &Comparison, node: &Value) -> bool {
    match node {
        Value::String(text) => comparison.holds(text, None),
        Value::Number(number) => comparison.holds(&number.to_string(), number.as_f64()),
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => false,
    }
}

/// Parses `IS NULL`, `IS TRUE`, `IS FALSE` or `NOT EXISTS`: "The variables IS NOT and EXISTS
/// currently aren't supported."
fn word_test(scanner: &mut Scanner<'_>) -> Result<ValueTest, PatternError> {
    const EXPECTED: &str = "a comparison, IS NULL, IS TRUE, IS FALSE or NOT EXISTS";
    let start = scanner.clone();
    let mut word = || {
        scanner.skip_blanks();
        scanner.take_while(char::is_alphabetic)
    };
    match (word(), word()) {
        ("IS", "NULL") => Ok(ValueTest::Is(Value::Null)),
        ("IS", "TRUE") => Ok(ValueTest::Is(Value::Bool(true))),
        ("IS", "FALSE") => Ok(ValueTest::Is(Value::Bool(false))),
        ("NOT", "EXISTS") => Ok(ValueTest::NotExists),
        (_, _) => Err(start.expected(EXPECTED)),
    }
}
