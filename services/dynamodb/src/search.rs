//! `Query`, `Scan` and PartiQL's `SELECT`: which ranges of a table or an index they read.
//! `key_condition` finds the range of a query, and `select` those of a statement.

mod key_condition;
mod select;

use std::collections::BTreeSet;

pub(crate) use self::key_condition::key_comparisons;
pub(crate) use self::select::{NextToken, partition_values};
use crate::capacity::CapacityDetail;
use crate::error::{invalid, invalid_parameter};
use crate::expression::{Condition, ExpressionMembers, Ordering, Projection, Select, TableName};
use crate::keys::{KeySchema, Range};
use crate::model::{ExecuteStatementInput, QueryInput, ScanInput};
use crate::{Index, IndexKind, Item, Result, TableSchema};

#[derive(Debug)]
pub(crate) enum SearchKind {
    Query {
        key_condition: Condition,
        is_forward: bool,
    },
    Scan(Range),
    Select {
        /// The bytes of the statement that name the table.
        table_span: std::ops::Range<usize>,
        order: Vec<Ordering>,
        /// A digest of the statement and its parameters.
        identity: String,
        token: Option<String>,
    },
}

/// The value of `Select`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    /// The attributes that the table or the index has, or those that a projection names.
    Default,
    AllAttributes,
    Count,
}

/// A request for a page of items.
#[derive(Debug)]
pub struct SearchRequest {
    /// The name or the ARN of the table.
    pub table: String,
    pub(crate) index: Option<String>,
    pub(crate) kind: SearchKind,
    pub(crate) filter: Option<Condition>,
    pub(crate) projection: Option<Projection>,
    pub(crate) selection: Selection,
    start_key: Option<Item>,
    pub(crate) limit: Option<i32>,
    pub(crate) is_consistent: bool,
    pub(crate) capacity: CapacityDetail,
}

/// The rows that a request reads.
#[derive(Debug)]
pub struct SearchPlan<'a> {
    pub table: TableSchema<'a>,
    pub index: Option<&'a Index>,
    /// Disjoint ranges, in the order in which they are read.
    pub ranges: Vec<Range>,
    pub is_forward: bool,
    /// Whether each entry of a local index needs its item from the table.
    pub fetches_items: bool,
}

/// Builds the request of `Query` or `Scan`. `$kind` gets the parsed key condition.
macro_rules! search_request {
    ($input:ident, $kind:expr $(, $name:ident: $more:expr)*) => {{
        let has_projection = $input.projection_expression.is_some() || $input.attributes_to_get.is_some();
        let selection = selection($input.select.as_deref(), has_projection, $input.index_name.is_some())?;
        let members = ExpressionMembers {
            names: $input.expression_attribute_names,
            values: $input.expression_attribute_values,
            filter: $input.filter_expression,
            projection: $input.projection_expression,
            attributes_to_get: $input.attributes_to_get,
            conditional_operator: $input.conditional_operator,
            $($name: $more,)*
            ..ExpressionMembers::default()
        };
        let expressions = members.parse()?;
        Ok(SearchRequest {
            table: $input.table_name,
            index: $input.index_name,
            kind: $kind(expressions.key_condition)?,
            filter: expressions.condition,
            projection: expressions.projection,
            selection,
            start_key: $input.exclusive_start_key,
            limit: $input.limit,
            is_consistent: $input.consistent_read == Some(true),
            capacity: CapacityDetail::new($input.return_consumed_capacity.as_deref()),
        })
    }};
}

impl SearchRequest {
    pub(crate) fn query(input: QueryInput) -> Result<Self> {
        let is_forward = input.scan_index_forward != Some(false);
        let kind = |key_condition: Option<Condition>| match key_condition {
            Some(key_condition) => Ok(SearchKind::Query {
                key_condition,
                is_forward,
            }),
            None => Err(invalid(
                "Either the KeyConditions or KeyConditionExpression parameter must be specified in the request.",
            )),
        };
        search_request!(
            input,
            kind,
            key_condition: input.key_condition_expression,
            key_conditions: input.key_conditions,
            query_filter: input.query_filter
        )
    }

    pub(crate) fn scan(input: ScanInput) -> Result<Self> {
        let range = segment(input.segment, input.total_segments);
        let kind = |_| range.map(SearchKind::Scan);
        search_request!(input, kind, scan_filter: input.scan_filter)
    }

    pub(crate) fn select(
        table: TableName,
        select: Select,
        filter: Option<Condition>,
        identity: String,
        input: ExecuteStatementInput,
    ) -> Self {
        let (order, token) = (select.order, input.next_token);
        Self {
            table: table.name,
            index: select.index,
            kind: SearchKind::Select {
                table_span: table.span,
                order,
                identity,
                token,
            },
            filter,
            projection: select.projection,
            selection: Selection::Default,
            start_key: None,
            limit: input.limit,
            is_consistent: input.consistent_read == Some(true),
            capacity: CapacityDetail::new(input.return_consumed_capacity.as_deref()),
        }
    }

    /// # Errors
    /// The request does not fit the table's keys and indexes.
    pub fn plan<'a>(&self, table: TableSchema<'a>) -> Result<SearchPlan<'a>> {
        let index = self
            .index
            .as_deref()
            .map(|name| self.find_index(table, name))
            .transpose()?;
        let keys = index.map_or(table.keys, |index| &index.definition.keys);
        let (mut ranges, is_forward) = match &self.kind {
            SearchKind::Query {
                key_condition,
                is_forward,
            } => {
                let range = key_condition::range(key_condition, keys)?;
                self.check_filter_has_no_key(keys)?;
                (vec![range], *is_forward)
            }
            SearchKind::Scan(range) => (vec![range.clone()], true),
            SearchKind::Select {
                order,
                identity,
                token,
                ..
            } => {
                let (mut ranges, is_forward) = select::ranges(self.filter.as_ref(), order, keys)?;
                if let Some(token) = token {
                    NextToken::resume(token, identity, &mut ranges, is_forward)?;
                }
                (ranges, is_forward)
            }
        };
        if let Some(key) = &self.start_key {
            let position = start_position(key, table, index)?;
            if !ranges[0].contains(&position) {
                return Err(invalid(match self.kind {
                    SearchKind::Scan(_) => {
                        "The provided starting key is invalid: Invalid ExclusiveStartKey. Please use ExclusiveStartKey with correct Segment."
                    }
                    _ => {
                        "The provided starting key is outside query boundaries based on provided conditions"
                    }
                }));
            }
            ranges[0].resume(&position, is_forward);
        }

        let fetches_items = index.map_or(Ok(false), |index| self.needs_items(table, index))?;
        Ok(SearchPlan {
            table,
            index,
            ranges,
            is_forward,
            fetches_items,
        })
    }

    fn find_index<'a>(&self, table: TableSchema<'a>, name: &str) -> Result<&'a Index> {
        let message = match table.index(name) {
            None => format!("The table does not have the specified index: {name}"),
            Some(index) if index.built_until.is_some() => {
                format!("Cannot read from backfilling global secondary index: {name}")
            }
            Some(index) if self.is_consistent && index.definition.kind == IndexKind::Global => {
                "Consistent reads are not supported on global secondary indexes".to_owned()
            }
            Some(index) => return Ok(index),
        };
        Err(invalid(message))
    }

    fn check_filter_has_no_key(&self, keys: &KeySchema) -> Result<()> {
        match self
            .filter
            .iter()
            .flat_map(Condition::attributes)
            .find(|name| keys.has(name))
        {
            None => Ok(()),
            Some(name) => Err(invalid(format!(
                "Filter Expression can only contain non-primary key attributes: Primary key attribute: {name}"
            ))),
        }
    }

    /// Whether the request needs attributes that an index lacks. Only a local one can fetch them.
    fn needs_items(&self, table: TableSchema<'_>, index: &Index) -> Result<bool> {
        let is_missing = |name: &&str| !table.projects(index, name);
        let projected = self.projection.iter().flat_map(Projection::attributes);
        let missing: BTreeSet<&str> = projected.filter(is_missing).collect();
        let needs_all =
            self.selection == Selection::AllAttributes && index.definition.projection.is_some();

        let name = &index.definition.name;
        if index.definition.kind == IndexKind::Local {
            let mut filtered = self.filter.iter().flat_map(Condition::attributes);
            Ok(needs_all || !missing.is_empty() || filtered.any(|name| is_missing(&name)))
        } else if needs_all {
            Err(invalid_parameter(format!(
                "Select type ALL_ATTRIBUTES is not supported for global secondary index {name} because its projection type is not ALL"
            )))
        } else if missing.is_empty() {
            Ok(false)
        } else {
            let missing = Vec::from_iter(missing).join(", ");
            Err(invalid_parameter(format!(
                "Global secondary index {name} does not project [{missing}]"
            )))
        }
    }
}

fn selection(select: Option<&str>, has_projection: bool, has_index: bool) -> Result<Selection> {
    let message = match (select, has_projection) {
        (None, _) | (Some("SPECIFIC_ATTRIBUTES"), true) => return Ok(Selection::Default),
        (Some("SPECIFIC_ATTRIBUTES"), false) => {
            "Must specify the AttributesToGet or ProjectionExpression when choosing to get SPECIFIC_ATTRIBUTES".to_owned()
        }
        (Some(select), true) => {
            format!("Cannot specify the AttributesToGet or ProjectionExpression when choosing to get {select}")
        }
        (Some("COUNT"), false) => return Ok(Selection::Count),
        (Some("ALL_ATTRIBUTES"), false) => return Ok(Selection::AllAttributes),
        (Some(_), false) if has_index => return Ok(Selection::Default),
        (Some(select), false) => format!("{select} can be used only when Querying using an IndexName"),
    };
    Err(invalid(message))
}

/// Returns the range of a scan. The model has rejected negative numbers.
fn segment(number: Option<i32>, total: Option<i32>) -> Result<Range> {
    let message = match (number, total) {
        (None, None) => return Ok(Range::all()),
        (Some(number), Some(total)) if number < total => {
            return Ok(Range::segment(number.unsigned_abs().into(), total.unsigned_abs().into()));
        }
        (Some(number), Some(total)) => format!(
            "The Segment parameter is zero-based and must be less than parameter TotalSegments: Segment: {number} is not less than TotalSegments: {total}"
        ),
        (Some(_), None) => {
            "The TotalSegments parameter is required but was not present in the request when Segment parameter is present".to_owned()
        }
        (None, Some(_)) => {
            "The Segment parameter is required but was not present in the request when parameter TotalSegments is present".to_owned()
        }
    };
    Err(invalid(message))
}

/// Returns the position of an `ExclusiveStartKey`, which has the keys of the table and of the index.
fn start_position(key: &Item, table: TableSchema<'_>, index: Option<&Index>) -> Result<Vec<u8>> {
    let index_keys = index.map(|index| &index.definition.keys);
    let is_key = |name: &str| table.keys.has(name) || index_keys.is_some_and(|keys| keys.has(name));
    let is_valid =
        key.iter().all(|(name, _)| is_key(name)) && table.keys.check(|name| key.get(name)).is_ok();
    let in_table = table.keys.position(key).filter(|_| is_valid);
    let position = match index_keys {
        Some(keys) => in_table.and_then(|in_table| keys.index_position(key, &in_table)),
        None => in_table,
    };
    position.ok_or_else(|| {
        invalid("The provided starting key is invalid: The provided key element does not match the schema")
    })
}
