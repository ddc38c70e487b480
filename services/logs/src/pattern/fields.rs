//! Patterns for space-delimited lines: `[ip, user, ..., status = 4*, bytes > 1000]`.

use super::PatternError;
use super::expression::Expression;
use super::scanner::Scanner;
use super::value::{Comparison, number};

/// The conditions on one field; `None` if there are none.
type FieldCondition = Option<Expression<Comparison>>;

/// A parsed pattern for space-delimited log lines, with the conditions on its fields in order.
#[derive(Clone, Debug)]
pub(super) struct FieldsPattern {
    /// The conditions on the fields before the ellipsis, or on all fields if the pattern has none.
    first: Vec<FieldCondition>,
    /// The conditions on the fields after the ellipsis, which are matched against the end of the
    /// line. `None`: the pattern has no ellipsis. "Elipsis can reference as many fields as needed."
    last: Option<Vec<FieldCondition>>,
    /// The names of all fields. A field without a name has its number.
    names: Vec<String>,
}

impl FieldsPattern {
    /// Parses the text between the brackets. An empty text matches every line.
    pub(super) fn parse(scanner: &mut Scanner<'_>) -> Result<Self, PatternError> {
        let (mut first, mut last) = (Vec::new(), None::<Vec<FieldCondition>>);
        let mut names: Vec<String> = Vec::new();
        if !scanner.skip_blanks() {
            let last = Some(Vec::new());
            return Ok(Self { first, last, names });
        }
        loop {
            scanner.skip_blanks();
            if scanner.eat("...") {
                if last.is_some() {
                    return Err(scanner.expected("no second ellipsis"));
                }
                last = Some(Vec::new());
            } else {
                let (name, field) = field(scanner)?;
                names.push(match name {
                    "" => (names.len() + 1).to_string(),
                    name => name.to_owned(),
                });
                last.as_mut().unwrap_or(&mut first).push(field);
            }
            if !scanner.skip_blanks() {
                return Ok(Self { first, last, names });
            }
            scanner.need(",")?;
        }
    }

    /// Whether a line matches. Without an ellipsis the pattern has as many fields as the line. A
    /// last field without a condition takes the rest of the line. So `[w1=ERROR, w2]` means "the
    /// first word in the log events is ERROR".
    pub(super) fn matches(&self, line: &str) -> bool {
        let values = split(line);
        let named = self.first.len() + self.last.as_ref().map_or(0, Vec::len);
        let takes_rest = self.last.is_some() || self.first.last().is_some_and(Option::is_none);
        if values.len() < named || values.len() > named && !takes_rest {
            return false;
        }
        let last = self.last.as_deref().unwrap_or_default();
        let from = values.len() - last.len();
        hold(&self.first, &values) && hold(last, &values[from..])
    }

    /// Returns the references of all fields: `$ip` for the field `ip`.
    pub(super) fn references(&self) -> Vec<String> {
        self.names.iter().map(|name| format!("${name}")).collect()
    }

    /// Returns the fields of a matching line that the references select.
    pub(super) fn extract(&self, line: &str, references: &[&str]) -> Vec<Option<String>> {
        let values = split(line);
        let last = self.last.as_ref().map_or(0, Vec::len);
        let value = |reference: &&str| {
            let name = reference.strip_prefix('$')?;
            let at = self.names.iter().position(|candidate| candidate == name)?;
            if at >= self.first.len() {
                let at = (values.len() + at).checked_sub(self.first.len() + last)?;
                return values.get(at).map(|value| (*value).to_owned());
            }
            // The final field takes the rest of the line.
            if self.last.is_none() && at + 1 == self.first.len() {
                values.get(at..).map(|rest| rest.join(" "))
            } else {
                values.get(at).map(|value| (*value).to_owned())
            }
        };
        references.iter().map(value).collect()
    }
}

fn hold(fields: &[FieldCondition], values: &[&str]) -> bool {
    fields.iter().zip(values).all(|(field, value)| {
        let is = |comparison: &Comparison| comparison.holds(value, number(value));
        field.as_ref().is_none_or(|field| field.holds(&is))
    })
}

/// Parses one field of a pattern: a name with or without conditions, or an empty text for an
/// unnamed field. All conditions of a field must use the same name.
fn field<'a>(scanner: &mut Scanner<'a>) -> Result<(&'a str, FieldCondition), PatternError> {
    let mut ahead = scanner.clone();
    let plain = ahead.take_while(is_of_name);
    ahead.skip_blanks();
    if matches!(ahead.peek(), None | Some(',')) {
        *scanner = ahead;
        scanner.count_term()?;
        return Ok((plain, None));
    }
    let mut name = None;
    let expression = Expression::parse(scanner, &mut |scanner| {
        let candidate = scanner.take_while(is_of_name);
        if candidate.is_empty() {
            return Err(scanner.unexpected());
        }
        if *name.get_or_insert(candidate) != candidate {
            return Err(scanner.expected("the same name in all conditions of a field"));
        }
        scanner.skip_blanks();
        let comparison = Comparison::parse(scanner)?;
        comparison.ok_or_else(|| scanner.expected("a comparison"))
    })?;
    Ok((name.unwrap_or_default(), Some(expression)))
}

fn is_of_name(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | '-')
}

/// Returns the fields of a line: "Characters between brackets ("[]") and double quotation marks
/// ("") are considered single fields." An opening delimiter without a closing one is an ordinary
/// character.
fn split(line: &str) -> Vec<&str> {
    let mut fields = Vec::new();
    let mut rest = line.trim_start();
    // Once a closing delimiter is not found, it is not searched for again, so the time is linear in
    // the line length.
    let (mut has_bracket, mut has_quote) = (true, true);
    while let Some(c) = rest.chars().next() {
        let close = match c {
            '[' if has_bracket => Some((']', &mut has_bracket)),
            '"' if has_quote => Some(('"', &mut has_quote)),
            _ => None,
        };
        let enclosed = close.and_then(|(close, has)| {
            let split = rest[1..].split_once(close);
            *has = split.is_some();
            split
        });
        let (field, behind) = enclosed.unwrap_or_else(|| {
            let end = rest.find(char::is_whitespace).unwrap_or(rest.len());
            rest.split_at(end)
        });
        fields.push(field);
        rest = behind.trim_start();
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brackets_and_quotation_marks_hold_a_field_together() {
        assert_eq!(
            split(
                "127.0.0.1 Prod frank [10/Oct/2000:13:25:15 -0700] \"GET /index.html HTTP/1.0\" 404 1534\n"
            ),
            [
                "127.0.0.1",
                "Prod",
                "frank",
                "10/Oct/2000:13:25:15 -0700",
                "GET /index.html HTTP/1.0",
                "404",
                "1534"
            ]
        );
        assert_eq!(split("  a\t b "), ["a", "b"]);
        assert_eq!(split("[a b \"c d"), ["[a", "b", "\"c", "d"]);
        assert_eq!(split("\"\" []"), ["", ""]);
        assert!(split(" \n").is_empty());
    }
}
