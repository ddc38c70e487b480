//! Test invocations: `TestInvokeMethod` runs a method of an API that need not be deployed, without
//! its authorizer and its API key.
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/how-to-test-method.html>

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use hearth_apigateway_shared::authorization::has_dot_segment;
use hearth_apigateway_shared::event::EventValues;
use hearth_kit::{Context, Error};
use http::{HeaderMap, Request, Response};
use serde_json::{Map, Value, json};
use time::OffsetDateTime;
use time::macros::format_description;

use super::address::RequestTarget;
use super::exchange::{Exchange, SelectedDeployment};
use super::program::CompiledApi;
use super::routes::Route;
use super::test_log::{TestInvokeLog, format_map};
use super::{integrate, validate};
use crate::definition::LoadedApi;
use crate::errors::{bad_request, missing, no_resource};
use crate::model::{TestInvokeMethodRequest, TestInvokeMethodResponse};
use crate::snapshot::Snapshot;
use crate::stages::authorize_variables;

/// The stage in the ARN of a test invocation, as on AWS.
const STAGE: &str = "test-invoke-stage";
/// The spelling of the headers that API Gateway adds to a response.
const RESPONSE_NAMES: [&str; 3] = ["Content-Length", "Content-Type", "x-amzn-ErrorType"];

pub(crate) async fn test_invoke_method(
    cx: &Context,
    input: TestInvokeMethodRequest,
) -> Result<TestInvokeMethodResponse, Error> {
    let provided = headers_as_written(&input);
    let api = LoadedApi::open(cx, &input.rest_api_id, no_resource).await?;
    let stage = json!({ "variables": input.stage_variables }).into();
    authorize_variables(cx, &api.definition, &stage)?;
    let id = input.resource_id;
    if !api.definition.resources.contains_key(&id) {
        return Err(no_resource(cx, &id));
    }
    let template = api.definition.path(&id);
    let name = input.http_method;
    let path = input.path_with_query_string.filter(|path| !path.is_empty());
    let path = path.unwrap_or_else(|| template.clone());
    let program = CompiledApi::new(Snapshot {
        api: api.found.value.api.clone(),
        definition: api.definition.clone(),
    });
    let mut route = program.routes.find_by_resource_id(&id, &name);
    let route = route
        .as_mut()
        .ok_or_else(|| missing("Invalid Method identifier specified"))?;
    if route.method.integration.is_streamed {
        return Err(bad_request(
            "Hearth cannot test-invoke a streamed method. Send a request to a stage.",
        ));
    }
    let bare = path.split('?').next().unwrap_or_default();
    route.parameters = parameters(&template, bare);
    let request = Request::builder()
        .method(name.as_str())
        .uri(percent_encode_path(&path));
    // Harmless: the next line rejects an invalid path.
    let request = request.body(()).ok().filter(|_| !has_dot_segment(bare));
    let mut request = request.ok_or_else(|| bad_request("Invalid path specified"))?;
    *request.headers_mut() = headers(cx, input.headers, input.multi_value_headers);
    let (head, ()) = request.into_parts();
    let address = RequestTarget {
        api: api.id().to_owned(),
        stage: STAGE.to_owned(),
        path: bare.to_owned(),
        of_domain: None,
        host: format!("{}.execute-api.{}.amazonaws.com", api.id(), cx.region),
        port: None,
    };
    let chosen = SelectedDeployment {
        stage: Arc::new(stage),
        program: Arc::new(program),
        deployment: String::new(),
        is_canary: None,
    };
    let body = Bytes::from(input.body.unwrap_or_default());
    let mut exchange = Exchange::new(cx, head, body, address, chosen);
    exchange.notes = Some(TestInvokeLog::default());
    exchange.set_route(route);
    let started_ms = cx.platform.unix_ms();
    let result = match validate::check(&exchange, route) {
        Ok(()) => integrate::integration_response(&exchange, route).await,
        Err(rejection) => Err(rejection),
    };
    let is_done = result.is_ok();
    let response = result.unwrap_or_else(|rejection| rejection.response(&exchange));
    let log = log(&exchange, route, &provided, &response, is_done);
    let latency = cx.platform.unix_ms().saturating_sub(started_ms);
    Ok(output(&response, log, latency))
}

// Harmless: both header maps contain only strings, so they convert.
fn output(response: &Response<Bytes>, log: String, latency_ms: u64) -> TestInvokeMethodResponse {
    let EventValues { last, all } = EventValues::of_headers(response.headers(), &RESPONSE_NAMES);
    TestInvokeMethodResponse {
        status: Some(response.status().as_u16().into()),
        headers: serde_json::from_value(last.into()).ok(),
        multi_value_headers: serde_json::from_value(all.into()).ok(),
        body: Some(String::from_utf8_lossy(response.body()).into_owned()),
        log: Some(log),
        latency: i64::try_from(latency_ms).ok(),
    }
}

/// Returns the header of a new trace.
fn trace(cx: &Context) -> String {
    let mut drawn = [0; 12];
    cx.platform.fill_random(&mut drawn);
    let drawn: String = drawn.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("Root=1-{:08x}-{drawn}", cx.platform.unix_ms() / 1_000)
}

/// Percent-encodes the characters that a URL cannot contain, such as the braces of `{id}`.
fn percent_encode_path(path: &str) -> String {
    path.replace('{', "%7B")
        .replace('}', "%7D")
        .replace(' ', "%20")
}

/// Returns the last value of each header, with the names as the client wrote them.
fn headers_as_written(input: &TestInvokeMethodRequest) -> Map<String, Value> {
    let many = input.multi_value_headers.iter().flatten();
    let many = many.filter_map(|(name, values)| Some((name, values.last()?)));
    let one = input.headers.iter().flatten().chain(many);
    one.map(|(name, value)| (name.clone(), value.as_str().into()))
        .collect()
}

/// Returns the request headers, including the trace header.
// Harmless: invalid headers are omitted, as no real request could have them.
fn headers(
    cx: &Context,
    one: Option<BTreeMap<String, String>>,
    many: Option<BTreeMap<String, Vec<String>>>,
) -> HeaderMap {
    let one = one
        .into_iter()
        .flatten()
        .map(|(name, value)| (name, vec![value]));
    let mut headers = HeaderMap::new();
    for (name, values) in one.chain(many.into_iter().flatten()) {
        let Ok(name) = http::HeaderName::try_from(name) else {
            continue;
        };
        headers.remove(&name);
        for value in values
            .into_iter()
            .filter_map(|value| http::HeaderValue::from_bytes(value.as_bytes()).ok())
        {
            headers.append(&name, value);
        }
    }
    if let Ok(trace) = http::HeaderValue::try_from(trace(cx)) {
        headers.entry("x-amzn-trace-id").or_insert(trace);
    }
    headers
}

/// Extracts the values of the variables in a resource's path `template` from `path`. The result is
/// empty if the path does not match the template.
fn parameters(template: &str, path: &str) -> Map<String, Value> {
    let (mut parameters, mut rest) = (Map::new(), path.trim_start_matches('/'));
    for part in template.split('/').filter(|part| !part.is_empty()) {
        let (value, behind) = rest.split_once('/').unwrap_or((rest, ""));
        let variable = part
            .strip_prefix('{')
            .and_then(|part| part.strip_suffix('}'));
        match variable {
            Some(name) if name.ends_with('+') => {
                parameters.insert(name.trim_end_matches('+').to_owned(), rest.into());
                return parameters;
            }
            Some(name) if !value.is_empty() => {
                parameters.insert(name.to_owned(), value.into());
            }
            _ if part == value => {}
            _ => return Map::new(),
        }
        rest = behind;
    }
    if rest.is_empty() {
        parameters
    } else {
        Map::new()
    }
}

/// Returns the log of a request in AWS's form.
// Harmless: the current time is always in the range of a date.
fn log(
    exchange: &Exchange<'_>,
    route: &Route,
    provided: &Map<String, Value>,
    response: &Response<Bytes>,
    is_done: bool,
) -> String {
    let format = format_description!(
        "[weekday repr:short] [month repr:short] [day] [hour]:[minute]:[second] UTC [year]"
    );
    let seconds = i64::try_from(exchange.cx.platform.unix_ms() / 1_000).unwrap_or(0);
    let date = OffsetDateTime::from_unix_timestamp(seconds).ok();
    let date = date
        .and_then(|date| date.format(format).ok())
        .unwrap_or_default();
    let id = &exchange.cx.request.id;
    let query = EventValues::of_query(&exchange.query).last;
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let mut lines = vec![
        format!("Starting execution for request: {id}"),
        format!(
            "HTTP Method: {}, Resource Path: {}",
            exchange.method(),
            exchange.address.path
        ),
        format!("Method request path: {}", format_map(&route.parameters)),
        format!("Method request query string: {}", format_map(&query)),
        format!("Method request headers: {}", format_map(provided)),
        format!(
            "Method request body before transformations: {}",
            text(&exchange.body)
        ),
    ];
    lines.extend(exchange.notes.iter().flat_map(TestInvokeLog::take));
    if is_done {
        let headers =
            format_map(&EventValues::of_headers(response.headers(), &RESPONSE_NAMES).last);
        lines.extend([
            format!(
                "Method response body after transformations: {}",
                text(response.body())
            ),
            format!("Method response headers: {headers}"),
            "Successfully completed execution".to_owned(),
        ]);
    }
    lines.push(format!(
        "Method completed with status: {}",
        response.status().as_u16()
    ));
    let lines = lines.into_iter().map(|line| format!("{date} : {line}\n"));
    format!(
        "Execution log for request {id}\n{}",
        lines.collect::<String>()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trial_path_need_not_be_that_of_the_resource() {
        for (template, path, expected) in [
            ("/pets/{id}", "/pets/123", json!({ "id": "123" })),
            ("/pets/{id}", "/pets/{id}", json!({ "id": "{id}" })),
            ("/pets/{id}", "/random/test", json!({})),
            ("/pets/{id}", "/pets/1/2", json!({})),
            ("/{proxy+}", "/a/b", json!({ "proxy": "a/b" })),
            ("/", "/", json!({})),
        ] {
            assert_eq!(Value::from(parameters(template, path)), expected, "{path}");
        }
    }
}
