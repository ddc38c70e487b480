//! JSONPath on a template's values, as `$input.path()` and `$input.json()` use it.

use hearth_core::bounded::json_path::{JsonPath, NodeView, Selection, Tree};

use super::VtlError;
use super::value::{Heap, Key, List, Value};

/// Returns the value that a path finds, or a list if it can find several.
pub(super) fn find(heap: &mut Heap, path: &str, root: &Value) -> Result<Option<Value>, VtlError> {
    let path = JsonPath::parse(path).map_err(|error| VtlError::new(error.to_string()))?;
    let found = path.find(heap, root)?;
    found.map(|found| to_value(heap, found)).transpose()
}

fn to_value(heap: &mut Heap, selection: Selection<Value>) -> Result<Value, VtlError> {
    match selection {
        Selection::Node(value) => Ok(value),
        Selection::Length(length) => Ok(Value::size(length)),
        Selection::Members(members) => {
            let entries = members
                .into_iter()
                .map(|(name, value)| (Key::text(&name), value));
            heap.new_map(entries.collect()).map(Value::Map)
        }
        Selection::List(found) => {
            heap.spend_entries(found.len())?;
            let items = found.into_iter().map(|one| to_value(heap, one));
            let list = List {
                items: items.collect::<Result<_, _>>()?,
                is_json: true,
            };
            heap.add_list(list)
        }
    }
}

impl Tree for Heap {
    type Node = Value;
    type Error = VtlError;

    fn spend(&self, visited: usize, held: usize) -> Result<(), VtlError> {
        self.spend_copies(visited)?;
        self.memory.check(held * size_of::<Selection<Value>>())
    }

    #[expect(
        clippy::cast_precision_loss,
        reason = "JSONPath compares numbers as Java's doubles"
    )]
    fn view<'a>(&'a self, node: &'a Value) -> NodeView<'a> {
        match node {
            Value::Bool(value) => NodeView::Bool(*value),
            Value::Int(value) => NodeView::Number(*value as f64),
            Value::Float(value) => NodeView::Number(*value),
            Value::Text(text) => NodeView::Text(text),
            Value::List(list) => NodeView::List(self[*list].items.len()),
            Value::Map(map) => NodeView::Object(self[*map].entries.len()),
            _ => NodeView::Null,
        }
    }

    fn item(&self, list: &Value, index: usize) -> Option<Value> {
        match list {
            Value::List(list) => self[*list].items.get(index).cloned(),
            _ => None,
        }
    }

    fn member(&self, object: &Value, name: &str) -> Option<Value> {
        match object {
            Value::Map(map) => self.find(*map, name),
            _ => None,
        }
    }

    fn children(&self, node: &Value) -> Vec<Value> {
        match node {
            Value::List(list) => self[*list].items.clone(),
            Value::Map(map) => self[*map].entries.values().cloned().collect(),
            _ => Vec::new(),
        }
    }

    fn is_equal(&self, left: &Value, right: &Value) -> Result<bool, VtlError> {
        Heap::is_equal(self, left, right)
    }

    fn is_match(&mut self, pattern: &str, text: &str) -> Result<bool, VtlError> {
        super::strings::has_match(self, pattern, text)
    }
}
