//! The operations of S3 for tasks. S3 speaks XML and has no model here, so this is a table.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hearth_aws_protocol::xml::{Element, first_text};
use hearth_kit::cloudformation::s3_object_path;
use hearth_kit::{CallError, Context, ResponsePrefix};
use http::{HeaderMap, Request, Response};
use serde_json::{Map, Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::{Rfc2822, Rfc3339};

use super::http::encode;
use crate::language::data::as_text;

/// Each operation with its method, its fixed query, and whether it names an object.
const OPERATIONS: [(&str, &str, &str, bool); 16] = [
    ("copyObject", "PUT", "", true),
    ("createBucket", "PUT", "", false),
    ("deleteBucket", "DELETE", "", false),
    ("deleteObject", "DELETE", "", true),
    ("deleteObjectTagging", "DELETE", "tagging", true),
    ("deleteObjects", "POST", "delete", false),
    ("getObject", "GET", "", true),
    ("getObjectTagging", "GET", "tagging", true),
    ("headBucket", "HEAD", "", false),
    ("headObject", "HEAD", "", true),
    ("listBuckets", "GET", "", false),
    ("listObjectVersions", "GET", "versions", false),
    ("listObjects", "GET", "", false),
    ("listObjectsV2", "GET", "list-type=2", false),
    ("putObject", "PUT", "", true),
    ("putObjectTagging", "PUT", "tagging", true),
];

const QUERY: [(&str, &str); 10] = [
    ("ContinuationToken", "continuation-token"),
    ("Delimiter", "delimiter"),
    ("FetchOwner", "fetch-owner"),
    ("KeyMarker", "key-marker"),
    ("Marker", "marker"),
    ("MaxKeys", "max-keys"),
    ("Prefix", "prefix"),
    ("StartAfter", "start-after"),
    ("VersionId", "versionId"),
    ("VersionIdMarker", "version-id-marker"),
];

/// The members that are headers, of requests or of responses.
const HEADERS: [(&str, &str); 26] = [
    ("AcceptRanges", "accept-ranges"),
    ("Acl", "x-amz-acl"),
    ("CacheControl", "cache-control"),
    ("ChecksumCRC32", "x-amz-checksum-crc32"),
    ("ChecksumType", "x-amz-checksum-type"),
    ("ContentDisposition", "content-disposition"),
    ("ContentEncoding", "content-encoding"),
    ("ContentLanguage", "content-language"),
    ("ContentRange", "content-range"),
    ("ContentType", "content-type"),
    ("CopySource", "x-amz-copy-source"),
    ("ETag", "etag"),
    ("ExpectedBucketOwner", "x-amz-expected-bucket-owner"),
    ("IfMatch", "if-match"),
    ("IfNoneMatch", "if-none-match"),
    ("LastModified", "last-modified"),
    ("Location", "location"),
    ("MetadataDirective", "x-amz-metadata-directive"),
    ("Range", "range"),
    ("RequestPayer", "x-amz-request-payer"),
    ("ServerSideEncryption", "x-amz-server-side-encryption"),
    ("SsekmsKeyId", "x-amz-server-side-encryption-aws-kms-key-id"),
    ("StorageClass", "x-amz-storage-class"),
    ("Tagging", "x-amz-tagging"),
    ("TaggingDirective", "x-amz-tagging-directive"),
    ("VersionId", "x-amz-version-id"),
];

/// The elements that repeat, with the names of their lists.
const LISTS: [(&str, &str); 6] = [
    ("CommonPrefixes", "CommonPrefixes"),
    ("Contents", "Contents"),
    ("DeleteMarker", "DeleteMarkers"),
    ("Deleted", "Deleted"),
    ("Error", "Errors"),
    ("Version", "Versions"),
];
/// The errors that have their own exception in AWS's SDK. All others are an `S3Exception`.
pub(super) const EXCEPTIONS: [&str; 5] = [
    "BucketAlreadyExists",
    "BucketAlreadyOwnedByYou",
    "InvalidObjectState",
    "NoSuchBucket",
    "NoSuchKey",
];
const METADATA: &str = "x-amz-meta-";
/// The number of elements in a list of 1,000 objects, with room to spare.
const ELEMENTS_MAX: usize = 50_000;

pub(super) fn has_operation(action: &str) -> bool {
    OPERATIONS.iter().any(|(name, ..)| *name == action)
}

/// Returns the input for one object of a Map's reader or writer: all of its arguments, except those
/// that select objects. [`send`] rejects unknown ones, so none is ignored.
pub(crate) fn object_input(arguments: &Value, key: &str) -> Value {
    let mut input = arguments.as_object().cloned().unwrap_or_default();
    input.retain(|name, _| name == "VersionId" || QUERY.iter().all(|(other, _)| other != name));
    input.insert("Key".to_owned(), key.into());
    input.into()
}

/// Sends the request of an operation, and returns a successful response.
pub(crate) async fn send(
    cx: &Context,
    action: &str,
    input: &Value,
    prefix: Option<ResponsePrefix>,
) -> Result<Response<Bytes>, CallError> {
    let operation = OPERATIONS.iter().find(|(name, ..)| *name == action);
    let (_, method, fixed, has_key) = operation
        .ok_or_else(|| super::invalid_arguments(format!("S3 has no operation {action}.")))?;
    let required = |name: &str| {
        let text = input[name].as_str().filter(|text| !text.is_empty());
        text.ok_or_else(|| {
            super::invalid_arguments(format!("The field '{name}' is required but was missing"))
        })
    };
    let path = match action {
        "listBuckets" => "/".to_owned(),
        _ if *has_key => s3_object_path(required("Bucket")?, required("Key")?, None),
        _ => format!("/{}", encode(required("Bucket")?)),
    };
    let (mut request, mut query, mut body) = (
        Request::builder().method(*method),
        Vec::from_iter((!fixed.is_empty()).then(|| (*fixed).to_owned())),
        String::new(),
    );
    for (name, value) in input
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, value)| !value.is_null())
    {
        let known = |table: &[(&str, &'static str)]| {
            table
                .iter()
                .find(|(member, _)| member == name)
                .map(|(_, wire)| *wire)
        };
        match (name.as_str(), value, known(&QUERY), known(&HEADERS)) {
            ("Bucket" | "Key", ..) => {}
            ("Body", ..) => body = as_text(value),
            ("Delete" | "Tagging" | "CreateBucketConfiguration", Value::Object(_), ..) => {
                body = to_element(name, value).document()
            }
            ("Metadata", Value::Object(all), ..) => {
                request = all.iter().fold(request, |request, (name, value)| {
                    request.header(format!("{METADATA}{name}"), as_text(value).as_bytes())
                });
            }
            (_, _, Some(parameter), _) => {
                query.push(format!("{parameter}={}", encode(&as_text(value))))
            }
            (_, _, _, Some(header)) => request = request.header(header, as_text(value).as_bytes()),
            _ => return Err(super::unsupported_field(name)),
        }
    }
    if !body.is_empty() {
        request = request.header("content-md5", STANDARD.encode(md5::compute(&body).0));
    }
    if action == "putObject" {
        request = request.header(
            "x-amz-checksum-crc32",
            STANDARD.encode(crc32fast::hash(body.as_bytes()).to_be_bytes()),
        );
    }
    let uri = if query.is_empty() {
        path
    } else {
        format!("{path}?{}", query.join("&"))
    };
    let request = request
        .uri(uri)
        .header("content-length", body.len())
        .body(Bytes::from(body));
    let mut request = request.map_err(|error| super::invalid_arguments(error.to_string()))?;
    if let Some(prefix) = prefix {
        request.extensions_mut().insert(prefix);
    }
    check_status(cx.platform.send(cx, "s3", request).await?, *has_key)
}

fn check_status(response: Response<Bytes>, has_key: bool) -> Result<Response<Bytes>, CallError> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    // The response to a HEAD request has no document.
    let fallback = match (status.as_u16(), has_key) {
        (404, true) => "NoSuchKey",
        (404, false) => "NoSuchBucket",
        _ => "S3",
    };
    let text = String::from_utf8_lossy(response.body());
    let code = first_text(&text, "Code").unwrap_or_else(|| fallback.to_owned());
    let message = first_text(&text, "Message").unwrap_or_default();
    Err(CallError::new(code, message, status.as_u16()))
}

/// Calls an operation, and returns its output as the SDK integration has it.
pub(crate) async fn call(cx: &Context, action: &str, input: &Value) -> Result<Value, CallError> {
    let prefix = (action == "getObject").then_some(super::RESULT_PREFIX);
    let (parts, body) = send(cx, action, input, prefix).await?.into_parts();
    let has_content = matches!(action, "getObject" | "headObject");
    let mut output = from_headers(&parts.headers, has_content);
    if action == "getObject" {
        output.insert("Body".to_owned(), String::from_utf8_lossy(&body).into());
    } else if !body.is_empty() {
        let root = Element::parse_up_to(&body, ELEMENTS_MAX)?;
        match from_element(&root) {
            result if root.name == "CopyObjectResult" => drop(output.insert(root.name, result)),
            Value::Object(members) => output.extend(members),
            _ => {}
        }
    }
    output.sort_keys();
    Ok(output.into())
}

fn from_headers(headers: &HeaderMap, has_content: bool) -> Map<String, Value> {
    let text = |value: &http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let known = HEADERS
        .iter()
        .filter(|(name, _)| has_content || *name != "ContentType");
    let mut output: Map<_, _> = known
        .filter_map(|(name, header)| Some(((*name).to_owned(), text(headers.get(*header)?).into())))
        .collect();
    // Harmless: a time that cannot be converted stays as the server has written it.
    let convert = |time: &Value| {
        OffsetDateTime::parse(time.as_str()?, &Rfc2822)
            .ok()?
            .format(&Rfc3339)
            .ok()
    };
    if let Some(time) = output.get("LastModified").and_then(convert) {
        output["LastModified"] = time.into();
    }
    if has_content {
        let metadata = headers
            .iter()
            .filter_map(|(name, value)| Some((name.as_str().strip_prefix(METADATA)?, text(value))));
        output.insert("Metadata".to_owned(), metadata.collect());
        output.extend(
            headers
                .get("content-length")
                .map(|length| ("ContentLength".to_owned(), scalar(text(length)))),
        );
    }
    output
}

/// Returns the number or the boolean in a text.
fn scalar(text: String) -> Value {
    // Harmless: any other text stays a string.
    hearth_core::json::from_str(&text).unwrap_or_else(|_| text.into())
}

fn from_element(element: &Element) -> Value {
    match element.name.as_str() {
        "Buckets" | "TagSet" => return element.children.iter().map(from_element).collect(),
        "IsLatest" | "IsTruncated" | "KeyCount" | "MaxKeys" | "Size" => {
            return scalar(element.text.clone());
        }
        _ if element.children.is_empty() => return element.text.as_str().into(),
        _ => {}
    }
    let mut members = Map::new();
    for child in &element.children {
        let list = LISTS
            .iter()
            .find(|(name, _)| *name == child.name && !child.children.is_empty());
        match list.and_then(|(_, list)| {
            members
                .entry(*list)
                .or_insert_with(|| json!([]))
                .as_array_mut()
        }) {
            Some(items) => items.push(from_element(child)),
            None => drop(members.insert(child.name.clone(), from_element(child))),
        }
    }
    members.into()
}

fn to_element(name: &str, value: &Value) -> Element {
    let children = match value {
        Value::Array(tags) => tags.iter().map(|tag| to_element("Tag", tag)).collect(),
        Value::Object(members) => {
            let each = members.iter().flat_map(|(name, member)| match member {
                Value::Array(objects) if name == "Objects" => objects
                    .iter()
                    .map(|object| to_element("Object", object))
                    .collect(),
                _ => vec![to_element(name, member)],
            });
            each.collect()
        }
        other => return Element::leaf(name, &as_text(other)),
    };
    Element {
        name: name.to_owned(),
        text: String::new(),
        children,
    }
}
