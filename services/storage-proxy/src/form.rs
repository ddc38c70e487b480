//! The fields and the policy of a browser's upload form (`PostObject`). Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/API/sigv4-HTTPPOSTConstructPolicy.html>

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_aws_protocol::{ApiError, ErrorCode};
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::Deserialize;
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::encoded;
use super::s3::invalid_argument;
use super::xml::Element;

/// The largest object of a form, in bytes.
const OBJECT_MAX_BYTES: u64 = 5 << 30;
/// The variable for the name of the file.
const FILE_NAME: &str = "${filename}";
/// The most bytes that the name of the file adds to all fields together.
const EXPANSION_MAX_BYTES: usize = 20 << 10;
/// The fields that a policy need not name.
const EXEMPT: [&str; 5] = [
    "awsaccesskeyid",
    "bucket",
    "policy",
    "signature",
    "x-amz-signature",
];
/// The name prefixes of the fields that are headers of the upload. Other fields, such as
/// `x-amz-copy-source`, never reach the server.
const HEADERS: [&str; 13] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
    "x-amz-checksum-",
    "x-amz-grant-",
    "x-amz-meta-",
    "x-amz-object-lock-",
    "x-amz-server-side-encryption",
    "x-amz-storage-class",
    "x-amz-website-redirect-location",
];

/// The fields before the file, with names in lower case. `bucket` is the bucket of the URL.
#[derive(Default)]
#[expect(missing_debug_implementations, reason = "fields have credentials")]
pub struct FormFields(BTreeMap<String, String>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FormPolicy {
    expiration: String,
    conditions: Vec<Value>,
}

fn invalid_policy(reason: &str) -> ApiError {
    ApiError::new(
        ErrorCode::new("InvalidPolicyDocument", 400),
        format!("Invalid Policy: {reason}"),
    )
}

fn violation(reason: &str) -> ApiError {
    ApiError::access_denied(format!("Invalid according to Policy: {reason}"))
}

/// One condition of a policy.
enum Condition<'a> {
    Field {
        operator: &'a str,
        name: &'a str,
        value: &'a str,
    },
    Length(RangeInclusive<u64>),
}

impl<'a> Condition<'a> {
    fn parse(condition: &'a Value) -> Option<Self> {
        if let Some(members) = condition.as_object().filter(|members| members.len() == 1) {
            let (name, value) = members.iter().next()?;
            return Some(Self::Field {
                operator: "eq",
                name,
                value: value.as_str()?,
            });
        }
        let [operator, first, second] = condition.as_array()?.as_slice() else {
            return None;
        };
        let number = |value: &Value| value.as_u64().or_else(|| value.as_str()?.parse().ok());
        let is_operator = |known: &&str| {
            operator
                .as_str()
                .is_some_and(|text| text.eq_ignore_ascii_case(known))
        };
        Some(
            match ["eq", "starts-with", "content-length-range"]
                .into_iter()
                .find(is_operator)?
            {
                "content-length-range" => Self::Length(number(first)?..=number(second)?),
                operator => Self::Field {
                    operator,
                    name: first.as_str()?.strip_prefix('$')?,
                    value: second.as_str()?,
                },
            },
        )
    }
}

impl FormFields {
    /// Adds a field.
    ///
    /// # Errors
    /// The form has the field already. The policy could then check a different value than the
    /// upload uses.
    pub fn add(&mut self, name: &str, value: String) -> Result<(), ApiError> {
        match self.0.insert(name.to_ascii_lowercase(), value) {
            None => Ok(()),
            Some(_) => Err(invalid_argument(format!(
                "POST only supports one {name} parameter per request"
            ))),
        }
    }

    /// Returns a field by its name in lower case.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Sets the bucket, and replaces `${filename}`, which "is recognized by all form fields".
    /// Returns the key.
    ///
    /// # Errors
    /// The form has no key, or its fields become too large.
    pub fn resolve(&mut self, bucket: &str, file_name: &str) -> Result<String, ApiError> {
        // Strip any directories from the file name, because old browsers send the whole path.
        let file_name = file_name.rsplit(['/', '\\']).next().unwrap_or_default();
        let uses = self.0.values().flat_map(|value| value.matches(FILE_NAME));
        if uses.count().saturating_mul(file_name.len()) > EXPANSION_MAX_BYTES {
            let code = ErrorCode::new("MaxPostPreDataLengthExceeded", 400);
            let text = "Your POST request fields preceding the upload file were too large.";
            return Err(ApiError::new(code, text));
        }
        for value in self.0.values_mut() {
            *value = value.replace(FILE_NAME, file_name);
        }
        let key = self.get("key").map(str::to_owned);
        let key = key.filter(|key| !key.is_empty()).ok_or_else(|| {
            invalid_argument("Bucket POST must contain a field named 'key'.  If it is specified, please check the order of the fields.")
        })?;
        self.0.insert("bucket".to_owned(), bucket.to_owned());
        Ok(key)
    }

    /// Checks the fields against the form's policy, if it has one. Returns the allowed sizes of the file
    /// in bytes.
    ///
    /// # Errors
    /// `AccessDenied` for a violation, and `InvalidPolicyDocument`.
    pub fn check_policy(&self, unix_ms: u64) -> Result<RangeInclusive<u64>, ApiError> {
        let mut sizes = 0..=OBJECT_MAX_BYTES;
        let Some(policy) = self.get("policy") else {
            return Ok(sizes);
        };
        let policy = STANDARD
            .decode(policy)
            .map_err(|_| invalid_policy("Invalid 'Base64' encoding."))?;
        let policy: FormPolicy =
            hearth_core::json::from_slice(&policy).map_err(|_| invalid_policy("Invalid JSON."))?;
        // ISO 8601 needs the `T`, for which RFC 3339 allows a space.
        let expiration = OffsetDateTime::parse(&policy.expiration, &Rfc3339).ok();
        let expiration = expiration.filter(|_| policy.expiration.contains('T'));
        let expiration = expiration.ok_or_else(|| invalid_policy("Invalid 'expiration' value."))?;
        if expiration.unix_timestamp_nanos() <= i128::from(unix_ms) * 1_000_000 {
            return Err(violation("Policy expired."));
        }
        let mut named: BTreeSet<String> = EXEMPT.map(str::to_owned).into();
        for condition in &policy.conditions {
            match Condition::parse(condition).ok_or_else(|| invalid_policy("Invalid condition."))? {
                Condition::Length(range) => {
                    sizes = *range.start().max(sizes.start())..=*range.end().min(sizes.end());
                }
                Condition::Field {
                    operator,
                    name,
                    value,
                } => {
                    let field = name.to_ascii_lowercase();
                    let holds = self
                        .get(&field)
                        .is_some_and(|actual| match (operator, &*field) {
                            ("eq", _) => actual == value,
                            // "Content-Types values for a starts-with condition that include commas are
                            // interpreted as lists."
                            (_, "content-type") => {
                                actual.split(',').all(|one| one.trim().starts_with(value))
                            }
                            _ => actual.starts_with(value),
                        });
                    if !holds {
                        let condition = format!(r#"["{operator}", "${name}", "{value}"]"#);
                        return Err(violation(&format!("Policy Condition failed: {condition}")));
                    }
                    named.insert(field);
                }
            }
        }
        let is_extra = |name: &&String| !named.contains(*name) && !name.starts_with("x-ignore-");
        match self.0.keys().find(is_extra) {
            Some(name) => Err(violation(&format!("Extra input fields: {name}"))),
            None => Ok(sizes),
        }
    }

    /// Returns the URL to which the browser goes after the upload. "If Amazon S3 cannot interpret
    /// the URL, it acts as if the field is not present."
    pub fn redirect(&self, etag: &str) -> Option<String> {
        let is_url = |url: &&str| {
            let has_scheme = url.starts_with("http://") || url.starts_with("https://");
            has_scheme && HeaderValue::from_bytes(url.as_bytes()).is_ok()
        };
        let mut names = ["success_action_redirect", "redirect"].into_iter();
        let url = names.find_map(|name| self.get(name).filter(is_url))?;
        let (url, fragment) = url.split_at(url.find('#').unwrap_or(url.len()));
        let mark = if url.contains('?') { '&' } else { '?' };
        let [bucket, key, etag] = [self.get("bucket")?, self.get("key")?, etag].map(encoded);
        Some(format!(
            "{url}{mark}bucket={bucket}&key={key}&etag={etag}{fragment}"
        ))
    }

    /// Returns the headers of the `PutObject` that has the same effect.
    ///
    /// # Errors
    /// A field is not valid as a header, or the tags are malformed.
    pub fn headers(&self) -> Result<HeaderMap, ApiError> {
        let mut headers = HeaderMap::new();
        for (name, value) in &self.0 {
            let (header, value) = match name.as_str() {
                "acl" => ("x-amz-acl", value.clone()),
                "tagging" => {
                    let tags = Element::parse(value.as_bytes())?.tags()?.into_iter();
                    let pairs =
                        tags.map(|(key, value)| format!("{}={}", encoded(&key), encoded(&value)));
                    ("x-amz-tagging", pairs.collect::<Vec<_>>().join("&"))
                }
                "x-amz-checksum-algorithm" => continue,
                name if HEADERS.iter().any(|start| name.starts_with(start)) => {
                    (name, value.clone())
                }
                _ => continue,
            };
            let invalid = || invalid_argument(format!("The field {name} is not valid."));
            let header = HeaderName::try_from(header).map_err(|_| invalid())?;
            headers.insert(
                header,
                HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid())?,
            );
        }
        Ok(headers)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(conditions: &Value, fields: &[(&str, &str)]) -> Result<RangeInclusive<u64>, String> {
        let policy = json!({ "expiration": "1970-01-01T00:00:01.000Z", "conditions": conditions });
        let mut form = FormFields::default();
        form.add("Policy", STANDARD.encode(policy.to_string()))
            .unwrap();
        form.add("key", "up/${filename}".to_owned()).unwrap();
        for (name, value) in fields {
            form.add(name, (*value).to_owned()).unwrap();
        }
        assert_eq!(form.resolve("b", r"C:\a.png").unwrap(), "up/a.png");
        assert!(
            form.check_policy(1_000)
                .unwrap_err()
                .message()
                .ends_with("Policy expired.")
        );
        form.check_policy(999)
            .map_err(|error| error.message().to_owned())
    }

    #[test]
    fn every_field_needs_a_condition_that_holds() {
        let conditions = json!([
            { "bucket": "b" }, ["starts-with", "$key", "up/"], ["starts-with", "$Content-Type", "image/"],
            ["content-length-range", 1, "10"],
        ]);
        let png = ("Content-Type", "image/png");
        assert_eq!(
            check(&conditions, &[png, ("x-ignore-a", ""), ("bucket", "other")]),
            Ok(1..=10)
        );
        for (fields, reason) in [
            (&[][..], "Policy Condition failed"),
            (
                &[("content-type", "image/png, text/html")],
                "Policy Condition failed",
            ),
            (&[png, ("acl", "public-read")], "Extra input fields: acl"),
        ] {
            assert!(
                check(&conditions, fields).unwrap_err().contains(reason),
                "{fields:?}"
            );
        }
        for unknown in [
            json!([["ends-with", "$key", ""]]),
            json!([["eq", "key", ""]]),
            json!([{}]),
        ] {
            assert_eq!(
                check(&unknown, &[]).unwrap_err(),
                "Invalid Policy: Invalid condition."
            );
        }
    }

    #[test]
    fn only_known_fields_become_headers() {
        let mut form = FormFields::default();
        for name in [
            "acl",
            "X-Amz-Meta-A",
            "x-amz-copy-source",
            "content-length",
            "host",
        ] {
            form.add(name, "1".to_owned()).unwrap();
        }
        let headers = form.headers().unwrap();
        assert_eq!(
            headers.keys().collect::<Vec<_>>(),
            ["x-amz-acl", "x-amz-meta-a"]
        );
        assert!(form.add("ACL", String::new()).is_err());
    }
}
