//! The key condition of a query. Source:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/Query.KeyConditionExpressions.html>

use std::collections::BTreeSet;

use crate::error::{invalid, invalid_parameter};
use crate::expression::{Comparator, Condition, Operand};
use crate::keys::{KeyAttribute, KeyComparison, KeyOperator, KeySchema, Range, equal_value};
use crate::schema::check_key_values;
use crate::{RequestError, Result};

/// Returns a predicate as comparisons of one top-level attribute with constants, if it has that form.
pub(crate) fn key_comparisons(term: &Condition) -> Option<Vec<KeyComparison<'_>>> {
    match term {
        Condition::Compare(comparator, [left, right]) => {
            let (comparator, left, right) = match left {
                Operand::Value(_) => (comparator.mirrored(), right, left),
                Operand::Path(_) | Operand::Size(_) => (*comparator, left, right),
            };
            let operator = match comparator {
                Comparator::Equal => KeyOperator::Equal,
                Comparator::NotEqual => return None,
                Comparator::Less => KeyOperator::Less,
                Comparator::LessOrEqual => KeyOperator::LessOrEqual,
                Comparator::Greater => KeyOperator::Greater,
                Comparator::GreaterOrEqual => KeyOperator::GreaterOrEqual,
            };
            Some(vec![comparison(left, operator, right)?])
        }
        Condition::Between(all) => Some(vec![
            comparison(&all[0], KeyOperator::GreaterOrEqual, &all[1])?,
            comparison(&all[0], KeyOperator::LessOrEqual, &all[2])?,
        ]),
        Condition::BeginsWith([left, right]) => {
            Some(vec![comparison(left, KeyOperator::BeginsWith, right)?])
        }
        Condition::In(left, candidates) if candidates.len() == 1 => {
            Some(vec![comparison(left, KeyOperator::Equal, &candidates[0])?])
        }
        _ => None,
    }
}

pub(super) fn comparison<'a>(
    left: &'a Operand,
    operator: KeyOperator,
    right: &'a Operand,
) -> Option<KeyComparison<'a>> {
    match left {
        Operand::Path(path) if !path.is_nested() => Some(KeyComparison {
            attribute: &path.attribute,
            operator,
            value: right.as_value()?,
        }),
        _ => None,
    }
}

/// Returns the range that a key condition selects.
pub(super) fn range(condition: &Condition, keys: &KeySchema) -> Result<Range> {
    let (mut all, mut attributes) = (Vec::new(), BTreeSet::new());
    for term in condition.terms() {
        let comparisons = key_comparisons(term).filter(|_| !matches!(term, Condition::In(..)));
        let comparisons = comparisons.ok_or_else(|| unsupported(term))?;
        if !attributes.insert(comparisons[0].attribute) {
            return Err(invalid(
                "Invalid KeyConditionExpression: KeyConditionExpressions must only contain one condition per key",
            ));
        }
        all.extend(comparisons);
    }

    // The condition has all partition keys and then the first sort keys. Only the last may be a range.
    let used = attributes.len().max(keys.partition.len());
    if let Some(missed) = keys
        .attributes()
        .take(used)
        .find(|key| !attributes.contains(&*key.name))
    {
        return Err(invalid(format!(
            "Query condition missed key schema element: {}",
            missed.name
        )));
    }
    let mut equalities = keys.attributes().take((used - 1).max(keys.partition.len()));
    if used > keys.attributes().count()
        || equalities.any(|key| equal_value(&all, &key.name).is_none())
    {
        return Err(invalid("Query key condition not supported"));
    }

    for one in &all {
        let mismatch = |_: &_, _: &str| {
            invalid_parameter("Condition parameter type does not match schema type")
        };
        check_comparison(keys, one, mismatch)?;
    }
    Ok(keys.range(&all).expect("the partition keys were checked"))
}

/// Checks the value of a comparison on a key attribute. Only a prefix may be empty.
pub(super) fn check_comparison(
    keys: &KeySchema,
    one: &KeyComparison<'_>,
    mismatch: impl FnOnce(&KeyAttribute, &str) -> RequestError,
) -> Result<()> {
    match check_key_values(
        keys,
        |name| (name == one.attribute).then_some(one.value),
        mismatch,
    ) {
        Err(RequestError::EmptyKeyValue(_)) if one.operator == KeyOperator::BeginsWith => Ok(()),
        checked => checked,
    }
}

fn unsupported(term: &Condition) -> RequestError {
    let operator = match term {
        Condition::Compare(Comparator::NotEqual, _) => "<>",
        Condition::In(..) => "IN",
        Condition::Exists(_) => "attribute_exists",
        Condition::HasType(_) => "attribute_type",
        Condition::Contains(_) => "contains",
        Condition::Not(inner) if matches!(**inner, Condition::Exists(_)) => "attribute_not_exists",
        Condition::Not(_) => "NOT",
        Condition::Or(_) => "OR",
        Condition::Compare(..)
        | Condition::Between(_)
        | Condition::BeginsWith(_)
        | Condition::And(_) => {
            return invalid(
                "Invalid condition in KeyConditionExpression: It must compare one key attribute with \
                 values, and cannot have nested attributes or operations",
            );
        }
    };
    invalid(format!(
        "Invalid operator used in KeyConditionExpression: {operator}"
    ))
}
