//! The syntax of metric math: `100 * errors / FILL(requests, 1)`. Source:
//! <https://docs.aws.amazon.com/AmazonCloudWatch/latest/monitoring/using-metric-math.html>

/// The maximum nesting depth of an expression. The limit is Hearth's own.
const DEPTH_MAX: usize = 50;
/// The maximum length of an expression in characters, as in AWS's API. It also bounds the depth of
/// the syntax tree, which grows by one level with each operator in a chain.
const LENGTH_MAX: usize = 2_048;

/// An operator between two values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Power,
    Equal,
    Unequal,
    AtMost,
    AtLeast,
    Below,
    Above,
    And,
    Or,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Expression {
    Number(f64),
    Text(String),
    /// An identifier: the id of another query, which stands for that query's result, or a keyword
    /// such as `REPEAT`.
    Name(String),
    Negative(Box<Expression>),
    Binary(Operator, Box<Expression>, Box<Expression>),
    Call(String, Vec<Expression>),
    Array(Vec<Expression>),
}

/// The operators by their text, lowest precedence first. Longer tokens come before their prefixes.
static OPERATORS: [&[(&str, Operator)]; 6] = [
    &[("||", Operator::Or), ("OR", Operator::Or)],
    &[("&&", Operator::And), ("AND", Operator::And)],
    &[
        ("==", Operator::Equal),
        ("!=", Operator::Unequal),
        ("<=", Operator::AtMost),
        (">=", Operator::AtLeast),
        ("<", Operator::Below),
        (">", Operator::Above),
    ],
    &[("+", Operator::Add), ("-", Operator::Subtract)],
    &[("*", Operator::Multiply), ("/", Operator::Divide)],
    &[("^", Operator::Power)],
];

impl Expression {
    /// Parses an expression. `None`: the text is not a valid expression.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if text.chars().count() > LENGTH_MAX {
            return None;
        }
        let mut parser = Parser {
            rest: text,
            depth: 0,
        };
        let expression = parser.binary(0)?;
        parser.skip();
        parser.rest.is_empty().then_some(expression)
    }

    /// Visits all calls of a function.
    pub(crate) fn each_call<'a>(&'a self, name: &str, visit: &mut impl FnMut(&'a [Self])) {
        let parts = match self {
            Self::Number(_) | Self::Text(_) | Self::Name(_) => return,
            Self::Negative(inner) => return inner.each_call(name, visit),
            Self::Binary(_, left, right) => {
                left.each_call(name, visit);
                return right.each_call(name, visit);
            }
            Self::Call(called, parts) => {
                if called == name {
                    visit(parts);
                }
                parts
            }
            Self::Array(parts) => parts,
        };
        for part in parts {
            part.each_call(name, visit);
        }
    }
}

struct Parser<'a> {
    rest: &'a str,
    depth: usize,
}

fn is_of_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

impl<'a> Parser<'a> {
    fn skip(&mut self) {
        self.rest = self.rest.trim_start();
    }

    /// Consumes a token if it comes next.
    fn take(&mut self, text: &str) -> bool {
        self.skip();
        let Some(rest) = self.rest.strip_prefix(text) else {
            return false;
        };
        // A keyword does not match if it is only the beginning of a longer identifier.
        if text.ends_with(is_of_word) && rest.starts_with(is_of_word) {
            return false;
        }
        self.rest = rest;
        true
    }

    /// Consumes characters while they match a predicate.
    fn take_while(&mut self, is_taken: impl Fn(char) -> bool) -> &'a str {
        let end = self.rest.find(|c: char| !is_taken(c));
        let (taken, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }

    /// Parses operations of this precedence level and higher.
    fn binary(&mut self, level: usize) -> Option<Expression> {
        let Some(operators) = OPERATORS.get(level) else {
            return self.unary();
        };
        let mut left = self.binary(level + 1)?;
        while let Some((_, operator)) = operators.iter().find(|(text, _)| self.take(text)) {
            let right = self.binary(level + 1)?;
            left = Expression::Binary(*operator, Box::new(left), Box::new(right));
        }
        Some(left)
    }

    fn unary(&mut self) -> Option<Expression> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return None;
        }
        let expression = if self.take("-") {
            Expression::Negative(Box::new(self.unary()?))
        } else {
            self.primary()?
        };
        self.depth -= 1;
        Some(expression)
    }

    fn primary(&mut self) -> Option<Expression> {
        if self.take("(") {
            let inner = self.binary(0)?;
            return self.take(")").then_some(inner);
        }
        if self.take("[") {
            return Some(Expression::Array(self.list("]")?));
        }
        let first = self.rest.chars().next()?;
        if let quote @ ('"' | '\'') = first {
            let (text, rest) = self.rest[1..].split_once(quote)?;
            self.rest = rest;
            return Some(Expression::Text(text.to_owned()));
        }
        if first.is_ascii_digit() || first == '.' {
            let number = self.take_while(|c| c.is_ascii_digit() || c == '.');
            return number.parse().ok().map(Expression::Number);
        }
        let name = self.take_while(is_of_word).to_owned();
        if name.is_empty() {
            return None;
        }
        if self.take("(") {
            Some(Expression::Call(name, self.list(")")?))
        } else {
            Some(Expression::Name(name))
        }
    }

    /// Parses comma-separated expressions up to a closing token.
    fn list(&mut self, end: &str) -> Option<Vec<Expression>> {
        let mut all = Vec::new();
        if self.take(end) {
            return Some(all);
        }
        loop {
            all.push(self.binary(0)?);
            if self.take(end) {
                return Some(all);
            }
            if !self.take(",") {
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operators_have_their_order() {
        let name = |text: &str| Box::new(Expression::Name(text.to_owned()));
        let product = Expression::Binary(Operator::Multiply, name("b"), name("c"));
        let sum = Expression::Binary(Operator::Add, name("a"), Box::new(product));
        let expected = Expression::Binary(Operator::Above, Box::new(sum), name("ORder"));
        assert_eq!(Expression::parse("a + b*c > ORder"), Some(expected));
        let call = Expression::parse("SEARCH('{A} b', \"Sum\") - 1.5").unwrap();
        let mut texts = Vec::new();
        call.each_call("SEARCH", &mut |parts| texts.extend(parts.iter().cloned()));
        let text = |text: &str| Expression::Text(text.to_owned());
        assert_eq!(texts, [text("{A} b"), text("Sum")]);
        for wrong in ["", "a +", "(a", "f(a", "f(a b)", "a b", "'a", "%", "1.2.3"] {
            assert_eq!(Expression::parse(wrong), None, "{wrong}");
        }
        let deep = "(".repeat(100_000);
        assert_eq!(Expression::parse(&deep), None);
    }
}
