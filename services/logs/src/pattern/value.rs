//! Comparisons with texts, numbers and regular expressions, for conditions on JSON and on fields.

use super::PatternError;
use super::glob::Glob;
use super::regex::Regex;
use super::scanner::Scanner;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// The comparison operators. Longer ones come first, so that `<=` is not read as `<`.
const OPERATORS: [(&str, Operator); 6] = [
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("=", Operator::Equal),
    ("<", Operator::Less),
    (">", Operator::Greater),
];

#[derive(Clone, Debug)]
enum ExpectedValue {
    /// A string value. It is either quoted, or unquoted and not a number.
    Text(Glob),
    /// A numeric value, together with its spelling in the pattern for comparisons with strings.
    Number(f64, Glob),
    /// A regular expression between percent signs.
    Regex(Regex),
}

/// An operator and the value on its right.
#[derive(Clone, Debug)]
pub(super) struct Comparison {
    operator: Operator,
    expected: ExpectedValue,
}

/// Parses a number. "You can use integers that contain plus ("+") or minus ("-") symbols and follow
/// scientific notation." Fractions are allowed too. Returns `None` if the text is not a number, or
/// if the number is too large.
pub(super) fn number(text: &str) -> Option<f64> {
    let is_of_number = |b: u8| b.is_ascii_digit() || matches!(b, b'+' | b'-' | b'.' | b'e' | b'E');
    // Rust also parses `inf` and `nan` as numbers; they are rejected here.
    if !text.bytes().all(is_of_number) {
        return None;
    }
    text.parse().ok().filter(|number: &f64| number.is_finite())
}

/// Whether a value without quotation marks may have this character. All characters without a
/// special meaning are allowed. AWS's guide asks for quotation marks around all "types other than
/// alphanumeric characters and the underscore symbol", but its own examples omit them.
fn is_value_char(c: char) -> bool {
    !c.is_whitespace() && !"\"%,()[]{}=<>!&|".contains(c)
}

impl Comparison {
    /// Reads the operator and the value, if an operator is next.
    pub(super) fn parse(scanner: &mut Scanner<'_>) -> Result<Option<Self>, PatternError> {
        let mut operators = OPERATORS.iter();
        let Some((_, operator)) = operators.find(|(text, _)| scanner.eat(text)) else {
            return Ok(None);
        };
        let operator = *operator;
        scanner.skip_blanks();
        let is_equality = matches!(operator, Operator::Equal | Operator::NotEqual);
        if is_equality && let Some(regex) = scanner.regex()? {
            let expected = ExpectedValue::Regex(regex);
            return Ok(Some(Self { operator, expected }));
        }
        if is_equality && let Some(text) = scanner.quoted()? {
            let expected = ExpectedValue::Text(Glob::new(&text));
            return Ok(Some(Self { operator, expected }));
        }
        let text = scanner.take_while(is_value_char);
        let expected = match number(text) {
            Some(number) => ExpectedValue::Number(number, Glob::new(text)),
            None if text.is_empty() => return Err(scanner.expected("a value")),
            None if is_equality => ExpectedValue::Text(Glob::new(text)),
            None => return Err(PatternError::NotANumber(text.to_owned())),
        };
        Ok(Some(Self { operator, expected }))
    }

    /// Whether the comparison holds for a value from a log line. `text` is that value as a string,
    /// and `value` is the same value as a number if it parses as one.
    pub(super) fn holds(&self, text: &str, value: Option<f64>) -> bool {
        let order = |is: fn(&f64, &f64) -> bool| match (&self.expected, value) {
            (ExpectedValue::Number(expected, _), Some(value)) => is(&value, expected),
            (ExpectedValue::Number(..), None)
            | (ExpectedValue::Text(_) | ExpectedValue::Regex(_), _) => false,
        };
        match self.operator {
            Operator::Equal => self.is_equal(text, value),
            Operator::NotEqual => !self.is_equal(text, value),
            Operator::Less => order(f64::lt),
            Operator::LessOrEqual => order(f64::le),
            Operator::Greater => order(f64::gt),
            Operator::GreaterOrEqual => order(f64::ge),
        }
    }

    fn is_equal(&self, text: &str, value: Option<f64>) -> bool {
        match &self.expected {
            ExpectedValue::Text(glob) => glob.matches(text),
            ExpectedValue::Number(number, glob) => value == Some(*number) || glob.matches(text),
            ExpectedValue::Regex(regex) => regex.is_match(text),
        }
    }
}
