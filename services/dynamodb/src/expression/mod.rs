//! Expressions: conditions, filters, key conditions, projections and updates.
//!
//! - `lexer` and `parser` read all of them, and PartiQL, into one kind of tree.
//! - `condition`, `update` and `projection` check such a tree, and evaluate the result on items.
//! - `legacy` translates the parameters that are older than expressions, and `partiql` statements.
//!
//! A value or a name is shared by all places that use its placeholder, so a parsed expression is
//! never much larger than its request.
//!
//! Source: <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/Expressions.html>

mod condition;
mod legacy;
mod lexer;
mod parser;
mod partiql;
mod path;
mod placeholders;
mod projection;
mod update;

use std::collections::BTreeMap;

pub(crate) use self::condition::{Comparator, Condition, Operand};
use self::parser::{Bindings, Parser};
pub(crate) use self::partiql::{Ordering, Select, Statement, TableName, Verb};
use self::placeholders::Placeholders;
pub(crate) use self::projection::Projection;
pub(crate) use self::update::Update;
use crate::error::invalid;
use crate::{Item, Result, model};

const EXPRESSION_MAX_BYTES: usize = 4_096;
/// The work of evaluating an operand or looking up a path, as a number of examined bytes.
const STEP_WORK: usize = 32;

/// The result of a step that fails with AWS's message, to which the caller adds the member's name.
type ParseResult<T> = std::result::Result<T, String>;

/// The legacy conditions of a search, by attribute.
type LegacyConditions = BTreeMap<String, model::Condition>;

/// The members of a request, or of one of its actions, that have expressions or stand for them.
#[derive(Debug, Default)]
pub(crate) struct ExpressionMembers {
    pub(crate) names: Option<BTreeMap<String, String>>,
    pub(crate) values: Option<Item>,
    pub(crate) condition: Option<String>,
    pub(crate) filter: Option<String>,
    pub(crate) key_condition: Option<String>,
    pub(crate) projection: Option<String>,
    pub(crate) update: Option<String>,
    pub(crate) attributes_to_get: Option<Vec<String>>,
    pub(crate) attribute_updates: Option<BTreeMap<String, model::AttributeValueUpdate>>,
    pub(crate) conditional_operator: Option<String>,
    pub(crate) expected: Option<BTreeMap<String, model::ExpectedAttributeValue>>,
    pub(crate) key_conditions: Option<LegacyConditions>,
    pub(crate) query_filter: Option<LegacyConditions>,
    pub(crate) scan_filter: Option<LegacyConditions>,
}

/// The parsed form of [`ExpressionMembers`].
#[derive(Debug)]
pub(crate) struct Expressions {
    /// The condition of a write, or the filter of a search.
    pub(crate) condition: Option<Condition>,
    pub(crate) key_condition: Option<Condition>,
    pub(crate) projection: Option<Projection>,
    pub(crate) update: Option<Update>,
}

impl ExpressionMembers {
    /// # Errors
    /// A member is invalid, a placeholder is undefined or unused, or both styles are mixed.
    pub(crate) fn parse(self) -> Result<Expressions> {
        self.check_styles()?;
        let placeholders = &Placeholders::new(self.names, self.values)?;
        let condition = |parser: &mut Parser<'_>| Condition::new(parser.expression()?);
        let (condition_member, condition_text) = match self.filter {
            Some(text) => ("FilterExpression", Some(text)),
            None => ("ConditionExpression", self.condition),
        };
        let mut parsed = Expressions {
            update: parse("UpdateExpression", self.update, placeholders, Update::parse)?,
            key_condition: parse(
                "KeyConditionExpression",
                self.key_condition,
                placeholders,
                condition,
            )?,
            condition: parse(condition_member, condition_text, placeholders, condition)?,
            projection: parse(
                "ProjectionExpression",
                self.projection,
                placeholders,
                Projection::parse,
            )?,
        };
        placeholders.check_all_used()?;

        let legacy_conditions = match (self.expected, self.query_filter.or(self.scan_filter)) {
            (Some(expected), _) => legacy::expected(expected)?,
            (None, filter) => legacy::conditions(filter.unwrap_or_default())?,
        };
        let operator = self.conditional_operator.as_deref();
        if let Some(condition) = legacy::join(legacy_conditions, operator)? {
            parsed.condition = Some(condition);
        }
        if let Some(conditions) = self.key_conditions {
            parsed.key_condition = Some(Condition::And(legacy::conditions(conditions)?));
        }
        if let Some(names) = self.attributes_to_get {
            parsed.projection = Some(legacy::projection(names)?);
        }
        if let Some(updates) = self.attribute_updates {
            parsed.update = Some(legacy::update(updates)?);
        }
        Ok(parsed)
    }

    /// Rejects legacy parameters beside expressions, and placeholders without expressions.
    fn check_styles(&self) -> Result<()> {
        let present = |members: &[(&'static str, bool)]| {
            let names = members.iter().filter(|(_, is_present)| *is_present);
            names.map(|(name, _)| *name).collect::<Vec<_>>().join(", ")
        };
        let expressions = present(&[
            ("ProjectionExpression", self.projection.is_some()),
            ("UpdateExpression", self.update.is_some()),
            ("ConditionExpression", self.condition.is_some()),
            ("FilterExpression", self.filter.is_some()),
            ("KeyConditionExpression", self.key_condition.is_some()),
        ]);
        // `KeyConditions` is accepted beside the other expressions, because they are older than its own.
        let has_two_key_conditions = self.key_conditions.is_some() && self.key_condition.is_some();
        let legacy = present(&[
            ("AttributesToGet", self.attributes_to_get.is_some()),
            ("AttributeUpdates", self.attribute_updates.is_some()),
            ("Expected", self.expected.is_some()),
            ("QueryFilter", self.query_filter.is_some()),
            ("ScanFilter", self.scan_filter.is_some()),
            ("ConditionalOperator", self.conditional_operator.is_some()),
            ("KeyConditions", has_two_key_conditions),
        ]);

        let message = if !expressions.is_empty() && !legacy.is_empty() {
            format!(
                "Can not use both expression and non-expression parameters in the same request: \
                 Non-expression parameters: {{{legacy}}} Expression parameters: {{{expressions}}}"
            )
        } else if expressions.is_empty() && self.names.is_some() {
            "ExpressionAttributeNames can only be specified when using expressions".to_owned()
        } else if expressions.is_empty() && self.values.is_some() {
            "ExpressionAttributeValues can only be specified when using expressions: \
             ConditionExpression is null"
                .to_owned()
        } else {
            return Ok(());
        };
        Err(invalid(message))
    }
}

/// Parses the expression of a member, if the request has it. `read` must read all of it.
fn parse<T>(
    member: &str,
    text: Option<String>,
    placeholders: &Placeholders,
    read: impl FnOnce(&mut Parser<'_>) -> ParseResult<T>,
) -> Result<Option<T>> {
    let Some(text) = text else {
        return Ok(None);
    };
    let parsed = match text.len() {
        0 => Err("The expression can not be empty;".to_owned()),
        1..=EXPRESSION_MAX_BYTES => {
            Parser::new(&text, Bindings::Placeholders(placeholders)).read_all(read)
        }
        size => Err(format!(
            "Expression size has exceeded the maximum allowed size; expression size: {size}"
        )),
    };
    let parsed = parsed.map_err(|reason| invalid(format!("Invalid {member}: {reason}")))?;
    Ok(Some(parsed))
}

fn wrong_operand_type(operator: &str, type_name: &str) -> String {
    format!(
        "Incorrect operand type for operator or function; operator or function: {operator}, \
         operand type: {type_name}"
    )
}

fn requires_path(function: &str) -> String {
    format!("Operator or function requires a document path; operator or function: {function}")
}

/// Returns the operands of a function that takes `N`.
fn operands<T, const N: usize>(function: &str, all: Vec<T>) -> ParseResult<[T; N]> {
    all.try_into().map_err(|all: Vec<T>| {
        format!(
            "Incorrect number of operands for operator or function; operator or function: \
             {function}, number of operands: {}",
            all.len()
        )
    })
}
