//! The bucket configurations that can occur several times per bucket, each under its own id:
//! metrics, analytics, inventory and intelligent tiering. They are stored and returned, but have no
//! effect on this server.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use http::{Method, Response, StatusCode};
use s3s::{Body, S3Error, S3Result, s3_error};

use super::call::{S3Call, S3Operation};
use super::error::{self, malformed_xml};
use super::store::BucketStore;
use super::{buckets, documents, settings};
use crate::store::params;

/// The kinds, with the root elements of their lists. Source:
/// <https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListBucketMetricsConfigurations.html>
const KINDS: [(&str, &str); 4] = [
    ("analytics", "ListBucketAnalyticsConfigurationResult"),
    (
        "intelligent-tiering",
        "ListBucketIntelligentTieringConfigurationsOutput",
    ),
    ("inventory", "ListInventoryConfigurationsResult"),
    ("metrics", "ListMetricsConfigurationsResult"),
];
/// The maximum number of configurations per page, and per kind in a bucket.
const PAGE_MAX: usize = 100;
const ALL_MAX: i64 = 1_000;
/// The longest id. It is part of a key in the store, whose size is limited.
const ID_MAX_BYTES: usize = 1_024;

#[derive(Debug)]
pub(super) struct ConfigurationRequest {
    bucket: String,
    kind: &'static str,
    list: &'static str,
    /// The id of the configuration. `None` for a request that lists all configurations of the kind.
    id: Option<String>,
    token: Option<String>,
}

fn missing() -> S3Error {
    let text = "The specified configuration does not exist.";
    error::custom_error("NoSuchConfiguration", StatusCode::NOT_FOUND, text)
}

/// Returns the names between which the settings of a kind lie. `0` follows `/`.
fn name_range(kind: &str) -> (Vec<u8>, Vec<u8>) {
    (
        format!("{kind}/").into_bytes(),
        format!("{kind}0").into_bytes(),
    )
}

/// Returns an XML document without its XML declaration.
fn element(document: &[u8]) -> String {
    let text = String::from_utf8_lossy(document);
    let rest = text.split_once("?>").map(|(_, rest)| rest);
    rest.unwrap_or(&text).trim().to_owned()
}

fn document(text: String) -> Response<Body> {
    settings::document_response("application/xml", text.into_bytes())
}

pub(super) fn is_configuration(operation: S3Operation) -> bool {
    KINDS
        .iter()
        .any(|(kind, _)| *kind == operation.subresource())
}

impl ConfigurationRequest {
    pub(super) fn of(call: &S3Call) -> Option<Self> {
        let subresource = call.operation.subresource();
        let (kind, list) = KINDS.into_iter().find(|(kind, _)| *kind == subresource)?;
        Some(Self {
            bucket: call.bucket.clone(),
            kind,
            list,
            id: call.parameter("id").map(str::to_owned),
            token: call.parameter("continuation-token").map(str::to_owned),
        })
    }

    pub(super) async fn respond(
        self,
        store: &Arc<BucketStore>,
        method: &Method,
        body: Body,
    ) -> S3Result<Response<Body>> {
        let Some(id) = self.id.clone() else {
            return match *method {
                Method::GET => self.listed(store).await,
                _ => Err(s3_error!(InvalidRequest, "Missing required parameter: id")),
            };
        };
        let (bucket, name) = (self.bucket, format!("{}/{id}", self.kind));
        if *method == Method::GET {
            let found = store.read(move |_, tx| {
                buckets::get(tx, &bucket)?;
                settings::read(tx, &bucket, &name)
            });
            let found = found.await?.ok_or_else(missing)?;
            return Ok(document(String::from_utf8_lossy(&found).into_owned()));
        }
        let new = match *method {
            Method::PUT if id.len() > ID_MAX_BYTES => return Err(malformed_xml()),
            Method::PUT => Some(documents::with_id(
                self.kind,
                &id,
                settings::document_of(body).await?,
            )?),
            _ => None,
        };
        let kind = self.kind;
        let changed = store.write(move |_, tx, _| {
            let bucket = buckets::lock(tx, &bucket)?;
            let is_known = settings::delete(tx, &bucket, &name)?;
            let Some(new) = &new else {
                return is_known.then_some(()).ok_or_else(|| missing().into());
            };
            let (start, end) = name_range(kind);
            let sql =
                "SELECT count(*) FROM s3_settings WHERE bucket = $1 AND name >= $2 AND name < $3";
            let count = tx.first::<(i64,)>(sql, params![bucket.name, start, end])?;
            if count.is_some_and(|(count,)| count >= ALL_MAX) {
                let text = "You are attempting to create a new configuration but have already \
                    reached the 1,000-configuration limit.";
                let code = "TooManyConfigurations";
                return Err(error::custom_error(code, StatusCode::BAD_REQUEST, text).into());
            }
            settings::write(tx, &bucket, &name, new)
        });
        changed.await?;
        Ok(settings::empty_response(StatusCode::NO_CONTENT))
    }

    async fn listed(self, store: &Arc<BucketStore>) -> S3Result<Response<Body>> {
        let after = match &self.token {
            None => String::new(),
            Some(token) => {
                let read = BASE64_URL_SAFE_NO_PAD.decode(token).ok();
                let read = read.and_then(|read| String::from_utf8(read).ok());
                read.ok_or_else(malformed_xml)?
            }
        };
        let (bucket, kind) = (self.bucket, self.kind);
        let found = store.read(move |_, tx| {
            buckets::get(tx, &bucket)?;
            let (start, end) = name_range(kind);
            let start = start.max(format!("{after}\0").into_bytes());
            let sql = "SELECT name, document FROM s3_settings WHERE bucket = $1 AND name >= $2
                AND name < $3 ORDER BY name LIMIT $4";
            Ok(tx.query::<(String, Vec<u8>)>(sql, params![bucket, start, end, PAGE_MAX + 1])?)
        });
        let mut found = found.await?;
        let is_truncated = found.len() > PAGE_MAX;
        found.truncate(PAGE_MAX);
        let mut text = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<{} \
                xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><IsTruncated>{is_truncated}\
                </IsTruncated>",
            self.list
        );
        if let Some(token) = self.token {
            text.push_str(&format!("<ContinuationToken>{token}</ContinuationToken>"));
        }
        if let Some((last, _)) = found.last().filter(|_| is_truncated) {
            let token = BASE64_URL_SAFE_NO_PAD.encode(last);
            text.push_str(&format!(
                "<NextContinuationToken>{token}</NextContinuationToken>"
            ));
        }
        text.extend(found.iter().map(|(_, document)| element(document)));
        text.push_str(&format!("</{}>", self.list));
        Ok(document(text))
    }
}
