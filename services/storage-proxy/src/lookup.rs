//! The tags, key schemas and KMS keys that authorization needs. The gateway reads them from the server with
//! the operator's key, and caches them for a second. A change through this gateway clears the cache.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use hearth_aws_client::{Body, Service, error_message};
use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::sigv4::{CONTENT_SHA256, digest};
use hearth_core::account::storage_owner;
use hearth_core::bounded::cache::Cache;
use hearth_kit::Context;
use http::response::Parts;
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use super::Tags;
use super::acls::AclSupport;
use super::document::Json;
use super::json::JsonCall;
use super::namespace::Namespace;
use super::quotas::ResourceOwner;
use super::resource::Resource;
use super::s3::Object;
use super::xml::Element;
use crate::ProxyHost;

/// How long a description is cached, and so how long a change through another gateway may go
/// unnoticed.
const FRESH_MS: u64 = 1_000;
const ENTRIES_MAX: usize = 1_000;
const RESPONSE_MAX_BYTES: usize = 1 << 20;
/// The maximum number of pages of tags. A resource has up to 50 tags, and a page has at least 10.
const PAGES_MAX: usize = 10;

/// The attributes of a resource that authorization needs.
#[derive(Debug, Default)]
pub(super) struct ResourceDescription {
    /// The tags. A missing resource has none. `None` if the server does not report them.
    pub(super) tags: Option<Tags>,
    /// The names of a table's partition keys, by index name. `None` stands for the table itself.
    pub(super) partition_keys: BTreeMap<Option<String>, String>,
    /// The KMS key of a table or a stream, or the default key of a bucket, as the server names it.
    pub(super) key: Option<String>,
    /// The ARN of `key`, resolved on first use. `None` unless it is a customer managed key.
    pub(super) key_arn: OnceCell<Option<String>>,
    /// Whether a bucket rejects new objects with customer-provided keys (SSE-C).
    pub(super) blocks_customer_keys: bool,
    /// The grants that have an effect in a bucket, read on first use.
    pub(super) acls: OnceCell<AclSupport>,
}

impl ResourceDescription {
    pub(super) fn partition_key(&self, index: Option<&str>) -> Option<&str> {
        let key = self.partition_keys.get(&index.map(str::to_owned));
        key.map(String::as_str)
    }
}

#[derive(Debug, Default)]
pub struct DescriptionCache(Mutex<Descriptions>);

#[derive(Debug, Default)]
struct Descriptions {
    /// The number of cache invalidations. A description is not cached if this number changed while
    /// it was being fetched, because it may be stale.
    generation: u64,
    /// The descriptions, each with the time at which it was requested.
    entries: Cache<Resource, (u64, Arc<ResourceDescription>), ENTRIES_MAX>,
}

fn cache(app: &dyn ProxyHost) -> MutexGuard<'_, Descriptions> {
    let descriptions = app.parts().get::<DescriptionCache>();
    let DescriptionCache(cache) = descriptions.expect("a gateway is created with its cache");
    cache.lock()
}

/// Whether an operation can change a description.
pub(super) fn is_change(operation: &str) -> bool {
    let verbs = [
        "AddTags",
        "Create",
        "Import",
        "RemoveTags",
        "Restore",
        "Tag",
        "Untag",
    ];
    let others = ["DeleteQueue", "DeleteStream", "DeleteTable", "UpdateTable"];
    verbs.iter().any(|verb| operation.starts_with(verb))
        || others.contains(&operation)
        || operation.ends_with("StreamEncryption")
}

/// A guard that clears the description cache when dropped. It is held during a request that can
/// change descriptions.
pub(crate) struct CacheInvalidationGuard<'a>(pub(crate) &'a dyn ProxyHost);

impl Drop for CacheInvalidationGuard<'_> {
    fn drop(&mut self) {
        let mut cache = cache(self.0);
        cache.generation += 1;
        cache.entries.clear();
    }
}

/// Returns the description of a bucket, or of another resource in the account of `cx`.
pub(super) async fn describe(
    app: &dyn ProxyHost,
    cx: &Context,
    resource: &Resource,
) -> Result<Arc<ResourceDescription>, ApiError> {
    let resource = &*Namespace::new(app, cx).server_resource(resource);
    let now = app.node_env().clock.monotonic_ms();
    let generation = {
        let cache = cache(app);
        match cache.entries.get(resource) {
            Some((at, known)) if now < at + FRESH_MS => return Ok(known),
            _ => cache.generation,
        }
    };
    let mut description = ResourceDescription::default();
    description.tags = match resource {
        Resource::Bucket(name) => s3_tags(app, &format!("/{name}?tagging")).await?,
        Resource::Table(name) => table(app, name, &mut description).await?,
        Resource::Stream(name) => stream_tags(app, name).await?,
        Resource::Queue(name) => queue_tags(app, name).await?,
    };
    match resource {
        _ if !app.is_embedded(resource.service()) => {}
        Resource::Bucket(name) => bucket_encryption(app, name, &mut description).await?,
        Resource::Stream(name) => description.key = stream_key(app, name).await?,
        Resource::Table(_) | Resource::Queue(_) => {}
    }
    let (description, cache) = (Arc::new(description), cache(app));
    if cache.generation == generation {
        let entry = (now, Arc::clone(&description));
        cache.entries.insert(resource.clone(), entry);
    }
    Ok(description)
}

/// Returns the error for a malformed response of a server. Such a response must never count as an
/// empty one, because tags and settings decide permissions.
pub(crate) fn unreadable(service: Service) -> ApiError {
    ApiError::service_unavailable(format!(
        "The response of the {service} server cannot be read. Try again, or ask the operator to \
         check that server."
    ))
}

/// Parses a server's response, which must be a JSON object.
pub(super) fn parse_json(service: Service, body: &[u8]) -> Result<Value, ApiError> {
    match hearth_core::json::from_slice(body) {
        Ok(output @ Value::Object(_)) => Ok(output),
        _ => Err(unreadable(service)),
    }
}

/// Sends a request. A failure of the server is an error, so that the client retries.
pub(crate) async fn fetch(
    app: &dyn ProxyHost,
    service: Service,
    request: Request<Body>,
) -> Result<(StatusCode, Bytes), ApiError> {
    let (head, body) = super::forward(app, service, request).await?.into_parts();
    let is_failure = head.status.is_server_error() && head.status != StatusCode::NOT_IMPLEMENTED;
    let cause = match Limited::new(body, RESPONSE_MAX_BYTES).collect().await {
        Ok(body) if !is_failure => return Ok((head.status, body.to_bytes())),
        Ok(body) => error_message(&body.to_bytes()),
        Err(error) => error.to_string(),
    };
    Err(ApiError::service_unavailable(format!(
        "The settings of the resource cannot be read from {service}: {cause}"
    )))
}

pub fn s3_request(method: Method, path: &str) -> Result<Request<Body>, ApiError> {
    let request = Request::builder().method(method).uri(path);
    let request = request.header(CONTENT_SHA256, hex::encode(digest(b"")));
    let request = request.body(Body::from(Bytes::new()));
    request.map_err(|error| ApiError::validation(error.to_string()))
}

/// Returns the status and the headers of an object.
pub(super) async fn s3_head(app: &dyn ProxyHost, object: &Object) -> Result<Parts, ApiError> {
    let request = s3_request(Method::HEAD, &format!("/{}", object.path(None)))?;
    let (head, _) = super::forward(app, Service::S3, request)
        .await?
        .into_parts();
    if head.status.is_server_error() {
        return Err(ApiError::service_unavailable("The object cannot be read."));
    }
    Ok(head)
}

async fn bucket_encryption(
    app: &dyn ProxyHost,
    name: &str,
    description: &mut ResourceDescription,
) -> Result<(), ApiError> {
    let document = s3_document(app, &format!("/{name}?encryption")).await?;
    let rules = document.iter().flat_map(|document| &document.children);
    let members = rules.flat_map(|rule| &rule.children);
    description.blocks_customer_keys = members
        .clone()
        .filter(|one| one.name == "BlockedEncryptionTypes")
        .flat_map(|blocked| &blocked.children)
        .any(|kind| kind.text.trim() == "SSE-C");
    let text = |name: &str| {
        let found = members.clone().find_map(|one| one.member(name).transpose());
        found.transpose().map_err(|_| unreadable(Service::S3))
    };
    let uses_kms = text("SSEAlgorithm")?.is_some_and(|name| name.starts_with("aws:kms"));
    let key = text("KMSMasterKeyID")?.filter(|key| !key.is_empty());
    let key = key.or_else(|| uses_kms.then_some(super::keys::MANAGED_S3_KEY));
    description.key = key.map(str::to_owned);
    Ok(())
}

async fn stream_key(app: &dyn ProxyHost, name: &str) -> Result<Option<String>, ApiError> {
    let input = json!({ "StreamName": name });
    let output = call(app, Service::Kinesis, "DescribeStreamSummary", &input).await?;
    let key = &output.unwrap_or_default()["StreamDescriptionSummary"]["KeyId"];
    Ok(key.as_str().map(str::to_owned))
}

/// Returns a subresource of a bucket or an object. It is empty if it does not exist, and `None` if
/// the server does not report it.
pub async fn s3_document(app: &dyn ProxyHost, path: &str) -> Result<Option<Element>, ApiError> {
    let request = s3_request(Method::GET, path)?;
    let (status, body) = fetch(app, Service::S3, request).await?;
    parse_document(status, &body)
}

fn parse_document(status: StatusCode, body: &[u8]) -> Result<Option<Element>, ApiError> {
    Ok(match status {
        StatusCode::OK => Some(Element::parse(body).map_err(|_| unreadable(Service::S3))?),
        // S3 returns 405 for a delete marker, which means that the object does not exist.
        StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => Some(Element::default()),
        _ => None,
    })
}

/// Returns the tags of a bucket or an object, by the path and query of their subresource.
pub(super) async fn s3_tags(app: &dyn ProxyHost, path: &str) -> Result<Option<Tags>, ApiError> {
    let tags = s3_document(app, path)
        .await?
        .map(|document| document.tags());
    tags.transpose().map_err(|_| unreadable(Service::S3))
}

/// Calls an operation. The output is `Null` for a missing resource, and `None` for other errors.
pub(super) async fn call(
    app: &dyn ProxyHost,
    service: Service,
    operation: &str,
    input: &Value,
) -> Result<Option<Value>, ApiError> {
    let call = JsonCall::new(service, operation, Json::from_value(input.clone())?);
    let mut request = call.request(&HeaderMap::new())?;
    // A lookup waits in the turn of the resource's owner, as the request that needs it does.
    let names = ["TableName", "StreamName"].map(|member| input[member].as_str());
    let of_backup = input["BackupArn"]
        .as_str()
        .and_then(|arn| arn.split('/').nth(1));
    if let Some(owner) = names
        .into_iter()
        .chain([of_backup])
        .flatten()
        .find_map(storage_owner)
    {
        request.extensions_mut().insert(ResourceOwner(owner));
    }
    let (status, body) = fetch(app, service, request).await?;
    parse_output(service, status, &body)
}

fn parse_output(
    service: Service,
    status: StatusCode,
    body: &[u8],
) -> Result<Option<Value>, ApiError> {
    let output = parse_json(service, body);
    if status.is_success() {
        return output.map(Some);
    }
    // Harmless: an error without a readable code gives `None`, like any unknown error.
    let output = output.ok();
    let code = output.as_ref().and_then(|output| output["__type"].as_str());
    let missing = [
        "BackupNotFound",
        "NonExistentQueue",
        "QueueDoesNotExist",
        "ResourceNotFound",
    ];
    let is_missing = code.is_some_and(|code| missing.iter().any(|name| code.contains(name)));
    Ok(is_missing.then_some(Value::Null))
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Parses a list or a map of tags. `None` if it is malformed.
fn parse_tags(tags: &Value) -> Option<Tags> {
    let pair = |key: &str, value: &Value| {
        let value = if value.is_null() { "" } else { value.as_str()? };
        Some((key.to_owned(), value.to_owned()))
    };
    match tags {
        Value::Null => Some(Tags::new()),
        Value::Array(list) => list
            .iter()
            .map(|tag| pair(tag["Key"].as_str()?, &tag["Value"]))
            .collect(),
        Value::Object(map) => map.iter().map(|(key, value)| pair(key, value)).collect(),
        _ => None,
    }
}

/// Reads all pages of a list of tags. `next` returns the member and the value for the next page.
async fn listed_tags(
    app: &dyn ProxyHost,
    service: Service,
    operation: &str,
    mut input: Value,
    next: fn(&Value) -> Option<(&'static str, Value)>,
) -> Result<Option<Tags>, ApiError> {
    let mut tags = Tags::new();
    for _ in 0..PAGES_MAX {
        let Some(page) = call(app, service, operation, &input).await? else {
            break;
        };
        tags.extend(parse_tags(&page["Tags"]).ok_or_else(|| unreadable(service))?);
        match next(&page) {
            Some((member, value)) => input[member] = value,
            None => return Ok(Some(tags)),
        }
    }
    Ok(None)
}

/// Reads the partition keys and the KMS key of a table, and returns its tags.
async fn table(
    app: &dyn ProxyHost,
    name: &str,
    description: &mut ResourceDescription,
) -> Result<Option<Tags>, ApiError> {
    let input = json!({ "TableName": name });
    let output = match call(app, Service::DynamoDb, "DescribeTable", &input).await? {
        Some(output) if !output.is_null() => output,
        other => return Ok(other.map(|_| Tags::new())),
    };
    let (table, keys) = (&output["Table"], &mut description.partition_keys);
    let key = table["SSEDescription"]["KMSMasterKeyArn"].as_str();
    description.key = key.map(str::to_owned);
    let indexes = ["GlobalSecondaryIndexes", "LocalSecondaryIndexes"];
    let indexes = indexes.iter().flat_map(|kind| elements(&table[kind]));
    for one in indexes.chain([table]) {
        let hashed: Vec<&Value> = elements(&one["KeySchema"])
            .filter(|key| key["KeyType"] == "HASH")
            .collect();
        // An index with several partition keys has no single leading key.
        if let [key] = hashed[..]
            && let Some(key) = key["AttributeName"].as_str()
        {
            keys.insert(one["IndexName"].as_str().map(str::to_owned), key.to_owned());
        }
    }
    let input = json!({ "ResourceArn": table["TableArn"] });
    let next = |page: &Value| Some(("NextToken", page["NextToken"].as_str()?.into()));
    listed_tags(app, Service::DynamoDb, "ListTagsOfResource", input, next).await
}

async fn stream_tags(app: &dyn ProxyHost, name: &str) -> Result<Option<Tags>, ApiError> {
    let next = |page: &Value| {
        let last = elements(&page["Tags"]).last()?;
        (page["HasMoreTags"] == true).then(|| ("ExclusiveStartTagKey", last["Key"].clone()))
    };
    let input = json!({ "StreamName": name });
    listed_tags(app, Service::Kinesis, "ListTagsForStream", input, next).await
}

async fn queue_tags(app: &dyn ProxyHost, name: &str) -> Result<Option<Tags>, ApiError> {
    let input = json!({ "QueueName": name });
    match call(app, Service::Sqs, "GetQueueUrl", &input).await? {
        Some(output) if !output.is_null() => {
            let input = json!({ "QueueUrl": output["QueueUrl"] });
            listed_tags(app, Service::Sqs, "ListQueueTags", input, |_| None).await
        }
        other => Ok(other.map(|_| Tags::new())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_success_is_an_error() {
        for body in ["", "<a", "null", "[]", "{\"Tags\":"].map(str::as_bytes) {
            assert!(parse_output(Service::DynamoDb, StatusCode::OK, body).is_err());
            assert!(parse_document(StatusCode::OK, body).is_err());
        }
    }

    #[test]
    fn only_an_error_code_says_that_a_resource_is_missing() {
        let parse =
            |body: &[u8]| parse_output(Service::DynamoDb, StatusCode::BAD_REQUEST, body).unwrap();
        assert_eq!(
            parse(br#"{"__type":"x#ResourceNotFoundException"}"#),
            Some(Value::Null)
        );
        assert_eq!(parse(b"ResourceNotFoundException"), None);
    }

    #[test]
    fn malformed_tags_differ_from_no_tags() {
        assert_eq!(parse_tags(&Value::Null), Some(Tags::new()));
        let expected = Some(vec![("a".to_owned(), String::new())]);
        for tags in [json!([{ "Key": "a" }]), json!({ "a": "" })] {
            assert_eq!(parse_tags(&tags), expected);
        }
        for tags in [json!("a"), json!([{ "Value": "b" }]), json!({ "a": 1 })] {
            assert_eq!(parse_tags(&tags), None);
        }
    }
}
