//! Translates the parameters that are older than expressions. Their names are never paths. Source:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/LegacyConditionalParameters.html>

use std::collections::BTreeMap;
use std::sync::Arc;

use super::path::Path;
use super::update::{Term, UpdateAction};
use super::{Comparator, Condition, LegacyConditions, Operand, Projection, Update};
use crate::error::{invalid, invalid_parameter};
use crate::model::{AttributeValueUpdate, ExpectedAttributeValue};
use crate::value::check_name;
use crate::{AttributeValue, Result};

/// Translates `AttributesToGet`.
pub(super) fn projection(mut names: Vec<String>) -> Result<Projection> {
    names.sort_unstable();
    if let Some(pair) = names.windows(2).find(|pair| pair[0] == pair[1]) {
        let name = &pair[0];
        return Err(invalid_parameter(format!(
            "Duplicate value in attribute name: {name}"
        )));
    }
    let paths = names.into_iter().map(path).collect::<Result<_>>()?;
    Projection::new(paths).map_err(invalid)
}

/// Translates `AttributeUpdates`.
pub(super) fn update(all: BTreeMap<String, AttributeValueUpdate>) -> Result<Update> {
    let mut actions = Vec::new();
    for (name, update) in all {
        let verb = update.action.as_deref().unwrap_or("PUT");
        let value = update.value.map(Arc::new);
        let type_name = value.as_ref().map_or("", |value| value.type_name());
        let action = match (verb, value, type_name) {
            ("DELETE", None, _) => UpdateAction::Remove,
            (_, None, _) => {
                return Err(invalid_parameter(
                    "Only DELETE action is allowed when no attribute value is specified",
                ));
            }
            ("PUT", Some(value), _) => UpdateAction::Set(Term::Value(value)),
            ("ADD", Some(value), "N" | "SS" | "NS" | "BS" | "L") => UpdateAction::Add(value),
            ("DELETE", Some(value), "SS" | "NS" | "BS") => UpdateAction::Delete(value),
            _ => {
                return Err(invalid_parameter(format!(
                    "{verb} action with value is not supported for the type {type_name}"
                )));
            }
        };
        actions.push((path(name)?, action));
    }
    Update::new(actions).map_err(invalid)
}

/// Translates `Expected`.
pub(super) fn expected(all: BTreeMap<String, ExpectedAttributeValue>) -> Result<Vec<Condition>> {
    let translate = |(name, one): (String, ExpectedAttributeValue)| {
        let operator = one.comparison_operator.as_deref();
        let problem = match (operator, one.exists, one.value, one.attribute_value_list) {
            (_, _, Some(_), Some(_)) => "Value and AttributeValueList cannot be used together",
            (Some(_), Some(_), ..) => "Exists and ComparisonOperator cannot be used together",
            (Some(operator), None, value, list) => {
                return comparison(
                    name,
                    operator,
                    list.unwrap_or_else(|| Vec::from_iter(value)),
                );
            }
            (None, _, None, Some(_)) => {
                "AttributeValueList can only be used with a ComparisonOperator"
            }
            (None, Some(false), Some(_), None) => "Value cannot be used when Exists is false",
            (None, Some(false), None, None) => return comparison(name, "NULL", Vec::new()),
            (None, _, Some(value), None) => return comparison(name, "EQ", vec![value]),
            (None, Some(true), None, None) => "Value must be provided when Exists is true",
            (None, None, None, None) => "Value must be provided when Exists is null",
        };
        Err(invalid_parameter(format!(
            "{problem} for Attribute: {name}"
        )))
    };
    all.into_iter().map(translate).collect()
}

/// Translates `KeyConditions`, `QueryFilter` or `ScanFilter`.
pub(super) fn conditions(all: LegacyConditions) -> Result<Vec<Condition>> {
    let translate = |(name, one): (String, crate::model::Condition)| {
        comparison(
            name,
            &one.comparison_operator,
            one.attribute_value_list.unwrap_or_default(),
        )
    };
    all.into_iter().map(translate).collect()
}

/// Joins translated conditions by a `ConditionalOperator`.
pub(super) fn join(all: Vec<Condition>, operator: Option<&str>) -> Result<Option<Condition>> {
    match (operator, all.len()) {
        (None, 0) => Ok(None),
        (Some(_), 0) => Err(invalid(
            "ConditionalOperator cannot be used without Filter or Expected",
        )),
        (Some(_), 1) => Err(invalid(
            "ConditionalOperator can only be used when Filter or Expected has two or more elements",
        )),
        (Some("OR"), _) => Ok(Some(Condition::Or(all))),
        _ => Ok(Some(Condition::And(all))),
    }
}

fn path(name: String) -> Result<Path> {
    check_name(&name)?;
    Ok(Path::new(name))
}

/// Translates one `ComparisonOperator`, which the model has validated.
fn comparison(name: String, operator: &str, values: Vec<AttributeValue>) -> Result<Condition> {
    check_values(operator, &values)?;
    let path = path(name)?;
    let attribute = Operand::Path(path.clone());
    let values: Vec<Operand> = values
        .into_iter()
        .map(|one| Operand::Value(one.into()))
        .collect();
    let compare = |comparator, value: &Operand| {
        Condition::Compare(comparator, [attribute.clone(), value.clone()])
    };

    Ok(match (operator, &values[..]) {
        ("NULL", []) => Condition::Exists(path).negated(),
        ("NOT_NULL", []) => Condition::Exists(path),
        ("EQ", [value]) => compare(Comparator::Equal, value),
        ("NE", [value]) => compare(Comparator::NotEqual, value),
        ("LT", [value]) => compare(Comparator::Less, value),
        ("LE", [value]) => compare(Comparator::LessOrEqual, value),
        ("GT", [value]) => compare(Comparator::Greater, value),
        ("GE", [value]) => compare(Comparator::GreaterOrEqual, value),
        ("BEGINS_WITH", [value]) => Condition::BeginsWith([attribute, value.clone()]),
        ("CONTAINS", [value]) => Condition::Contains([attribute, value.clone()]),
        ("NOT_CONTAINS", [value]) => {
            let contains = Condition::Contains([attribute, value.clone()]);
            Condition::And(vec![Condition::Exists(path), contains.negated()])
        }
        ("BETWEEN", [lower, upper]) => {
            Condition::between([attribute, lower.clone(), upper.clone()]).map_err(invalid)?
        }
        ("IN", [_, ..]) => Condition::In(attribute, values),
        _ => {
            return Err(invalid_parameter(format!(
                "Invalid number of argument(s) for the {operator} ComparisonOperator"
            )));
        }
    })
}

fn check_values(operator: &str, values: &[AttributeValue]) -> Result<()> {
    for value in values {
        value.check(1)?;
        let type_name = value.type_name();
        let is_allowed = match operator {
            "EQ" | "NE" | "NULL" | "NOT_NULL" => true,
            "BEGINS_WITH" => matches!(type_name, "S" | "B"),
            "CONTAINS" | "NOT_CONTAINS" => matches!(type_name, "S" | "N" | "B" | "BOOL" | "NULL"),
            _ => matches!(type_name, "S" | "N" | "B"),
        };
        if !is_allowed {
            return Err(invalid_parameter(format!(
                "ComparisonOperator {operator} is not valid for {type_name} AttributeValue type"
            )));
        }
        if type_name != values[0].type_name() {
            return Err(invalid_parameter(
                "AttributeValues inside AttributeValueList must be of same type",
            ));
        }
    }
    Ok(())
}
