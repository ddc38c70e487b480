//! Requests to DynamoDB, Kinesis and SQS. A request is parsed once and authorized. The server gets
//! a new request that is built from the parsed one.

use bytes::Bytes;
use hearth_aws_client::{Body, Service};
use hearth_aws_protocol::protocol::{CRC32, set_crc32};
use hearth_aws_protocol::sigv4::{CONTENT_SHA256, digest};
use hearth_aws_protocol::{ApiError, cbor, codes};
use hearth_kit::Context;
use hearth_node::blocking;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, TRANSFER_ENCODING};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};

use super::document::{self, Json};
use super::namespace::{self, Namespace};
use super::resource_policy::{self, PolicyTarget};
use super::{
    RequiredPermission, dynamodb, encoded, keys, kinesis, lists, lookup, query_pairs, recovery,
    sqs, tokens,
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
pub fn protocol(service: Service) -> Option<(&'static str, &'static [&'static str])> {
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

/// Authorizes a request and forwards it.
pub async fn send(
    app: &dyn ProxyHost,
    cx: &Context,
    service: Service,
    parts: Parts,
    body: Bytes,
) -> Result<Response<Body>, ApiError> {
    let _reserved = app.take_memory(Some(cx.account()), document::memory_for(body.len()))?;
    let (size, headers) = (body.len(), parts.headers.clone());
    let mut call = offload_if_large(size, move || JsonCall::parse(service, &parts, &body)).await?;
    let issued_for = tokens::unwrap(app, &mut call);
    // A token that no gateway has issued could be for the stream of any account.
    let must_parse =
        resource_policy::is_used_by(&call) || (issued_for.is_err() && namespace::has_members(app));
    let (mut owner, mut needed) = (None, Vec::new());
    match call.owner_and_permissions(app, cx, issued_for).await {
        Ok(found) => (owner, needed) = found,
        Err(error) if must_parse => return Err(error),
        Err(error) => {
            namespace::check_unparsed(&call)?;
            super::unless_owner(has_conditions(app, cx), Err(error))?;
        }
    }
    let namespace = Namespace::new(app, owner.as_ref().unwrap_or(cx));
    let arn = needed.first().map(|one| one.resource.clone());
    let resource = needed.first().and_then(|one| one.tagged.clone());
    super::authorize(app, cx, needed).await?;
    keys::validate(app, cx, &mut call, resource.as_ref()).await?;
    let batch_arns = namespace::take_batch_arns(&mut call)?;
    Box::pin(namespace.map_request(&mut call)).await?;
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
    if let Some(table) = &policy
        && let Some(output) = Box::pin(recovery::respond(table, &call)).await?
    {
        return Ok(call.response(StatusCode::OK, &output));
    }
    if let Some(response) = Box::pin(lists::respond(&namespace, &call)).await? {
        return Ok(response);
    }
    let (operation, encoding) = (call.operation.clone(), call.encoding);
    let mut request = offload_if_large(size, move || call.request(&headers)).await?;
    let account = super::quotas::ResourceOwner(namespace.cx.account().clone());
    request.extensions_mut().insert(account);
    let _change = lookup::is_change(&operation).then(|| lookup::CacheInvalidationGuard(app));
    let response = super::forward(app, service, request).await?;
    if let Some(policy) = policy.filter(|_| response.status().is_success()) {
        Box::pin(policy.after_success(&operation)).await?;
        Box::pin(recovery::after_success(&policy, &operation)).await?;
    }
    let response =
        Box::pin(namespace.map_response(&operation, encoding, batch_arns, response)).await?;
    match arn {
        Some(stream) => tokens::wrap(app, service, &operation, encoding, &stream, response).await,
        None => Ok(response),
    }
}

/// Runs work on a body, on another thread if the body is large.
pub(super) async fn offload_if_large<T: Send + 'static>(
    body_bytes: usize,
    work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    if body_bytes < LARGE_BYTES {
        return work();
    }
    let done = blocking::run(work).await;
    done.map_err(|error| ApiError::internal_failure(error.to_string()))?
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

fn unknown_operation() -> ApiError {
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
        let header = |name: &str| parts.headers.get(name)?.to_str().ok();
        let call = match header(TARGET) {
            None if service == Service::Sqs => Self::parse_form(parts, body)?,
            Some(target) if parts.method == Method::POST => {
                let (prefix, operation) = target.split_once('.').unwrap_or_default();
                let mut prefixes = protocol(service).into_iter().flat_map(|(_, all)| all);
                let prefix = prefixes.find(|known| **known == prefix);
                let prefix = *prefix.ok_or_else(unknown_operation)?;
                let content_type = header(CONTENT_TYPE.as_str()).unwrap_or_default();
                let (encoding, input) = parse_body(service, content_type, body)?;
                Self {
                    prefix,
                    encoding,
                    ..Self::new(service, operation, input)
                }
            }
            _ => return Err(unknown_operation()),
        };
        if !call.operation.chars().all(|c| c.is_ascii_alphanumeric()) {
            return Err(unknown_operation());
        }
        for (name, _) in call.input.members() {
            let is_variant = |known: &&str| name.eq_ignore_ascii_case(known) && **name != **known;
            if &**name != "StreamArn" && SELECTORS.iter().any(is_variant) {
                return Err(document::invalid(name));
            }
        }
        Ok(call)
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
    async fn owner_and_permissions(
        &self,
        app: &dyn ProxyHost,
        cx: &Context,
        issued_for: Result<Option<String>, ApiError>,
    ) -> Result<(Option<Context>, Vec<RequiredPermission>), ApiError> {
        let stream = issued_for?;
        let mut needed = self
            .required_permissions(app, cx, stream.as_deref())
            .await?;
        let owner = namespace::foreign_owner(app, cx, self.service, &needed);
        let owner = owner.map(|owner| cx.in_account(&owner));
        if let Some(owner) = &owner {
            needed = self
                .required_permissions(app, owner, stream.as_deref())
                .await?;
        }
        Ok((owner, needed))
    }

    /// Returns the permissions that the request needs, if its resources are in the account of `cx`.
    async fn required_permissions(
        &self,
        app: &dyn ProxyHost,
        cx: &Context,
        stream: Option<&str>,
    ) -> Result<Vec<RequiredPermission>, ApiError> {
        let scope = cx.scope();
        match self.service {
            Service::Kinesis => kinesis::needed(scope, self, stream),
            Service::Sqs => sqs::needed(scope, self),
            _ => {
                let has_keys = has_conditions(app, cx);
                let mut all = Vec::new();
                for access in dynamodb::accesses(scope, self, stream)? {
                    let table = match access.table().filter(|_| has_keys) {
                        Some(table) => Some(lookup::describe(app, cx, table).await?),
                        None => None,
                    };
                    all.push(access.into_permission(table.as_deref()));
                }
                Ok(all)
            }
        }
    }

    /// Builds a response on the gateway's own behalf.
    pub(super) fn response(
        &self,
        status: StatusCode,
        output: &serde_json::Value,
    ) -> Response<Body> {
        let content_type = match self.encoding {
            Encoding::Cbor => cbor::CONTENT_TYPE,
            Encoding::Json | Encoding::Form => protocol(self.service).map_or("", |(json, _)| json),
        };
        let body = namespace::encode(self.encoding, output);
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        if self.service == Service::DynamoDb {
            set_crc32(&mut headers, &body);
        }
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        response
    }

    /// Builds the request for the server.
    pub(super) fn request(&self, sent: &HeaderMap) -> Result<Request<Body>, ApiError> {
        let failed = |error: serde_json::Error| ApiError::internal_failure(error.to_string());
        let (content_type, body) = match self.encoding {
            Encoding::Json => (
                protocol(self.service).map_or("", |(content_type, _)| content_type),
                serde_json::to_vec(&self.input).map_err(failed)?,
            ),
            Encoding::Cbor => {
                let input = serde_json::to_value(&self.input).map_err(failed)?;
                (cbor::CONTENT_TYPE, cbor::write(&input, "Data"))
            }
            Encoding::Form => {
                let pairs = self.input.members().iter().map(|(name, value)| {
                    let value = value.as_str().unwrap_or_default();
                    format!("{}={}", encoded(name), encoded(value))
                });
                (FORM, pairs.collect::<Vec<_>>().join("&").into_bytes())
            }
        };
        let mut request = Request::post("/")
            .header(CONTENT_TYPE, content_type)
            .header(CONTENT_SHA256, hex::encode(digest(&body)));
        if self.encoding != Encoding::Form {
            request = request.header(TARGET, format!("{}.{}", self.prefix, self.operation));
        }
        for name in FORWARDED {
            if let Some(value) = sent.get(name) {
                request = request.header(name, value);
            }
        }
        let request = request.body(Body::from(body));
        request.map_err(|error| ApiError::internal_failure(error.to_string()))
    }
}

fn parse_body(
    service: Service,
    content_type: &str,
    body: &[u8],
) -> Result<(Encoding, Json), ApiError> {
    match content_type.split(';').next().unwrap_or_default().trim() {
        cbor::CONTENT_TYPE if service == Service::Kinesis => {
            let input = cbor::read(body);
            let input = input.ok_or_else(|| ApiError::serialization("The body is not CBOR."))?;
            Ok((Encoding::Cbor, Json::parse(input.to_string().as_bytes())?))
        }
        "application/x-amz-json-1.0" | "application/x-amz-json-1.1" | "application/json" => {
            let body = if body.is_empty() { b"{}" } else { body };
            Ok((Encoding::Json, Json::parse(body)?))
        }
        _ => Err(ApiError::serialization(
            "The content type is not supported.",
        )),
    }
}

/// Whether the caller's access to tables and streams is restricted. Which of them a request names
/// may not be known, so a `Deny` in any of the account's policies counts.
fn has_conditions(app: &dyn ProxyHost, cx: &Context) -> bool {
    super::has_conditions(app, cx) || resource_policy::has_any_deny(cx)
}

#[cfg(test)]
mod tests {
    use hearth_kit::ArnScope;
    use serde_json::{Value, json};

    use super::*;
    use crate::lookup::ResourceDescription;

    /// Returns the permissions of a request. The partition key is `id`, and `owner` in the index
    /// `i`.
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
        let input = Json::parse(input.to_string().as_bytes())?;
        let call = JsonCall::new(service, operation, input);
        let table = ResourceDescription {
            partition_keys: [(None, "id".into()), (Some("i".into()), "owner".into())].into(),
            ..ResourceDescription::default()
        };
        match service {
            Service::Kinesis => kinesis::needed(scope, &call, None),
            Service::Sqs => sqs::needed(scope, &call),
            _ => {
                let all = dynamodb::accesses(scope, &call, None)?.into_iter();
                Ok(all.map(|one| one.into_permission(Some(&table))).collect())
            }
        }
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

    /// Returns the values of a condition key, or `?` if it is unknown.
    fn values(operation: &str, input: &Value, key: &str) -> String {
        let context = required_permissions(Service::DynamoDb, operation, input)
            .unwrap()
            .remove(0)
            .context;
        if !context.contains(&("hearth:known".to_owned(), key.to_owned())) {
            return "?".to_owned();
        }
        let values = context.into_iter().filter(|(name, _)| name == key);
        values.map(|(_, value)| value).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn an_operation_decides_which_members_name_its_tables() {
        let other = "arn:aws:dynamodb:elsewhere:0:table/a";
        let writes = json!([{"Put": {"TableName": "a"}}, {"Delete": {"TableName": "b"}}]);
        let two = json!([{"Put": {"TableName": "a"}, "Delete": {"TableName": "b"}}]);
        for (operation, input, expected) in [
            (
                "GetItem",
                json!({"TableName": "a", "IndexName": "i"}),
                "GetItem table/a",
            ),
            (
                "Query",
                json!({"TableName": "a", "IndexName": "i"}),
                "Query table/a/index/i",
            ),
            ("Scan", json!({"TableName": other}), "Scan table/a"),
            ("Scan", json!({"TableName": format!("{other}/index/i")}), ""),
            ("Scan", json!({"TableName": "a", "IndexName": ""}), ""),
            ("Scan", json!({}), ""),
            ("Unknown", json!({"TableName": "a"}), ""),
            ("ListTables", json!({"TableName": "a"}), "ListTables *"),
            (
                "GetRecords",
                json!({"StreamArn": format!("{other}/stream/T")}),
                "",
            ),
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
            (
                "TransactWriteItems",
                json!({"TransactItems": writes}),
                "PutItem table/a, DeleteItem table/b",
            ),
            ("TransactWriteItems", json!({"TransactItems": two}), ""),
            (
                "TransactWriteItems",
                json!({"TransactItems": [{"Delete": ["b"]}]}),
                "",
            ),
        ] {
            assert_eq!(
                summary(Service::DynamoDb, operation, &input),
                expected,
                "{input}"
            );
        }
    }

    #[test]
    fn a_statement_has_exactly_one_table() {
        for (statement, expected) in [
            ("select * from a", "PartiQLSelect table/a"),
            (
                r#"SELECT x FROM "a"."i" WHERE y = ' FROM b';"#,
                "PartiQLSelect table/a/index/i",
            ),
            (
                "SELECT * /* FROM a */ -- FROM a\nFROM b",
                "PartiQLSelect table/b",
            ),
            (
                "EXISTS(SELECT * FROM a WHERE id = 1)",
                "PartiQLSelect table/a",
            ),
            (
                "INSERT INTO a VALUE {'id': 1, 's': <<1, 2>>}",
                "PartiQLInsert table/a",
            ),
            (
                "UPDATE a SET x.value = 1 REMOVE y WHERE id = 1",
                "PartiQLUpdate table/a",
            ),
            ("FROM a WHERE id = 1 SET x = 1", "PartiQLUpdate table/a"),
            (
                "DELETE FROM a WHERE id = 1 RETURNING ALL OLD *",
                "PartiQLDelete table/a",
            ),
            ("SELECT 1FROM b WHERE x.FROM a", ""),
            ("SELECT x, FROM FROM b", ""),
            ("SELECT * FROM a, b", ""),
            ("SELECT * FROM 'b'", ""),
            ("SELECT * FROM a; SELECT * FROM b", ""),
            ("DELETE FROM a.i WHERE id = 1", ""),
        ] {
            let input = json!({"Statement": statement, "TableName": "spare"});
            let found = summary(Service::DynamoDb, "ExecuteStatement", &input);
            assert_eq!(found, expected, "{statement}");
        }
    }

    #[test]
    fn leading_keys_are_known_only_if_no_other_key_can_be_selected() {
        for (condition, expected) in [
            ("id = 'alice'", "alice"),
            ("x = ? AND (\"id\" = ? AND y BETWEEN 1 AND 2)", "second"),
            ("id IN ['a', 'b''c'] OR 7 = id", "a b'c 7"),
            ("id = 'alice' AND 'bob' = id", "alice bob"),
            ("id = 'alice' OR x = 1", "?"),
            ("NOT id = 'alice'", "?"),
            ("id = 'alice' AND id = `bob`", "?"),
            ("x BETWEEN 1 AND id = 'alice'", "?"),
            ("(id = 'alice') = (x = 1)", "?"),
            ("id = 07", "?"),
        ] {
            let input = json!({
                "Statement": format!("SELECT * FROM a WHERE {condition}"),
                "Parameters": [{"S": "first"}, {"S": "second"}],
            });
            let found = values("ExecuteStatement", &input, "dynamodb:leadingkeys");
            assert_eq!(found, expected, "{condition}");
            let is_scan = values("ExecuteStatement", &input, "dynamodb:fulltablescan");
            assert_eq!(is_scan, (expected == "?").to_string());
        }
    }

    #[test]
    fn a_failed_condition_that_returns_its_item_selects_all_attributes() {
        let input = json!({"TransactStatements": [{
            "Statement": "EXISTS(SELECT id FROM a WHERE id = 'alice' AND n = 1)",
            "ReturnValuesOnConditionCheckFailure": "ALL_OLD",
        }]});
        for (key, expected) in [
            ("dynamodb:select", "ALL_ATTRIBUTES"),
            ("dynamodb:returnvalues", "ALL_OLD"),
        ] {
            assert_eq!(values("ExecuteTransaction", &input, key), expected);
        }
    }

    #[test]
    fn a_query_has_the_keys_of_its_index() {
        let input = json!({
            "TableName": "a", "IndexName": "i",
            "KeyConditionExpression": "#o = :o AND begins_with(id, :i)",
            "ProjectionExpression": "address.city, #s[0]",
            "ExpressionAttributeNames": {"#o": "owner", "#s": "set"},
            "ExpressionAttributeValues": {":o": {"S": "alice"}, ":i": {"S": "b"}},
        });
        for (key, expected) in [
            ("dynamodb:leadingkeys", "alice"),
            ("dynamodb:attributes", "address id owner set"),
            ("dynamodb:select", "SPECIFIC_ATTRIBUTES"),
            ("dynamodb:enclosingoperation", ""),
        ] {
            assert_eq!(values("Query", &input, key), expected, "{key}");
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
        assert!(parse(table, json, scan, br#"{"TableName":"a","tablename":"b"}"#).is_err());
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
