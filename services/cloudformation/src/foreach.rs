//! `Fn::ForEach` of the transform `AWS::LanguageExtensions`: members that are repeated for each item of
//! a collection. Source:
//! <https://docs.aws.amazon.com/AWSCloudFormation/latest/TemplateReference/intrinsic-function-reference-foreach.html>

use hearth_core::json::{ARRAY_BYTES, ELEMENT_BYTES, OBJECT_BYTES, STRING_BYTES};
use serde_json::{Map, Value};

use crate::functions::{OutputBudget, text};

/// The maximum number of members that loops may generate per template. The limit is Hearth's own.
const MEMBERS_MAX: usize = 10_000;

/// The remaining budget of a template's loops.
struct LoopBudget<'a> {
    members: usize,
    output: &'a OutputBudget,
}

impl LoopBudget<'_> {
    fn take(&mut self, members: usize, bytes: usize) -> Result<(), String> {
        let left = self.members.checked_sub(members);
        let left = left.filter(|_| self.output.reserve(bytes).is_ok());
        self.members = left.ok_or("Fn::ForEach expands to a template that is too large")?;
        Ok(())
    }
}

/// Repeats the members of all loops in a value. `items` resolves a collection.
///
/// # Errors
/// AWS's message for an invalid loop.
pub(crate) fn expand(
    value: &Value,
    items: &dyn Fn(&Value) -> Result<Vec<Value>, String>,
    output: &OutputBudget,
) -> Result<Value, String> {
    let mut budget = LoopBudget {
        members: MEMBERS_MAX,
        output,
    };
    at(value, items, &mut budget)
}

fn at(
    value: &Value,
    items: &dyn Fn(&Value) -> Result<Vec<Value>, String>,
    budget: &mut LoopBudget,
) -> Result<Value, String> {
    match value {
        Value::Array(parts) => parts.iter().map(|part| at(part, items, budget)).collect(),
        Value::Object(members) => {
            let mut out = Map::new();
            for (name, value) in members {
                if name.starts_with("Fn::ForEach::") {
                    out.extend(repeat(value, items, budget)?);
                } else {
                    out.insert(name.clone(), at(value, items, budget)?);
                }
            }
            Ok(Value::Object(out))
        }
        other => Ok(other.clone()),
    }
}

fn repeat(
    arguments: &Value,
    items: &dyn Fn(&Value) -> Result<Vec<Value>, String>,
    budget: &mut LoopBudget,
) -> Result<Map<String, Value>, String> {
    let wrong = || {
        "Transform AWS::LanguageExtensions failed with: Fn::ForEach layout is incorrect".to_owned()
    };
    let parts = arguments.as_array().map(Vec::as_slice);
    let Some([identifier, collection, Value::Object(body)]) = parts else {
        return Err(wrong());
    };
    let identifier = identifier.as_str().ok_or_else(wrong)?;
    let mut out = Map::new();
    for item in items(collection)? {
        budget.take(0, ELEMENT_BYTES)?;
        let item = text(&item);
        for (name, value) in body {
            budget.take(1, 0)?;
            let name = substitute_item(name, identifier, &item, budget)?;
            let value = substituted(value, identifier, &item, budget)?;
            let value = at(&value, items, budget)?;
            match (name.starts_with("Fn::ForEach::"), value) {
                (true, value) => out.extend(repeat(&value, items, budget)?),
                (false, value) => drop(out.insert(name, value)),
            }
        }
    }
    Ok(out)
}

/// Replaces `${X}` by the item, and `&{X}` by its letters and digits.
fn substitute_item(
    text: &str,
    identifier: &str,
    item: &str,
    budget: &mut LoopBudget,
) -> Result<String, String> {
    let (whole, plain) = (format!("${{{identifier}}}"), format!("&{{{identifier}}}"));
    let occurrences = text.matches(&whole).count() + text.matches(&plain).count();
    budget.take(
        0,
        STRING_BYTES + identifier.len() + text.len() + occurrences * item.len(),
    )?;
    if occurrences == 0 {
        return Ok(text.to_owned());
    }
    let letters: String = item.chars().filter(char::is_ascii_alphanumeric).collect();
    Ok(text.replace(&whole, item).replace(&plain, &letters))
}

fn substituted(
    value: &Value,
    identifier: &str,
    item: &str,
    budget: &mut LoopBudget,
) -> Result<Value, String> {
    Ok(match value {
        Value::String(text) => substitute_item(text, identifier, item, budget)?.into(),
        Value::Array(parts) => {
            budget.take(0, ARRAY_BYTES + parts.len() * ELEMENT_BYTES)?;
            let parts = parts
                .iter()
                .map(|part| substituted(part, identifier, item, budget));
            Value::Array(parts.collect::<Result<_, _>>()?)
        }
        Value::Object(members) => {
            if members.len() == 1 && members.get("Ref").and_then(Value::as_str) == Some(identifier)
            {
                budget.take(0, item.len())?;
                return Ok(item.into());
            }
            budget.take(0, OBJECT_BYTES + members.len() * ELEMENT_BYTES)?;
            let mut out = Map::new();
            for (name, value) in members {
                out.insert(
                    substitute_item(name, identifier, item, budget)?,
                    substituted(value, identifier, item, budget)?,
                );
            }
            match out.get("Fn::Sub") {
                Some(Value::String(text)) if out.len() == 1 && !text.contains("${") => {
                    text.as_str().into()
                }
                _ => Value::Object(out),
            }
        }
        other => other.clone(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn members_are_repeated_with_their_items() {
        let items = |collection: &Value| Ok(collection.as_array().cloned().unwrap_or_default());
        let provided = json!({"Resources": {"Fn::ForEach::Topics": ["Name", ["a", "b-c"],
            {"Topic&{Name}": {"Properties": {"N": {"Ref": "Name"}, "S": "${Name}.fifo"}}}]}, "x": 1});
        let expected = json!({"Resources": {"Topica": {"Properties": {"N": "a", "S": "a.fifo"}},
            "Topicbc": {"Properties": {"N": "b-c", "S": "b-c.fifo"}}}, "x": 1});
        assert_eq!(
            expand(&provided, &items, &OutputBudget::default()),
            Ok(expected)
        );
        assert!(
            expand(
                &json!({"Fn::ForEach::X": [1]}),
                &items,
                &OutputBudget::default()
            )
            .is_err()
        );
        // A small template must not be able to use much memory by repeating a long item.
        let long = ["x".repeat(100_000)];
        let many = json!({"Fn::ForEach::X": ["N", long, {"A": "${N}".repeat(100_000)}]});
        assert!(
            expand(&many, &items, &OutputBudget::default())
                .is_err_and(|error| error.contains("too large"))
        );
    }
}
