//! Filters of JSONPath: `[?(@.price < 10 && @.kind == 'book')]`.

use super::cursor::Cursor;
use super::path::Path;
use super::value::{Heap, Value};
use super::{VtlError, deeper};

#[derive(Debug)]
pub(super) enum Filter {
    Or(Vec<Filter>),
    And(Vec<Filter>),
    Not(Box<Filter>),
    /// True if the operand's value exists.
    Has(Operand),
    Compare(Operand, Comparison, Operand),
    /// True if the operand's text matches the regular expression.
    Matches(Operand, String),
}

#[derive(Debug)]
pub(super) enum Operand {
    /// A path from the value that is filtered (`@`).
    Here(Path),
    /// A path from the document (`$`).
    Root(Path),
    Text(String),
    Number(f64),
    Bool(bool),
    Null,
    List(Vec<Operand>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    NotEqual,
    LessOrEqual,
    GreaterOrEqual,
    Less,
    Greater,
    In,
    NotIn,
}

const COMPARISONS: [(&str, Comparison); 8] = [
    ("==", Comparison::Equal),
    ("!=", Comparison::NotEqual),
    ("<=", Comparison::LessOrEqual),
    (">=", Comparison::GreaterOrEqual),
    ("<", Comparison::Less),
    (">", Comparison::Greater),
    ("in ", Comparison::In),
    ("nin ", Comparison::NotIn),
];

/// Reads a filter with its parentheses.
pub(super) fn read(cursor: &mut Cursor<'_>, depth: usize) -> Result<Filter, VtlError> {
    cursor.skip_spaces();
    if cursor.peek() != Some('(') {
        return Err(broken(cursor));
    }
    either(cursor, depth)
}

fn broken(cursor: &Cursor<'_>) -> VtlError {
    let rest: String = cursor.rest().chars().take(20).collect();
    VtlError::new(format!(
        "The filter of a JSONPath is not supported at '{rest}'"
    ))
}

fn either(cursor: &mut Cursor<'_>, depth: usize) -> Result<Filter, VtlError> {
    let depth = deeper(depth)?;
    let mut filters = vec![both(cursor, depth)?];
    while eat(cursor, "||") {
        filters.push(both(cursor, depth)?);
    }
    Ok(Filter::Or(filters))
}

fn both(cursor: &mut Cursor<'_>, depth: usize) -> Result<Filter, VtlError> {
    let mut filters = vec![term(cursor, depth)?];
    while eat(cursor, "&&") {
        filters.push(term(cursor, depth)?);
    }
    Ok(Filter::And(filters))
}

fn eat(cursor: &mut Cursor<'_>, text: &str) -> bool {
    cursor.skip_spaces();
    cursor.eat(text)
}

fn term(cursor: &mut Cursor<'_>, depth: usize) -> Result<Filter, VtlError> {
    let depth = deeper(depth)?;
    if eat(cursor, "!") {
        return Ok(Filter::Not(Box::new(term(cursor, depth)?)));
    }
    if eat(cursor, "(") {
        let filter = either(cursor, depth)?;
        return if eat(cursor, ")") {
            Ok(filter)
        } else {
            Err(broken(cursor))
        };
    }
    let left = operand(cursor, depth)?;
    if eat(cursor, "=~") {
        cursor.skip_spaces();
        return pattern(cursor).map(|pattern| Filter::Matches(left, pattern));
    }
    let found = COMPARISONS.iter().find(|(sign, _)| eat(cursor, sign));
    match found {
        Some((_, comparison)) => Ok(Filter::Compare(left, *comparison, operand(cursor, depth)?)),
        None => Ok(Filter::Has(left)),
    }
}

/// Reads `/pattern/` or `/pattern/i`.
fn pattern(cursor: &mut Cursor<'_>) -> Result<String, VtlError> {
    let text = if cursor.eat("/") {
        cursor.take_until("/")
    } else {
        None
    };
    let text = text.ok_or_else(|| broken(cursor))?;
    let flags = if cursor.eat("i") { "(?i)" } else { "" };
    Ok(format!("{flags}^(?:{text})$"))
}

fn operand(cursor: &mut Cursor<'_>, depth: usize) -> Result<Operand, VtlError> {
    let depth = deeper(depth)?;
    cursor.skip_spaces();
    if let Some(text) = quoted(cursor)? {
        return Ok(Operand::Text(text));
    }
    if cursor.eat("@") {
        return Path::read(cursor, depth).map(Operand::Here);
    }
    if cursor.eat("$") {
        return Path::read(cursor, depth).map(Operand::Root);
    }
    if cursor.eat("[") {
        let mut items = Vec::new();
        while !eat(cursor, "]") {
            items.push(operand(cursor, depth)?);
            eat(cursor, ",");
        }
        return Ok(Operand::List(items));
    }
    let mut ahead = cursor.clone();
    let word = ahead.take(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '+'));
    let operand = match word {
        "true" | "false" => Operand::Bool(word == "true"),
        "null" => Operand::Null,
        _ => Operand::Number(word.parse().map_err(|_| broken(cursor))?),
    };
    *cursor = ahead;
    Ok(operand)
}

/// Parses a quoted string, if one is next.
pub(super) fn quoted(cursor: &mut Cursor<'_>) -> Result<Option<String>, VtlError> {
    let Some(quote @ ('\'' | '"')) = cursor.peek() else {
        return Ok(None);
    };
    cursor.next();
    let mut text = String::new();
    loop {
        text.push_str(cursor.take(|c| c != quote && c != '\\'));
        match cursor.next() {
            None => return Err(VtlError::new("A JSONPath has a text without its end")),
            Some('\\') => text.extend(cursor.next()),
            Some(_) => return Ok(Some(text)),
        }
    }
}

/// Whether a value passes the filter.
pub(super) fn holds(
    heap: &mut Heap,
    filter: &Filter,
    root: &Value,
    here: &Value,
) -> Result<bool, VtlError> {
    heap.spend(1)?;
    match filter {
        Filter::Or(filters) => {
            for filter in filters {
                if holds(heap, filter, root, here)? {
                    return Ok(true);
                }
            }
            Ok(false)
        }
        Filter::And(filters) => {
            for filter in filters {
                if !holds(heap, filter, root, here)? {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        Filter::Not(filter) => holds(heap, filter, root, here).map(|holds| !holds),
        Filter::Has(operand) => Ok(value(heap, operand, root, here)?.is_some()),
        Filter::Matches(operand, pattern) => Ok(match value(heap, operand, root, here)? {
            Some(Value::Text(text)) => super::strings::has_match(heap, pattern, &text)?,
            _ => false,
        }),
        Filter::Compare(left, comparison, right) => {
            let left = value(heap, left, root, here)?;
            let right = value(heap, right, root, here)?;
            compare(heap, left.as_ref(), *comparison, right.as_ref())
        }
    }
}

fn value(
    heap: &mut Heap,
    operand: &Operand,
    root: &Value,
    here: &Value,
) -> Result<Option<Value>, VtlError> {
    Ok(Some(match operand {
        Operand::Here(path) => return path.find_from(heap, root, here),
        Operand::Root(path) => return path.find(heap, root),
        Operand::Text(text) => {
            heap.spend_text(text.len())?;
            heap.new_text(text)?
        }
        Operand::Number(number) => Value::Float(*number),
        Operand::Bool(value) => Value::Bool(*value),
        Operand::Null => Value::Null,
        Operand::List(operands) => {
            let mut items = Vec::new();
            for operand in operands {
                items.extend(value(heap, operand, root, here)?);
            }
            heap.new_list(items)?
        }
    }))
}

/// Compares two values. A missing value is not equal to anything, not even `null`.
fn compare(
    heap: &Heap,
    left: Option<&Value>,
    comparison: Comparison,
    right: Option<&Value>,
) -> Result<bool, VtlError> {
    let (Some(left), Some(right)) = (left, right) else {
        return Ok(matches!(
            comparison,
            Comparison::NotEqual | Comparison::NotIn
        ));
    };
    heap.spend(1)?;
    if let Value::Text(text) = left {
        heap.spend_text(text.len())?;
    }
    let order = match (number(left), number(right), left, right) {
        (Some(left), Some(right), _, _) => left.partial_cmp(&right),
        (_, _, Value::Text(left), Value::Text(right)) => Some(left.cmp(right)),
        _ => None,
    };
    let is_equal = order.is_some_and(|order| order.is_eq()) || heap.is_equal(left, right)?;
    let is_in = || match right {
        Value::List(list) => heap[*list].items.iter().try_fold(false, |found, item| {
            let is_item = compare(heap, Some(left), Comparison::Equal, Some(item))?;
            Ok::<_, VtlError>(found || is_item)
        }),
        _ => Ok(false),
    };
    Ok(match comparison {
        Comparison::Equal => is_equal,
        Comparison::NotEqual => !is_equal,
        Comparison::LessOrEqual => order.is_some_and(|order| order.is_le()),
        Comparison::GreaterOrEqual => order.is_some_and(|order| order.is_ge()),
        Comparison::Less => order.is_some_and(|order| order.is_lt()),
        Comparison::Greater => order.is_some_and(|order| order.is_gt()),
        Comparison::In => is_in()?,
        Comparison::NotIn => !is_in()?,
    })
}

#[expect(
    clippy::cast_precision_loss,
    reason = "JSONPath compares numbers as Java's doubles"
)]
fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Int(value) => Some(*value as f64),
        Value::Float(value) => Some(*value),
        _ => None,
    }
}
