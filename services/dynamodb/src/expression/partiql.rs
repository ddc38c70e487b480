//! PartiQL's statements. Source:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/ql-reference.statements.html>

use std::ops::Range;
use std::sync::Arc;

use super::parser::{Bindings, Parser};
use super::{Condition, ParseResult, Projection, Update};
use crate::action::ReturnValues;
use crate::error::invalid;
use crate::{AttributeValue, Item, Result};

#[derive(Debug)]
pub(crate) struct Statement {
    pub(crate) table: TableName,
    pub(crate) verb: Verb,
    /// The `WHERE` clause.
    pub(crate) condition: Option<Condition>,
    /// The `RETURNING` clause.
    pub(crate) return_values: ReturnValues,
}

#[derive(Debug)]
pub(crate) struct TableName {
    pub(crate) name: String,
    /// Its bytes in the statement, with any quotes.
    pub(crate) span: Range<usize>,
}

#[derive(Debug)]
pub(crate) enum Verb {
    Select(Select),
    /// `EXISTS(SELECT ...)`, which is a condition of a transaction.
    Exists,
    Insert(Item),
    Update(Update),
    Delete,
}

#[derive(Debug)]
pub(crate) struct Select {
    pub(crate) index: Option<String>,
    /// `None` for `*`.
    pub(crate) projection: Option<Projection>,
    pub(crate) order: Vec<Ordering>,
}

/// A term of `ORDER BY`.
#[derive(Debug)]
pub(crate) struct Ordering {
    pub(crate) attribute: Arc<str>,
    pub(crate) is_ascending: bool,
}

impl Statement {
    /// # Errors
    /// The statement is malformed, or does not have one `?` for each parameter.
    pub(crate) fn parse(text: &str, parameters: Vec<AttributeValue>) -> Result<Self> {
        for parameter in &parameters {
            parameter.check(1)?;
        }
        let parser = Parser::new(text, Bindings::Parameters(parameters.into_iter()));
        parser.read_all(statement).map_err(|reason| {
            if reason.starts_with("Syntax error") {
                invalid(format!(
                    "Statement wasn't well formed, can't be processed: {reason}"
                ))
            } else {
                invalid(reason)
            }
        })
    }

    fn new(table: TableName, verb: Verb) -> Self {
        Self {
            table,
            verb,
            condition: None,
            return_values: ReturnValues::None,
        }
    }
}

fn statement(parser: &mut Parser<'_>) -> ParseResult<Statement> {
    let statement = if parser.accept("EXISTS") {
        exists(parser)?
    } else if parser.accept("INSERT") {
        insert(parser)?
    } else if parser.accept("UPDATE") {
        let table = table_name(parser)?;
        let update = Update::parse(parser)?;
        with_write_clauses(parser, Statement::new(table, Verb::Update(update)))?
    } else if parser.accept("DELETE") {
        delete(parser)?
    } else {
        select(parser)?
    };
    parser.accept(";");
    Ok(statement)
}

fn table_name(parser: &mut Parser<'_>) -> ParseResult<TableName> {
    let token = parser.peek();
    Ok(TableName {
        name: parser.name()?.to_string(),
        span: token.start..token.start + token.text.len(),
    })
}

fn select(parser: &mut Parser<'_>) -> ParseResult<Statement> {
    parser.expect("SELECT")?;
    let projection = (!parser.accept("*"))
        .then(|| Projection::parse(parser))
        .transpose()?;
    parser.expect("FROM")?;
    let table = table_name(parser)?;
    let index = parser.accept(".").then(|| parser.name()).transpose()?;
    let condition = where_clause(parser)?;

    let mut order = Vec::new();
    if parser.accept("ORDER") {
        parser.expect("BY")?;
        order = parser.separated(",", |parser| {
            let attribute = parser.name()?;
            let is_ascending = parser.accept("ASC") || !parser.accept("DESC");
            Ok(Ordering {
                attribute,
                is_ascending,
            })
        })?;
    }
    let index = index.map(|name| name.to_string());
    Ok(Statement {
        condition,
        ..Statement::new(
            table,
            Verb::Select(Select {
                index,
                projection,
                order,
            }),
        )
    })
}

fn exists(parser: &mut Parser<'_>) -> ParseResult<Statement> {
    parser.expect("(")?;
    let inner = select(parser)?;
    parser.expect(")")?;
    if matches!(&inner.verb, Verb::Select(select) if select.index.is_some()) {
        return Err("Reads on indices are not supported within transactions.".to_owned());
    }
    Ok(Statement {
        verb: Verb::Exists,
        ..inner
    })
}

fn insert(parser: &mut Parser<'_>) -> ParseResult<Statement> {
    parser.expect("INTO")?;
    let table = table_name(parser)?;
    parser.expect("VALUE")?;
    // A parameter cannot be the whole item, because policies are evaluated on the text's attributes.
    if !parser.peek().is("{") {
        return Err(parser.syntax_error());
    }
    match Arc::unwrap_or_clone(parser.value()?) {
        AttributeValue::Map(item) => Ok(Statement::new(table, Verb::Insert(item))),
        _ => Err(parser.syntax_error()),
    }
}

fn delete(parser: &mut Parser<'_>) -> ParseResult<Statement> {
    parser.expect("FROM")?;
    let table = table_name(parser)?;
    let statement = with_write_clauses(parser, Statement::new(table, Verb::Delete))?;
    if !matches!(
        statement.return_values,
        ReturnValues::None | ReturnValues::AllOld
    ) {
        return Err(
            "Invalid returning clause. Only RETURNING ALL OLD * is allowed in DELETE statements."
                .to_owned(),
        );
    }
    Ok(statement)
}

fn where_clause(parser: &mut Parser<'_>) -> ParseResult<Option<Condition>> {
    let condition = parser
        .accept("WHERE")
        .then(|| Condition::new(parser.expression()?));
    condition.transpose()
}

/// Reads `WHERE` and `RETURNING`.
fn with_write_clauses(parser: &mut Parser<'_>, mut statement: Statement) -> ParseResult<Statement> {
    statement.condition = where_clause(parser)?;
    if parser.accept("RETURNING") {
        let mut is_first = |first: &str, second: &str| {
            if parser.accept(first) {
                return Ok(true);
            }
            parser.expect(second).map(|()| false)
        };
        statement.return_values = match (is_first("ALL", "MODIFIED")?, is_first("OLD", "NEW")?) {
            (true, true) => ReturnValues::AllOld,
            (true, false) => ReturnValues::AllNew,
            (false, true) => ReturnValues::UpdatedOld,
            (false, false) => ReturnValues::UpdatedNew,
        };
        parser.expect("*")?;
    }
    Ok(statement)
}
