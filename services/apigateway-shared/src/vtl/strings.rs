//! The methods of Java's strings. Positions and lengths count units of UTF-16, as in Java.

use std::ops::Range;
use std::sync::Arc;

use hearth_core::bounded::java::{Groups, JavaRegex, Search};

use super::VtlError;
use super::value::{Heap, Value};

/// Calls a method of a string. An unknown method returns null.
pub(super) fn call(
    heap: &mut Heap,
    text: &Arc<str>,
    name: &str,
    arguments: &[Value],
) -> Result<Value, VtlError> {
    heap.spend_text(text.len())?;
    for argument in arguments {
        if let Value::Text(argument) = argument {
            heap.spend_text(argument.len())?;
        }
    }
    if let Some(value) = query_method(text, name, arguments)? {
        return Ok(value);
    }
    if let Some(new) = transform_method(heap, text, name, arguments)? {
        heap.spend_text(new.len())?;
        return heap.new_text(&new);
    }
    match (name, arguments) {
        ("split", [Value::Text(pattern)]) => split(heap, text, pattern, 0),
        ("split", [Value::Text(pattern), Value::Int(limit)]) => split(heap, text, pattern, *limit),
        ("matches", [Value::Text(pattern)]) => {
            has_match(heap, &format!("^(?:{pattern})$"), text).map(Value::Bool)
        }
        ("join", [Value::Text(separator), Value::List(list)]) => {
            let items = heap[*list].items.clone();
            join(heap, separator, &items)
        }
        ("join", [Value::Text(separator), items @ ..]) => join(heap, separator, items),
        _ => Ok(Value::Null),
    }
}

/// Runs the string methods that only inspect the string.
fn query_method(text: &str, name: &str, arguments: &[Value]) -> Result<Option<Value>, VtlError> {
    let index_value =
        |byte: Option<usize>| Value::Int(byte.map_or(-1, |byte| units(&text[..byte]) as i128));
    Ok(Some(match (name, arguments) {
        ("length", []) => Value::size(units(text)),
        ("isEmpty", []) => Value::Bool(text.is_empty()),
        ("isBlank", []) => Value::Bool(text.trim().is_empty()),
        ("contains", [Value::Text(part)]) => Value::Bool(text.contains(&**part)),
        ("startsWith", [Value::Text(part)]) => Value::Bool(text.starts_with(&**part)),
        ("endsWith", [Value::Text(part)]) => Value::Bool(text.ends_with(&**part)),
        ("equalsIgnoreCase", [Value::Text(other)]) => {
            Value::Bool(text.to_lowercase() == other.to_lowercase())
        }
        ("compareTo", [Value::Text(other)]) => order(text, other),
        ("compareToIgnoreCase", [Value::Text(other)]) => {
            order(&text.to_lowercase(), &other.to_lowercase())
        }
        ("indexOf", [Value::Text(part)]) => index_value(text.find(&**part)),
        ("indexOf", [Value::Text(part), Value::Int(from)]) => {
            let from = byte_offset(text, (*from).max(0)).unwrap_or(text.len());
            index_value(text[from..].find(&**part).map(|found| from + found))
        }
        ("lastIndexOf", [Value::Text(part)]) => index_value(text.rfind(&**part)),
        ("charAt", [Value::Int(position)]) => {
            let found = byte_offset(text, *position).and_then(|byte| text[byte..].chars().next());
            let found = found.ok_or_else(|| out_of_bounds(*position, text))?;
            Value::text(found.encode_utf8(&mut [0; 4]))
        }
        _ => return Ok(None),
    }))
}

/// Runs the string methods that return a new string.
fn transform_method(
    heap: &mut Heap,
    text: &str,
    name: &str,
    arguments: &[Value],
) -> Result<Option<String>, VtlError> {
    Ok(Some(match (name, arguments) {
        ("trim" | "strip", []) => text.trim_matches(|c| c <= ' ').to_owned(),
        ("toLowerCase", []) => text.to_lowercase(),
        ("toUpperCase", []) => text.to_uppercase(),
        ("concat", [Value::Text(other)]) => format!("{text}{other}"),
        ("substring" | "subSequence", [Value::Int(from)]) => {
            let from = byte_offset(text, *from).ok_or_else(|| out_of_bounds(*from, text))?;
            text[from..].to_owned()
        }
        ("substring" | "subSequence", [Value::Int(from), Value::Int(to)]) => {
            let start = byte_offset(text, *from).ok_or_else(|| out_of_bounds(*from, text))?;
            let end = byte_offset(text, *to).ok_or_else(|| out_of_bounds(*to, text))?;
            let part = text
                .get(start..end)
                .ok_or_else(|| out_of_bounds(*from, text))?;
            part.to_owned()
        }
        ("replace", [Value::Text(old), Value::Text(new)]) => {
            let count = text.matches(&**old).count();
            heap.spend(count / 4)?;
            heap.grow(text, count.saturating_mul(new.len()))?;
            text.replace(&**old, new)
        }
        ("replaceAll", [Value::Text(pattern), Value::Text(new)]) => {
            replace(heap, text, pattern, new, usize::MAX)?
        }
        ("replaceFirst", [Value::Text(pattern), Value::Text(new)]) => {
            replace(heap, text, pattern, new, 1)?
        }
        _ => return Ok(None),
    }))
}

/// Replaces what a pattern matches. In the new text `$1` is a group, and a backslash escapes.
fn replace(
    heap: &mut Heap,
    text: &str,
    pattern: &str,
    new: &str,
    matches_max: usize,
) -> Result<String, VtlError> {
    let pattern = heap.pattern(pattern, text)?;
    let mut out = String::new();
    let mut end = 0;
    let mut search = pattern.search(text);
    for _ in 0..matches_max {
        let Some((whole, groups)) = next_match(heap, &pattern, &mut search)? else {
            break;
        };
        heap.grow(&out, new.len() + whole.len())?;
        out.push_str(&text[end..whole.start]);
        end = whole.end;
        let mut characters = new.chars().peekable();
        while let Some(c) = characters.next() {
            match c {
                '\\' => out.extend(characters.next()),
                '$' => {
                    let group = characters.next().and_then(|c| c.to_digit(10));
                    let group = group.and_then(|group| usize::try_from(group).ok());
                    let group = group.and_then(|group| groups.get(group));
                    let group = group.ok_or_else(|| VtlError::new("Illegal group reference"))?;
                    let text = group.clone().map_or("", |range| &text[range]);
                    heap.grow(&out, text.len())?;
                    out.push_str(text);
                }
                c => out.push(c),
            }
        }
    }
    out.push_str(&text[end..]);
    Ok(out)
}

/// Whether a text has a match of a pattern.
pub(super) fn has_match(heap: &mut Heap, pattern: &str, text: &str) -> Result<bool, VtlError> {
    let pattern = heap.pattern(pattern, text)?;
    Ok(next_match(heap, &pattern, &mut pattern.search(text))?.is_some())
}

/// Returns the next match of a search, and counts its work.
fn next_match(
    heap: &Heap,
    pattern: &JavaRegex,
    search: &mut Search<'_>,
) -> Result<Option<(Range<usize>, Groups)>, VtlError> {
    let before = search.steps();
    let found = search.next_match()?;
    let rescanned = if pattern.may_rescan() {
        search.remaining() / 32
    } else {
        0
    };
    heap.spend(2 + rescanned + (search.steps() - before) / 4)?;
    Ok(found)
}

/// Splits a text. Without a limit, empty parts at the end are left out.
fn split(heap: &mut Heap, text: &str, pattern: &str, limit: i128) -> Result<Value, VtlError> {
    let pattern = heap.pattern(pattern, text)?;
    let parts_max = usize::try_from(limit).ok().filter(|limit| *limit > 0);
    let mut parts = Vec::new();
    let mut start = 0;
    let mut search = pattern.search(text);
    while let Some((found, _)) = next_match(heap, &pattern, &mut search)? {
        if parts_max.is_some_and(|max| parts.len() + 1 >= max) {
            break;
        }
        if found.end == 0 || (found.is_empty() && found.start == text.len()) {
            continue;
        }
        heap.memory.check(parts.len() * 2 * size_of::<Value>())?;
        parts.push(heap.new_text(&text[start..found.start])?);
        start = found.end;
    }
    parts.push(heap.new_text(&text[start..])?);
    let is_blank = |part: &Value| matches!(part, Value::Text(part) if part.is_empty());
    while limit == 0 && parts.len() > 1 && parts.last().is_some_and(is_blank) {
        parts.pop();
    }
    heap.new_list(parts)
}

fn join(heap: &mut Heap, separator: &str, items: &[Value]) -> Result<Value, VtlError> {
    let mut out = String::new();
    for (i, item) in items.iter().enumerate() {
        let text = heap.print(item)?;
        heap.grow(&out, separator.len() + text.len())?;
        out.push_str(if i == 0 { "" } else { separator });
        out.push_str(&text);
    }
    heap.new_text(&out)
}

fn units(text: &str) -> usize {
    if text.is_ascii() {
        return text.len();
    }
    text.encode_utf16().count()
}

/// Converts a position to a byte offset, which may be the end of the text.
fn byte_offset(text: &str, position: i128) -> Option<usize> {
    let position = usize::try_from(position).ok()?;
    if text.is_ascii() {
        return (position <= text.len()).then_some(position);
    }
    let mut before = 0;
    for (byte, c) in text.char_indices() {
        if before >= position {
            return Some(byte);
        }
        before += c.len_utf16();
    }
    (before >= position).then_some(text.len())
}

fn out_of_bounds(position: i128, text: &str) -> VtlError {
    let length = units(text);
    VtlError::new(format!(
        "Index {position} out of bounds for length {length}"
    ))
}

/// Compares two strings as Java does: the difference of the first differing code units, or of the
/// lengths.
fn order(a: &str, b: &str) -> Value {
    let other = a.encode_utf16().zip(b.encode_utf16()).find(|(a, b)| a != b);
    Value::Int(match other {
        Some((a, b)) => i128::from(a) - i128::from(b),
        None => units(a) as i128 - units(b) as i128,
    })
}
