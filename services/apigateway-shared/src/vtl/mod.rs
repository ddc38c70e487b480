//! Mapping templates of API Gateway, in Velocity Template Language (VTL) 1.7.
//!
//! `Template::parse` parses a template, and `Template::render` applies it to one request. Both are
//! pure functions with limits, so a hostile template fails with an error.
//!
//! - `parse` and `expressions` parse text into the tree of `syntax`.
//! - `render` and `evaluate` run the tree. The methods of strings, lists and maps are in `methods`.
//! - `memory` counts the bytes that a rendering holds.
//! - `functions` has `$input` and `$util`. `json` reads and writes JSON, and `path` is JSONPath.
//!
//! AWS runs Apache Velocity with two changes that this module has too. A reference without a value
//! is the empty string, so `#if($missing)` is true. A loop stops after 1,000 iterations.

mod cursor;
mod evaluate;
mod expressions;
mod filter;
mod functions;
mod json;
mod memory;
mod methods;
mod parse;
mod path;
mod patterns;
mod render;
mod strings;
mod syntax;
#[cfg(test)]
mod tests;
mod value;

use std::collections::BTreeMap;
use std::fmt;

use hearth_core::bounded::{LimitExceeded, memory_limit};
use serde_json::{Map, Value};

use syntax::{Block, Macro};
use value::Heap;

/// The maximum template size, in bytes. AWS: "Mapping template size: 300 KB".
/// <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-execution-service-limits-table.html>
const TEMPLATE_MAX: usize = 300 * 1024;
/// The maximum number of references and directives in a template. Each takes up to 300 bytes when
/// parsed.
const MARKS_MAX: usize = 25_000;
/// The maximum length of a name, in bytes. Names are hashed at each use.
const NAME_MAX: usize = 256;
/// The work budget of one rendering, plus 1 for each byte of the payload. A step costs 1, an entry
/// of a collection 8, and 8 bytes of text 1. An endless template stops within a second.
const WORK_MAX: usize = 5_000_000;
/// The maximum nesting depth of blocks, expressions, calls and collections.
const DEPTH_MAX: usize = 60;

/// A parsed template. It can render any number of requests.
#[derive(Debug)]
pub struct Template {
    text: String,
    nodes: Block,
    macros: BTreeMap<String, Macro>,
}

/// The request data available to a template.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The payload, as text.
    pub body: &'a str,
    /// The path parameter values.
    pub path: &'a Map<String, Value>,
    /// The first value of each parameter of the query.
    pub query: &'a Map<String, Value>,
    /// The first value of each header.
    pub headers: &'a Map<String, Value>,
    /// The object `$context`. A member `requestOverride` or `responseOverride` is kept, so the
    /// template of a response sees the settings of the request's template.
    pub context: &'a Value,
    /// The variables of the stage.
    pub stage_variables: &'a Map<String, Value>,
}

/// The result of a template.
#[derive(Clone, Debug, PartialEq)]
pub struct RenderOutput {
    /// The new payload.
    pub text: String,
    /// The overrides that the template set in `$context`.
    pub overrides: Overrides,
}

/// Settings in `$context.requestOverride` and `$context.responseOverride`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Overrides {
    /// `$context.requestOverride`: the objects `header`, `path` and `querystring`.
    pub request: Map<String, Value>,
    /// `$context.responseOverride`: the object `header`, and the number `status`.
    pub response: Map<String, Value>,
}

/// An error from parsing or rendering a template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TemplateError {
    /// The reason, without the position.
    pub message: String,
    /// The line in the template, 1-based.
    pub line: usize,
    /// The column in characters, 1-based.
    pub column: usize,
}

impl fmt::Display for TemplateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            message,
            line,
            column,
        } = self;
        write!(f, "{message} at line {line}, column {column}")
    }
}

impl std::error::Error for TemplateError {}

impl Template {
    /// Parses a template.
    pub fn parse(text: &str) -> Result<Self, TemplateError> {
        let mut macros = BTreeMap::new();
        let nodes = parse::template(text, &mut macros, None);
        Ok(Self {
            nodes: nodes.map_err(|fault| fault.locate(text))?,
            text: text.to_owned(),
            macros,
        })
    }

    /// Applies the template to a request.
    pub fn render(&self, request: &Request<'_>) -> Result<RenderOutput, TemplateError> {
        let work = WORK_MAX.saturating_add(request.body.len());
        self.render_within(work, request)
    }

    fn render_within(
        &self,
        work: usize,
        request: &Request<'_>,
    ) -> Result<RenderOutput, TemplateError> {
        let heap = Heap::new(work, memory_limit(request.body.len()));
        render::template(&self.nodes, &self.macros, request, heap)
            .map_err(|fault| fault.locate(&self.text))
    }
}

impl Overrides {
    /// Returns the values by name in a part of an override, for example in `header`. A list gives
    /// a name several values.
    pub fn values(part: Option<&Value>) -> Vec<(String, Vec<String>)> {
        let entries = part.and_then(Value::as_object).into_iter().flatten();
        let text = |value: &Value| {
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned)
        };
        entries
            .map(|(name, value)| match value {
                Value::Array(values) => (name.clone(), values.iter().map(text).collect()),
                value => (name.clone(), vec![text(value)]),
            })
            .collect()
    }

    /// Returns the status that the template chose for the response.
    pub fn status(&self) -> Option<u16> {
        match self.response.get("status")? {
            Value::String(text) => text.trim().parse().ok(),
            value => value.as_u64().and_then(|status| status.try_into().ok()),
        }
    }
}

/// An internal error, with its byte offset in the template once that is known.
#[derive(Debug)]
struct VtlError {
    message: String,
    at: Option<usize>,
}

impl From<LimitExceeded> for VtlError {
    fn from(_: LimitExceeded) -> Self {
        Self::new("The template takes too long")
    }
}

impl VtlError {
    fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            at: None,
        }
    }

    /// Adds the position, unless a more specific one is already set.
    fn at(mut self, at: usize) -> Self {
        self.at.get_or_insert(at);
        self
    }

    fn locate(self, text: &str) -> TemplateError {
        let before = text.get(..self.at.unwrap_or(0)).unwrap_or(text);
        let line_start = before.rfind('\n').map_or(0, |end| end + 1);
        TemplateError {
            message: self.message,
            line: before.matches('\n').count() + 1,
            column: before[line_start..].chars().count() + 1,
        }
    }
}

/// Returns the next nesting depth, or an error at the limit.
fn deeper(depth: usize) -> Result<usize, VtlError> {
    if depth >= DEPTH_MAX {
        return Err(VtlError::new(format!(
            "More than {DEPTH_MAX} levels of nesting"
        )));
    }
    Ok(depth + 1)
}
