//! Runs the nodes of a template.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use indexmap::IndexMap;

use super::functions::{self, Input};
use super::syntax::{Block, Call, Expression, Macro, Node};
use super::value::{Heap, Key, MapId, Value};
use super::{Overrides, RenderOutput, Request, VtlError, deeper, json, methods, parse};

/// The maximum iterations of a loop. AWS: "Number of iterations in a #foreach ... #end loop in
/// mapping templates: 1000". The loop stops there without an error.
const ROUNDS_MAX: usize = 1_000;
/// The maximum output size, in bytes. AWS: "Payload size: 10 MB".
const OUTPUT_MAX: usize = 10 << 20;

/// The estimated memory of a parsed template, in bytes per byte of source text. It assumes a
/// template that is dense with references and directives.
const PARSED_BYTES: usize = 64;

/// The state of one rendering.
pub(super) struct Renderer<'a> {
    pub(super) heap: Heap,
    pub(super) input: Input<'a>,
    pub(super) variables: HashMap<Arc<str>, Value>,
    /// The current nesting depth of blocks and expressions.
    pub(super) depth: usize,
    /// The byte offset of the last reference in the template. Errors are reported there.
    pub(super) at: usize,
    macros: &'a BTreeMap<String, Macro>,
    loops: Vec<LoopIteration>,
    /// Whether `#stop` ended a block that was being printed.
    is_stopped: bool,
}

/// The current iteration of a loop.
#[derive(Debug)]
struct LoopIteration {
    index: usize,
    /// The length of the list. At most 1,000 items are iterated.
    length: usize,
}

/// The control flow after a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flow {
    Next,
    /// Exits the loop at this nesting depth, or the innermost one.
    Break(Option<usize>),
    Stop,
}

/// Renders a template for a request.
pub(super) fn template(
    nodes: &Block,
    macros: &BTreeMap<String, Macro>,
    request: &Request<'_>,
    mut heap: Heap,
) -> Result<RenderOutput, VtlError> {
    let mut parameters = IndexMap::new();
    for (name, values) in [
        ("path", request.path),
        ("querystring", request.query),
        ("header", request.headers),
    ] {
        let values = Value::Map(heap.load_map(values, false)?);
        parameters.insert(Key::text(name), values);
    }
    let parameters = Value::Map(heap.new_map(parameters)?);
    let stage_variables = Value::Map(heap.load_map(request.stage_variables, false)?);
    let context = context(&mut heap, request.context)?;
    let variables = [
        ("input", Value::Input),
        ("util", Value::Util),
        ("context", Value::Map(context)),
        ("stageVariables", stage_variables),
    ];
    let mut render = Renderer {
        heap,
        input: Input::new(request.body, parameters),
        variables: variables
            .into_iter()
            .map(|(name, value)| (name.into(), value))
            .collect(),
        depth: 0,
        at: 0,
        macros,
        loops: Vec::new(),
        is_stopped: false,
    };
    let mut text = String::new();
    let end = render.block(nodes, &mut text);
    end.map_err(|error| error.at(render.at))?;
    let overrides = Overrides {
        request: member(&render.heap, context, "requestOverride")?,
        response: member(&render.heap, context, "responseOverride")?,
    };
    Ok(RenderOutput { text, overrides })
}

/// Builds `$context`, with the maps that a template sets overrides in.
fn context(heap: &mut Heap, data: &serde_json::Value) -> Result<MapId, VtlError> {
    let context = part(heap, None, data)?;
    let parts: [(&str, &[&str]); 2] = [
        ("requestOverride", &["path", "header", "querystring"]),
        ("responseOverride", &["header"]),
    ];
    for (name, members) in parts {
        let set = part(heap, Some((context, name)), &serde_json::Value::Null)?;
        for member in members {
            part(heap, Some((set, member)), &serde_json::Value::Null)?;
        }
    }
    Ok(context)
}

/// Returns the nested map with this name, creating it if needed.
fn part(
    heap: &mut Heap,
    parent: Option<(MapId, &str)>,
    data: &serde_json::Value,
) -> Result<MapId, VtlError> {
    if let Some(Value::Map(map)) = parent.and_then(|(owner, name)| heap.find(owner, name)) {
        return Ok(map);
    }
    let empty = serde_json::Map::new();
    let map = heap.load_map(data.as_object().unwrap_or(&empty), true)?;
    if let Some((owner, name)) = parent {
        methods::put(heap, owner, Key::text(name), Value::Map(map))?;
    }
    Ok(map)
}

/// Converts the map `name` in `$context` to a JSON object, for the result of the rendering.
fn member(
    heap: &Heap,
    context: MapId,
    name: &str,
) -> Result<serde_json::Map<String, serde_json::Value>, VtlError> {
    let Some(value @ Value::Map(_)) = heap.find(context, name) else {
        return Ok(serde_json::Map::new());
    };
    let mut text = String::new();
    json::write(heap, &mut text, &value, false)?;
    hearth_core::json::from_str(&text)
        .map_err(|_| VtlError::new(format!("$context.{name} is no JSON")))
}

impl Renderer<'_> {
    /// Increments the nesting depth. The caller decrements it, except after an error, which aborts
    /// the rendering.
    pub(super) fn deeper(&mut self) -> Result<(), VtlError> {
        self.depth = deeper(self.depth)?;
        Ok(())
    }

    fn write(&self, out: &mut String, text: &str) -> Result<(), VtlError> {
        self.heap.spend_text(text.len())?;
        if out.len() + text.len() > OUTPUT_MAX {
            return Err(VtlError::new("The result is larger than 10 MB"));
        }
        self.heap.memory.reserve(text.len())?;
        out.push_str(text);
        Ok(())
    }

    pub(super) fn block_text(&mut self, block: &Block) -> Result<Arc<str>, VtlError> {
        let mut out = String::new();
        self.is_stopped |= self.block(block, &mut out)? == Flow::Stop;
        self.heap.memory.release(out.len());
        self.heap.memory.text(&out)
    }

    fn block(&mut self, nodes: &[Node], out: &mut String) -> Result<Flow, VtlError> {
        self.deeper()?;
        for node in nodes {
            self.heap.spend(1)?;
            let mut flow = self.node(node, out)?;
            if self.is_stopped {
                flow = Flow::Stop;
            }
            if flow != Flow::Next {
                self.depth -= 1;
                return Ok(flow);
            }
        }
        self.depth -= 1;
        Ok(Flow::Next)
    }

    fn node(&mut self, node: &Node, out: &mut String) -> Result<Flow, VtlError> {
        match node {
            Node::Text(text) => self.write(out, text)?,
            Node::Print(reference) => {
                let value = self.reference(reference)?;
                let text = self.text(&value)?;
                self.write(out, &text)?;
            }
            Node::Set(target, value) => {
                self.at = target.at;
                let value = self.value(value)?;
                if !matches!(value, Value::Null) {
                    self.assign(target, value)?;
                }
            }
            Node::If(branches, otherwise) => {
                for (condition, block) in branches {
                    if self.is_true(condition)? {
                        return self.block(block, out);
                    }
                }
                if let Some(block) = otherwise {
                    return self.block(block, out);
                }
            }
            Node::ForEach(name, list, block) => return self.for_each(name, list, block, out),
            Node::Define(name, block) => {
                let block = Value::Block(block.clone());
                self.variables.insert(name.clone(), block);
            }
            Node::Call(call) => return self.call_macro(call, out),
            Node::Evaluate(text) => {
                let text = self.value(text)?;
                let text = self.text(&text)?;
                self.heap.spend(text.len())?;
                self.heap.memory.reserve(text.len() * PARSED_BYTES)?;
                let block = parse::template(&text, &mut BTreeMap::new(), Some(self.at))?;
                return self.block(&block, out);
            }
            Node::Break(None) => return Ok(Flow::Break(None)),
            Node::Break(Some(target)) => {
                return match self.value(target)? {
                    Value::Loop(depth) => Ok(Flow::Break(Some(depth))),
                    _ => Err(VtlError::new(
                        "#break needs a loop, such as $foreach.parent",
                    )),
                };
            }
            Node::Stop => return Ok(Flow::Stop),
        }
        Ok(Flow::Next)
    }

    fn for_each(
        &mut self,
        name: &Arc<str>,
        list: &Expression,
        block: &Block,
        out: &mut String,
    ) -> Result<Flow, VtlError> {
        let (items, length): (Vec<Value>, _) = match self.value(list)? {
            Value::List(list) => {
                let items = &self.heap[list].items;
                let rounds = items.iter().take(ROUNDS_MAX);
                (rounds.cloned().collect(), items.len())
            }
            Value::Map(map) => {
                let entries = &self.heap[map].entries;
                let rounds = entries.values().take(ROUNDS_MAX);
                (rounds.cloned().collect(), entries.len())
            }
            _ => return Ok(Flow::Next),
        };
        self.heap.spend(items.len() / 4)?;
        let depth = self.loops.len();
        let before = self.variables.get(name).cloned();
        let mut flow = Flow::Next;
        self.loops.push(LoopIteration { index: 0, length });
        for (index, item) in items.into_iter().enumerate() {
            self.heap.spend(1)?;
            self.variables.insert(name.clone(), item);
            self.loops[depth].index = index;
            flow = self.block(block, out)?;
            if flow != Flow::Next {
                break;
            }
        }
        self.loops.pop();
        self.restore(name, before);
        Ok(match flow {
            Flow::Break(target) if target.is_none_or(|target| target == depth) => Flow::Next,
            flow => flow,
        })
    }

    /// Restores a variable's previous value.
    fn restore(&mut self, name: &Arc<str>, before: Option<Value>) {
        match before {
            Some(value) => self.variables.insert(name.clone(), value),
            None => self.variables.remove(name),
        };
    }

    fn call_macro(&mut self, call: &Call, out: &mut String) -> Result<Flow, VtlError> {
        let Some(found) = self.macros.get(&call.name) else {
            self.write(out, &call.source)?;
            return Ok(Flow::Next);
        };
        self.heap.spend(4 * found.parameters.len())?;
        self.heap
            .memory
            .check(self.depth * found.parameters.len() * PARSED_BYTES)?;
        let mut arguments = Vec::new();
        for argument in &call.arguments {
            arguments.push(self.value(argument)?);
        }
        let missing = std::iter::repeat(Value::Null);
        let mut values: Vec<_> = found
            .parameters
            .iter()
            .cloned()
            .zip(arguments.into_iter().chain(missing))
            .collect();
        let body = call.body.clone().map(Value::Block);
        values.extend(body.map(|body| ("bodyContent".into(), body)));
        let mut before = Vec::new();
        for (name, value) in values {
            before.push((name.clone(), self.variables.insert(name, value)));
        }
        let flow = self.block(&found.body, out)?;
        for (name, value) in before.into_iter().rev() {
            self.restore(&name, value);
        }
        Ok(match flow {
            Flow::Break(None) => Flow::Next,
            flow => flow,
        })
    }

    /// Returns the value of a variable, including the built-in variables of loops.
    pub(super) fn variable(&self, name: &Arc<str>) -> Value {
        let innermost = self.loops.len().checked_sub(1);
        match (&**name, innermost) {
            ("foreach", Some(depth)) => Value::Loop(depth),
            ("velocityCount", Some(depth)) => self.loop_value(depth, "count"),
            ("velocityHasNext", Some(depth)) => self.loop_value(depth, "hasNext"),
            _ => self.variables.get(name).cloned().unwrap_or(Value::Null),
        }
    }

    /// Returns a property of `$foreach`.
    pub(super) fn loop_value(&self, depth: usize, name: &str) -> Value {
        let Some(LoopIteration { index, length }) = self.loops.get(depth) else {
            return Value::Null;
        };
        match name {
            "index" => Value::size(*index),
            "count" => Value::size(index + 1),
            "hasNext" => Value::Bool(index + 1 < *length),
            "first" => Value::Bool(*index == 0),
            "last" => Value::Bool(index + 1 == *length),
            "parent" => depth.checked_sub(1).map_or(Value::Null, Value::Loop),
            "topmost" => Value::Loop(0),
            _ => Value::Null,
        }
    }

    /// Calls a method.
    pub(super) fn call(
        &mut self,
        on: &Value,
        name: &str,
        arguments: &[Value],
    ) -> Result<Value, VtlError> {
        match on {
            Value::Input => self.input.call(&mut self.heap, name, arguments),
            Value::Util => functions::util(&mut self.heap, name, arguments),
            Value::Loop(depth) => {
                let name = match name {
                    "getIndex" => "index",
                    "getCount" => "count",
                    "isFirst" | "getFirst" => "first",
                    "isLast" | "getLast" => "last",
                    name => name,
                };
                Ok(self.loop_value(*depth, name))
            }
            Value::Block(block) => {
                let text = Value::Text(self.block_text(block)?);
                methods::call(&mut self.heap, &text, name, arguments)
            }
            on => methods::call(&mut self.heap, on, name, arguments),
        }
    }
}
