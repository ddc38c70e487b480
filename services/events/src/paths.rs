//! JSON paths such as `$.detail.items[0]['name']`. `[*]` stands for all elements.

use serde_json::Value;

/// Returns the value at a path. `None`: the path is invalid, or the event has no such field.
pub fn find(event: &Value, path: &str) -> Option<Value> {
    let mut rest = path.strip_prefix('$')?;
    let mut found = vec![event];
    let mut is_many = false;
    while !rest.is_empty() {
        let (step, after) = match rest.strip_prefix('.') {
            Some(named) => {
                let end = named.find(['.', '[']).unwrap_or(named.len());
                named.split_at(end)
            }
            None => {
                let inner = rest.strip_prefix('[')?;
                let (step, after) = inner.split_at(inner.find(']')?);
                (step.trim_matches(['\'', '"']), &after[1..])
            }
        };
        rest = after;
        is_many |= step == "*";
        found = found
            .into_iter()
            .flat_map(|value| at(value, step))
            .collect();
    }
    if is_many {
        Some(found.into_iter().cloned().collect())
    } else {
        found.first().map(|value| (*value).clone())
    }
}

/// Returns the value at a path as a string.
pub(crate) fn text(event: &Value, path: &str) -> Option<String> {
    match find(event, path)? {
        Value::String(text) => Some(text),
        value => Some(value.to_string()),
    }
}

fn at<'a>(value: &'a Value, step: &str) -> Vec<&'a Value> {
    match value {
        Value::Object(fields) if step == "*" => fields.values().collect(),
        Value::Array(values) if step == "*" => values.iter().collect(),
        Value::Object(fields) => fields.get(step).into_iter().collect(),
        Value::Array(values) => {
            let position: Option<usize> = step.parse().ok();
            position
                .and_then(|position| values.get(position))
                .into_iter()
                .collect()
        }
        _ => Vec::new(),
    }
}
