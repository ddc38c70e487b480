//! Integrations that map messages and responses by templates: `AWS`, `HTTP` and `MOCK`. Source:
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/apigateway-websocket-api-data-mapping.html>

use bytes::Bytes;
use hearth_apigateway_shared::endpoint::{EndpointRequest, EndpointResponse};
use hearth_apigateway_shared::integration::{
    Templates, call_aws, needs_template, select_response, selection_pattern, templates,
};
use hearth_apigateway_shared::mapping::{Mapping, MappingInput, ParameterLocation};
use hearth_apigateway_shared::roles::assume_role;
use hearth_apigateway_shared::vtl::{self, Template};
use hearth_apigateway_shared::web;
use hearth_aws_protocol::proxy::reply::ProxyResponse;
use hearth_core::bounded::java::JavaRegex;
use hearth_core::bounded::regex;
use hearth_kit::Context;
use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use serde_json::{Map, Value};

use crate::documents::{MemberMap, text};
use crate::frontend::mapping::{expand, part_of_body};
use crate::program::Integration;

/// The key of the template or response that is used if none matches the selected key.
const DEFAULT: &str = "$default";

#[derive(Debug)]
pub(crate) struct IntegrationMappings {
    parameters: Vec<Mapping>,
    templates: TemplateSelection,
    /// The rule for messages without a template: `WHEN_NO_MATCH`, `WHEN_NO_TEMPLATES` or `NEVER`.
    passthrough: String,
    /// The expression that selects a response.
    selection: String,
    responses: Vec<ResponseMapping>,
}

/// Templates by key, and the expression that selects one of them.
#[derive(Debug, Default)]
struct TemplateSelection {
    selection: String,
    all: Templates,
}

/// An integration response.
#[derive(Debug)]
struct ResponseMapping {
    /// The selection pattern. `None` for the default response.
    pattern: Option<JavaRegex>,
    templates: TemplateSelection,
}

impl TemplateSelection {
    fn new(part: &MemberMap, name: &str) -> Self {
        Self {
            selection: string(part, "TemplateSelectionExpression"),
            all: templates(part.get(name).and_then(Value::as_object)),
        }
    }

    /// Returns the template that the selection expression chooses, or `None` if there is none.
    /// `Some(None)` is a failure: the template is invalid, or the selected key is too long.
    fn select(&self, variable: impl Fn(&str) -> Option<String>) -> Option<&Option<Template>> {
        let Some(key) = evaluate_selection(&self.selection, variable) else {
            return Some(&None);
        };
        self.all.get(&key).or_else(|| self.all.get(DEFAULT))
    }
}

fn string(part: &MemberMap, name: &str) -> String {
    text(part, name).unwrap_or_default().to_owned()
}

/// Evaluates a selection expression to a key. A leading backslash makes the rest a literal key, as
/// in `\$default`.
fn evaluate_selection(
    expression: &str,
    variable: impl Fn(&str) -> Option<String>,
) -> Option<String> {
    match expression.strip_prefix('\\') {
        Some(literal) => Some(literal.to_owned()),
        None => expand(expression, variable),
    }
}

impl ResponseMapping {
    // Harmless: an invalid pattern matches nothing, so its response is omitted.
    fn new(part: &MemberMap) -> Option<Self> {
        let key = text(part, "IntegrationResponseKey")?;
        // "/4\d\d/" is a regular expression, and other keys are literal.
        let inner = key.strip_prefix('/').and_then(|key| key.strip_suffix('/'));
        let pattern = match inner {
            Some(pattern) => Some(selection_pattern(pattern).ok()?),
            None if key == DEFAULT => None,
            None => Some(JavaRegex::whole(&regex::escape(key)).ok()?),
        };
        Some(Self {
            pattern,
            templates: TemplateSelection::new(part, "ResponseTemplates"),
        })
    }
}

impl IntegrationMappings {
    /// Parses the mappings of an integration and its responses. Returns `None` for a proxy
    /// integration, which has no mappings.
    pub(crate) fn new<'p>(
        part: &MemberMap,
        responses: impl Iterator<Item = &'p MemberMap>,
    ) -> Option<Box<Self>> {
        if !matches!(text(part, "IntegrationType"), Some("AWS" | "HTTP" | "MOCK")) {
            return None;
        }
        Some(Box::new(Self {
            parameters: Mapping::all(part.get("RequestParameters").and_then(Value::as_object)),
            templates: TemplateSelection::new(part, "RequestTemplates"),
            passthrough: string(part, "PassthroughBehavior"),
            selection: string(part, "IntegrationResponseSelectionExpression"),
            responses: responses.filter_map(ResponseMapping::new).collect(),
        }))
    }
}

/// A message or a connection on its way to an integration.
pub(super) struct Message<'a> {
    pub(super) cx: &'a Context,
    pub(super) api: &'a str,
    /// The ARN of the route, which the policies of functions name.
    pub(super) source_arn: String,
    /// The event that a function would get.
    pub(super) event: &'a Value,
    pub(super) variables: Map<String, Value>,
}

impl Message<'_> {
    fn members(&self, name: &str) -> Map<String, Value> {
        self.event[name].as_object().cloned().unwrap_or_default()
    }

    fn body(&self) -> &str {
        self.event["body"].as_str().unwrap_or_default()
    }

    /// Returns a variable of the expressions that select templates.
    fn variable(&self, name: &str) -> Option<String> {
        let (location, path) = name.trim_start_matches("route.").split_once('.')?;
        match location {
            "context" => {
                hearth_apigateway_shared::access_log::member(&self.event["requestContext"], path)
            }
            "stageVariables" => self.variables.get(path)?.as_str().map(str::to_owned),
            "request" => match path.split_once('.')? {
                ("body", path) => part_of_body(self.body().as_bytes(), path),
                ("header", name) => {
                    let mut headers = self.event["headers"].as_object()?.iter();
                    let (_, value) = headers.find(|(sent, _)| sent.eq_ignore_ascii_case(name))?;
                    value.as_str().map(str::to_owned)
                }
                ("querystring", name) => {
                    let query = &self.event["queryStringParameters"];
                    query[name].as_str().map(str::to_owned)
                }
                _ => None,
            },
            _ => None,
        }
    }

    fn render(&self, template: &Template, body: &str) -> Option<Bytes> {
        let rendered = template.render(&vtl::Request {
            body,
            path: &Map::new(),
            query: &self.members("queryStringParameters"),
            headers: &self.members("headers"),
            context: &self.event["requestContext"],
            stage_variables: &self.variables,
        });
        // Harmless: the client gets an error if the API's template fails.
        rendered.ok().map(|rendered| rendered.text.into())
    }

    /// Calls an integration's endpoint. Returns `None` if the configuration is invalid or the
    /// endpoint is unreachable.
    // Harmless: `None` gives the client an error. The cause is the API's mapping.
    pub(super) async fn call_endpoint(
        &self,
        integration: &Integration,
        uri: String,
        mapped: &IntegrationMappings,
    ) -> Option<ProxyResponse> {
        let received = self.send_to_backend(integration, uri, mapped).await?;
        let status = received.status.to_string();
        let variable = |name: &str| {
            let name = name.strip_prefix("integration.response.")?;
            match name.split_once('.') {
                None => (name == "statuscode").then(|| status.clone()),
                Some(("body", path)) => part_of_body(&received.body, path),
                Some(("header" | "multivalueheader", name)) => {
                    let value = received.headers.get(name)?;
                    value.to_str().ok().map(str::to_owned)
                }
                Some(_) => None,
            }
        };
        let selector = evaluate_selection(&mapped.selection, variable)?;
        let response =
            select_response(&mapped.responses, |one| one.pattern.as_ref(), &selector).ok()?;
        let template = response.and_then(|response| response.templates.select(variable));
        let body = match template {
            Some(template) => {
                let text = String::from_utf8_lossy(&received.body);
                self.render(template.as_ref()?, &text)?
            }
            None => received.body,
        };
        let mut reply = ProxyResponse::plain(body);
        reply.head.status = StatusCode::from_u16(received.status).ok()?;
        Some(reply)
    }

    // Harmless: `None` gives the client an error. The cause is the API's endpoint or role.
    async fn send_to_backend(
        &self,
        integration: &Integration,
        uri: String,
        mapped: &IntegrationMappings,
    ) -> Option<EndpointResponse> {
        let body = match mapped.templates.select(|name| self.variable(name)) {
            Some(template) => self.render(template.as_ref()?, self.body())?,
            None if needs_template(&mapped.passthrough, &mapped.templates.all) => return None,
            None if integration.kind == "MOCK" => Bytes::from_static(br#"{"statusCode":200}"#),
            None => self.body().to_owned().into(),
        };
        if integration.kind == "MOCK" {
            return EndpointResponse::mock(&body);
        }
        let sent = self.build_endpoint_request(integration, uri, &mapped.parameters, body)?;
        if integration.kind == "HTTP" {
            return web::send_http_request(self.cx, self.api, None, sent)
                .await
                .ok();
        }
        let role = integration.credentials.as_deref();
        let role = role
            .map(|role| assume_role(self.cx, role))
            .transpose()
            .ok()?;
        call_aws(self.cx, role.as_ref(), &self.source_arn, &sent).await
    }

    /// Builds the request to an endpoint. `None` if the body is too large for the mappings.
    fn build_endpoint_request(
        &self,
        integration: &Integration,
        mut uri: String,
        parameters: &[Mapping],
        body: Bytes,
    ) -> Option<EndpointRequest> {
        let texts = |name: &str| {
            let members = self.members(name).into_iter();
            members.filter_map(|(name, value)| Some((name, value.as_str()?.to_owned())))
        };
        let of_client = texts("headers").filter_map(|(name, value)| {
            Some((
                HeaderName::try_from(name).ok()?,
                HeaderValue::from_bytes(value.as_bytes()).ok()?,
            ))
        });
        let of_client: HeaderMap = of_client.collect();
        let query_of_client: Vec<_> = texts("queryStringParameters").collect();
        let mapping_input = MappingInput {
            path: &Map::new(),
            query: &query_of_client,
            headers: &of_client,
            body: self.body().as_bytes(),
            context: &self.event["requestContext"],
            variables: &self.variables,
        };
        let (mut headers, mut query) = (HeaderMap::new(), Vec::new());
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        for mapping in parameters {
            // Harmless: the client gets an error if its body is too large for a mapping.
            for value in mapping.values(&mapping_input).ok()? {
                let name = mapping.name.as_str();
                match mapping.location {
                    ParameterLocation::Query => query.push((name.to_owned(), value)),
                    ParameterLocation::Path => uri = uri.replace(&format!("{{{name}}}"), &value),
                    ParameterLocation::Header => {
                        let header = (
                            HeaderName::try_from(name),
                            HeaderValue::from_bytes(value.as_bytes()),
                        );
                        if let (Ok(name), Ok(value)) = header {
                            headers.insert(name, value);
                        }
                    }
                }
            }
        }
        let method = match integration.method.as_str() {
            "" | "ANY" => "POST",
            method => method,
        };
        Some(EndpointRequest {
            method: method.to_owned(),
            uri,
            query,
            headers,
            body,
        })
    }
}
