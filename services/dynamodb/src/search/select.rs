//! The ranges of PartiQL's `SELECT`. They may include too much, because each item that is read must
//! also satisfy the whole `WHERE` clause. Source:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/ql-reference.select.html>

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};

use super::key_condition::{check_comparison, comparison, key_comparisons};
use crate::error::invalid;
use crate::expression::{Comparator, Condition, Ordering};
use crate::keys::{KeyComparison, KeyOperator, KeySchema, Range, equal_value};
use crate::model::ExecuteStatementInput;
use crate::response::to_raw;
use crate::schema::statement_key_mismatch;
use crate::{AttributeValue, Result, Scalar, SearchRequest};

/// The most ranges of a statement. If its sort keys would give more, it reads whole partitions.
const ALTERNATIVES_MAX: usize = 100;

/// Lists of comparisons on key attributes. Each item that satisfies a condition satisfies one list.
type Alternatives<'a> = Vec<Vec<KeyComparison<'a>>>;

/// Returns the ranges in the order in which they are read, and whether that is forward.
pub(super) fn ranges(
    filter: Option<&Condition>,
    order: &[Ordering],
    keys: &KeySchema,
) -> Result<(Vec<Range>, bool)> {
    let [partition] = &keys.partition[..] else {
        return Err(several_key_attributes());
    };
    if keys.sort.len() > 1 {
        return Err(several_key_attributes());
    }
    if let Some(term) = order.iter().find(|term| !keys.has(&term.attribute)) {
        let name = &term.attribute;
        return Err(invalid(format!(
            "Attribute {name} in ORDER BY clause must be part of the primary key"
        )));
    }

    // Policies rely on this: a statement that names its partitions never reads another one.
    let is_partition = |one: &KeyComparison<'_>| is_equality(one, &partition.name);
    let partitions = filter.map_or_else(
        || Some(unrestricted()),
        |filter| alternatives(filter, &is_partition),
    );
    let partitions = partitions
        .ok_or_else(|| invalid("Too many decomposed read operations for a given query."))?;
    let Some(filter) = filter.filter(|_| partitions != unrestricted()) else {
        if !order.is_empty() {
            return Err(invalid(
                "Must have at least one non-optional hash key condition in WHERE clause when using ORDER BY clause.",
            ));
        }
        return Ok((vec![Range::all()], true));
    };
    let narrowed = alternatives(filter, &|one| {
        is_partition(one) || keys.sort.iter().any(|key| key.name == one.attribute)
    });
    // The ranges ignore negations, so with those an overlap may not be a real one.
    let is_exact = narrowed.is_some() && !negates_key(filter, keys);

    let mut found = Vec::new();
    for all in &narrowed.unwrap_or(partitions) {
        all.iter()
            .try_for_each(|one| check_comparison(keys, one, statement_key_mismatch))?;
        let key = equal_value(all, &partition.name).and_then(|value| value.as_scalar());
        let range = keys.range(all).filter(|range| range.start < range.end);
        found.extend(range.map(|range| (key, range)));
    }

    found.sort_by(|one, other| (one.0, &one.1.start).cmp(&(other.0, &other.1.start)));
    let count = found.len();
    found.dedup_by(|(key, next), (previous_key, previous)| {
        let overlaps = key == previous_key && next.start < previous.end;
        if overlaps && next.end > previous.end {
            previous.end = std::mem::take(&mut next.end);
        }
        overlaps
    });
    if found.len() < count && is_exact {
        return Err(invalid(
            "Overlapping conditions with range keys are not supported in where clause",
        ));
    }

    in_order(found, order, keys)
}

/// Puts sorted ranges, each with its partition key, into the order of `ORDER BY`.
fn in_order(
    mut found: Vec<(Option<&Scalar>, Range)>,
    order: &[Ordering],
    keys: &KeySchema,
) -> Result<(Vec<Range>, bool)> {
    let partition = &keys.partition[0];
    let direction = |name: &str| {
        order
            .iter()
            .find(|term| *term.attribute == *name)
            .map(|term| term.is_ascending)
    };
    let is_forward = keys
        .sort
        .first()
        .and_then(|key| direction(&key.name))
        .unwrap_or(true);
    let has_several_partitions = found.iter().any(|(key, _)| *key != found[0].0);
    if !order.is_empty() && has_several_partitions && *order[0].attribute != *partition.name {
        return Err(invalid(
            "Must have hash key in ORDER BY clause when more than one hash key condition specified in WHERE clause.",
        ));
    }
    if !is_forward {
        found.reverse();
    }
    let is_ascending = direction(&partition.name).unwrap_or(true);
    found.sort_by(|one, other| {
        if is_ascending {
            one.0.cmp(&other.0)
        } else {
            other.0.cmp(&one.0)
        }
    });
    Ok((
        found.into_iter().map(|(_, range)| range).collect(),
        is_forward,
    ))
}

fn is_equality(one: &KeyComparison<'_>, attribute: &str) -> bool {
    one.attribute == attribute && one.operator == KeyOperator::Equal
}

/// Returns the values of a partition key to which a condition restricts its items, if it does.
pub(crate) fn partition_values<'a>(
    condition: &'a Condition,
    partition_key: &str,
) -> Option<Vec<&'a AttributeValue>> {
    let found = alternatives(condition, &|one| is_equality(one, partition_key))?;
    let values = found.iter().flatten().map(|one| one.value);
    Some(values.collect()).filter(|values: &Vec<_>| !values.is_empty())
}

fn negates_key(condition: &Condition, keys: &KeySchema) -> bool {
    match condition {
        Condition::And(terms) | Condition::Or(terms) => {
            terms.iter().any(|term| negates_key(term, keys))
        }
        Condition::Not(_) | Condition::Compare(Comparator::NotEqual, _) => condition
            .attributes()
            .into_iter()
            .any(|name| keys.has(name)),
        _ => false,
    }
}

fn several_key_attributes() -> crate::RequestError {
    invalid(
        "PartiQL statements cannot be executed on tables with multi-attribute HASH keys or multi-attribute RANGE keys.",
    )
}

fn unrestricted<'a>() -> Alternatives<'a> {
    vec![Vec::new()]
}

/// Returns the alternatives of a condition with only the relevant comparisons. `None` if there are too many.
fn alternatives<'a>(
    condition: &'a Condition,
    is_relevant: &dyn Fn(&KeyComparison<'_>) -> bool,
) -> Option<Alternatives<'a>> {
    let relevant = |all: Option<Vec<KeyComparison<'a>>>| {
        all.into_iter()
            .flatten()
            .filter(|one| is_relevant(one))
            .collect()
    };
    let found: Alternatives<'a> = match condition {
        Condition::And(terms) => {
            let mut product = unrestricted();
            for term in terms {
                let factor = alternatives(term, is_relevant)?;
                if product.len() * factor.len() > ALTERNATIVES_MAX {
                    return None;
                }
                let pairs = product
                    .iter()
                    .flat_map(|left| factor.iter().map(move |right| [&left[..], right].concat()));
                product = pairs.collect();
            }
            product
        }
        Condition::Or(terms) => {
            let branches = terms.iter().map(|term| alternatives(term, is_relevant));
            branches.collect::<Option<Vec<_>>>()?.concat()
        }
        Condition::In(left, candidates) => {
            let equality =
                |right| relevant(comparison(left, KeyOperator::Equal, right).map(|one| vec![one]));
            candidates.iter().map(equality).collect()
        }
        predicate => vec![relevant(key_comparisons(predicate))],
    };
    if found.iter().any(Vec::is_empty) {
        return Some(unrestricted());
    }
    (found.len() <= ALTERNATIVES_MAX).then_some(found)
}

impl SearchRequest {
    /// Returns the digest that binds a `NextToken` to its statement and parameters.
    pub(crate) fn identity(input: &ExecuteStatementInput) -> String {
        let text = to_raw(&(&input.statement, &input.parameters));
        hex::encode(&digest(&SHA256, text.get().as_bytes()).as_ref()[..8])
    }
}

/// The content of a `NextToken`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NextToken {
    /// See [`SearchRequest::identity`].
    statement: String,
    /// The position of the last examined item, in hexadecimal.
    after: String,
}

impl NextToken {
    pub(crate) fn encode(identity: &str, after: &[u8]) -> String {
        let token = Self {
            statement: identity.to_owned(),
            after: hex::encode(after),
        };
        BASE64_STANDARD.encode(to_raw(&token).get())
    }

    /// Removes what the earlier pages have read from the ranges.
    pub(super) fn resume(
        text: &str,
        identity: &str,
        ranges: &mut Vec<Range>,
        is_forward: bool,
    ) -> Result<()> {
        let malformed = || invalid("Invalid NextToken");
        let bytes = BASE64_STANDARD.decode(text).map_err(|_| malformed())?;
        let token: Self = hearth_bounded::json::from_slice(&bytes).map_err(|_| malformed())?;
        let after = hex::decode(token.after).map_err(|_| malformed())?;
        let current = ranges.iter().position(|range| range.contains(&after));
        let current = current.filter(|_| token.statement == identity);
        ranges.drain(..current.ok_or_else(|| invalid("NextToken does not match request"))?);
        ranges[0].resume(&after, is_forward);
        Ok(())
    }
}
