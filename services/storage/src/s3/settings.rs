//! The settings of buckets that tools write and read back: encryption, lifecycle, policies and
//! others. A setting is stored as the client's document. Some have no effect on this server.

use std::sync::Arc;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use s3s::dto::*;
use s3s::{Body, S3Result, s3_error};

use super::buckets::{self, BucketState};
use super::call::{ResourceLevel, S3Call, S3Operation};
use super::configurations::ConfigurationRequest;
use super::documents::{self, valid};
use super::error::{self, RequestError};
use super::ownership::Ownership;
use super::store::{BucketStore, ROW_BYTES, counted};
use super::{acls, configurations, locks};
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
pub(super) const OWNERSHIP: &str = "ownershipControls";
pub(super) const PUBLIC_ACCESS: &str = "publicAccessBlock";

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
        settle: documents::cors,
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
        settle: documents::website,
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
    if kind.name == OWNERSHIP {
        let ownership = Ownership::from_document(document).ok_or_else(error::malformed_xml)?;
        let has_grants = acls::read(tx, bucket)?.is_some_and(|grants| !acls::is_private(&grants));
        if ownership == Ownership::BucketOwnerEnforced && has_grants {
            return Err(acls::conflicts_with_ownership().into());
        }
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

fn find_kind(operation: S3Operation) -> Option<&'static SettingKind> {
    KINDS
        .iter()
        .find(|kind| kind.name == operation.subresource())
}

/// Whether [`respond`] executes an operation.
pub(super) fn is_setting(operation: S3Operation) -> bool {
    operation.level() == ResourceLevel::Bucket
        && (find_kind(operation).is_some() || configurations::is_configuration(operation))
}

/// Reads, writes or deletes a setting.
pub(super) async fn respond(
    store: &Arc<BucketStore>,
    call: &S3Call,
    headers: &HeaderMap,
    body: Body,
) -> S3Result<Response<Body>> {
    let method = call.operation.method();
    if let Some(requested) = ConfigurationRequest::of(call) {
        return requested.respond(store, method, body).await;
    }
    let kind = find_kind(call.operation).ok_or_else(|| s3_error!(NotImplemented))?;
    let bucket = call.bucket.clone();
    let mut response = match *method {
        Method::PUT => put(store, bucket, kind, body, headers).await?,
        Method::DELETE => {
            let deleted = store.write(move |_, tx, _| {
                let bucket = buckets::lock(tx, &bucket)?;
                delete(tx, &bucket, kind.name).map(drop)
            });
            deleted.await?;
            empty_response(StatusCode::NO_CONTENT)
        }
        _ => get(store, bucket, kind).await?,
    };
    if kind.name == LIFECYCLE {
        let size = HeaderValue::from_static(MINIMUM_SIZE_VALUE);
        response.headers_mut().insert(MINIMUM_SIZE, size);
    }
    Ok(response)
}

/// Reads the document of a request.
pub(super) async fn document_of(body: Body) -> S3Result<Bytes> {
    let document = Limited::new(body, DOCUMENT_MAX_BYTES).collect().await;
    let document = document.map_err(|error| s3_error!(InvalidRequest, "{error}"))?;
    Ok(document.to_bytes())
}

pub(super) fn empty_response(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

pub(super) fn document_response(content_type: &'static str, document: Vec<u8>) -> Response<Body> {
    let mut response = Response::new(Body::from(document));
    let content_type = HeaderValue::from_static(content_type);
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

async fn get(
    store: &Arc<BucketStore>,
    bucket: String,
    kind: &'static SettingKind,
) -> S3Result<Response<Body>> {
    let found = store.read(move |_, tx| {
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
    let content_type = match kind.name {
        POLICY => "application/json",
        _ => "application/xml",
    };
    Ok(document_response(content_type, document))
}

async fn put(
    store: &Arc<BucketStore>,
    bucket: String,
    kind: &'static SettingKind,
    body: Body,
    headers: &HeaderMap,
) -> S3Result<Response<Body>> {
    let size = headers.get(MINIMUM_SIZE);
    if size.is_some_and(|size| size != MINIMUM_SIZE_VALUE) {
        return Err(s3_error!(
            NotImplemented,
            "This server knows {MINIMUM_SIZE_VALUE} alone."
        ));
    }
    let document = (kind.settle)(document_of(body).await?)?;
    let written = store.write(move |_, tx, _| {
        let bucket = buckets::lock(tx, &bucket)?;
        if document.is_empty() {
            return delete(tx, &bucket, kind.name).map(drop);
        }
        check_against_other_settings(tx, &bucket, kind, &document)?;
        write(tx, &bucket, kind.name, &document)
    });
    written.await?;
    if kind.name == LIFECYCLE {
        store.rules_changed.notify_one();
    }
    Ok(empty_response(match kind.name {
        POLICY | TAGGING => StatusCode::NO_CONTENT,
        _ => StatusCode::OK,
    }))
}
