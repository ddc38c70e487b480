//! Limits how often a request copies stored values. The engine checks an item's size only after it
//! has built the item, and `SET a = x, b = x, ...` builds hundreds of copies of `x`.

use std::collections::BTreeMap;
use std::ops::Range;

use dynoxide::types::MAX_ITEM_SIZE;
use dynoxide::{AttributeValue, Database, DynoxideError, Item, Result};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::limits::opaque_length;

/// The number of copies that need no check. One call of `list_append` has two.
const COPIES_UNCHECKED: usize = 2;
/// The bytes that all updates of a request may copy, which is AWS's limit for a transaction.
const REQUEST_MAX_BYTES: usize = 4 << 20;
const SYMBOLS: &str = "()[]{}<>=!+-*/,.?'\"`";

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token<'a> {
    /// A keyword, a name, a placeholder or a number.
    Word(&'a str),
    /// A name in double quotes, without them.
    Quoted(String),
    /// A string in single quotes, without them.
    Text(String),
    Symbol(char),
}

impl Token<'_> {
    fn is(&self, keyword: &str) -> bool {
        matches!(self, Self::Word(word) if word.eq_ignore_ascii_case(keyword))
    }
}

/// A token with its position in the text, and the number of parentheses around it.
struct SpannedToken<'a> {
    token: Token<'a>,
    span: Range<usize>,
    depth: usize,
}

/// Splits an update expression or a PartiQL statement into tokens, without its comments.
fn tokenize(text: &str) -> Vec<SpannedToken<'_>> {
    let (mut tokens, mut start, mut depth) = (Vec::new(), 0_usize, 0_usize);
    while let Some(first) = text[start..].chars().next() {
        let rest = &text[start..];
        let ends_word = |c: char| c.is_whitespace() || SYMBOLS.contains(c);
        let (token, length) = match opaque_length(rest) {
            Some(mut length) if matches!(first, '"' | '\'') => {
                // Two quotation marks in a row stand for one.
                while rest[length..].starts_with(first) {
                    length += opaque_length(&rest[length..]).unwrap_or(1);
                }
                let inner = rest[1..length].strip_suffix(first).unwrap_or_default();
                let token = match first {
                    '"' => Token::Quoted(inner.replace("\"\"", "\"")),
                    _ => Token::Text(inner.replace("''", "'")),
                };
                (Some(token), length)
            }
            Some(length) => (None, length),
            None if first.is_whitespace() => (None, first.len_utf8()),
            None if ends_word(first) => (Some(Token::Symbol(first)), 1),
            None => {
                let length = rest.find(ends_word).unwrap_or(rest.len());
                (Some(Token::Word(&rest[..length])), length)
            }
        };
        depth = depth.saturating_sub(usize::from(first == ')'));
        let span = start..start + length;
        tokens.extend(token.map(|token| SpannedToken { token, span, depth }));
        depth += usize::from(first == '(');
        start += length;
    }
    tokens
}

/// Whether a PartiQL statement starts with a keyword.
pub(super) fn has_verb(text: &str, verb: &str) -> bool {
    tokenize(text).first().is_some_and(|one| one.token.is(verb))
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Name(String),
    Index(usize),
}

/// Reads the document path at the start of `tokens`, and returns it with its number of tokens. It
/// ends before a step that is not understood, so it covers at least what the engine reads.
fn read_path(tokens: &[SpannedToken<'_>], aliases: &Value) -> Option<(Vec<Step>, usize)> {
    let at = |index: usize| tokens.get(index).map(|one| &one.token);
    let name = |index: usize| match at(index)? {
        Token::Word(word) if word.starts_with(':') => None,
        Token::Word(word) => Some(Step::Name(
            aliases[*word].as_str().unwrap_or(word).to_owned(),
        )),
        Token::Quoted(name) => Some(Step::Name(name.clone())),
        Token::Text(_) | Token::Symbol(_) => None,
    };
    let (mut path, mut length) = (vec![name(0)?], 1_usize);
    loop {
        let (step, more) = match (at(length), at(length + 1)) {
            (Some(Token::Symbol('(')), _) => return None,
            (Some(Token::Symbol('.')), _) => (name(length + 1), 2),
            (Some(Token::Symbol('[')), Some(Token::Word(index))) => {
                (index.parse().ok().map(Step::Index), 3)
            }
            (Some(Token::Symbol('[')), Some(Token::Text(name))) => {
                (Some(Step::Name(name.clone())), 3)
            }
            _ => (None, 0),
        };
        let Some(step) = step else {
            return Some((path, length));
        };
        path.push(step);
        length += more;
    }
}

fn resolve<'a>(item: &'a Item, path: &[Step]) -> Option<&'a AttributeValue> {
    let (Step::Name(first), rest) = path.split_first()? else {
        return None;
    };
    rest.iter()
        .try_fold(item.get(first)?, |value, step| match (value, step) {
            (AttributeValue::M(map), Step::Name(name)) => map.get(name),
            (AttributeValue::L(list), Step::Index(index)) => list.get(*index),
            _ => None,
        })
}

/// Returns the paths that the assignments of an update read from `item`.
fn operands(tokens: &[SpannedToken<'_>], aliases: &Value, item: &Item) -> Vec<Vec<Step>> {
    let (mut paths, mut at, mut is_value) = (Vec::new(), 0_usize, false);
    while let Some(SpannedToken { token, depth, .. }) = tokens.get(at) {
        let is_clause = ["ADD", "DELETE", "REMOVE", "SET"]
            .iter()
            .any(|one| token.is(one));
        if *depth == 0 && (is_clause || matches!(token, Token::Symbol(',' | '='))) {
            is_value = *token == Token::Symbol('=');
        }
        let found = read_path(&tokens[at..], aliases).filter(|_| is_value || *depth > 0);
        let Some((path, length)) = found else {
            at += 1;
            continue;
        };
        let is_first_choice = at >= 2
            && tokens[at - 2].token.is("if_not_exists")
            && tokens[at - 1].token == Token::Symbol('(');
        at += length;
        if is_first_choice && resolve(item, &path).is_some() {
            while tokens.get(at).is_some_and(|one| one.depth >= *depth) {
                at += 1;
            }
        }
        paths.push(path);
    }
    paths
}

/// Returns the bytes that an update copies from an item. It stops counting above the size limit.
fn copied_bytes(tokens: &[SpannedToken<'_>], aliases: &Value, item: &Item) -> usize {
    let mut bytes = 0;
    for path in operands(tokens, aliases, item) {
        bytes += resolve(item, &path).map_or(0, AttributeValue::size);
        if bytes > MAX_ITEM_SIZE {
            break;
        }
    }
    bytes
}

fn request<T: DeserializeOwned>(input: Value) -> Result<T> {
    serde_json::from_value(input).map_err(|error| super::unreadable(&error.to_string()))
}

/// Returns the stored item that an update or a PartiQL statement changes, if there is one. There are
/// several only for a statement that the engine will reject.
pub(super) fn updated_items(database: &Database, part: &Value) -> Result<Vec<Item>> {
    match part["Statement"].as_str() {
        Some(text) if has_verb(text, "UPDATE") => select_updated(database, part, text),
        Some(_) => Ok(Vec::new()),
        None => {
            let input = json!({ "TableName": part["TableName"], "Key": part["Key"] });
            match request(input).and_then(|input| database.get_item(input)) {
                Ok(found) => Ok(Vec::from_iter(found.item)),
                Err(error) if error.status_code() >= 500 => Err(error),
                // Harmless: the update reports a wrong table or key itself.
                Err(_) => Ok(Vec::new()),
            }
        }
    }
}

fn copied_by_expression(database: &Database, update: &Value, text: &str) -> Result<usize> {
    let (tokens, aliases) = (tokenize(text), &update["ExpressionAttributeNames"]);
    if operands(&tokens, aliases, &Item::new()).len() <= COPIES_UNCHECKED {
        return Ok(0);
    }
    let item = updated_items(database, update)?.pop();
    Ok(item.map_or(0, |item| copied_bytes(&tokens, aliases, &item)))
}

/// Returns the position of a keyword's last occurrence outside of parentheses.
fn last_keyword(tokens: &[SpannedToken<'_>], keyword: &str) -> Option<usize> {
    let is_it = |one: &SpannedToken<'_>| one.depth == 0 && one.token.is(keyword);
    tokens.iter().rposition(is_it)
}

/// Returns the bytes that a PartiQL `UPDATE` copies.
fn copied_by_statement(database: &Database, statement: &Value, text: &str) -> Result<usize> {
    let tokens = tokenize(text);
    let changes = &tokens[..last_keyword(&tokens, "WHERE").unwrap_or(0)];
    // Only functions copy values in PartiQL.
    let is_call = |one: &&SpannedToken<'_>| one.token == Token::Symbol('(');
    if changes.iter().filter(is_call).count() < COPIES_UNCHECKED {
        return Ok(0);
    }
    let items = select_updated(database, statement, text)?;
    let copied = |item: &Item| copied_bytes(changes, &Value::Null, item);
    Ok(items.iter().map(copied).max().unwrap_or(0))
}

/// Reads the item of a PartiQL `UPDATE`, with the statement's own condition.
fn select_updated(database: &Database, statement: &Value, text: &str) -> Result<Vec<Item>> {
    let tokens = tokenize(text);
    // The engine rejects an update without a condition.
    let Some(condition) = last_keyword(&tokens, "WHERE") else {
        return Ok(Vec::new());
    };
    let changes = &tokens[..condition];
    let is_clause = |one: &&SpannedToken<'_>| one.token.is("SET") || one.token.is("REMOVE");
    let Some(clause) = changes.iter().skip(2).find(is_clause) else {
        return Ok(Vec::new());
    };
    let table = &text[tokens[0].span.end..clause.span.start];
    let end = last_keyword(&tokens, "RETURNING").filter(|at| *at > condition);
    let end = end.map_or(text.len(), |at| tokens[at].span.start);
    let condition = &text[tokens[condition].span.start..end];
    let mut input = json!({ "Statement": format!("SELECT * FROM {table} {condition}") });
    let used = changes.iter().filter(|one| one.token == Token::Symbol('?'));
    let parameters = statement["Parameters"].as_array().into_iter().flatten();
    let parameters: Vec<Value> = parameters.skip(used.count()).cloned().collect();
    if !parameters.is_empty() {
        input["Parameters"] = parameters.into();
    }
    let page = super::statements::execute(database, request(input)?)?;
    Ok(page.items.into_iter().flatten().collect())
}

/// Rejects a PartiQL `SELECT` that returns a value many times. The engine checks only
/// `ProjectionExpression` for that.
fn check_projection(text: &str) -> Result<()> {
    let (tokens, mut at) = (tokenize(text), 1_usize);
    let end = tokens.iter().rposition(|one| one.token.is("FROM"));
    let (end, mut counts) = (end.unwrap_or(0), BTreeMap::<Vec<Step>, usize>::new());
    while at < end {
        let found = read_path(&tokens[at..end], &Value::Null);
        at += found.as_ref().map_or(1, |(_, length)| *length);
        if let Some((path, _)) = found {
            *counts.entry(path).or_default() += 1;
        }
    }
    let copies = |path: &Vec<Step>| -> usize {
        let prefixes = (1..=path.len()).filter_map(|length| counts.get(&path[..length]));
        prefixes.sum()
    };
    if counts.keys().any(|path| copies(path) > COPIES_UNCHECKED) {
        let text = "Document paths overlap with each other; must remove or rewrite these paths";
        return Err(DynoxideError::ValidationException(text.to_owned()));
    }
    Ok(())
}

/// Checks the updates and the statements of a request. No write may run until it is executed.
pub(super) fn check(database: &Database, parts: &[Value]) -> Result<()> {
    let mut total = 0;
    for part in parts {
        let expression = part["UpdateExpression"].as_str();
        let mut bytes =
            expression.map_or(Ok(0), |text| copied_by_expression(database, part, text))?;
        match part["Statement"].as_str() {
            Some(text) if has_verb(text, "SELECT") => check_projection(text)?,
            Some(text) if has_verb(text, "UPDATE") => {
                bytes += copied_by_statement(database, part, text)?;
            }
            _ => {}
        }
        total += bytes;
        if bytes > MAX_ITEM_SIZE || total > REQUEST_MAX_BYTES {
            let text = "Item size to update has exceeded the maximum allowed size";
            return Err(DynoxideError::ValidationException(text.to_owned()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a database with one item, in which `b` and `m.l[0]` have 100 kB each.
    fn database() -> Database {
        let database = Database::memory().unwrap();
        let large = json!({ "L": [{ "S": "x".repeat(100_000) }] });
        let table = json!({
            "TableName": "tab", "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{ "AttributeName": "id", "KeyType": "HASH" }],
            "AttributeDefinitions": [{ "AttributeName": "id", "AttributeType": "S" }],
        });
        let item = json!({ "TableName": "tab", "Item": {
            "id": { "S": "k" }, "b": large, "m": { "M": { "l": { "L": [large] }, "n": { "N": "1" } } },
        }});
        for (operation, input) in [("CreateTable", table), ("PutItem", item)] {
            let done = super::super::call(&database, operation, &input.to_string());
            done.unwrap().unwrap();
        }
        database
    }

    fn assignments(value: &str) -> String {
        let all: Vec<_> = (0..5).map(|n| format!("a{n} = {value}")).collect();
        all.join(", ")
    }

    #[test]
    fn an_expression_cannot_copy_more_than_an_item_holds() {
        let database = database();
        for (value, fits) in [
            ("b", false),
            ("(#b)", false),
            ("m.l[0]", false),
            ("list_append(:v, b)", false),
            ("if_not_exists(nothing, b)", false),
            ("if_not_exists(m.n, b)", true),
            ("m.n + m.n", true),
            (":v", true),
        ] {
            let update = json!({
                "TableName": "tab", "Key": { "id": { "S": "k" } },
                "UpdateExpression": format!("SET {} REMOVE b, m", assignments(value)),
                "ExpressionAttributeNames": { "#b": "b" },
            });
            assert_eq!(check(&database, &[update]).is_ok(), fits, "{value}");
        }
    }

    #[test]
    fn a_statement_cannot_copy_more_than_an_item_holds() {
        let database = database();
        let update = |value: &str| {
            let changes = assignments(value);
            format!("UPDATE \"tab\" SET c = ?, {changes} WHERE id = ? RETURNING ALL NEW *")
        };
        for (text, fits) in [
            (update("list_append(\"b\", [1])"), false),
            (update("list_append([1], m.l[0])"), false),
            (update("list_append(nothing, ['b'])"), true),
            ("SELECT m, m.l, m.l[00] FROM tab".to_owned(), false),
            ("SELECT b, m.l, m.n FROM tab".to_owned(), true),
        ] {
            let parameters = json!([{ "S": "c" }, { "S": "k" }]);
            let statement = json!({ "Statement": text, "Parameters": parameters });
            assert_eq!(check(&database, &[statement]).is_ok(), fits, "{text}");
        }
    }
}
