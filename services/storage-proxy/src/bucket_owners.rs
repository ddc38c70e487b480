//! Keeps the buckets of accounts apart. The S3 server sees only the operator's key, so the gateway
//! records who created each bucket (docs/internals/adr/0047).

use hearth_aws_client::{Body, Service};
use hearth_aws_protocol::{ApiError, ErrorCode};
use hearth_core::ids::AccountId;
use hearth_kit::Context;
use hearth_s3events::BucketOwner;
use hearth_storage::canonical_user_id;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};

use super::lookup::{fetch, s3_request};
use super::s3::{S3Operation, S3Target};
use super::xml::Element;
use super::{encoded, is_member};
use crate::ProxyHost;

/// The maximum number of buckets of a member account. Each has a record in every gateway's memory.
const BUCKETS_MAX: usize = 1_000;
/// The same for the management account. Source:
/// <https://docs.aws.amazon.com/AmazonS3/latest/userguide/BucketRestrictions.html>
const MANAGEMENT_BUCKETS_MAX: usize = 10_000;
/// The page size in which the server's buckets are read.
const LISTED_AT_ONCE: usize = 500;
const PAGES_MAX: usize = 1_000;
const EXPECTED_OWNER: HeaderName = HeaderName::from_static("x-amz-expected-bucket-owner");
const EXPECTED_SOURCE_OWNER: HeaderName =
    HeaderName::from_static("x-amz-source-expected-bucket-owner");

fn denied() -> ApiError {
    ApiError::access_denied("Access Denied")
}

pub fn no_such_bucket() -> ApiError {
    let code = ErrorCode::new("NoSuchBucket", 404);
    ApiError::new(code, "The specified bucket does not exist")
}

/// Returns the owner of a bucket as this gateway knows it.
pub async fn find(app: &dyn ProxyHost, bucket: &str) -> Result<AccountId, ApiError> {
    if let Some(owner) =
        BucketOwner::in_mirror(app.mirror(), bucket).filter(|_| app.mirror().is_complete())
    {
        return Ok(owner);
    }
    let root = app.management_account();
    let cx = app.anonymous_context(root.clone())?;
    let owner = Box::pin(BucketOwner::find(&cx, bucket)).await?;
    Ok(owner.unwrap_or_else(|| root.clone()))
}

/// Returns the owner of the bucket that a caller wants to use.
///
/// # Errors
/// The owner is suspended. Or the bucket does not exist, which the server tells only to the
/// management account.
pub(super) async fn find_for(
    app: &dyn ProxyHost,
    cx: &Context,
    bucket: &str,
) -> Result<AccountId, ApiError> {
    let root = app.management_account();
    let owner = match BucketOwner::find(cx, bucket).await? {
        Some(owner) => owner,
        None if cx.account() == root => root.clone(),
        None if !exists(app, bucket).await? => return Err(no_such_bucket()),
        // The bucket may have been created through another gateway a moment ago.
        None => match BucketOwner::read(cx, bucket).await? {
            Some(_) => {
                let text = "The gateway is still loading its buckets. Try again.";
                return Err(ApiError::service_unavailable(text).with_retry_after(1));
            }
            None => root.clone(),
        },
    };
    if is_member(cx, &owner) || app.mirror().is_account_active(&owner) {
        Ok(owner)
    } else {
        Err(denied())
    }
}

/// Whether a bucket still belongs to the account for which a request was authorized, and that account
/// is active. A client can delay its body until the bucket is deleted and another account has the name.
pub(crate) fn is_still_owner(app: &dyn ProxyHost, bucket: &str, owner: &AccountId) -> bool {
    let mirror = app.mirror();
    let current = BucketOwner::in_mirror(mirror, bucket);
    !mirror.is_complete()
        || (current.as_ref().unwrap_or_else(|| app.management_account()) == owner
            && mirror.is_account_active(owner))
}

pub(crate) async fn exists(app: &dyn ProxyHost, bucket: &str) -> Result<bool, ApiError> {
    let request = s3_request(Method::HEAD, &format!("/{bucket}"))?;
    Ok(fetch(app, Service::S3, request).await?.0 != StatusCode::NOT_FOUND)
}

/// Checks that a request names only buckets of the caller's account.
pub(crate) async fn require_own(
    app: &dyn ProxyHost,
    cx: &Context,
    target: &S3Target,
) -> Result<(), ApiError> {
    for bucket in target.buckets() {
        if find(app, bucket).await? != *cx.account() {
            return Err(denied());
        }
    }
    Ok(())
}

/// Checks and removes the headers with the accounts that a client expects to own the buckets.
pub(crate) async fn check_expected(
    app: &dyn ProxyHost,
    target: &S3Target,
    head: &mut Parts,
) -> Result<(), ApiError> {
    let source = target.source.as_ref().map(|source| &source.bucket);
    for (name, bucket) in [
        (EXPECTED_OWNER, Some(&target.bucket)),
        (EXPECTED_SOURCE_OWNER, source),
    ] {
        let (Some(expected), Some(bucket)) = (head.headers.remove(name), bucket) else {
            continue;
        };
        // Harmless: an empty id is rejected below.
        let text = expected.to_str().unwrap_or("");
        let Ok(expected) = text.parse::<AccountId>() else {
            let code = ErrorCode::new("InvalidBucketOwnerAWSAccountID", 400);
            let text = format!(
                "The value of the expected bucket owner parameter must be an AWS Account ID... [{text}]"
            );
            return Err(ApiError::new(code, text));
        };
        if expected != find(app, bucket).await? {
            return Err(denied());
        }
    }
    Ok(())
}

/// The creation or deletion of a bucket, while the server executes it.
pub(crate) struct BucketChange<'a> {
    owner: Context,
    bucket: &'a str,
    is_creation: bool,
}

/// Claims the name for a request that creates a bucket. Returns the change if the name may have to
/// be released afterwards.
pub(crate) async fn begin_change<'a>(
    app: &dyn ProxyHost,
    cx: &Context,
    target: &'a S3Target,
) -> Result<Option<BucketChange<'a>>, ApiError> {
    let bucket = target.bucket.as_str();
    let owner = match target.operation {
        S3Operation::DeleteBucket => cx.in_account(&find(app, bucket).await?),
        S3Operation::CreateBucket if claim(app, cx, bucket).await? => cx.clone(),
        _ => return Ok(None),
    };
    Ok(Some(BucketChange {
        owner,
        bucket,
        is_creation: target.operation == S3Operation::CreateBucket,
    }))
}

/// Claims a name for the caller's account. Returns `false` if the account had it already.
async fn claim(app: &dyn ProxyHost, cx: &Context, bucket: &str) -> Result<bool, ApiError> {
    let taken = || {
        let text = "The requested bucket name is not available. The bucket namespace is shared by all users of the system. Please select a different name and try again.";
        ApiError::new(ErrorCode::new("BucketAlreadyExists", 409), text)
    };
    let is_management = cx.account() == app.management_account();
    if BucketOwner::read(cx, bucket).await?.is_none() {
        // A bucket without a record belongs to the management account.
        if !is_management && exists(app, bucket).await? {
            return Err(taken());
        }
        let limit = if is_management {
            MANAGEMENT_BUCKETS_MAX
        } else {
            BUCKETS_MAX
        };
        let all = BucketOwner::all(cx);
        if all.values().filter(|owner| *owner == cx.account()).count() >= limit {
            let text = "You have attempted to create more buckets than allowed";
            return Err(ApiError::new(ErrorCode::new("TooManyBuckets", 400), text));
        }
    }
    match BucketOwner::claim(cx, bucket).await? {
        None => Ok(true),
        Some(owner) if owner == *cx.account() => Ok(false),
        Some(_) => Err(taken()),
    }
}

impl BucketChange<'_> {
    /// Releases the name if the bucket does not exist now. If that is unknown, the owner keeps it.
    pub(crate) async fn finish(
        self,
        app: &dyn ProxyHost,
        response: &Result<Response<Body>, ApiError>,
    ) -> Result<(), ApiError> {
        let status = response
            .as_ref()
            .map_or_else(ApiError::status, Response::status);
        let is_free = if self.is_creation {
            status.is_client_error()
                || matches!(
                    status,
                    StatusCode::NOT_IMPLEMENTED | StatusCode::INSUFFICIENT_STORAGE
                )
        } else {
            status.is_success() || status == StatusCode::NOT_FOUND
        };
        // A concurrent request of the same account may have created the bucket.
        if is_free && !exists(app, self.bucket).await? {
            BucketOwner::release(&self.owner, self.bucket).await?;
        }
        Ok(())
    }
}

/// Serves `ListBuckets` with the buckets of the caller's account.
pub(crate) async fn list(
    app: &dyn ProxyHost,
    cx: &Context,
    target: &S3Target,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    app.check_started()?;
    let (owners, root) = (BucketOwner::all(cx), app.management_account());
    if cx.account() == root && owners.values().all(|owner| owner == root) {
        return super::forward(app, Service::S3, request).await;
    }
    let limit = match target.parameter("max-buckets").map(str::parse::<usize>) {
        None => usize::MAX,
        Some(Ok(limit @ 1..=10_000)) => limit,
        Some(_) => {
            return Err(super::s3::invalid_argument(
                "max-buckets must be between 1 and 10000",
            ));
        }
    };
    let [prefix, after] =
        ["prefix", "continuation-token"].map(|name| target.parameter(name).unwrap_or_default());
    let region = target.parameter("bucket-region");
    // Harmless: `all_buckets` has checked the member.
    let name = |bucket: &Element| {
        bucket
            .member("Name")
            .ok()
            .flatten()
            .unwrap_or_default()
            .to_owned()
    };
    let (mut result, mut buckets) = all_buckets(app).await?;
    if app.is_embedded(Service::S3) {
        let id = canonical_user_id(cx.account().as_str());
        for owner in &mut result.children {
            owner.children = vec![Element::leaf("ID", &id)];
        }
    }
    buckets.retain(|bucket| {
        // Harmless: `all_buckets` has checked the member.
        let (name, own_region) = (name(bucket), bucket.member("BucketRegion").ok().flatten());
        owners.get(&name).unwrap_or(root) == cx.account()
            && name.starts_with(prefix)
            && name.as_str() > after
            && region.is_none_or(|region| region == own_region.unwrap_or(&cx.region))
    });
    buckets.sort_by_key(name);
    if buckets.len() > limit {
        buckets.truncate(limit);
        let token = buckets.last().map(name).unwrap_or_default();
        result
            .children
            .push(Element::leaf("ContinuationToken", &token));
    }
    result.children.extend(
        target
            .parameter("prefix")
            .map(|text| Element::leaf("Prefix", text)),
    );
    result.children.push(Element {
        children: buckets,
        ..Element::leaf("Buckets", "")
    });
    let mut response = Response::new(Body::from(result.document()));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    Ok(response)
}

/// Returns the server's response to `ListBuckets` without its pages, and the buckets of all pages.
async fn all_buckets(app: &dyn ProxyHost) -> Result<(Element, Vec<Element>), ApiError> {
    let (mut buckets, mut token) = (Vec::new(), String::new());
    for _ in 0..PAGES_MAX {
        let request = s3_request(
            Method::GET,
            &format!("/?max-buckets={LISTED_AT_ONCE}{token}"),
        )?;
        let (StatusCode::OK, body) = fetch(app, Service::S3, request).await? else {
            break;
        };
        let mut page = Element::parse(&body)?;
        let next = page
            .member("ContinuationToken")?
            .filter(|next| !next.is_empty());
        let next = next.map(|next| format!("&continuation-token={}", encoded(next)));
        let listed = page
            .children
            .extract_if(.., |child| child.name == "Buckets");
        for bucket in listed.flat_map(|listed| listed.children) {
            if !matches!(
                (bucket.member("Name"), bucket.member("BucketRegion")),
                (Ok(Some(_)), Ok(_))
            ) {
                return Err(crate::lookup::unreadable(Service::S3));
            }
            buckets.push(bucket);
        }
        page.children.retain(|child| child.name == "Owner");
        match next {
            Some(next) => token = next,
            None => return Ok((page, buckets)),
        }
    }
    Err(ApiError::service_unavailable(
        "The S3 server does not list its buckets.",
    ))
}
