//! Requests to DynamoDB, Kinesis and SQS. A request is parsed and authorized. The storage in this
//! process gets the parsed members, and a server gets a new request that is built from them. `items`
//! has DynamoDB's operations on items.

use bytes::Bytes;
use hearth_aws_client::{Body, Service};
use hearth_aws_protocol::protocol::{CRC32, set_crc32};
use hearth_aws_protocol::sigv4::{CONTENT_SHA256, digest};
use hearth_aws_protocol::{ApiError, cbor, codes};
use hearth_dynamodb::DataRequest;
use hearth_kit::{ArnScope, Context};
use hearth_node::blocking;
use hearth_routing::BudgetShare;
use hearth_storage::ParsedInput;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, TRANSFER_ENCODING};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use serde_json::{Map, Value};

use super::document::{self, Json};
use super::namespace::{self, BatchArns, Namespace};
use super::resource_policy::{self, PolicyTarget};
use super::{
    RequiredPermission, dynamodb, encoded, items, keys, kinesis, lists, lookup, query_pairs, sqs,
    tokens, transfers,
};
use crate::ProxyHost;

const TARGET: &str = "x-amz-target";
const FORM: &str = "application/x-www-form-urlencoded";
/// The client's headers that reach the server. None of them selects a resource.
const FORWARDED: [&str; 3] = ["x-amzn-query-mode", "x-amzn-trace-id", "x-hearth-wait-ms"];
/// The request members that select a resource. Their spelling matters, because some servers ignore
/// the case of member names.
const SELECTORS: [&str; 9] = [
    "ConsumerARN",
    "IndexName",
    "NextToken",
    "QueueName",
    "QueueUrl",
    "ShardIterator",
    "StreamARN",
    "StreamName",
    "TableName",
];
/// The body size from which processing moves to another thread, so that it does not block a thread
/// that serves requests.
const LARGE_BYTES: usize = 64 << 10;

/// Returns the content type of a service's JSON protocol, and the prefixes of its targets.
fn protocol(service: Service) -> Option<(&'static str, &'static [&'static str])> {
    match service {
        Service::DynamoDb => Some((
            "application/x-amz-json-1.0",
            &["DynamoDB_20120810", "DynamoDBStreams_20120810"],
        )),
        Service::Kinesis => Some(("application/x-amz-json-1.1", &["Kinesis_20131202"])),
        Service::Sqs => Some(("application/x-amz-json-1.0", &["AmazonSQS"])),
        _ => None,
    }
}

/// The encoding of a request's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoding {
    Json,
    /// CBOR, which the SDKs for Java send to Kinesis.
    Cbor,
    /// A form, which older SDKs send to SQS.
    Form,
}

/// A parsed request.
#[derive(Debug)]
pub(super) struct JsonCall {
    pub(super) service: Service,
    /// The part of the `X-Amz-Target` header before the dot.
    pub(super) prefix: &'static str,
    pub(super) operation: String,
    pub(super) encoding: Encoding,
    pub(super) input: Json,
}

/// A request from a client or from another service, which is not authorized yet.
#[derive(Debug)]
pub struct JsonRequest {
    input: RequestInput,
    /// The client's headers that reach the server.
    headers: HeaderMap,
}

#[derive(Debug)]
enum RequestInput {
    /// An operation on DynamoDB's items, with the text for their decoder.
    Items(&'static str, Bytes),
    Document {
        call: JsonCall,
        body_bytes: usize,
        _memory: BudgetShare,
    },
}

impl JsonRequest {
    /// Parses a client's request.
    ///
    /// # Errors
    /// It is not in the service's protocol, or the account has too many large requests.
    pub async fn parse(
        app: &dyn ProxyHost,
        cx: &Context,
        service: Service,
        parts: Parts,
        body: Bytes,
    ) -> Result<Self, ApiError> {
        let is_forwarded = |(name, _): &(&HeaderName, _)| FORWARDED.contains(&name.as_str());
        let headers = parts.headers.iter().filter(is_forwarded);
        let headers = headers
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        // Harmless: `JsonCall::parse` rejects a request without a valid target or content type.
        let named = encoding(service, &parts)
            .and_then(|_| target(service, &parts))
            .ok();
        if let Some(operation) = named.and_then(|(_, name)| item_operation(service, name)) {
            let input = RequestInput::Items(operation, body);
            return Ok(Self { input, headers });
        }

        let body_bytes = body.len();
        let _memory = app.take_memory(Some(cx.account()), document::memory_for(body_bytes))?;
        let parse = move || JsonCall::parse(service, &parts, &body);
        let call = Box::pin(offload_if_large(body_bytes, parse)).await?;
        let input = RequestInput::Document {
            call,
            body_bytes,
            _memory,
        };
        Ok(Self { input, headers })
    }

    /// Takes the call of another service.
    ///
    /// # Errors
    /// The members are ambiguous, or the account has too many large requests.
    pub fn from_members(
        app: &dyn ProxyHost,
        cx: &Context,
        service: Service,
        operation: &str,
        members: Map<String, Value>,
    ) -> Result<Self, ApiError> {
        let (members, headers) = (Value::Object(members), HeaderMap::new());
        if let Some(operation) = item_operation(service, operation) {
            let input = RequestInput::Items(operation, members.to_string().into());
            return Ok(Self { input, headers });
        }
        let input = Json::from_value(members)?;
        let body_bytes = input.text_bytes();
        let _memory = app.take_memory(Some(cx.account()), document::memory_for(body_bytes))?;
        let call = JsonCall::new(service, operation, input).normalize()?;
        let input = RequestInput::Document {
            call,
            body_bytes,
            _memory,
        };
        Ok(Self { input, headers })
    }

    /// Returns a member that is a string, unless the request is one on items.
    pub fn text(&self, member: &str) -> Option<&str> {
        match &self.input {
            RequestInput::Items(..) => None,
            RequestInput::Document { call, .. } => call.input.text(member),
        }
    }

    /// Authorizes and executes the request.
    pub async fn send(self, app: &dyn ProxyHost, cx: &Context) -> Result<Response<Body>, ApiError> {
        match self.input {
            RequestInput::Items(operation, body) => {
                items::send(app, cx, operation, self.headers, body).await
            }
            RequestInput::Document {
                call,
                body_bytes,
                _memory,
            } => Box::pin(send_document(app, cx, call, self.headers, body_bytes)).await,
        }
    }
}

/// Returns an operation, if it is one on DynamoDB's items.
fn item_operation(service: Service, name: &str) -> Option<&'static str> {
    let mut all = DataRequest::OPERATIONS.into_iter();
    all.find(|one| service == Service::DynamoDb && *one == name)
}

async fn send_document(
    app: &dyn ProxyHost,
    cx: &Context,
    mut call: JsonCall,
    headers: HeaderMap,
    size: usize,
) -> Result<Response<Body>, ApiError> {
    let service = call.service;
    let issued_for = tokens::unwrap(app, &mut call);
    // A token that no gateway has issued could be for the stream of any account.
    let must_parse =
        resource_policy::is_used_by(&call) || (issued_for.is_err() && namespace::has_members(app));
    let (mut owner, mut needed) = (None, Vec::new());
    match call.owner_and_permissions(app, cx, issued_for) {
        Ok(found) => (owner, needed) = found,
        Err(error) if must_parse => return Err(error),
        Err(error) => {
            namespace::check_unparsed(&call)?;
            super::unless_owner(has_conditions(app, cx), Err(error))?;
        }
    }
    let namespace = Namespace::new(app, owner.as_ref().unwrap_or(cx));
    // A restore is about its new table, which must not get the policy of an earlier one.
    let subject = match needed.first() {
        Some(_) if dynamodb::is_restore(&call.operation) => {
            let target = dynamodb::restore_target(owner.as_ref().unwrap_or(cx).scope(), &call)?;
            Some(target.permission(""))
        }
        first => first.cloned(),
    };
    let (arn, resource) = subject.map_or((None, None), |one| (Some(one.resource), one.tagged));
    super::authorize(app, cx, needed).await?;
    keys::validate(app, cx, &mut call, resource.as_ref()).await?;
    Box::pin(namespace.map_request(&mut call)).await?;
    transfers::before_request(app, cx, &mut call)?;
    let mut policy = arn.as_ref().map(|arn| PolicyTarget {
        namespace: &namespace,
        arn,
        initial: None,
    });
    if let Some(policy) = &mut policy
        && let Some(output) = Box::pin(policy.before_request(&mut call)).await?
    {
        return Ok(call.response(StatusCode::OK, &output));
    }
    if let Some(response) = Box::pin(lists::respond(&namespace, &call)).await? {
        return Ok(response);
    }
    let (operation, encoding) = (call.operation.clone(), call.encoding);
    let _change = lookup::is_change(&operation).then(|| lookup::CacheInvalidationGuard(app));
    let response = forward(&namespace, call, headers, size).await?;
    if let Some(policy) = policy.filter(|_| response.status().is_success()) {
        Box::pin(policy.after_success(&operation)).await?;
        transfers::after_success(app, &operation);
    }
    let response =
        Box::pin(namespace.map_response(&operation, encoding, BatchArns::new(), response)).await?;
    match arn {
        Some(stream) => tokens::wrap(app, service, &operation, encoding, &stream, response).await,
        None => Ok(response),
    }
}

/// Sends an authorized request for the resources of a namespace. `sent` has the client's headers,
/// and `size` is the size of its body in bytes.
pub(super) async fn forward(
    namespace: &Namespace<'_>,
    call: JsonCall,
    sent: HeaderMap,
    size: usize,
) -> Result<Response<Body>, ApiError> {
    let service = call.service;
    let mut request = match namespace.app.local_storage(service) {
        Some(_) => call.into_local_request(&sent, size)?,
        None => offload_if_large(size, move || call.request(&sent)).await?,
    };
    let account = super::quotas::ResourceOwner(namespace.cx.account().clone());
    request.extensions_mut().insert(account);
    super::forward(namespace.app, service, request).await
}

/// Runs work on a body, on another thread if the body is large.
pub(super) async fn offload_if_large<T: Send + 'static>(
    body_bytes: usize,
    work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    if body_bytes < LARGE_BYTES {
        return work();
    }
    offload(work).await?
}

/// Runs work on another thread.
pub(super) async fn offload<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    let done = blocking::run(work).await;
    done.map_err(|error| ApiError::internal_failure(error.to_string()))
}

/// Builds a response with a body in a service's protocol.
pub(super) fn response(
    service: Service,
    encoding: Encoding,
    status: StatusCode,
    body: Bytes,
) -> Response<Body> {
    let content_type = match encoding {
        Encoding::Cbor => cbor::CONTENT_TYPE,
        Encoding::Json | Encoding::Form => protocol(service).map_or("", |(json, _)| json),
    };
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    if service == Service::DynamoDb {
        set_crc32(&mut headers, &body);
    }
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}

/// Replaces the body of a server's response, and updates the headers that describe it.
pub(super) fn with_new_body(mut head: http::response::Parts, body: Vec<u8>) -> Response<Body> {
    if head.headers.contains_key(CRC32) {
        set_crc32(&mut head.headers, &body);
    }
    head.headers.remove(TRANSFER_ENCODING);
    head.headers.insert(CONTENT_LENGTH, body.len().into());
    Response::from_parts(head, Body::from(body))
}

pub(super) fn unknown_operation() -> ApiError {
    ApiError::new(codes::UNKNOWN_OPERATION, "The operation is unknown.")
}

/// Looks up an operation in `table`, whose rows pair a value with a space-separated list of
/// operation names.
pub(super) fn find<T: Copy>(table: &[(T, &str)], operation: &str) -> Result<T, ApiError> {
    let mut rows = table.iter();
    let row = rows.find(|(_, names)| names.split_ascii_whitespace().any(|one| one == operation));
    row.map(|(entry, _)| *entry).ok_or_else(unknown_operation)
}

impl JsonCall {
    /// Builds a request on the gateway's own behalf.
    pub(super) fn new(service: Service, operation: &str, input: Json) -> Self {
        Self {
            service,
            prefix: protocol(service).map_or("", |(_, prefixes)| prefixes[0]),
            operation: operation.to_owned(),
            encoding: Encoding::Json,
            input,
        }
    }

    pub(super) fn parse(service: Service, parts: &Parts, body: &[u8]) -> Result<Self, ApiError> {
        let call = if service == Service::Sqs && !parts.headers.contains_key(TARGET) {
            Self::parse_form(parts, body)?
        } else {
            let ((prefix, operation), encoding) =
                (target(service, parts)?, encoding(service, parts)?);
            Self {
                prefix,
                encoding,
                ..Self::new(service, operation, parse_body(encoding, body)?)
            }
        };
        call.normalize()
    }

    /// Drops the members that the model does not have, and rejects those that a server could mistake
    /// for others.
    pub(super) fn normalize(mut self) -> Result<Self, ApiError> {
        let shape = match self.service {
            Service::DynamoDb => hearth_dynamodb::input_shape(&self.operation),
            Service::Kinesis => hearth_kinesis::input_shape(&self.operation),
            _ => None,
        };
        if let Some(shape) = shape {
            self.input.drop_unknown(shape);
        }
        if !self.operation.chars().all(|c| c.is_ascii_alphanumeric()) {
            return Err(unknown_operation());
        }
        for (name, _) in self.input.members() {
            let is_variant = |known: &&str| name.eq_ignore_ascii_case(known) && **name != **known;
            if &**name != "StreamArn" && SELECTORS.iter().any(is_variant) {
                return Err(document::invalid(name));
            }
        }
        Ok(self)
    }

    /// Parses a request of the query protocol. Its path may be that of the queue's URL.
    fn parse_form(parts: &Parts, body: &[u8]) -> Result<Self, ApiError> {
        let form = std::str::from_utf8(body).map_err(|_| document::invalid("Action"))?;
        let query = parts.uri.query().unwrap_or_default();
        let pairs = query_pairs(&format!("{query}&{form}").replace('+', " "))?;
        let mut members: Vec<(Box<str>, Json)> = Vec::new();
        for (name, value) in pairs {
            if !name.starts_with("X-Amz-") {
                members.push((name.into(), Json::Text(value.unwrap_or_default().into())));
            }
        }
        let path = parts.uri.path();
        if path != "/" && !members.iter().any(|(name, _)| &**name == "QueueUrl") {
            let url = format!("http://localhost{path}");
            members.push(("QueueUrl".into(), Json::Text(url.into())));
        }
        let input = Json::object(members).ok_or_else(unknown_operation)?;
        let operation = input.required("Action")?.to_owned();
        Ok(Self {
            encoding: Encoding::Form,
            ..Self::new(Service::Sqs, &operation, input)
        })
    }

    /// Returns the permissions that the request needs, after a context of the account that owns its
    /// resources if that is not the caller's. `issued_for` is the stream for which the request's shard
    /// iterator or page token was issued.
    fn owner_and_permissions(
        &self,
        app: &dyn ProxyHost,
        cx: &Context,
        issued_for: Result<Option<String>, ApiError>,
    ) -> Result<(Option<Context>, Vec<RequiredPermission>), ApiError> {
        let stream = issued_for?;
        if dynamodb::uses_other_resources(&self.operation) && !app.is_embedded(self.service) {
            return Err(unknown_operation());
        }
        let mut needed = self.required_permissions(cx.scope(), stream.as_deref())?;
        let owner = namespace::foreign_owner(app, cx, self.service, &needed);
        let owner = owner.map(|owner| cx.in_account(&owner));
        if let Some(owner) = &owner {
            needed = self.required_permissions(owner.scope(), stream.as_deref())?;
        }
        Ok((owner, needed))
    }

    /// Returns the permissions that the request needs, if its resources are in `scope`.
    fn required_permissions(
        &self,
        scope: ArnScope<'_>,
        stream: Option<&str>,
    ) -> Result<Vec<RequiredPermission>, ApiError> {
        match self.service {
            Service::Kinesis => kinesis::needed(scope, self, stream),
            Service::Sqs => sqs::needed(scope, self),
            _ => dynamodb::needed(scope, self, stream),
        }
    }

    /// Builds a response on the gateway's own behalf.
    pub(super) fn response(&self, status: StatusCode, output: &Value) -> Response<Body> {
        let body = namespace::encode(self.encoding, output);
        response(self.service, self.encoding, status, body.into())
    }

    /// Builds the request for the server.
    pub(super) fn request(&self, sent: &HeaderMap) -> Result<Request<Body>, ApiError> {
        let failed = |error: serde_json::Error| ApiError::internal_failure(error.to_string());
        let body = match self.encoding {
            Encoding::Json => serde_json::to_vec(&self.input).map_err(failed)?,
            Encoding::Cbor => {
                let input = serde_json::to_value(&self.input).map_err(failed)?;
                cbor::write(&input, "Data")
            }
            Encoding::Form => {
                let pairs = self.input.members().iter().map(|(name, value)| {
                    let value = value.as_str().unwrap_or_default();
                    format!("{}={}", encoded(name), encoded(value))
                });
                pairs.collect::<Vec<_>>().join("&").into_bytes()
            }
        };
        let head = self
            .head(sent)
            .header(CONTENT_SHA256, hex::encode(digest(&body)));
        let request = head.body(Body::from(body));
        request.map_err(|error| ApiError::internal_failure(error.to_string()))
    }

    /// Builds the request for the storage in this process. The client's body had `body_bytes`.
    fn into_local_request(
        self,
        sent: &HeaderMap,
        body_bytes: usize,
    ) -> Result<Request<Body>, ApiError> {
        let head = self.head(sent);
        let members = self.input.into_members()?;
        let head = head.extension(ParsedInput {
            members,
            body_bytes,
        });
        let request = head.body(Body::from(""));
        request.map_err(|error| ApiError::internal_failure(error.to_string()))
    }

    fn head(&self, sent: &HeaderMap) -> http::request::Builder {
        let content_type = match self.encoding {
            Encoding::Json => protocol(self.service).map_or("", |(content_type, _)| content_type),
            Encoding::Cbor => cbor::CONTENT_TYPE,
            Encoding::Form => FORM,
        };
        let mut request = Request::post("/").header(CONTENT_TYPE, content_type);
        if self.encoding != Encoding::Form {
            request = request.header(TARGET, format!("{}.{}", self.prefix, self.operation));
        }
        for name in FORWARDED {
            if let Some(value) = sent.get(name) {
                request = request.header(name, value);
            }
        }
        request
    }
}

/// Returns the parts of a request's `X-Amz-Target` before and after the dot.
fn target(service: Service, parts: &Parts) -> Result<(&'static str, &str), ApiError> {
    let target = parts
        .headers
        .get(TARGET)
        .filter(|_| parts.method == Method::POST);
    let target = target.and_then(|target| target.to_str().ok()?.split_once('.'));
    let (prefix, operation) = target.ok_or_else(unknown_operation)?;
    let mut prefixes = protocol(service).into_iter().flat_map(|(_, all)| all);
    let prefix = prefixes.find(|known| **known == prefix);
    Ok((prefix.ok_or_else(unknown_operation)?, operation))
}

/// Returns the encoding of a request with a target.
fn encoding(service: Service, parts: &Parts) -> Result<Encoding, ApiError> {
    let content_type = parts.headers.get(CONTENT_TYPE);
    let content_type = content_type.and_then(|value| value.to_str().ok()?.split(';').next());
    match content_type.unwrap_or_default().trim() {
        cbor::CONTENT_TYPE if service == Service::Kinesis => Ok(Encoding::Cbor),
        "application/x-amz-json-1.0" | "application/x-amz-json-1.1" | "application/json" => {
            Ok(Encoding::Json)
        }
        _ => Err(ApiError::serialization(
            "The content type is not supported.",
        )),
    }
}

fn parse_body(encoding: Encoding, body: &[u8]) -> Result<Json, ApiError> {
    if encoding == Encoding::Cbor {
        let input = cbor::read(body);
        let input = input.ok_or_else(|| ApiError::serialization("The body is not CBOR."))?;
        return Json::from_value(input);
    }
    Json::parse(if body.is_empty() { b"{}" } else { body })
}

/// Whether the caller's access to tables and streams is restricted. Which of them a request names
/// may not be known, so a `Deny` in any of the account's policies counts.
pub(super) fn has_conditions(app: &dyn ProxyHost, cx: &Context) -> bool {
    super::has_conditions(app, cx) || resource_policy::has_any_deny(cx)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn required_permissions(
        service: Service,
        operation: &str,
        input: &Value,
    ) -> Result<Vec<RequiredPermission>, ApiError> {
        let account = "123456789012".parse().unwrap();
        let scope = ArnScope {
            region: "r",
            account: &account,
        };
        let input = Json::from_value(input.clone())?;
        JsonCall::new(service, operation, input).required_permissions(scope, None)
    }

    /// Returns the actions and resources of a request as one string. It is empty for a rejected
    /// request.
    fn summary(service: Service, operation: &str, input: &Value) -> String {
        let all = required_permissions(service, operation, input).unwrap_or_else(|_| Vec::new());
        let all = all.iter().map(|one| {
            let (_, action) = one.action.split_once(':').unwrap();
            format!(
                "{action} {}",
                one.resource.rsplit("123456789012:").next().unwrap()
            )
        });
        all.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn an_operation_decides_which_members_name_its_tables() {
        let other = "arn:aws:dynamodb:elsewhere:0:table/a";
        let (stream, part) = (format!("{other}/stream/T"), format!("{other}/index/i"));
        let insights = "DescribeContributorInsights";
        for (operation, input, expected) in [
            (
                "DeleteTable",
                json!({"TableName": "a", "IndexName": "i"}),
                "table/a",
            ),
            (
                insights,
                json!({"TableName": "a", "IndexName": "i"}),
                "table/a/index/i",
            ),
            (insights, json!({"TableName": "a", "IndexName": ""}), ""),
            ("DeleteTable", json!({"TableName": other}), "table/a"),
            ("DeleteTable", json!({"TableName": part}), ""),
            ("DeleteTable", json!({}), ""),
            ("Unknown", json!({"TableName": "a"}), ""),
            (
                "RestoreTableToPointInTime",
                json!({"SourceTableName": "a", "TargetTableName": "b"}),
                "table/b",
            ),
            (
                "RestoreTableToPointInTime",
                json!({"SourceTableName": "a", "SourceTableArn": other, "TargetTableName": "b"}),
                "",
            ),
            (
                "ImportTable",
                json!({"TableCreationParameters": {"TableName": "a"}}),
                "table/a",
            ),
            ("ListTables", json!({"TableName": "a"}), "*"),
            ("GetRecords", json!({"StreamArn": stream}), ""),
            (
                "DescribeStream",
                json!({"StreamArn": format!("{other}/stream/1.2")}),
                "",
            ),
            (
                "TagResource",
                json!({"ResourceArn": format!("{other}/x")}),
                "",
            ),
        ] {
            let found = summary(Service::DynamoDb, operation, &input);
            assert_eq!(found.rsplit(' ').next(), Some(expected), "{input}");
        }
    }

    #[test]
    fn all_members_name_the_same_stream_or_queue() {
        let arn = "arn:aws:kinesis:r:123456789012:stream/a";
        for (operation, input, expected) in [
            (
                "PutRecord",
                json!({"StreamARN": arn, "StreamName": "a"}),
                "PutRecord stream/a",
            ),
            (
                "PutRecord",
                json!({"StreamARN": arn, "StreamName": "b"}),
                "",
            ),
            ("PutRecord", json!({"StreamARN": format!("{arn}/x")}), ""),
            (
                "PutRecord",
                json!({"ConsumerARN": format!("{arn}/consumer/c:1")}),
                "",
            ),
            ("GetRecords", json!({"StreamARN": arn}), ""),
        ] {
            assert_eq!(
                summary(Service::Kinesis, operation, &input),
                expected,
                "{input}"
            );
        }
        for (url, expected) in [
            ("http://h/1/a", "SendMessage a"),
            ("http://h/1/a/", ""),
            ("http://h/1/a?/b", ""),
            ("http://h/1/a/b", ""),
        ] {
            let input = json!({"QueueUrl": url});
            assert_eq!(
                summary(Service::Sqs, "SendMessageBatch", &input),
                expected,
                "{url}"
            );
        }
    }

    #[test]
    fn only_a_services_own_protocols_are_parsed() {
        let parse = |service, content_type: &str, target: &str, body: &[u8]| {
            let mut request = Request::post("/1/q").header(CONTENT_TYPE, content_type);
            if !target.is_empty() {
                request = request.header(TARGET, target);
            }
            JsonCall::parse(service, &request.body(()).unwrap().into_parts().0, body)
        };
        let (json, scan) = ("application/x-amz-json-1.0", "DynamoDB_20120810.Scan");
        let (binary, table) = (cbor::write(&json!({"a": 1}), ""), Service::DynamoDb);
        assert!(parse(table, json, scan, b"{}").is_ok());
        assert!(parse(table, cbor::CONTENT_TYPE, scan, b"{}").is_err());
        assert!(parse(table, json, "DynamoDB_20120810.Scan.ListTables", b"{}").is_err());
        let twice = br#"{"TableName":"a","tablename":"b"}"#;
        assert_eq!(
            parse(table, json, scan, twice)
                .unwrap()
                .input
                .members()
                .len(),
            1
        );
        assert!(parse(table, json, "DynamoDB_20120810.DescribeLimits", twice).is_err());
        let list = "Kinesis_20131202.ListStreams";
        assert!(parse(Service::Kinesis, cbor::CONTENT_TYPE, list, &binary).is_ok());
        let form = parse(Service::Sqs, FORM, "", b"Action=PurgeQueue").unwrap();
        assert_eq!(form.input.text("QueueUrl"), Some("http://localhost/1/q"));
        assert!(
            parse(
                Service::Sqs,
                FORM,
                "",
                b"Action=ListQueues&Action=PurgeQueue"
            )
            .is_err()
        );
    }
}
