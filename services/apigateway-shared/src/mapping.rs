//! Parameter mappings: `integration.request.header.a` from `method.request.querystring.b`.
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/request-response-data-mappings.html>

use hearth_core::bounded::LimitExceeded;
use http::HeaderMap;
use serde_json::{Map, Value};

use crate::vtl::{Request, Template};

/// The maximum body bytes that all mappings of an integration or a response read together.
const BODY_READS_MAX_BYTES: usize = 10 << 20;

/// The location of a parameter in a request or a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParameterLocation {
    Header,
    Path,
    Query,
}

/// One parameter mapping.
#[derive(Debug)]
pub struct Mapping {
    /// The location of the new parameter.
    pub location: ParameterLocation,
    /// The name of the new parameter.
    pub name: String,
    from: ValueSource,
    /// The largest body that this mapping reads, in bytes. For a larger body, the mapping yields no
    /// value.
    body_max_bytes: usize,
}

/// The origin of a value.
#[derive(Debug)]
enum ValueSource {
    /// A literal in the mapping itself: `'text'`.
    Static(String),
    /// A member of `$context`, by its path.
    Context(String),
    StageVariable(String),
    Path(String),
    /// A query parameter: its name, and whether the mapping uses all of its values instead of one.
    Query(String, bool),
    Header(String, bool),
    Body,
    /// A part of the body. The template reads it by JSONPath.
    BodyPart(Template),
}

/// The data that mappings read.
#[derive(Clone, Copy, Debug)]
pub struct MappingInput<'a> {
    /// The path parameter values.
    pub path: &'a Map<String, Value>,
    /// The query parameters, in order.
    pub query: &'a [(String, String)],
    pub headers: &'a HeaderMap,
    pub body: &'a [u8],
    /// The object `$context`.
    pub context: &'a Value,
    /// The variables of the stage.
    pub variables: &'a Map<String, Value>,
}

impl Mapping {
    /// Parses the mappings of an integration or a response. Invalid ones are skipped.
    pub fn all(shown: Option<&Map<String, Value>>) -> Vec<Self> {
        let shown = shown.into_iter().flatten();
        let all = shown.filter_map(|(to, from)| Self::new(to, from.as_str()?));
        let mut all: Vec<Self> = all.collect();
        let readers = all.iter().filter(|one| one.reads_body()).count();
        for one in &mut all {
            one.body_max_bytes /= readers.max(1);
        }
        all
    }

    fn reads_body(&self) -> bool {
        matches!(self.from, ValueSource::Body | ValueSource::BodyPart(_))
    }

    fn new(to: &str, from: &str) -> Option<Self> {
        let to = [
            "integration.request.",
            "method.response.",
            "gatewayresponse.",
        ]
        .into_iter()
        .find_map(|begin| to.strip_prefix(begin))?;
        let (location, name) = to.split_once('.')?;
        let location = match location {
            "header" | "multivalueheader" => ParameterLocation::Header,
            "path" => ParameterLocation::Path,
            "querystring" | "multivaluequerystring" => ParameterLocation::Query,
            _ => return None,
        };
        Some(Self {
            location,
            name: name.to_owned(),
            from: ValueSource::new(from)?,
            body_max_bytes: BODY_READS_MAX_BYTES,
        })
    }

    /// Returns the values of the new parameter. There is none if the origin has no value.
    ///
    /// # Errors
    /// The mappings together would read too many bytes of the body.
    pub fn values(&self, mapping_input: &MappingInput<'_>) -> Result<Vec<String>, LimitExceeded> {
        if self.reads_body() && mapping_input.body.len() > self.body_max_bytes {
            return Err(LimitExceeded);
        }
        let one = |value: Option<&Value>| value.and_then(scalar).into_iter().collect();
        let chosen = |mut values: Vec<String>, all: bool| {
            if all {
                values
            } else {
                values.pop().into_iter().collect()
            }
        };
        Ok(match &self.from {
            ValueSource::Static(text) => vec![text.clone()],
            ValueSource::Context(path) => {
                let pointer = format!("/{}", path.replace('.', "/"));
                one(mapping_input.context.pointer(&pointer))
            }
            ValueSource::StageVariable(name) => one(mapping_input.variables.get(name)),
            ValueSource::Path(name) => one(mapping_input.path.get(name)),
            ValueSource::Query(name, all) => {
                let values = mapping_input.query.iter().filter(|(key, _)| key == name);
                chosen(values.map(|(_, value)| value.clone()).collect(), *all)
            }
            ValueSource::Header(name, all) => {
                let values = mapping_input.headers.get_all(name.as_str()).iter();
                let values =
                    values.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
                let values: Vec<String> = values.collect();
                if *all && !values.is_empty() {
                    vec![values.join(",")]
                } else {
                    chosen(values, false)
                }
            }
            ValueSource::Body => vec![String::from_utf8_lossy(mapping_input.body).into_owned()],
            ValueSource::BodyPart(template) => {
                let body = String::from_utf8_lossy(mapping_input.body);
                let rendered = template.render(&Request {
                    body: &body,
                    path: mapping_input.path,
                    query: &Map::new(),
                    headers: &Map::new(),
                    context: mapping_input.context,
                    stage_variables: mapping_input.variables,
                });
                // Harmless: a body that cannot be read as JSON has no such member to map.
                let text = rendered.map_or_else(|_| String::new(), |rendered| rendered.text);
                Some(text)
                    .filter(|text| !text.is_empty())
                    .into_iter()
                    .collect()
            }
        })
    }
}

impl ValueSource {
    fn new(text: &str) -> Option<Self> {
        if let Some(text) = text.strip_prefix('\'') {
            return Some(Self::Static(
                text.strip_suffix('\'').unwrap_or(text).to_owned(),
            ));
        }
        if let Some(path) = text.strip_prefix("context.") {
            return Some(Self::Context(path.to_owned()));
        }
        if let Some(name) = text.strip_prefix("stageVariables.") {
            return Some(Self::StageVariable(name.to_owned()));
        }
        // In WebSocket APIs, sources start with `route`.
        let begins = ["method.request.", "route.request.", "integration.response."];
        let rest = begins.iter().find_map(|begin| text.strip_prefix(begin))?;
        let (location, name) = rest.split_once('.').unwrap_or((rest, ""));
        let name_of = name.to_owned();
        Some(match (location, name) {
            ("path", _) => Self::Path(name_of),
            ("querystring", _) => Self::Query(name_of, false),
            ("multivaluequerystring", _) => Self::Query(name_of, true),
            ("header", _) => Self::Header(name_of, false),
            ("multivalueheader", _) => Self::Header(name_of, true),
            ("body", "") => Self::Body,
            ("body", path) if !path.contains('\'') => {
                Self::BodyPart(Template::parse(&format!("$input.path('$.{path}')")).ok()?)
            }
            _ => return None,
        })
    }
}

/// Returns the text of a value that is neither null nor a collection.
pub(crate) fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// The maximum size of a setting after stage variables are expanded. A limit is needed because each
/// variable may be long, and may be repeated thousands of times.
pub const EXPANDED_MAX_BYTES: usize = 256 << 10;

/// Replaces `${stageVariables.name}` in a text.
///
/// # Errors
/// The result exceeds [`EXPANDED_MAX_BYTES`].
pub fn expand_stage_variables(
    text: &str,
    variables: &Map<String, Value>,
) -> Result<String, LimitExceeded> {
    const BEGIN: &str = "${stageVariables.";
    let (mut done, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once(BEGIN) {
        let Some((name, behind)) = after.split_once('}') else {
            break;
        };
        let value = variables.get(name).and_then(Value::as_str);
        done.extend([before, value.unwrap_or_default()]);
        if done.len() > EXPANDED_MAX_BYTES {
            return Err(LimitExceeded);
        }
        rest = behind;
    }
    Ok(done + rest)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parameters_come_from_all_parts_of_a_request() {
        let (path, variables) = (json!({ "id": "7" }), json!({ "v": "var" }));
        let mut headers = HeaderMap::new();
        for value in ["1", "2"] {
            headers.append("x-n", http::HeaderValue::from_static(value));
        }
        let query = [("q", "a"), ("q", "b")];
        let query = query.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mapping_input = MappingInput {
            path: path.as_object().unwrap(),
            query: &query,
            headers: &headers,
            body: br#"{"a": {"b": [1, "x"]}}"#,
            context: &json!({ "identity": { "sourceIp": "1.2.3.4" }, "requestTimeEpoch": 5 }),
            variables: variables.as_object().unwrap(),
        };
        for (from, values) in [
            ("'static'", vec!["static"]),
            ("context.identity.sourceIp", vec!["1.2.3.4"]),
            ("context.requestTimeEpoch", vec!["5"]),
            ("context.identity", vec![]),
            ("stageVariables.v", vec!["var"]),
            ("method.request.path.id", vec!["7"]),
            ("method.request.querystring.q", vec!["b"]),
            ("method.request.multivaluequerystring.q", vec!["a", "b"]),
            ("method.request.header.X-N", vec!["2"]),
            ("method.request.multivalueheader.X-N", vec!["1,2"]),
            ("method.request.body.a.b[1]", vec!["x"]),
            ("method.request.body.none", vec![]),
        ] {
            let mapping = Mapping::new("integration.request.header.to", from).unwrap();
            assert_eq!(mapping.values(&mapping_input).unwrap(), values, "{from}");
        }
        assert!(Mapping::new("other", "'a'").is_none());
        let uri = expand_stage_variables(
            "http://${stageVariables.v}.a/${stageVariables.none}${x",
            mapping_input.variables,
        );
        assert_eq!(uri.unwrap(), "http://var.a/${x");
        let long = "${stageVariables.v}".repeat(100_000);
        assert_eq!(
            expand_stage_variables(&long, mapping_input.variables),
            Err(LimitExceeded)
        );
    }
}
