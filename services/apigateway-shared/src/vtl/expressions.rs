//! Parses references and expressions.

use super::parse::Parser;
use super::syntax::{Expression, OPERATORS, Reference, Step};
use super::{NAME_MAX, VtlError, deeper};
use hearth_core::bounded::cursor::Cursor;

impl Parser<'_, '_> {
    /// Parses `$name`, `$!name` or `${name}` with its steps. Other text at `$` is not a reference,
    /// and the cursor stays before it.
    pub(super) fn reference(&mut self) -> Result<Option<Reference>, VtlError> {
        let at = self.at();
        let mut ahead = self.cursor.clone();
        if !ahead.eat("$") {
            return Ok(None);
        }
        ahead.eat("!");
        let is_formal = ahead.eat("{");
        let Some(name) = identifier(&mut ahead) else {
            return Ok(None);
        };
        self.cursor = ahead;
        let mut steps = Vec::new();
        while let Some(step) = self.step()? {
            steps.push(step);
        }
        if is_formal && !self.cursor.eat("}") {
            return Err(self.error_at_cursor("Expected '}'"));
        }
        Ok(Some(Reference {
            name: name.into(),
            steps,
            at,
        }))
    }

    fn step(&mut self) -> Result<Option<Step>, VtlError> {
        if self.cursor.eat("[") {
            let index = self.operand()?;
            self.expect("]")?;
            return Ok(Some(Step::Index(index)));
        }
        let mut ahead = self.cursor.clone();
        let has_letter = ahead.eat(".") && ahead.peek().is_some_and(|c| c.is_ascii_alphabetic());
        let Some(name) = identifier(&mut ahead).filter(|_| has_letter) else {
            return Ok(None);
        };
        self.cursor = ahead;
        let arguments = self.cursor.rest().strip_prefix('(');
        if arguments.is_some_and(|arguments| arguments.starts_with(begins_arguments)) {
            self.cursor.eat("(");
            return Ok(Some(Step::Method(name.to_owned(), self.operands(")")?)));
        }
        Ok(Some(Step::Field(name.into())))
    }

    /// Parses comma-separated values up to the end delimiter.
    fn operands(&mut self, end: &str) -> Result<Vec<Expression>, VtlError> {
        let mut operands = Vec::new();
        self.cursor.skip_spaces();
        while !self.cursor.eat(end) {
            if !operands.is_empty() {
                self.expect(",")?;
            }
            self.cursor.skip_spaces();
            operands.push(match self.plain_word() {
                Some(_) => Expression::Null,
                None => self.operand()?,
            });
            self.cursor.skip_spaces();
        }
        Ok(operands)
    }

    /// Consumes a name without `$`, for example `null`. Velocity treats it as a missing value.
    fn plain_word(&mut self) -> Option<&str> {
        let mut ahead = self.cursor.clone();
        let word = identifier(&mut ahead)?;
        if matches!(word, "true" | "false") {
            return None;
        }
        self.cursor = ahead;
        Some(word)
    }

    pub(super) fn expression(&mut self) -> Result<Expression, VtlError> {
        self.depth = deeper(self.depth).map_err(|error| error.at(self.at()))?;
        let expression = self.chain(0)?;
        self.depth -= 1;
        Ok(expression)
    }

    /// Parses operators of one precedence level, and those that bind tighter.
    fn chain(&mut self, rank: usize) -> Result<Expression, VtlError> {
        let Some(operators) = OPERATORS.get(rank) else {
            return self.unary();
        };
        let first = self.chain(rank + 1)?;
        let mut others = Vec::new();
        loop {
            self.cursor.skip_spaces();
            let cursor = &mut self.cursor;
            let found = operators
                .iter()
                .find(|(sign, word, _)| cursor.eat(sign) || cursor.eat_word(word));
            let Some((_, _, operator)) = found else {
                break;
            };
            others.push((*operator, self.chain(rank + 1)?));
        }
        Ok(if others.is_empty() {
            first
        } else {
            Expression::Chain(Box::new(first), others)
        })
    }

    fn unary(&mut self) -> Result<Expression, VtlError> {
        let mut is_negated = None;
        loop {
            self.cursor.skip_spaces();
            if !self.cursor.eat("!") && !self.cursor.eat_word("not") {
                break;
            }
            is_negated = Some(!is_negated.unwrap_or(false));
        }
        let operand = if self.cursor.eat("(") {
            let inner = self.expression()?;
            self.expect(")")?;
            inner
        } else {
            self.operand()?
        };
        Ok(match is_negated {
            None => operand,
            Some(true) => Expression::Not(Box::new(operand)),
            Some(false) => Expression::Not(Box::new(Expression::Not(Box::new(operand)))),
        })
    }

    /// Parses a value without operators. Velocity allows only such values as method arguments and
    /// list items.
    pub(super) fn operand(&mut self) -> Result<Expression, VtlError> {
        self.cursor.skip_spaces();
        self.depth = deeper(self.depth).map_err(|error| error.at(self.at()))?;
        let operand = match self.cursor.peek() {
            Some('$') => self.reference()?.map(Expression::Reference),
            Some(quote @ ('"' | '\'')) => Some(self.quoted(quote)?),
            Some('[') => Some(self.list()?),
            Some('{') => Some(self.map()?),
            Some('-' | '.' | '0'..='9') => self.number(),
            _ if self.cursor.eat_word("true") => Some(Expression::Bool(true)),
            _ if self.cursor.eat_word("false") => Some(Expression::Bool(false)),
            _ => None,
        };
        self.depth -= 1;
        operand.ok_or_else(|| self.error_at_cursor("Expected a value"))
    }

    /// Reads `[1, 2]` or `[1..2]`.
    fn list(&mut self) -> Result<Expression, VtlError> {
        self.cursor.eat("[");
        self.cursor.skip_spaces();
        if self.cursor.eat("]") {
            return Ok(Expression::List(Vec::new()));
        }
        let first = self.operand()?;
        self.cursor.skip_spaces();
        if self.cursor.eat("..") {
            let last = self.operand()?;
            self.expect("]")?;
            return Ok(Expression::Range(Box::new((first, last))));
        }
        let mut items = vec![first];
        if !self.cursor.eat("]") {
            self.expect(",")?;
            items.extend(self.operands("]")?);
        }
        Ok(Expression::List(items))
    }

    fn map(&mut self) -> Result<Expression, VtlError> {
        self.cursor.eat("{");
        let mut entries = Vec::new();
        self.cursor.skip_spaces();
        while !self.cursor.eat("}") {
            if !entries.is_empty() {
                self.expect(",")?;
            }
            let key = self.operand()?;
            self.expect(":")?;
            entries.push((key, self.operand()?));
            self.cursor.skip_spaces();
        }
        Ok(Expression::Map(entries))
    }

    fn number(&mut self) -> Option<Expression> {
        let start = self.cursor.at();
        self.cursor.eat("-");
        self.cursor.take(|c| c.is_ascii_digit());
        let is_range = self.cursor.rest().starts_with("..");
        if !is_range && self.cursor.eat(".") {
            self.cursor.take(|c| c.is_ascii_digit());
        }
        let mut ahead = self.cursor.clone();
        if ahead.eat("e") || ahead.eat("E") {
            let _sign = ahead.eat("-") || ahead.eat("+");
            if !ahead.take(|c| c.is_ascii_digit()).is_empty() {
                self.cursor = ahead;
            }
        }
        let text = self.cursor.since(start);
        let int = text.parse().map(Expression::Int);
        // Harmless: `None` tells the caller that the text is not a number.
        int.or_else(|_| text.parse().map(Expression::Float)).ok()
    }

    /// Parses a quoted string. A doubled quote stands for one; a backslash escapes no quote.
    fn quoted(&mut self, quote: char) -> Result<Expression, VtlError> {
        let at = self.at();
        self.cursor.next();
        let mut text = String::new();
        loop {
            text.push_str(self.cursor.take(|c| c != quote));
            if self.cursor.next().is_none() {
                return Err(VtlError::new("Expected the end of the text in quotes").at(at));
            }
            if self.cursor.peek() != Some(quote) {
                break;
            }
            self.cursor.next();
            text.push(quote);
        }
        if quote == '\'' {
            return Ok(Expression::Text(text.into()));
        }
        let text = unescape(&text);
        if !text.contains(['$', '#']) {
            return Ok(Expression::Text(text.into()));
        }
        let mut inner = Parser {
            cursor: Cursor::new(&text),
            macros: &mut *self.macros,
            depth: self.depth,
            origin: Some(at),
        };
        inner.whole().map(Expression::Template)
    }
}

/// Whether a character can start a method's argument list. If another character follows the opening
/// parenthesis, the parenthesis is plain text.
fn begins_arguments(c: char) -> bool {
    c.is_ascii_alphanumeric() || c.is_ascii_whitespace() || "_$\"'[{-.)".contains(c)
}

/// Parses a name that starts with a letter or an underscore.
fn identifier<'t>(cursor: &mut Cursor<'t>) -> Option<&'t str> {
    let starts = |c: char| c.is_ascii_alphabetic() || c == '_';
    cursor.peek().filter(|c| starts(*c))?;
    let name = cursor.take(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
    (name.len() <= NAME_MAX).then_some(name)
}

/// Replaces `\uXXXX`, the only escape that Velocity 1.7 knows.
fn unescape(text: &str) -> String {
    let mut parts = text.split("\\u");
    let mut units: Vec<u16> = parts.next().unwrap_or("").encode_utf16().collect();
    for part in parts {
        let code = part
            .get(..4)
            .and_then(|hex| u16::from_str_radix(hex, 16).ok());
        match code {
            Some(code) => {
                units.push(code);
                units.extend(part[4..].encode_utf16());
            }
            None => units.extend("\\u".encode_utf16().chain(part.encode_utf16())),
        }
    }
    String::from_utf16_lossy(&units)
}
