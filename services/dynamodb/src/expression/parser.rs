//! The grammar that expressions and PartiQL share. From the loosest binding to the tightest:
//!
//! ```text
//! expression  = conjunction { OR conjunction }
//! conjunction = negation { AND negation }
//! negation    = NOT negation | predicate
//! predicate   = sum [ comparator sum | BETWEEN sum AND sum | IN list | IS type ]
//! sum         = primary [ ( + | - ) primary ]
//! primary     = ( expression ) | function ( expressions ) | path | value
//! ```
//!
//! It accepts more than any one kind of expression allows. Their modules reject the rest.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use super::lexer::{Syntax, Token, TokenKind, tokenize};
use super::path::{Path, Step};
use super::placeholders::Placeholders;
use super::{Comparator, ParseResult};
use crate::value::{LEVELS_MAX, TOO_DEEP};
use crate::{AttributeValue, Item, Scalar, ScalarType};

/// "The maximum number of operators or functions allowed in an expression is 300."
const OPERATORS_MAX: usize = 300;
/// The deepest recursion. Each level of a valid expression has an operator, except the last.
const DEPTH_MAX: usize = OPERATORS_MAX + 2;

/// Source: <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/ReservedWords.html>
static RESERVED_WORDS: LazyLock<BTreeSet<&str>> = LazyLock::new(|| {
    include_str!("reserved-words.txt")
        .split_whitespace()
        .collect()
});
const EXPRESSION_KEYWORDS: &str = "ADD AND BETWEEN DELETE IN NOT OR REMOVE SET";
const PARTIQL_KEYWORDS: &str = "ADD AND ASC BETWEEN BY CASE DELETE DESC FALSE FROM IN INSERT INTO IS \
    LIKE MISSING NOT NULL OR ORDER REMOVE RETURNING SELECT SET TRUE UPDATE VALUE WHERE";
/// The types that PartiQL's `IS` can test for, with their descriptors.
const TYPE_NAMES: [(&str, &str); 8] = [
    ("BLOB", "B"),
    ("BOOLEAN", "BOOL"),
    ("LIST", "L"),
    ("NULL", "NULL"),
    ("NUMERIC", "N"),
    ("STRING", "S"),
    ("STRUCT", "M"),
    ("TUPLE", "M"),
];

/// A syntax tree.
#[derive(Debug)]
pub(super) enum Node {
    Path(Path),
    Value(Arc<AttributeValue>),
    /// A function with its operands. The operators `+` and `-` are functions too.
    Call(String, Vec<Self>),
    Compare(Comparator, Box<[Self; 2]>),
    /// A value with its lower and its upper bound.
    Between(Box<[Self; 3]>),
    In(Box<Self>, Vec<Self>),
    Not(Box<Self>),
    And(Vec<Self>),
    Or(Vec<Self>),
}

/// The source of the values that are not in the text. It also decides the syntax.
#[derive(Debug)]
pub(super) enum Bindings<'a> {
    Placeholders(&'a Placeholders),
    /// The parameters of a statement that no `?` has taken yet.
    Parameters(std::vec::IntoIter<AttributeValue>),
}

#[derive(Debug)]
pub(super) struct Parser<'a> {
    text: &'a str,
    tokens: Vec<Token<'a>>,
    /// The number of the next token.
    at: usize,
    bindings: Bindings<'a>,
    depth: usize,
    operators: usize,
    /// The numbers of the opening and the closing token of the last parentheses.
    last_group: Option<(usize, usize)>,
}

impl<'a> Parser<'a> {
    pub(super) fn new(text: &'a str, bindings: Bindings<'a>) -> Self {
        let syntax = match bindings {
            Bindings::Placeholders(_) => Syntax::Expression,
            Bindings::Parameters(_) => Syntax::PartiQl,
        };
        Self {
            text,
            tokens: tokenize(text, syntax),
            at: 0,
            bindings,
            depth: 0,
            operators: 0,
            last_group: None,
        }
    }

    /// Applies a rule that must use all tokens and all parameters.
    pub(super) fn read_all<T>(
        mut self,
        rule: impl FnOnce(&mut Self) -> ParseResult<T>,
    ) -> ParseResult<T> {
        let parsed = rule(&mut self)?;
        if self.peek().kind != TokenKind::End {
            return Err(self.syntax_error());
        }
        match &self.bindings {
            Bindings::Parameters(unused) if unused.len() > 0 => Err(wrong_parameter_count()),
            Bindings::Parameters(_) | Bindings::Placeholders(_) => Ok(parsed),
        }
    }

    pub(super) fn is_partiql(&self) -> bool {
        matches!(self.bindings, Bindings::Parameters(_))
    }

    pub(super) fn peek(&self) -> Token<'a> {
        self.token(self.at)
    }

    /// Skips a symbol or a keyword, if it is next.
    pub(super) fn accept(&mut self, text: &str) -> bool {
        let is_next = self.peek().is(text);
        self.at += usize::from(is_next);
        is_next
    }

    pub(super) fn expect(&mut self, text: &str) -> ParseResult<()> {
        if self.accept(text) {
            Ok(())
        } else {
            Err(self.syntax_error())
        }
    }

    /// Returns the error for an unexpected next token.
    pub(super) fn syntax_error(&self) -> String {
        let (token, next) = (self.peek(), self.token(self.at + 1));
        let start = self.token(self.at.saturating_sub(1)).start;
        let near = self.text[start..next.start + next.text.len()].trim_end();
        let token = if token.kind == TokenKind::End {
            "<EOF>"
        } else {
            token.text
        };
        format!("Syntax error; token: \"{token}\", near: \"{near}\"")
    }

    /// Applies a rule at least once, and again after each separator.
    pub(super) fn separated<T>(
        &mut self,
        separator: &str,
        mut rule: impl FnMut(&mut Self) -> ParseResult<T>,
    ) -> ParseResult<Vec<T>> {
        let mut all = vec![rule(self)?];
        while self.accept(separator) {
            all.push(rule(self)?);
        }
        Ok(all)
    }

    pub(super) fn expression(&mut self) -> ParseResult<Node> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err("The expression has too many nesting levels".to_owned());
        }
        let alternatives = self.separated("OR", Self::conjunction)?;
        self.depth -= 1;
        self.join(alternatives, Node::Or)
    }

    pub(super) fn sum(&mut self) -> ParseResult<Node> {
        let left = self.primary()?;
        match ["+", "-"].into_iter().find(|sign| self.accept(sign)) {
            None => Ok(left),
            Some(sign) => {
                self.count_operators(1)?;
                Ok(Node::Call(sign.to_owned(), vec![left, self.primary()?]))
            }
        }
    }

    pub(super) fn path(&mut self) -> ParseResult<Path> {
        let mut path = Path::new(self.name()?);
        loop {
            let step = if self.accept(".") {
                Step::Name(self.member_name()?)
            } else if self.accept("[") {
                let step = self.subscript()?;
                self.expect("]")?;
                step
            } else {
                return Ok(path);
            };
            path.steps.push(step);
            if path.steps.len() >= LEVELS_MAX {
                return Err(format!(
                    "The document path has too many nesting levels; nesting levels: {}",
                    path.steps.len() + 1
                ));
            }
        }
    }

    /// Reads the name of an attribute, a table or an index.
    pub(super) fn name(&mut self) -> ParseResult<Arc<str>> {
        let token = self.peek();
        let keywords = if self.is_partiql() {
            PARTIQL_KEYWORDS
        } else {
            EXPRESSION_KEYWORDS
        };
        if keywords.split_whitespace().any(|keyword| token.is(keyword)) {
            return Err(self.syntax_error());
        }
        self.member_name()
    }

    /// Reads a placeholder, or in PartiQL a literal.
    pub(super) fn value(&mut self) -> ParseResult<Arc<AttributeValue>> {
        let token = self.peek();
        match &self.bindings {
            Bindings::Parameters(_) => self.literal(1).map(Arc::new),
            Bindings::Placeholders(all) if token.kind == TokenKind::ValuePlaceholder => {
                self.at += 1;
                all.value(token.text)
            }
            Bindings::Placeholders(_) => Err(self.syntax_error()),
        }
    }

    fn token(&self, at: usize) -> Token<'a> {
        self.tokens[at.min(self.tokens.len() - 1)]
    }

    fn count_operators(&mut self, count: usize) -> ParseResult<()> {
        self.operators += count;
        if self.operators > OPERATORS_MAX {
            return Err(format!(
                "The expression contains too many operators; operator count: {}",
                self.operators
            ));
        }
        Ok(())
    }

    fn join(&mut self, mut all: Vec<Node>, operator: fn(Vec<Node>) -> Node) -> ParseResult<Node> {
        self.count_operators(all.len() - 1)?;
        Ok(if all.len() == 1 {
            all.remove(0)
        } else {
            operator(all)
        })
    }

    fn conjunction(&mut self) -> ParseResult<Node> {
        let terms = self.separated("AND", Self::negation)?;
        self.join(terms, Node::And)
    }

    fn negation(&mut self) -> ParseResult<Node> {
        let mut negations = 0;
        while self.accept("NOT") {
            negations += 1;
        }
        self.count_operators(negations)?;
        let left = self.sum()?;
        let predicate = self.predicate(left)?;
        Ok((0..negations).fold(predicate, |node, _| Node::Not(node.into())))
    }

    /// Reads the rest of a predicate after its first operand, if there is one.
    fn predicate(&mut self, left: Node) -> ParseResult<Node> {
        let is_test = self.is_partiql() && self.accept("IS");
        let is_negated = self.is_partiql() && self.accept("NOT");
        let comparator = Comparator::from_symbol(self.peek().text)
            .filter(|_| !is_negated && (self.is_partiql() || !self.peek().is("!=")));
        let node = if is_test {
            self.type_test(left)?
        } else if let Some(comparator) = comparator {
            self.at += 1;
            Node::Compare(comparator, [left, self.sum()?].into())
        } else if self.accept("BETWEEN") {
            let lower = self.sum()?;
            self.expect("AND")?;
            Node::Between([left, lower, self.sum()?].into())
        } else if self.accept("IN") {
            let is_list = self.is_partiql() && self.accept("[");
            if !is_list {
                self.expect("(")?;
            }
            let candidates = self.separated(",", Self::sum)?;
            self.expect(if is_list { "]" } else { ")" })?;
            Node::In(left.into(), candidates)
        } else if is_negated {
            return Err(self.syntax_error());
        } else {
            return Ok(left);
        };
        self.count_operators(1)?;
        Ok(if is_negated {
            Node::Not(node.into())
        } else {
            node
        })
    }

    /// Reads the word after PartiQL's `IS`.
    fn type_test(&mut self, operand: Node) -> ParseResult<Node> {
        if self.accept("MISSING") {
            return Ok(Node::Call("attribute_not_exists".to_owned(), vec![operand]));
        }
        let found = TYPE_NAMES.into_iter().find(|(word, _)| self.accept(word));
        let (_, descriptor) = found.ok_or_else(|| self.syntax_error())?;
        let descriptor = Node::Value(Arc::new(descriptor.into()));
        Ok(Node::Call(
            "attribute_type".to_owned(),
            vec![operand, descriptor],
        ))
    }

    fn primary(&mut self) -> ParseResult<Node> {
        let token = self.peek();
        let is_literal =
            self.is_partiql() && ["TRUE", "FALSE", "NULL"].iter().any(|word| token.is(word));
        match token.kind {
            _ if token.is("(") => self.group(),
            TokenKind::Word if self.token(self.at + 1).is("(") => self.call(),
            TokenKind::Word | TokenKind::NamePlaceholder | TokenKind::QuotedName if !is_literal => {
                self.path().map(Node::Path)
            }
            _ => self.value().map(Node::Value),
        }
    }

    fn group(&mut self) -> ParseResult<Node> {
        let opening = self.at;
        self.at += 1;
        let node = self.expression()?;
        let closing = self.at;
        self.expect(")")?;
        let previous = self.last_group.replace((opening, closing));
        if previous == Some((opening + 1, closing - 1)) && !self.is_partiql() {
            return Err("The expression has redundant parentheses;".to_owned());
        }
        Ok(node)
    }

    fn call(&mut self) -> ParseResult<Node> {
        let mut function = self.peek().text.to_owned();
        if self.is_partiql() {
            function = match &*function.to_ascii_lowercase() {
                "exists" => "attribute_exists".to_owned(),
                "missing" => "attribute_not_exists".to_owned(),
                other => other.to_owned(),
            };
        }
        self.at += 2;
        self.count_operators(1)?;
        let operands = self.separated(",", Self::expression)?;
        self.expect(")")?;
        Ok(Node::Call(function, operands))
    }

    /// Reads a name. In PartiQL it may be a keyword.
    fn member_name(&mut self) -> ParseResult<Arc<str>> {
        let token = self.peek();
        let name = match (token.kind, &self.bindings) {
            (TokenKind::Word, Bindings::Placeholders(_))
                if RESERVED_WORDS.contains(&*token.text.to_ascii_uppercase()) =>
            {
                return Err(format!(
                    "Attribute name is a reserved keyword; reserved keyword: {}",
                    token.text
                ));
            }
            (TokenKind::Word, _) => token.text.into(),
            (TokenKind::NamePlaceholder, Bindings::Placeholders(all)) => all.name(token.text)?,
            (TokenKind::QuotedName, _) if token.text != "\"\"" => token.unquoted().into(),
            _ => return Err(self.syntax_error()),
        };
        self.at += 1;
        Ok(name)
    }

    /// Reads what is between the brackets of a path.
    fn subscript(&mut self) -> ParseResult<Step> {
        let token = self.peek();
        let step = match (token.kind, token.text.parse::<u32>()) {
            (TokenKind::Number, Ok(index)) => Step::Index(index as usize),
            (TokenKind::Number, Err(_)) => {
                return Err(format!(
                    "List index is not within the allowable range; index: [{}]",
                    token.text
                ));
            }
            (TokenKind::String, _) if token.text != "''" => Step::Name(token.unquoted().into()),
            _ => return Err(self.syntax_error()),
        };
        self.at += 1;
        Ok(step)
    }

    /// Reads a value of PartiQL. `level` is 1 outside of lists and maps.
    fn literal(&mut self, level: usize) -> ParseResult<AttributeValue> {
        // An inserted item is one level above its attributes.
        if level > LEVELS_MAX + 1 {
            return Err(TOO_DEEP.to_owned());
        }
        let element = |parser: &mut Self| parser.literal(level + 1);
        if self.accept("[") {
            return self.collection("]", element).map(AttributeValue::List);
        }
        if self.accept("{") {
            let members =
                self.collection("}", |parser| Ok((parser.member_key()?, element(parser)?)))?;
            return Item::new(members).map(AttributeValue::Map);
        }
        if self.accept("<<") {
            return set_literal(self.collection(">>", element)?);
        }

        let sign = ["-", "+"].into_iter().find(|sign| self.accept(sign));
        let token = self.peek();
        let value = match (token.kind, sign, &mut self.bindings) {
            (TokenKind::Number, ..) => {
                let text = [sign.unwrap_or_default(), token.text].concat();
                AttributeValue::Scalar(Scalar::Number(text.parse()?))
            }
            (TokenKind::String, None, _) => token.unquoted().as_str().into(),
            (TokenKind::ValuePlaceholder, None, Bindings::Parameters(unused)) => {
                unused.next().ok_or_else(wrong_parameter_count)?
            }
            (_, None, _) if token.is("NULL") => AttributeValue::Null,
            (_, None, _) if token.is("TRUE") || token.is("FALSE") => {
                AttributeValue::Bool(token.is("TRUE"))
            }
            _ => return Err(self.syntax_error()),
        };
        self.at += 1;
        Ok(value)
    }

    /// Reads the elements of a literal, and its closing symbol.
    fn collection<T>(
        &mut self,
        closing: &str,
        element: impl FnMut(&mut Self) -> ParseResult<T>,
    ) -> ParseResult<Vec<T>> {
        if self.accept(closing) {
            return Ok(Vec::new());
        }
        let elements = self.separated(",", element)?;
        self.expect(closing)?;
        Ok(elements)
    }

    /// Reads `'name':` in the literal of a map.
    fn member_key(&mut self) -> ParseResult<Box<str>> {
        let token = self.peek();
        if !matches!(token.kind, TokenKind::String | TokenKind::QuotedName) {
            return Err(self.syntax_error());
        }
        self.at += 1;
        self.expect(":")?;
        Ok(token.unquoted().into())
    }
}

fn set_literal(elements: Vec<AttributeValue>) -> ParseResult<AttributeValue> {
    let scalar = |element| {
        match element {
        AttributeValue::Scalar(scalar) => Ok(scalar),
        _ => Err("Unsupported data type in Bag. DynamoDB only supports either numbers or strings in bags".to_owned()),
    }
    };
    let elements: Vec<Scalar> = elements
        .into_iter()
        .map(scalar)
        .collect::<ParseResult<_>>()?;
    let kind = elements.first().map_or(ScalarType::String, Scalar::kind);
    AttributeValue::set(kind, elements)
}

fn wrong_parameter_count() -> String {
    "Number of parameters in request and statement don't match.".to_owned()
}
