//! The parts of a PartiQL statement that policies evaluate. Source:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/ql-iam.html>

use std::collections::BTreeSet;

use super::document::Json;
use super::expression::Token::{self, Symbol};
use super::expression::{add_attributes, split, tokenize_statement};

/// A parsed statement.
#[derive(Debug, Default)]
pub(super) struct PartiqlStatement<'a> {
    /// The action without its service, such as `PartiQLSelect`.
    pub(super) action: &'static str,
    pub(super) table: &'a str,
    pub(super) index: Option<&'a str>,
    /// The `WHERE` clause. For `INSERT` it is a condition that matches the new item.
    pub(super) condition: Vec<Token<'a>>,
    pub(super) attributes: BTreeSet<&'a str>,
    /// Whether a `SELECT` lists its attributes.
    pub(super) has_projection: bool,
    /// The `RETURNING` clause in the form of `ReturnValues`.
    pub(super) return_values: Option<&'static str>,
}

/// The keywords that can follow the table.
const CLAUSES: [&str; 6] = ["ORDER", "REMOVE", "RETURNING", "SET", "VALUE", "WHERE"];

/// Parses a statement. `None` unless it has exactly one table.
pub(super) fn parse<'a>(text: &'a str, parameters: &'a [Json]) -> Option<PartiqlStatement<'a>> {
    let tokens = tokenize_statement(text, parameters)?;
    let tokens = match tokens.strip_suffix(&[Symbol(';')]).unwrap_or(&tokens) {
        [exists, Symbol('('), inner @ .., Symbol(')')] if exists.is("EXISTS") => inner,
        tokens => tokens,
    };
    let mut statement = PartiqlStatement::default();
    let (action, rest) = match tokens {
        [verb, rest @ ..] if verb.is("SELECT") => {
            let from = rest.iter().position(|token| token.is("FROM"))?;
            statement.add_projection(&rest[..from])?;
            ("PartiQLSelect", &rest[from + 1..])
        }
        [verb, into, rest @ ..] if verb.is("INSERT") && into.is("INTO") => ("PartiQLInsert", rest),
        [verb, from, rest @ ..] if verb.is("DELETE") && from.is("FROM") => ("PartiQLDelete", rest),
        [verb, rest @ ..] if verb.is("UPDATE") || verb.is("FROM") => ("PartiQLUpdate", rest),
        _ => return None,
    };
    let (table, index, rest) = match rest {
        [table, Symbol('.'), index, rest @ ..] => (table, Some(index.name()?), rest),
        [table, rest @ ..] => (table, None, rest),
        [] => return None,
    };
    (statement.action, statement.table, statement.index) = (action, table.name()?, index);
    let is_nested = |token: &Token<'_>| token.is("FROM") || *token == Symbol(';');
    if rest.iter().any(is_nested) || (index.is_some() && action != "PartiQLSelect") {
        return None;
    }
    let mut keywords = Vec::new();
    let mut is_nested_name = false;
    let clauses = split(rest, |token| {
        let keyword = CLAUSES.into_iter().find(|keyword| token.is(keyword));
        // A word after a dot is an attribute name, not a keyword, as in `a.value`.
        let keyword = keyword.filter(|_| !is_nested_name);
        is_nested_name = *token == Symbol('.');
        keywords.extend(keyword);
        keyword.is_some()
    });
    let (before, clauses) = clauses.split_first()?;
    for (keyword, clause) in keywords.into_iter().zip(clauses) {
        statement.add_clause(keyword, clause)?;
    }
    before.is_empty().then_some(statement)
}

impl<'a> PartiqlStatement<'a> {
    fn add_projection(&mut self, projection: &[Token<'a>]) -> Option<()> {
        self.has_projection = projection != [Symbol('*')];
        if self.has_projection {
            self.add_paths(projection)?;
        }
        Some(())
    }

    /// Adds the attributes of a list of paths.
    fn add_paths(&mut self, paths: &[Token<'a>]) -> Option<()> {
        for path in paths.split(|token| *token == Symbol(',')) {
            self.attributes.insert(path.first()?.name()?);
            add_attributes(path, &mut self.attributes);
        }
        Some(())
    }

    fn add_clause(&mut self, keyword: &str, clause: &[Token<'a>]) -> Option<()> {
        match (keyword, clause) {
            ("REMOVE", _) => return self.add_paths(clause),
            ("VALUE", _) if self.action == "PartiQLInsert" => return self.add_item(clause),
            ("RETURNING", [amount, age, Symbol('*')]) => {
                self.return_values = Some(match (amount.is("MODIFIED"), age.is("NEW")) {
                    (false, false) => "ALL_OLD",
                    (false, true) => "ALL_NEW",
                    (true, false) => "UPDATED_OLD",
                    (true, true) => "UPDATED_NEW",
                });
                return Some(());
            }
            ("WHERE", _) if self.condition.is_empty() => self.condition = clause.to_vec(),
            ("ORDER", [by, ..]) if by.is("BY") => {}
            ("SET", _) => {
                for assignment in split(clause, |token| *token == Symbol(',')) {
                    self.attributes
                        .extend(assignment.first().and_then(Token::name));
                }
            }
            _ => return None,
        }
        add_attributes(clause, &mut self.attributes);
        // Count single-quoted strings before an operator as attributes too, because the embedded
        // server accepts them as names.
        for pair in clause.windows(2) {
            let is_operator = ["BETWEEN", "IN", "IS"].iter().any(|word| pair[1].is(word));
            if let Token::Text(name) = pair[0]
                && (is_operator || matches!(pair[1], Symbol('=' | '<' | '!' | '.' | '[')))
            {
                self.attributes.insert(name);
            }
        }
        Some(())
    }

    /// Adds the attributes of `{'name': value, ...}`.
    fn add_item(&mut self, clause: &[Token<'a>]) -> Option<()> {
        let end = clause.iter().rposition(|token| *token == Symbol('}'))?;
        let members = clause[..end].strip_prefix(&[Symbol('{')])?;
        let mut in_set = 0_i32;
        let members = split(members, |token| {
            in_set += i32::from(*token == Symbol('<')) - i32::from(*token == Symbol('>'));
            in_set == 0 && *token == Symbol(',')
        });
        for member in members {
            let (name, value) = match member {
                [Token::Text(name), Symbol(':'), value @ ..] if !name.contains('\'') => {
                    (name, value)
                }
                [
                    Token::Name(name) | Token::Word(name),
                    Symbol(':'),
                    value @ ..,
                ] => (name, value),
                _ => return None,
            };
            self.attributes.insert(name);
            let value = match value {
                [single] => *single,
                _ => Token::Value(None),
            };
            let term = [Token::Word("AND"), Token::Name(name), Symbol('='), value];
            self.condition.extend(term);
        }
        Some(())
    }
}
