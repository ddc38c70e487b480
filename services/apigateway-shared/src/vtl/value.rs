//! The runtime values of a template.
//!
//! Lists and maps live in a `Heap`, and values refer to them by index. So two variables can share a
//! list as in Java, and a list that contains itself causes no memory leak.

use std::cell::Cell;
use std::fmt::Write;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

use hearth_core::bounded::java::JavaRegex;
use indexmap::IndexMap;

use super::memory::MemoryTracker;
use super::patterns::RegexCache;
use super::syntax::Block;
use super::{VtlError, deeper, json};

/// The work units charged for one list or map entry. `ENTRY_BYTES` is the size of an entry that
/// holds a short string.
const ENTRY: usize = 8;
const ENTRY_BYTES: usize = 80;
/// The overhead of a list or a map, in bytes.
const LIST_BYTES: usize = 96;
const MAP_BYTES: usize = 448;

#[derive(Clone, Debug)]
pub(super) enum Value {
    Null,
    Bool(bool),
    Int(i128),
    Float(f64),
    Text(Arc<str>),
    List(ListId),
    Map(MapId),
    /// An element of `entrySet()`.
    Entry(MapId, Key),
    /// A block of `#define`, which is rendered where it is printed.
    Block(Block),
    /// `$foreach`, by loop nesting depth.
    Loop(usize),
    /// `$input`
    Input,
    /// `$util`
    Util,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Key {
    Bool(bool),
    Int(i128),
    Text(Arc<str>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ListId(usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MapId(usize);

#[derive(Debug, Default)]
pub(super) struct List {
    pub(super) items: Vec<Value>,
    /// Whether the list came from JSON. Such a list prints as JSON, others as Java's lists.
    pub(super) is_json: bool,
}

#[derive(Debug, Default)]
pub(super) struct Entries {
    pub(super) entries: IndexMap<Key, Value>,
    /// Whether the map belongs to `$context`. Such a map prints as nothing.
    pub(super) is_context: bool,
}

#[derive(Debug)]
pub(super) struct Heap {
    lists: Vec<List>,
    maps: Vec<Entries>,
    patterns: RegexCache,
    work_left: Cell<usize>,
    pub(super) memory: MemoryTracker,
}

impl Value {
    pub(super) fn text(text: &str) -> Self {
        Self::Text(text.into())
    }

    pub(super) fn size(size: usize) -> Self {
        Self::Int(size as i128)
    }
}

impl Key {
    pub(super) fn text(text: &str) -> Self {
        Self::Text(text.into())
    }

    pub(super) fn value(&self) -> Value {
        match self {
            Self::Bool(key) => Value::Bool(*key),
            Self::Int(key) => Value::Int(*key),
            Self::Text(key) => Value::Text(key.clone()),
        }
    }
}

impl Index<ListId> for Heap {
    type Output = List;
    fn index(&self, id: ListId) -> &List {
        &self.lists[id.0]
    }
}

impl IndexMut<ListId> for Heap {
    fn index_mut(&mut self, id: ListId) -> &mut List {
        &mut self.lists[id.0]
    }
}

impl Index<MapId> for Heap {
    type Output = Entries;
    fn index(&self, id: MapId) -> &Entries {
        &self.maps[id.0]
    }
}

impl IndexMut<MapId> for Heap {
    fn index_mut(&mut self, id: MapId) -> &mut Entries {
        &mut self.maps[id.0]
    }
}

impl Heap {
    /// Creates a heap with the work and memory budgets of one rendering.
    pub(super) fn new(work: usize, bytes: usize) -> Self {
        Self {
            lists: Vec::new(),
            maps: Vec::new(),
            patterns: RegexCache::default(),
            work_left: Cell::new(work),
            memory: MemoryTracker::new(bytes),
        }
    }

    /// Charges work to the rendering's budget, and fails if that is exceeded.
    pub(super) fn spend(&self, work: usize) -> Result<(), VtlError> {
        let left = self.work_left.get().checked_sub(work);
        self.work_left.set(left.unwrap_or(0));
        match left {
            Some(_) => Ok(()),
            None => Err(VtlError::new("The template takes too long")),
        }
    }

    /// Counts the work for reading or creating a text.
    pub(super) fn spend_text(&self, bytes: usize) -> Result<(), VtlError> {
        self.spend(1 + bytes / 8)
    }

    /// Counts the work for appending to a buffer, and checks that the result fits.
    pub(super) fn grow(&self, buffer: &str, bytes: usize) -> Result<(), VtlError> {
        self.spend_text(bytes)?;
        self.memory.check(buffer.len().saturating_add(bytes))
    }

    /// Counts the work and the memory for entries of lists and maps.
    pub(super) fn spend_entries(&self, entries: usize) -> Result<(), VtlError> {
        self.spend(entries.saturating_mul(ENTRY).saturating_add(1))?;
        self.memory.reserve(entries * ENTRY_BYTES)
    }

    /// Counts the work for entries that are copied and dropped again.
    pub(super) fn spend_copies(&self, entries: usize) -> Result<(), VtlError> {
        self.spend(1 + entries * ENTRY)?;
        self.memory.check(entries * size_of::<Value>())
    }

    pub(super) fn new_text(&self, text: &str) -> Result<Value, VtlError> {
        self.memory.text(text).map(Value::Text)
    }

    /// Returns a regular expression for use on a text.
    pub(super) fn pattern(&mut self, java: &str, text: &str) -> Result<Arc<JavaRegex>, VtlError> {
        let (pattern, work) = self.patterns.get(java, text.len(), &self.memory)?;
        self.spend(work)?;
        Ok(pattern)
    }

    pub(super) fn new_list(&mut self, items: Vec<Value>) -> Result<Value, VtlError> {
        self.spend_entries(items.len())?;
        let list = List {
            items,
            is_json: false,
        };
        self.add_list(list)
    }

    pub(super) fn add_list(&mut self, list: List) -> Result<Value, VtlError> {
        self.memory.reserve(LIST_BYTES)?;
        self.lists.push(list);
        Ok(Value::List(ListId(self.lists.len() - 1)))
    }

    pub(super) fn new_map(&mut self, entries: IndexMap<Key, Value>) -> Result<MapId, VtlError> {
        self.spend_entries(entries.len())?;
        self.memory.reserve(MAP_BYTES)?;
        self.maps.push(Entries {
            entries,
            is_context: false,
        });
        Ok(MapId(self.maps.len() - 1))
    }

    /// Returns the entry's value, if the map has the key.
    pub(super) fn find(&self, map: MapId, key: &str) -> Option<Value> {
        self[map].entries.get(&Key::text(key)).cloned()
    }

    /// Converts JSON data of the request to a template value. Maps that belong to `$context` are
    /// marked as such.
    pub(super) fn load(
        &mut self,
        data: &serde_json::Value,
        is_context: bool,
    ) -> Result<Value, VtlError> {
        Ok(match data {
            serde_json::Value::Null => Value::Null,
            serde_json::Value::Bool(value) => Value::Bool(*value),
            serde_json::Value::Number(number) => {
                let int = number.as_i64().map(i128::from);
                let int = int.or_else(|| number.as_u64().map(i128::from));
                let float = || Value::Float(number.as_f64().unwrap_or(f64::NAN));
                int.map_or_else(float, Value::Int)
            }
            serde_json::Value::String(text) => Value::text(text),
            serde_json::Value::Array(items) => {
                let items: Result<_, VtlError> = items
                    .iter()
                    .map(|item| self.load(item, is_context))
                    .collect();
                self.new_list(items?)?
            }
            serde_json::Value::Object(members) => Value::Map(self.load_map(members, is_context)?),
        })
    }

    pub(super) fn load_map(
        &mut self,
        members: &serde_json::Map<String, serde_json::Value>,
        is_context: bool,
    ) -> Result<MapId, VtlError> {
        let mut entries = IndexMap::with_capacity(members.len());
        for (name, member) in members {
            entries.insert(Key::text(name), self.load(member, is_context)?);
        }
        let map = self.new_map(entries)?;
        self[map].is_context = is_context;
        Ok(map)
    }

    /// Converts a value to a map key.
    pub(super) fn key(&self, value: &Value) -> Result<Key, VtlError> {
        Ok(match value {
            Value::Bool(key) => Key::Bool(*key),
            Value::Int(key) => Key::Int(*key),
            Value::Text(key) => {
                self.spend_text(key.len())?;
                Key::Text(key.clone())
            }
            _ => Key::Text(self.print(value)?),
        })
    }

    /// Returns the text of a value, as Java's `toString()` formats it. `#define` blocks are not
    /// rendered here.
    pub(super) fn print(&self, value: &Value) -> Result<Arc<str>, VtlError> {
        match value {
            Value::Text(text) => Ok(text.clone()),
            Value::Null => Ok("".into()),
            value => {
                let mut out = String::new();
                self.print_to(&mut out, value, 0)?;
                self.memory.text(&out)
            }
        }
    }

    fn print_to(&self, out: &mut String, value: &Value, depth: usize) -> Result<(), VtlError> {
        let depth = deeper(depth)?;
        self.grow(out, 0)?;
        match value {
            Value::Null => out.push_str("null"),
            Value::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
            Value::Int(value) => write(out, value),
            Value::Float(value) => out.push_str(&float(*value)),
            Value::Text(text) => {
                self.grow(out, text.len())?;
                out.push_str(text);
            }
            Value::List(list) if self[*list].is_json => json::write(self, out, value, true)?,
            Value::List(list) => {
                let items = self[*list].items.iter();
                self.print_all(out, ['[', ']'], items, |out, item| {
                    self.print_to(out, item, depth)
                })?;
            }
            Value::Map(map) if self[*map].is_context => {}
            Value::Map(map) => {
                let entries = self[*map].entries.iter();
                self.print_all(out, ['{', '}'], entries, |out, (key, value)| {
                    self.print_pair(out, key, value, depth)
                })?;
            }
            Value::Entry(map, key) => {
                let value = self[*map].entries.get(key).unwrap_or(&Value::Null);
                self.print_pair(out, key, value, depth)?;
            }
            Value::Block(_) | Value::Loop(_) | Value::Input | Value::Util => {}
        }
        Ok(())
    }

    fn print_all<T>(
        &self,
        out: &mut String,
        [open, close]: [char; 2],
        items: impl Iterator<Item = T>,
        print: impl Fn(&mut String, T) -> Result<(), VtlError>,
    ) -> Result<(), VtlError> {
        out.push(open);
        for (i, item) in items.enumerate() {
            out.push_str(if i == 0 { "" } else { ", " });
            print(out, item)?;
        }
        out.push(close);
        Ok(())
    }

    fn print_pair(
        &self,
        out: &mut String,
        key: &Key,
        value: &Value,
        depth: usize,
    ) -> Result<(), VtlError> {
        self.print_to(out, &key.value(), depth)?;
        out.push('=');
        self.print_to(out, value, depth)
    }

    /// Whether two values are equal by Java's `equals()`.
    pub(super) fn is_equal(&self, a: &Value, b: &Value) -> Result<bool, VtlError> {
        self.is_equal_at(a, b, 0)
    }

    fn is_equal_at(&self, a: &Value, b: &Value, depth: usize) -> Result<bool, VtlError> {
        let depth = deeper(depth)?;
        self.spend(1)?;
        Ok(match (a, b) {
            (Value::Null, Value::Null) => true,
            (Value::Bool(a), Value::Bool(b)) => a == b,
            (Value::Int(a), Value::Int(b)) => a == b,
            (Value::Float(a), Value::Float(b)) => a == b,
            (Value::Text(a), Value::Text(b)) => {
                self.spend_text(a.len())?;
                a == b
            }
            (Value::List(a), Value::List(b)) => {
                let (a, b) = (&self[*a].items, &self[*b].items);
                let mut is_equal = a.len() == b.len();
                for (a, b) in a.iter().zip(b) {
                    if !is_equal {
                        break;
                    }
                    is_equal = self.is_equal_at(a, b, depth)?;
                }
                is_equal
            }
            (Value::Map(a), Value::Map(b)) => {
                let (a, b) = (&self[*a].entries, &self[*b].entries);
                let mut is_equal = a.len() == b.len();
                for (key, a) in a {
                    self.key(&key.value())?;
                    is_equal = is_equal
                        && match b.get(key) {
                            Some(b) => self.is_equal_at(a, b, depth)?,
                            None => false,
                        };
                }
                is_equal
            }
            (Value::Entry(a, key), Value::Entry(b, other)) => a == b && key == other,
            _ => false,
        })
    }
}

/// Adds a number to a text.
pub(super) fn write(out: &mut String, value: &impl std::fmt::Display) {
    let _ = write!(out, "{value}");
}

/// Returns a number as Java's `Double.toString()` writes it: `1.0`, `0.001`, `1.0E10`.
pub(super) fn float(value: f64) -> String {
    if value.is_nan() {
        return "NaN".to_owned();
    }
    if value.is_infinite() {
        return if value > 0.0 { "Infinity" } else { "-Infinity" }.to_owned();
    }
    if value == 0.0 || (1e-3..1e7).contains(&value.abs()) {
        return format!("{value:?}");
    }
    let text = format!("{value:e}");
    match text.split_once('e') {
        Some((digits, exponent)) if digits.contains('.') => format!("{digits}E{exponent}"),
        Some((digits, exponent)) => format!("{digits}.0E{exponent}"),
        None => text,
    }
}
