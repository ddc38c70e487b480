//! The settings of buckets that tools write and read back: encryption, lifecycle, policies and
//! others. A setting is stored as the client's document. Some have no effect on this server.

use std::sync::Arc;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Extensions, HeaderMap, HeaderValue, Method, StatusCode, Uri};
use http_body_util::{BodyExt as _, Limited};
use s3s::dto::*;
use s3s::route::S3Route;
use s3s::{Body, S3Request, S3Response, S3Result, s3_error};

use super::buckets::{self, BucketState};
use super::documents::{self, valid};
use super::error::{self, RequestError};
use super::store::{BucketStore, ROW_BYTES, counted};
use super::{configurations, locks, versions};
use crate::store::{Transaction, params};

/// The longest document. Lifecycle rules are the largest: 1,000 rules.
const DOCUMENT_MAX_BYTES: usize = 1 << 20;
/// A header of lifecycle configuration responses, which always has the same value here. It must be
/// sent because Terraform polls until it appears.
const MINIMUM_SIZE: &str = "x-amz-transition-default-minimum-object-size";
const MINIMUM_SIZE_VALUE: &str = "all_storage_classes_128K";

/// The response to a request that reads a setting which the bucket does not have.
#[derive(Clone, Copy, Debug)]
enum UnsetResponse {
    /// The code and the message of an error with status 404.
    Error(&'static str, &'static str),
    Document(&'static str),
}

struct SettingKind {
    /// The query parameter (subresource) that selects this setting.
    name: &'static str,
    unset: UnsetResponse,
    /// Validates a new document and returns the form to store.
    settle: fn(Bytes) -> S3Result<Bytes>,
}

const POLICY: &str = "policy";
const TAGGING: &str = "tagging";
const LOGGING: &str = "logging";
pub(super) const LIFECYCLE: &str = "lifecycle";
const OWNERSHIP: &str = "ownershipControls";
const PUBLIC_ACCESS: &str = "publicAccessBlock";

/// The kinds of settings, with AWS's errors. Source:
/// <https://docs.aws.amazon.com/AmazonS3/latest/API/ErrorResponses.html>
const KINDS: [SettingKind; 15] = [
    SettingKind {
        name: "accelerate",
        unset: UnsetResponse::Document(
            "<AccelerateConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"/>",
        ),
        settle: valid::<AccelerateConfiguration>,
    },
    SettingKind {
        name: "cors",
        unset: UnsetResponse::Error(
            "NoSuchCORSConfiguration",
            "The CORS configuration does not exist",
        ),
        settle: valid::<CORSConfiguration>,
    },
    SettingKind {
        name: "encryption",
        unset: UnsetResponse::Document(
            "<ServerSideEncryptionConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
                <Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>\
                </ApplyServerSideEncryptionByDefault><BucketKeyEnabled>false</BucketKeyEnabled>\
                </Rule></ServerSideEncryptionConfiguration>",
        ),
        settle: documents::encryption,
    },
    SettingKind {
        name: LIFECYCLE,
        unset: UnsetResponse::Error(
            "NoSuchLifecycleConfiguration",
            "The lifecycle configuration does not exist",
        ),
        settle: documents::lifecycle,
    },
    SettingKind {
        name: LOGGING,
        unset: UnsetResponse::Document(
            "<BucketLoggingStatus xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"/>",
        ),
        settle: valid::<BucketLoggingStatus>,
    },
    SettingKind {
        name: "notification",
        unset: UnsetResponse::Document(
            "<NotificationConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"/>",
        ),
        settle: valid::<NotificationConfiguration>,
    },
    SettingKind {
        name: locks::OF_BUCKET,
        unset: UnsetResponse::Error(
            "ObjectLockConfigurationNotFoundError",
            "Object Lock configuration does not exist for this bucket",
        ),
        settle: documents::object_lock,
    },
    SettingKind {
        name: OWNERSHIP,
        unset: UnsetResponse::Error(
            "OwnershipControlsNotFoundError",
            "The bucket ownership controls were not found",
        ),
        settle: valid::<OwnershipControls>,
    },
    SettingKind {
        name: POLICY,
        unset: UnsetResponse::Error("NoSuchBucketPolicy", "The bucket policy does not exist"),
        settle: documents::policy,
    },
    SettingKind {
        name: PUBLIC_ACCESS,
        unset: UnsetResponse::Error(
            "NoSuchPublicAccessBlockConfiguration",
            "The public access block configuration was not found",
        ),
        settle: documents::public_access,
    },
    SettingKind {
        name: "replication",
        unset: UnsetResponse::Error(
            "ReplicationConfigurationNotFoundError",
            "The replication configuration was not found",
        ),
        // This server does not replicate objects, so a replication configuration is rejected.
        settle: documents::reject_unsupported,
    },
    SettingKind {
        name: "requestPayment",
        unset: UnsetResponse::Document(
            "<RequestPaymentConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
                <Payer>BucketOwner</Payer></RequestPaymentConfiguration>",
        ),
        settle: documents::payment,
    },
    SettingKind {
        name: TAGGING,
        unset: UnsetResponse::Error("NoSuchTagSet", "The TagSet does not exist"),
        settle: documents::tagging,
    },
    SettingKind {
        name: "website",
        unset: UnsetResponse::Error(
            "NoSuchWebsiteConfiguration",
            "The specified bucket does not have a website configuration",
        ),
        settle: valid::<WebsiteConfiguration>,
    },
    SettingKind {
        name: "policyStatus",
        unset: UnsetResponse::Document(
            "<PolicyStatus xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
                <IsPublic>false</IsPublic></PolicyStatus>",
        ),
        settle: documents::reject_unsupported,
    },
];

/// The kinds of settings for which AWS has no delete operation. Object Lock is one of them, because
/// it is permanent once enabled.
const UNDELETABLE: [&str; 6] = [
    "accelerate",
    LOGGING,
    "notification",
    locks::OF_BUCKET,
    "policyStatus",
    "requestPayment",
];

/// Returns the settings that AWS gives to every new bucket.
pub(super) fn default_settings(ownership: &str) -> [(&'static str, String); 2] {
    let public = "<PublicAccessBlockConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
        <BlockPublicAcls>true</BlockPublicAcls><IgnorePublicAcls>true</IgnorePublicAcls>\
        <BlockPublicPolicy>true</BlockPublicPolicy>\
        <RestrictPublicBuckets>true</RestrictPublicBuckets>\
        </PublicAccessBlockConfiguration>";
    let ownership = format!(
        "<OwnershipControls xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Rule>\
            <ObjectOwnership>{ownership}</ObjectOwnership></Rule></OwnershipControls>"
    );
    [(PUBLIC_ACCESS, public.to_owned()), (OWNERSHIP, ownership)]
}

/// Returns the document of a setting.
pub(super) fn read(
    tx: &Transaction<'_>,
    bucket: &str,
    name: &str,
) -> Result<Option<Vec<u8>>, RequestError> {
    let sql = "SELECT document FROM s3_settings WHERE bucket = $1 AND name = $2";
    let row = tx.first::<(Vec<u8>,)>(sql, params![bucket, name.as_bytes()])?;
    Ok(row.map(|(document,)| document))
}

/// Sets a setting. It needs the bucket's exclusive lock.
pub(super) fn write(
    tx: &Transaction<'_>,
    bucket: &BucketState,
    name: &str,
    document: &[u8],
) -> Result<(), RequestError> {
    delete(tx, bucket, name)?;
    tx.count(&bucket.resource(), 0, ROW_BYTES + counted(document.len()));
    let sql = "INSERT INTO s3_settings VALUES ($1, $2, $3)";
    Ok(tx.execute(sql, params![bucket.name, name.as_bytes(), document])?)
}

/// Deletes a setting, and returns whether it existed. It needs the bucket's exclusive lock.
pub(super) fn delete(
    tx: &Transaction<'_>,
    bucket: &BucketState,
    name: &str,
) -> Result<bool, RequestError> {
    let sql = "DELETE FROM s3_settings WHERE bucket = $1 AND name = $2 RETURNING length(document)";
    let deleted = tx.modify::<(i64,)>(sql, params![bucket.name, name.as_bytes()])?;
    for (length,) in &deleted {
        tx.count(&bucket.resource(), 0, -ROW_BYTES - length);
    }
    Ok(!deleted.is_empty())
}

/// Returns the bucket name from the URI of a bucket-level request, which has no object key.
pub(super) fn bucket_of(uri: &Uri) -> Option<&str> {
    let bucket = uri.path().strip_prefix('/')?;
    let bucket = bucket.strip_suffix('/').unwrap_or(bucket);
    (!bucket.is_empty() && !bucket.contains('/')).then_some(bucket)
}

/// Returns the bucket and the kind of setting that a request is for.
fn requested_setting(uri: &Uri) -> Option<(&str, &'static SettingKind)> {
    let query = uri.query()?;
    let names = || query.split('&').filter_map(|pair| pair.split('=').next());
    let kind = KINDS
        .iter()
        .find(|kind| names().any(|name| name == kind.name))?;
    Some((bucket_of(uri)?, kind))
}

/// Checks a new document against the other settings.
fn check_against_other_settings(
    tx: &Transaction<'_>,
    bucket: &BucketState,
    kind: &SettingKind,
    document: &[u8],
) -> Result<(), RequestError> {
    if kind.name == locks::OF_BUCKET && bucket.versioning.as_deref() != Some("Enabled") {
        let text =
            "Versioning must be 'Enabled' on the bucket to apply a Object Lock configuration";
        return Err(error::custom_error("InvalidBucketState", StatusCode::CONFLICT, text).into());
    }
    let target = match kind.name {
        LOGGING => documents::log_target(document)?,
        _ => None,
    };
    let Some(target) = target else {
        return Ok(());
    };
    let Some(BucketState { region, .. }) = buckets::find(tx, &target)? else {
        let text = "The target bucket for logging does not exist";
        let error = s3_error!(InvalidTargetBucketForLogging, "{text}");
        return Err(error::with(error, [("TargetBucket", &target)]).into());
    };
    if region != bucket.region {
        // AWS misspells this error code, and it is copied exactly.
        let (code, text) = (
            "CrossLocationLoggingProhibitted",
            "Cross S3 location logging not allowed. ",
        );
        let error = error::custom_error(code, StatusCode::FORBIDDEN, text);
        return Err(error::with(error, [("TargetBucketLocation", &region)]).into());
    }
    Ok(())
}

/// The s3s route that handles requests for bucket settings.
pub(super) struct SettingsRoute(pub(super) Arc<BucketStore>);

#[async_trait::async_trait]
impl S3Route for SettingsRoute {
    fn is_match(&self, method: &Method, uri: &Uri, _: &HeaderMap, _: &mut Extensions) -> bool {
        matches!(*method, Method::GET | Method::PUT | Method::DELETE)
            && (requested_setting(uri).is_some()
                || configurations::ConfigurationRequest::of(uri).is_some())
    }

    /// The gateway has authorized the request.
    async fn check_access(&self, _: &mut S3Request<Body>) -> S3Result<()> {
        Ok(())
    }

    async fn call(&self, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        if let Some(requested) = configurations::ConfigurationRequest::of(&request.uri) {
            return requested
                .respond(&self.0, &request.method, request.input)
                .await;
        }
        let (bucket, kind) =
            requested_setting(&request.uri).ok_or_else(|| s3_error!(InvalidURI))?;
        let bucket = bucket.to_owned();
        match request.method {
            Method::PUT => {
                self.put(bucket, kind, request.input, &request.headers)
                    .await
            }
            Method::DELETE => self.delete(bucket, kind).await,
            _ => self.get(bucket, kind).await,
        }
    }
}

/// Reads the document of a request.
pub(super) async fn document_of(body: Body) -> S3Result<Bytes> {
    let document = Limited::new(body, DOCUMENT_MAX_BYTES).collect().await;
    let document = document.map_err(|error| s3_error!(InvalidRequest, "{error}"))?;
    Ok(document.to_bytes())
}

impl SettingsRoute {
    async fn get(&self, bucket: String, kind: &'static SettingKind) -> S3Result<S3Response<Body>> {
        let found = self.0.read(move |_, tx| {
            buckets::get(tx, &bucket)?;
            read(tx, &bucket, kind.name)
        });
        let document = match (found.await?, kind.unset) {
            (Some(document), _) => document,
            (None, UnsetResponse::Document(document)) => document.as_bytes().to_vec(),
            (None, UnsetResponse::Error(code, text)) => {
                return Err(error::custom_error(code, StatusCode::NOT_FOUND, text));
            }
        };
        let mut response = build_response(StatusCode::OK, kind, Body::from(Bytes::from(document)));
        let form = if kind.name == POLICY {
            "application/json"
        } else {
            "application/xml"
        };
        response
            .headers
            .insert(CONTENT_TYPE, HeaderValue::from_static(form));
        Ok(response)
    }

    async fn put(
        &self,
        bucket: String,
        kind: &'static SettingKind,
        body: Body,
        headers: &HeaderMap,
    ) -> S3Result<S3Response<Body>> {
        if headers
            .get(MINIMUM_SIZE)
            .is_some_and(|size| size != MINIMUM_SIZE_VALUE)
        {
            return Err(s3_error!(
                NotImplemented,
                "This server knows {MINIMUM_SIZE_VALUE} alone."
            ));
        }
        let document = (kind.settle)(document_of(body).await?)?;
        let written = self.0.write(move |_, tx, _| {
            let bucket = buckets::lock(tx, &bucket)?;
            if document.is_empty() {
                return delete(tx, &bucket, kind.name).map(drop);
            }
            check_against_other_settings(tx, &bucket, kind, &document)?;
            write(tx, &bucket, kind.name, &document)
        });
        written.await?;
        let status = match kind.name {
            POLICY | TAGGING => StatusCode::NO_CONTENT,
            _ => StatusCode::OK,
        };
        Ok(build_response(status, kind, Body::empty()))
    }

    async fn delete(
        &self,
        bucket: String,
        kind: &'static SettingKind,
    ) -> S3Result<S3Response<Body>> {
        if UNDELETABLE.contains(&kind.name) {
            return Err(versions::not_allowed());
        }
        let deleted = self.0.write(move |_, tx, _| {
            let bucket = buckets::lock(tx, &bucket)?;
            delete(tx, &bucket, kind.name).map(drop)
        });
        deleted.await?;
        Ok(build_response(StatusCode::NO_CONTENT, kind, Body::empty()))
    }
}

fn build_response(status: StatusCode, kind: &SettingKind, body: Body) -> S3Response<Body> {
    let mut response = S3Response::with_status(body, status);
    if kind.name == LIFECYCLE {
        response
            .headers
            .insert(MINIMUM_SIZE, HeaderValue::from_static(MINIMUM_SIZE_VALUE));
    }
    response
}
