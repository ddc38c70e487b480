//! JSON paths such as `$.detail.items[0]['name']`. `[*]` stands for all elements.

use hearth_core::json;

/// Returns the JSON at a path, as it is written in the event. `None`: the path is invalid, or the
/// event has no such field.
pub fn find(event: &str, path: &str) -> Option<String> {
    let mut rest = path.strip_prefix('$')?;
    let mut steps = Vec::new();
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
        steps.push(step);
    }
    let mut found = json::select(event, &steps).into_iter().map(|at| &event[at]);
    if steps.contains(&"*") {
        Some(format!("[{}]", found.collect::<Vec<_>>().join(",")))
    } else {
        // Of members with the same name, patterns also read the last.
        found.next_back().map(str::to_owned)
    }
}

/// Returns the value at a path as a string.
pub(crate) fn text(event: &str, path: &str) -> Option<String> {
    find(event, path).as_deref().map(json::unquote)
}
