//! Adds what the s3s crate omits from responses: the request ids, the error elements that name the
//! affected bucket or key, and the element order that some SDKs need. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/API/ErrorResponses.html>

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hearth_aws_protocol::xml::{first_text, partial_escape};
use http::header::{CONTENT_LENGTH, HeaderName, SERVER};
use http::request::Parts;
use http::{HeaderValue, Method, Response};
use percent_encoding::percent_decode_str;
use s3s::{Body, S3Error, S3ErrorCode, S3Result, s3_error};

use super::error::ELEMENTS;
use super::metadata;

/// The headers in which a client names the expected owner account of the bucket, and of a copy's
/// source bucket.
const EXPECTED_OWNERS: [&str; 2] = [
    "x-amz-expected-bucket-owner",
    "x-amz-source-expected-bucket-owner",
];
/// The header with the ARN of a bucket.
const BUCKET_ARN: HeaderName = HeaderName::from_static("x-amz-bucket-arn");
const SPACE: &str = "xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"";
/// The precondition headers in the order in which they are checked, each with the name that errors
/// report for it.
const CONDITIONS: [(&str, &str); 8] = [
    ("if-match", "If-Match"),
    ("if-unmodified-since", "If-Unmodified-Since"),
    ("if-none-match", "If-None-Match"),
    ("if-modified-since", "If-Modified-Since"),
    ("x-amz-copy-source-if-match", "x-amz-copy-source-If-Match"),
    (
        "x-amz-copy-source-if-unmodified-since",
        "x-amz-copy-source-If-Unmodified-Since",
    ),
    (
        "x-amz-copy-source-if-none-match",
        "x-amz-copy-source-If-None-Match",
    ),
    (
        "x-amz-copy-source-if-modified-since",
        "x-amz-copy-source-If-Modified-Since",
    ),
];
/// The precondition headers that a presigned URL may carry as query parameters.
const PRESIGNED: [&str; 2] = ["if-match", "if-none-match"];

/// The details of a request that are needed to complete its response, such as the bucket and key
/// that an error names.
#[derive(Debug)]
pub(super) struct RequestSubject {
    method: Method,
    bucket: String,
    key: String,
    query: String,
    condition: Option<&'static str>,
}

/// Returns the parameters of a query, decoded.
fn parameters(query: &str) -> impl Iterator<Item = (&str, String)> {
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| {
        let value = percent_decode_str(value).decode_utf8_lossy();
        (name, value.into_owned())
    })
}

/// Copies the preconditions and the user metadata from the query of a presigned URL into the
/// request's headers.
pub(super) fn take_headers(parts: &mut Parts) {
    let query = parts.uri.query().unwrap_or_default();
    for (name, value) in parameters(query) {
        let name = name.to_ascii_lowercase();
        if name.starts_with(metadata::PREFIX) {
            let word = HeaderValue::from_str(&metadata::as_word(&value));
            if let (Ok(name), Ok(word)) = (HeaderName::from_bytes(name.as_bytes()), word) {
                parts.headers.entry(name).or_insert(word);
            }
            continue;
        }
        let known = PRESIGNED
            .iter()
            .find(|known| name.eq_ignore_ascii_case(known));
        if let (Some(name), Ok(value)) = (known, HeaderValue::from_str(&value)) {
            parts.headers.insert(*name, value);
        }
    }
}

impl RequestSubject {
    pub(super) fn of(parts: &Parts) -> Self {
        let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let path = parts.uri.path().trim_start_matches('/');
        let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
        let mut conditions = CONDITIONS.iter();
        let condition = conditions.find(|(name, _)| parts.headers.contains_key(*name));
        Self {
            method: parts.method.clone(),
            bucket: decoded(bucket),
            key: decoded(key),
            query: parts.uri.query().unwrap_or_default().to_owned(),
            condition: condition.map(|(_, name)| *name),
        }
    }

    fn parameter(&self, name: &str) -> String {
        let found = parameters(&self.query).find(|(known, _)| *known == name);
        found.map(|(_, value)| value).unwrap_or_default()
    }

    /// Returns the elements that an error of this request has besides its message.
    fn elements(&self, code: &str) -> Vec<(&'static str, String)> {
        match code {
            "NoSuchKey" | "NoSuchObjectLockConfiguration" => vec![("Key", self.key.clone())],
            "NoSuchConfiguration" => Vec::new(),
            "NoSuchUpload" => vec![("UploadId", self.parameter("uploadId"))],
            "NoSuchVersion" => vec![
                ("Key", self.key.clone()),
                ("VersionId", self.parameter("versionId")),
            ],
            "MethodNotAllowed" => vec![
                ("Method", self.method.to_string()),
                ("ResourceType", "DeleteMarker".to_owned()),
            ],
            "PreconditionFailed" => {
                let condition = self.condition.iter();
                condition
                    .map(|name| ("Condition", (*name).to_owned()))
                    .collect()
            }
            "NoSuchBucket" | "BucketNotEmpty" | "BucketAlreadyOwnedByYou" => {
                vec![("BucketName", self.bucket.clone())]
            }
            _ if code.starts_with("NoSuch") || code.ends_with("NotFoundError") => {
                vec![("BucketName", self.bucket.clone())]
            }
            _ => Vec::new(),
        }
    }

    /// Adds to a response the request ids and the other parts that the s3s crate omits.
    pub(super) fn complete(self, response: Response<Body>, id: &str) -> Response<Body> {
        let is_error = response.status().is_client_error() || response.status().is_server_error();
        let id = id.replace('-', "").to_ascii_uppercase();
        let (id, host_id) = (&id[..id.len().min(16)], BASE64_STANDARD.encode(&id));
        let (mut head, mut body) = response.into_parts();
        for (name, value) in [("x-amz-request-id", id), ("x-amz-id-2", &host_id)] {
            // Harmless: the ids are hex and base64.
            if let Ok(value) = HeaderValue::from_str(value) {
                head.headers.insert(name, value);
            }
        }
        head.headers
            .insert(SERVER, HeaderValue::from_static("AmazonS3"));
        let is_of_bucket = self.key.is_empty() && !self.bucket.is_empty();
        let is_new = self.method == Method::PUT && self.query.is_empty();
        if !is_error && is_of_bucket && (is_new || self.method == Method::HEAD) {
            let arn = HeaderValue::from_str(&format!("arn:aws:s3:::{}", self.bucket));
            head.headers.extend(arn.map(|arn| (BUCKET_ARN, arn)));
        }
        let named = head.headers.remove(ELEMENTS);
        let named = named.as_ref().and_then(|named| named.to_str().ok());
        // Only XML documents are rewritten. They can be told from object content because they are
        // fully buffered, while object content is streamed.
        let document = body.bytes().filter(|document| !document.is_empty());
        let document = document.filter(|_| self.method != Method::HEAD);
        if let Some(document) = document {
            let text = String::from_utf8_lossy(&document);
            let text = if is_error {
                self.with_error_details(&text, named.unwrap_or_default(), id, &host_id)
            } else {
                reorder_like_aws(&text)
            };
            head.headers.remove(CONTENT_LENGTH);
            body = Body::from(text);
        }
        Response::from_parts(head, body)
    }

    /// Adds to an XML error document the elements that name the affected resource, and the request
    /// ids.
    fn with_error_details(&self, text: &str, named: &str, id: &str, host_id: &str) -> String {
        let code = first_text(text, "Code");
        let own = self.elements(code.as_deref().unwrap_or("")).into_iter();
        let ids = [("RequestId", id.to_owned()), ("HostId", host_id.to_owned())];
        let added = parameters(named).chain(own).chain(ids);
        let added = added.map(|(name, value)| {
            let value = partial_escape(value);
            format!("<{name}>{value}</{name}>")
        });
        let added: String = added.collect();
        text.replacen("</Error>", &format!("{added}</Error>"), 1)
    }
}

/// Moves all elements with a name, which are adjacent, to the start or the end of a document.
fn move_elements(text: &str, name: &str, is_to_start: bool) -> Option<String> {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    let (start, end) = (text.find(&open)?, text.rfind(&close)? + close.len());
    let rest = format!("{}{}", &text[..start], &text[end..]);
    let offset = if is_to_start {
        rest.find(SPACE)? + SPACE.len() + 1
    } else {
        rest.rfind("</")?
    };
    Some(format!(
        "{}{}{}",
        &rest[..offset],
        &text[start..end],
        &rest[offset..]
    ))
}

/// Reorders the elements of an XML document as AWS writes them. The AWS SDK for Java needs the
/// owner before the buckets, and the objects after all other members.
fn reorder_like_aws(text: &str) -> String {
    let declared = text
        .strip_prefix("<?xml")
        .and_then(|rest| rest.split_once("?>"));
    let text = match declared {
        Some((declaration, rest)) => format!("<?xml{declaration}?>\n{}", rest.trim_start()),
        None => text.to_owned(),
    };
    let root = text
        .split('<')
        .find(|part| !part.is_empty() && !part.starts_with('?'));
    let root = root.and_then(|root| root.split([' ', '>']).next());
    match root.unwrap_or_default() {
        "ListAllMyBucketsResult" => {
            let mut names = text.split("<Name>");
            let mut all = names.next().unwrap_or_default().to_owned();
            for rest in names {
                let name = rest.split('<').next().unwrap_or_default();
                let arn = format!("<BucketArn>arn:aws:s3:::{name}</BucketArn><Name>{rest}");
                all.push_str(&arn);
            }
            move_elements(&all, "Owner", true).unwrap_or(all)
        }
        "ListBucketResult" => move_elements(&text, "Contents", false).unwrap_or(text),
        "GetObjectAttributesResponse" => text
            .replace("<ETag>\"", "<ETag>")
            .replace("\"</ETag>", "</ETag>"),
        "CopyObjectResult" | "CopyPartResult" => {
            text.replacen("Result>", &format!("Result {SPACE}>"), 1)
        }
        _ => text,
    }
}

/// Checks the accounts that a client expects to own the buckets.
pub(super) fn check_owner(parts: &Parts, owner: &str) -> S3Result<()> {
    let mut expected = EXPECTED_OWNERS.iter();
    expected.try_for_each(|name| match parts.headers.get(*name) {
        // Harmless: an empty id matches no owner, so the request is rejected.
        Some(expected) => check_account(expected.to_str().unwrap_or(""), owner),
        None => Ok(()),
    })
}

fn check_account(expected: &str, owner: &str) -> S3Result<()> {
    if expected.len() != 12 || !expected.bytes().all(|byte| byte.is_ascii_digit()) {
        let code = S3ErrorCode::Custom("InvalidBucketOwnerAWSAccountID".into());
        let text = format!(
            "The value of the expected bucket owner parameter must be an AWS Account ID... [{expected}]"
        );
        let mut error = S3Error::with_message(code, text);
        error.set_status_code(http::StatusCode::BAD_REQUEST);
        return Err(error);
    }
    if expected == owner {
        Ok(())
    } else {
        Err(s3_error!(AccessDenied, "Access Denied"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_have_the_order_that_sdks_need() {
        let declaration = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>";
        for (name, members, wanted) in [
            (
                "ListAllMyBucketsResult",
                "<Buckets><Bucket><Name>b</Name></Bucket></Buckets><Owner><ID>1</ID></Owner>",
                "<Owner><ID>1</ID></Owner><Buckets><Bucket><BucketArn>arn:aws:s3:::b</BucketArn>\
                    <Name>b</Name></Bucket></Buckets>",
            ),
            (
                "ListBucketResult",
                "<Contents><Key>1</Key></Contents><Delimiter>/</Delimiter>",
                "<Delimiter>/</Delimiter><Contents><Key>1</Key></Contents>",
            ),
            (
                "GetObjectAttributesResponse",
                "<ETag>\"a\"</ETag>",
                "<ETag>a</ETag>",
            ),
            ("Tagging", "<TagSet/>", "<TagSet/>"),
        ] {
            let document = |members: &str| format!("<{name} {SPACE}>{members}</{name}>");
            let text = format!("{declaration}{}", document(members));
            let wanted = format!("{declaration}\n{}", document(wanted));
            assert_eq!(reorder_like_aws(&text), wanted);
        }
        let copied = reorder_like_aws("<CopyObjectResult><ETag/></CopyObjectResult>");
        assert!(copied.starts_with(&format!("<CopyObjectResult {SPACE}><ETag/>")));
    }
}
