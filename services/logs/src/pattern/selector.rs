//! Property selectors: `$.users[0].email`, `$.*`, `$.['cluster.name']`.

use std::cell::RefCell;

use serde_json::Value;

use super::PatternError;
use super::scanner::Scanner;

#[derive(Clone, Debug, PartialEq, Eq)]
enum SelectorStep {
    /// A member of an object.
    Member(String),
    /// An array element by its index: "the first element in the array is element 0".
    Element(usize),
    /// `.*`: "any JSON object field".
    AnyMember,
    /// `[*]`: "any array element".
    AnyElement,
}

/// The path of a value in a JSON document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Selector(Vec<SelectorStep>);

/// "Property selectors are alphanumeric strings that support hyphen ("-") and underscore ("_")
/// characters."
fn is_name_char(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '-' | '_')
}

impl Selector {
    /// "Set off property selectors with a dollar sign followed by a period ("$.")."
    pub(super) fn parse(scanner: &mut Scanner<'_>) -> Result<Self, PatternError> {
        scanner.need("$")?;
        let mut steps = Vec::new();
        let mut has_wildcard = false;
        while let Some(step) = step(scanner)? {
            if matches!(step, SelectorStep::AnyMember | SelectorStep::AnyElement) {
                // "You can only use up to one wildcard selector in a property selector".
                if has_wildcard {
                    return Err(PatternError::ManyWildcards);
                }
                has_wildcard = true;
                scanner.count_wildcard()?;
            }
            steps.push(step);
        }
        if steps.is_empty() {
            return Err(scanner.expected("a property selector"));
        }
        Ok(Self(steps))
    }

    /// Parses a text that consists of exactly one selector.
    pub(super) fn read(text: &str) -> Option<Self> {
        let mut scanner = Scanner::new(text);
        let selector = Self::parse(&mut scanner).ok()?;
        scanner.peek().is_none().then_some(selector)
    }

    /// Returns the first value that the selector picks, as text. Missing values, arrays and objects
    /// are skipped.
    pub(super) fn text(&self, root: &Value) -> Option<String> {
        let found = RefCell::new(None);
        self.any(root, &|node| {
            let text = match node {
                Value::String(text) => Some(text.clone()),
                Value::Number(_) | Value::Bool(_) => Some(node.to_string()),
                Value::Null | Value::Array(_) | Value::Object(_) => None,
            };
            let is_found = text.is_some();
            *found.borrow_mut() = text;
            is_found
        });
        found.into_inner()
    }

    /// Whether `is_such` accepts any selected value. A selector has at most one wildcard, so that
    /// no value is checked twice.
    pub(super) fn any(&self, root: &Value, is_such: &impl Fn(&Value) -> bool) -> bool {
        any(&self.0, root, is_such)
    }
}

fn any(steps: &[SelectorStep], node: &Value, is_such: &impl Fn(&Value) -> bool) -> bool {
    let mut node = node;
    for (at, step) in steps.iter().enumerate() {
        let below = &steps[at + 1..];
        let next = match (step, node) {
            (SelectorStep::Member(name), Value::Object(members)) => members.get(name),
            (SelectorStep::Element(index), Value::Array(elements)) => elements.get(*index),
            (SelectorStep::AnyMember, Value::Object(members)) => {
                return members.values().any(|node| any(below, node, is_such));
            }
            (SelectorStep::AnyElement, Value::Array(elements)) => {
                return elements.iter().any(|node| any(below, node, is_such));
            }
            (
                SelectorStep::Member(_)
                | SelectorStep::AnyMember
                | SelectorStep::Element(_)
                | SelectorStep::AnyElement,
                _,
            ) => None,
        };
        let Some(next) = next else { return false };
        node = next;
    }
    is_such(node)
}

/// Reads the next step, if there is one.
fn step(scanner: &mut Scanner<'_>) -> Result<Option<SelectorStep>, PatternError> {
    let has_period = scanner.eat(".");
    if scanner.eat("[") {
        return bracketed(scanner).map(Some);
    }
    if !has_period {
        return Ok(None);
    }
    if scanner.eat("*") {
        return Ok(Some(SelectorStep::AnyMember));
    }
    let name = scanner.take_while(is_name_char);
    if name.is_empty() {
        return Err(match scanner.peek() {
            None => scanner.expected("a property"),
            Some(c) => PatternError::Characters(format!("$.{c}")),
        });
    }
    Ok(Some(SelectorStep::Member(name.to_owned())))
}

/// Reads an index or a name in brackets: "If the JSON property contains a period ("."), then the
/// bracket notation may be used to select that property."
fn bracketed(scanner: &mut Scanner<'_>) -> Result<SelectorStep, PatternError> {
    let step = if scanner.eat("*") {
        SelectorStep::AnyElement
    } else if let Some(name) = scanner.single_quoted()? {
        SelectorStep::Member(name.to_owned())
    } else if let Some(name) = scanner.quoted()? {
        SelectorStep::Member(name)
    } else {
        let digits = scanner.take_while(|c| c.is_ascii_digit());
        let index = digits.parse();
        SelectorStep::Element(index.map_err(|_| scanner.expected("an index"))?)
    };
    scanner.need("]")?;
    Ok(step)
}
