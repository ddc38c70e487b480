//! The syntax of patterns. A pattern is an object, and its leaves are lists of the values that a
//! field may have. The error messages are AWS's.

use serde_json::{Map, Value};
use thiserror::Error;

use super::{
    CidrBlock, Condition, NumericOperator, Pattern, StringMatcher, ValueMatcher, Wildcard,
};

/// Maximum nesting depth of a pattern. The limit is Hearth's own, and bounds the recursion.
const DEPTH_MAX: usize = 64;

/// The maximum number of dots in a pattern. It is limited because each dot in a field name creates
/// a nested object. The limit is Hearth's own.
const DOTS_MAX: usize = 32_768;

/// Why a text is not a valid pattern.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("Event pattern is not valid. Reason: {0}")]
pub struct InvalidPattern(pub String);

type ParseResult<T> = Result<T, InvalidPattern>;

fn wrong<T>(reason: impl Into<String>) -> ParseResult<T> {
    Err(InvalidPattern(reason.into()))
}

impl Pattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// The text is not JSON or breaks a rule of the language.
    pub fn read(text: &str) -> Result<Self, InvalidPattern> {
        if text.matches('.').count() > DOTS_MAX {
            return wrong("The pattern has too many levels");
        }
        match hearth_core::json::from_str(text) {
            Ok(Value::Object(fields)) => conditions(&fields, DEPTH_MAX).map(Self),
            Ok(_) => wrong("Filter is not an object"),
            Err(error) => wrong(error.to_string()),
        }
    }
}

fn conditions(fields: &Map<String, Value>, depth: usize) -> ParseResult<Vec<Condition>> {
    if fields.is_empty() {
        return wrong("Empty objects are not allowed");
    }
    let condition = |(name, value): (&String, &Value)| {
        // Each dot in a field name adds a level of nesting.
        let levels = 1 + name.matches('.').count();
        let Some(depth) = depth.checked_sub(levels) else {
            return wrong("The pattern has too many levels");
        };
        match value {
            Value::Array(choices) if name == "$or" => any(choices, depth),
            _ if name == "$or" => wrong("It must be an Array followed with $or."),
            Value::Array(tests) => {
                let tests: Vec<ValueMatcher> =
                    tests.iter().map(test).collect::<ParseResult<_>>()?;
                if tests.is_empty() {
                    wrong("Empty arrays are not allowed")
                } else {
                    Ok(nested(name, |last| Condition::Field(last, tests)))
                }
            }
            Value::Object(fields) => {
                let inner = conditions(fields, depth)?;
                Ok(nested(name, |last| Condition::Inside(last, inner)))
            }
            _ => wrong(format!("\"{name}\" must be an object or an array")),
        }
    };
    fields.iter().map(condition).collect()
}

/// Builds the condition for a field. A dot in a name stands for an object inside an object.
fn nested(name: &str, build: impl FnOnce(String) -> Condition) -> Condition {
    let mut names = name.rsplit('.');
    let last = build(names.next().unwrap_or_default().to_owned());
    names.fold(last, |inner, name| {
        Condition::Inside(name.to_owned(), vec![inner])
    })
}

fn any(choices: &[Value], depth: usize) -> ParseResult<Condition> {
    let choice = |choice: &Value| match choice {
        Value::Object(fields) => conditions(fields, depth),
        _ => wrong("Only JSON object is allowed in array of $or relationship."),
    };
    let choices: Vec<_> = choices.iter().map(choice).collect::<ParseResult<_>>()?;
    match choices.len() {
        0 | 1 => wrong("There must have at least 2 Objects in $or relationship."),
        _ => Ok(Condition::Any(choices)),
    }
}

/// Parses one of the values that a field may have.
fn test(value: &Value) -> ParseResult<ValueMatcher> {
    let Value::Object(comparison) = value else {
        return match value {
            Value::Array(_) => wrong("Match value must be String, number, true, false, or null"),
            value => Ok(ValueMatcher::Is(value.clone())),
        };
    };
    let Some((name, of)) = comparison.iter().next() else {
        return wrong("Match expression name not found");
    };
    let test = match name.as_str() {
        "prefix" | "suffix" => ValueMatcher::Text(parse_affix(name, of)?),
        "equals-ignore-case" => ValueMatcher::Text(text(name, of)?),
        "wildcard" => ValueMatcher::Text(text(name, of)?),
        "anything-but" => anything_but(of)?,
        "numeric" => match of {
            Value::Array(parts) => ValueMatcher::Number(numeric(parts)?),
            _ => return wrong("Value of numeric must be an array."),
        },
        "exists" => match of {
            Value::Bool(exists) => ValueMatcher::Exists(*exists),
            _ => return wrong("exists match pattern must be either true or false."),
        },
        "cidr" => match of {
            Value::String(block) => {
                ValueMatcher::Address(CidrBlock::read(block).map_err(InvalidPattern)?)
            }
            _ => return wrong("prefix match pattern must be a string"),
        },
        _ => return wrong(format!("Unrecognized match type {name}")),
    };
    match comparison.len() {
        1 => Ok(test),
        _ => wrong("Only one key allowed in match expression"),
    }
}

/// Parses the value of `prefix` or `suffix`, which may be `{"equals-ignore-case": "x"}`.
fn parse_affix(name: &str, of: &Value) -> ParseResult<StringMatcher> {
    let Value::Object(inner) = of else {
        return text(name, of);
    };
    let inner = inner.iter().map(|(name, value)| (name.as_str(), value));
    match inner.collect::<Vec<_>>()[..] {
        [("equals-ignore-case", Value::String(of))] => {
            let of = of.to_lowercase();
            Ok(match name {
                "prefix" => StringMatcher::PrefixInAnyCase(of),
                _ => StringMatcher::SuffixInAnyCase(of),
            })
        }
        [("equals-ignore-case", _)] => wrong("equals-ignore-case match pattern must be a string"),
        [("equals-ignore-case", _), ..] => wrong("Only one key allowed in match expression"),
        [(other, _), ..] => wrong(format!("Unsupported {name} pattern: {other}")),
        [] => wrong(format!("{name} expression name not found")),
    }
}

fn text(name: &str, of: &Value) -> ParseResult<StringMatcher> {
    let Value::String(of) = of else {
        return wrong(format!("{name} match pattern must be a string"));
    };
    Ok(match name {
        "prefix" => StringMatcher::Prefix(of.clone()),
        "suffix" => StringMatcher::Suffix(of.clone()),
        "equals-ignore-case" => StringMatcher::EqualInAnyCase(of.to_lowercase()),
        _ => StringMatcher::Like(Wildcard::read(of).map_err(InvalidPattern)?),
    })
}

fn anything_but(of: &Value) -> ParseResult<ValueMatcher> {
    let comparison = match of {
        Value::String(_) | Value::Number(_) => return Ok(ValueMatcher::NoneOf(vec![of.clone()])),
        Value::Array(values) => return none_of(values),
        Value::Object(comparison) => comparison,
        _ => return wrong("Value of anything-but must be an array or single string/number value."),
    };
    let Some((name, of)) = comparison.iter().next() else {
        return wrong("Anything-But expression name not found");
    };
    let reason = match name.as_str() {
        "prefix" | "suffix" => "prefix/suffix match pattern must be a string",
        "wildcard" => "wildcard match pattern must be a string",
        "equals-ignore-case" => {
            "Inside anything-but/equals-ignore-case list, number|start|null|boolean is not supported."
        }
        _ => return wrong(format!("Unsupported anything-but pattern: {name}")),
    };
    let one = |of: &Value| match of {
        Value::String(of) if of.is_empty() && matches!(name.as_str(), "prefix" | "suffix") => {
            wrong("Null prefix/suffix not allowed")
        }
        Value::String(_) => text(name, of),
        _ => wrong(reason),
    };
    let texts = match of {
        Value::Array(all) => all.iter().map(one).collect::<ParseResult<Vec<_>>>()?,
        Value::Object(_) => {
            return wrong("Value of anything-but must be an array or single string/number value.");
        }
        of => vec![one(of)?],
    };
    match comparison.len() {
        1 => Ok(ValueMatcher::NoText(texts)),
        _ => wrong("Only one key allowed in match expression"),
    }
}

fn none_of(values: &[Value]) -> ParseResult<ValueMatcher> {
    let (texts, numbers) = (
        values.iter().filter(|value| value.is_string()).count(),
        values.iter().filter(|value| value.is_number()).count(),
    );
    if texts + numbers < values.len() {
        return wrong("Inside anything but list, start|null|boolean is not supported.");
    }
    if (texts == 0) == (numbers == 0) {
        return wrong(
            "Inside anything but list, either all values are number or string, mixed type is not supported",
        );
    }
    Ok(ValueMatcher::NoneOf(values.to_vec()))
}

/// Parses comparisons with numbers, such as `[">", 0, "<=", 5]`.
fn numeric(parts: &[Value]) -> ParseResult<Vec<(NumericOperator, f64)>> {
    let mut comparisons: Vec<(NumericOperator, f64)> = Vec::new();
    for pair in parts.chunks(2) {
        let Some(operator) = pair[0].as_str() else {
            let why = if comparisons.is_empty() {
                "Invalid member in numeric match"
            } else {
                "Bad value in numeric range"
            };
            return wrong(format!("{why}: {}", pair[0]));
        };
        let order = match (operator, &comparisons[..]) {
            (_, [_, _, ..]) => return wrong("Too many terms in numeric range expression"),
            (
                _,
                [
                    (
                        NumericOperator::Equal
                        | NumericOperator::Less
                        | NumericOperator::LessOrEqual,
                        _,
                    ),
                ],
            ) => {
                return wrong("Too many elements in numeric expression");
            }
            ("<", _) => NumericOperator::Less,
            ("<=", _) => NumericOperator::LessOrEqual,
            (_, [_]) => return wrong(format!("Bad numeric range operator: {operator}")),
            ("=", _) => NumericOperator::Equal,
            (">", _) => NumericOperator::Greater,
            (">=", _) => NumericOperator::GreaterOrEqual,
            _ => return wrong(format!("Unrecognized numeric range operator: {operator}")),
        };
        let Some(bound) = pair.get(1).and_then(Value::as_f64) else {
            let operator = if operator == "=" { "equals" } else { operator };
            return wrong(format!("Value of {operator} must be numeric"));
        };
        if comparisons.iter().any(|(_, bottom)| *bottom >= bound) {
            return wrong("Bottom must be less than top");
        }
        comparisons.push((order, bound));
    }
    if comparisons.is_empty() {
        wrong("Invalid member in numeric match: ]")
    } else {
        Ok(comparisons)
    }
}
