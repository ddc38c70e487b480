//! The methods and properties of Java's lists, maps, numbers and loops.
//!
//! An unknown method or property is null. A wrong index is an error, as in Java.

use std::sync::Arc;

use super::value::{Heap, Key, ListId, MapId, Value};
use super::{VtlError, strings};

/// Calls a method on a value. This covers the methods that need only the heap, not the renderer's
/// state.
pub(super) fn call(
    heap: &mut Heap,
    on: &Value,
    name: &str,
    arguments: &[Value],
) -> Result<Value, VtlError> {
    match (name, arguments) {
        ("toString", []) => return heap.print(on).map(Value::Text),
        ("equals", [other]) => return heap.is_equal(on, other).map(Value::Bool),
        _ => {}
    }
    match on {
        Value::Text(text) => strings::call(heap, text, name, arguments),
        Value::List(list) => match query_list(heap, *list, name, arguments)? {
            Some(value) => Ok(value),
            None => change_list(heap, *list, name, arguments),
        },
        Value::Map(map) => match query_map(heap, *map, name, arguments)? {
            Some(value) => Ok(value),
            None => change_map(heap, *map, name, arguments),
        },
        Value::Entry(map, key) => Ok(match (name, arguments) {
            ("getKey", []) => key.value(),
            ("getValue", []) => heap[*map].entries.get(key).cloned().unwrap_or(Value::Null),
            _ => Value::Null,
        }),
        Value::Int(_) | Value::Float(_) | Value::Bool(_) => convert(on, name, arguments),
        Value::Null | Value::Block(_) | Value::Loop(_) | Value::Input | Value::Util => {
            Ok(Value::Null)
        }
    }
}

/// Returns a property, which is a map's entry or the result of `getName()` or `isName()`.
pub(super) fn property(heap: &mut Heap, on: &Value, name: &Arc<str>) -> Result<Value, VtlError> {
    if let Value::Map(map) = on {
        let value = heap[*map].entries.get(&Key::Text(name.clone()));
        return Ok(value.cloned().unwrap_or(Value::Null));
    }
    let method = match &**name {
        "empty" => "isEmpty",
        "blank" => "isBlank",
        "key" => "getKey",
        "value" => "getValue",
        _ => return Ok(Value::Null),
    };
    call(heap, on, method, &[])
}

/// Returns the value for `[index]`.
pub(super) fn index(heap: &Heap, on: &Value, index: &Value) -> Result<Value, VtlError> {
    match (on, index) {
        (Value::List(list), Value::Int(position)) => {
            let items = &heap[*list].items;
            let index = resolve_index(*position, items.len());
            let item = index.and_then(|index| items.get(index));
            item.cloned()
                .ok_or_else(|| out_of_bounds(*position, items.len()))
        }
        (Value::Map(map), key) => {
            let value = heap[*map].entries.get(&heap.key(key)?);
            Ok(value.cloned().unwrap_or(Value::Null))
        }
        _ => Ok(Value::Null),
    }
}

/// Sets the value for `[index]`. Other values than lists and maps stay as they are.
pub(super) fn set_index(
    heap: &mut Heap,
    on: &Value,
    index: &Value,
    value: Value,
) -> Result<(), VtlError> {
    match (on, index) {
        (Value::List(list), Value::Int(position)) => {
            let items = &mut heap[*list].items;
            let length = items.len();
            let index = resolve_index(*position, length);
            let item = index.and_then(|index| items.get_mut(index));
            *item.ok_or_else(|| out_of_bounds(*position, length))? = value;
        }
        (Value::Map(map), key) => {
            let key = heap.key(key)?;
            put(heap, *map, key, value)?;
        }
        _ => {}
    }
    Ok(())
}

/// Sets an entry and returns the old value.
pub(super) fn put(heap: &mut Heap, map: MapId, key: Key, value: Value) -> Result<Value, VtlError> {
    let old = heap[map].entries.insert(key, value);
    heap.spend_entries(usize::from(old.is_none()))?;
    Ok(old.unwrap_or(Value::Null))
}

/// Converts a position to an index. Negative positions count from the end.
fn resolve_index(position: i128, length: usize) -> Option<usize> {
    let from_start = if position < 0 {
        position.saturating_add(length as i128)
    } else {
        position
    };
    usize::try_from(from_start).ok()
}

fn out_of_bounds(position: i128, length: usize) -> VtlError {
    VtlError::new(format!(
        "Index {position} out of bounds for length {length}"
    ))
}

/// Returns the position of the first equal item.
fn find(heap: &Heap, items: &[Value], requested: &Value) -> Result<Option<usize>, VtlError> {
    for (i, item) in items.iter().enumerate() {
        if heap.is_equal(item, requested)? {
            return Ok(Some(i));
        }
    }
    Ok(None)
}

fn query_list(
    heap: &mut Heap,
    list: ListId,
    name: &str,
    arguments: &[Value],
) -> Result<Option<Value>, VtlError> {
    let items = &heap[list].items;
    let position = |found: Option<usize>| found.map_or(Value::Int(-1), Value::size);
    Ok(Some(match (name, arguments) {
        ("size" | "length", []) => Value::size(items.len()),
        ("isEmpty", []) => Value::Bool(items.is_empty()),
        ("get", [Value::Int(position)]) => {
            let index = usize::try_from(*position).ok();
            let item = index.and_then(|index| items.get(index)).cloned();
            item.ok_or_else(|| out_of_bounds(*position, items.len()))?
        }
        ("contains", [item]) => Value::Bool(find(heap, items, item)?.is_some()),
        ("containsAll", [Value::List(others)]) => {
            let mut has_all = true;
            for other in &heap[*others].items {
                has_all = has_all && find(heap, items, other)?.is_some();
            }
            Value::Bool(has_all)
        }
        ("indexOf", [item]) => position(find(heap, items, item)?),
        ("lastIndexOf", [item]) => {
            let reversed: Vec<Value> = items.iter().rev().cloned().collect();
            heap.spend_copies(reversed.len())?;
            position(find(heap, &reversed, item)?.map(|found| items.len() - 1 - found))
        }
        ("subList", [Value::Int(from), Value::Int(to)]) => {
            let bounds = usize::try_from(*from).ok().zip(usize::try_from(*to).ok());
            let part = bounds.and_then(|(from, to)| items.get(from..to));
            let part = part
                .ok_or_else(|| out_of_bounds(*to, items.len()))?
                .to_vec();
            heap.new_list(part)?
        }
        _ => return Ok(None),
    }))
}

fn change_list(
    heap: &mut Heap,
    list: ListId,
    name: &str,
    arguments: &[Value],
) -> Result<Value, VtlError> {
    let length = heap[list].items.len();
    let bounded = |position: &i128, length: usize| {
        let index = usize::try_from(*position).ok();
        let index = index.filter(|index| *index < length);
        index.ok_or_else(|| out_of_bounds(*position, length))
    };
    Ok(match (name, arguments) {
        ("add", [item]) => {
            heap.spend_entries(1)?;
            heap[list].items.push(item.clone());
            Value::Bool(true)
        }
        ("add", [Value::Int(position), item]) => {
            let index = bounded(position, length + 1)?;
            heap.spend_entries(1)?;
            heap.spend(length - index)?;
            heap[list].items.insert(index, item.clone());
            Value::text("")
        }
        ("addAll", [Value::List(others)]) => {
            let others = heap[*others].items.clone();
            heap.spend_entries(others.len())?;
            heap[list].items.extend_from_slice(&others);
            Value::Bool(!others.is_empty())
        }
        ("set", [Value::Int(position), item]) => {
            let index = bounded(position, length)?;
            std::mem::replace(&mut heap[list].items[index], item.clone())
        }
        ("remove", [Value::Int(position)]) => {
            let index = bounded(position, length)?;
            heap.spend(1 + length - index)?;
            heap[list].items.remove(index)
        }
        ("remove", [item]) => {
            let found = find(heap, &heap[list].items, item)?;
            if let Some(index) = found {
                heap.spend((length - index) / 8)?;
                heap[list].items.remove(index);
            }
            Value::Bool(found.is_some())
        }
        ("clear", []) => {
            heap[list].items.clear();
            Value::text("")
        }
        _ => Value::Null,
    })
}

fn query_map(
    heap: &mut Heap,
    map: MapId,
    name: &str,
    arguments: &[Value],
) -> Result<Option<Value>, VtlError> {
    let entries = &heap[map].entries;
    let all: Vec<Value> = match (name, arguments) {
        ("size", []) => return Ok(Some(Value::size(entries.len()))),
        ("isEmpty", []) => return Ok(Some(Value::Bool(entries.is_empty()))),
        ("get", [key]) => {
            let value = entries.get(&heap.key(key)?);
            return Ok(Some(value.cloned().unwrap_or(Value::Null)));
        }
        ("getOrDefault", [key, default]) => {
            let value = entries.get(&heap.key(key)?);
            return Ok(Some(value.unwrap_or(default).clone()));
        }
        ("containsKey", [key]) => {
            let has_key = entries.contains_key(&heap.key(key)?);
            return Ok(Some(Value::Bool(has_key)));
        }
        ("containsValue", [value]) => {
            let values: Vec<Value> = entries.values().cloned().collect();
            heap.spend_copies(values.len())?;
            let has_value = find(heap, &values, value)?.is_some();
            return Ok(Some(Value::Bool(has_value)));
        }
        ("keySet", []) => entries.keys().map(Key::value).collect(),
        ("values", []) => entries.values().cloned().collect(),
        ("entrySet", []) => {
            let entry = |key: &Key| Value::Entry(map, key.clone());
            entries.keys().map(entry).collect()
        }
        _ => return Ok(None),
    };
    heap.new_list(all).map(Some)
}

fn change_map(
    heap: &mut Heap,
    map: MapId,
    name: &str,
    arguments: &[Value],
) -> Result<Value, VtlError> {
    Ok(match (name, arguments) {
        ("put", [key, value]) => {
            let key = heap.key(key)?;
            put(heap, map, key, value.clone())?
        }
        ("putIfAbsent", [key, value]) => {
            let key = heap.key(key)?;
            match heap[map].entries.get(&key) {
                Some(old) => old.clone(),
                None => put(heap, map, key, value.clone())?,
            }
        }
        ("putAll", [Value::Map(others)]) => {
            let others = heap[*others].entries.clone();
            heap.spend_entries(others.len())?;
            for key in others.keys() {
                heap.key(&key.value())?;
            }
            heap[map].entries.extend(others);
            Value::text("")
        }
        ("remove", [key]) => {
            let key = heap.key(key)?;
            heap.spend(1 + heap[map].entries.len())?;
            let old = heap[map].entries.shift_remove(&key);
            old.unwrap_or(Value::Null)
        }
        ("clear", []) => {
            heap[map].entries.clear();
            Value::text("")
        }
        _ => Value::Null,
    })
}

/// Converts numbers. `#set($Integer = 0)$Integer.parseInt("5")` is a known way to read a number.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    reason = "Java's conversions round and saturate in the same way"
)]
fn convert(on: &Value, name: &str, arguments: &[Value]) -> Result<Value, VtlError> {
    let broken = |text: &str| VtlError::new(format!("For input string: \"{text}\""));
    Ok(match (on, name, arguments) {
        (Value::Int(value), "intValue" | "longValue", []) => Value::Int(*value),
        (Value::Int(value), "doubleValue" | "floatValue", []) => Value::Float(*value as f64),
        (Value::Float(value), "intValue" | "longValue", []) => Value::Int(*value as i128),
        (Value::Float(value), "doubleValue" | "floatValue", []) => Value::Float(*value),
        (Value::Int(_), "parseInt" | "parseLong" | "valueOf", [Value::Text(text)]) => {
            Value::Int(text.parse().map_err(|_| broken(text))?)
        }
        (Value::Float(_), "parseDouble" | "valueOf", [Value::Text(text)]) => {
            Value::Float(text.trim().parse().map_err(|_| broken(text))?)
        }
        (Value::Int(a), "compareTo", [Value::Int(b)]) => Value::Int(a.cmp(b) as i128),
        (Value::Int(_), "max", [Value::Int(a), Value::Int(b)]) => Value::Int(*a.max(b)),
        (Value::Int(_), "min", [Value::Int(a), Value::Int(b)]) => Value::Int(*a.min(b)),
        (Value::Bool(value), "booleanValue", []) => Value::Bool(*value),
        (Value::Bool(_), "parseBoolean" | "valueOf", [Value::Text(text)]) => {
            Value::Bool(text.eq_ignore_ascii_case("true"))
        }
        _ => Value::Null,
    })
}
