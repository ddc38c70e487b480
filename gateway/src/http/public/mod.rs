//! Requests to S3 without a signature in their head: requests that a bucket policy or an ACL allows
//! for everyone, upload forms (`form`) and static websites (`website`).

pub(super) mod form;
pub(super) mod website;

use std::sync::Arc;

use hearth_aws_client::Service;
use hearth_aws_protocol::{ApiError, ErrorCode};
use hearth_core::policy::{KNOWN, Request};
use hearth_kit::authority::ConditionContext;
use hearth_kit::{
    AccessQuery, Caller, Context, PermissionEvaluator, Permissions, RequestInfo, RequestSource,
};
use http::header::{AUTHORIZATION, REFERER, USER_AGENT};
use http::request::Parts;

use crate::app::App;
use crate::platform;
use crate::proxy::{ProxyHost as _, acls, bucket_owners};

/// Whether the head of a request has no part of a signature.
pub(super) fn is_unsigned(parts: &Parts) -> bool {
    let query = parts.uri.query().unwrap_or_default();
    !parts.headers.contains_key(AUTHORIZATION) && !query.contains("X-Amz-Credential")
}

/// Whether a name follows S3's naming rules for new buckets. API version dates are excluded,
/// because they are the first segment of Lambda's paths.
pub(super) fn is_bucket_name(name: &str) -> bool {
    let is_valid = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.');
    let is_date =
        name.len() == 10 && name.starts_with("20") && name.split('-').map(str::len).eq([4, 2, 2]);
    (3..=63).contains(&name.len()) && name.bytes().all(is_valid) && !is_date
}

/// An anonymous client of S3.
#[derive(Clone, Copy, Debug)]
pub(super) struct AnonymousClient<'a> {
    pub(super) source: RequestSource,
    pub(super) head: &'a Parts,
    pub(super) bucket: &'a str,
}

impl AnonymousClient<'_> {
    /// Returns a context with only the permissions that policies and ACLs grant to everyone.
    ///
    /// # Errors
    /// The bucket has no policy, and public ACLs have no effect in it. Failing here ensures that
    /// anonymous clients cause only cached lookups at the S3 server for such buckets.
    pub(super) async fn context(
        self,
        app: &Arc<App>,
        request: RequestInfo,
    ) -> Result<Context, ApiError> {
        let mut caller = Caller::anonymous(bucket_owners::find(&**app, self.bucket).await?);
        caller.source = Some(self.source);
        let mut cx = platform::context(app, &caller, request);
        if hearth_s3events::policy_of(&cx, self.bucket)
            .await?
            .is_none()
            && !Box::pin(acls::can_be_public(&**app, &cx, self.bucket)).await?
        {
            // An external server can have buckets that Hearth did not create.
            let is_missing = app.is_embedded(Service::S3)
                && !acls::is_recorded(&**app, &cx, self.bucket).await?;
            return Err(if is_missing {
                bucket_owners::no_such_bucket()
            } else {
                denied()
            });
        }
        // Reject the `response-*` parameters, which override response headers. Otherwise an
        // anonymous client could have any object served as a web page.
        let mut parameters = self.head.uri.query().unwrap_or_default().split('&');
        let decode = |text| percent_encoding::percent_decode_str(text).decode_utf8_lossy();
        if parameters.any(|one| decode(one).to_ascii_lowercase().starts_with("response-")) {
            let text =
                "Request specific response headers cannot be used for anonymous GET requests.";
            return Err(ApiError::new(ErrorCode::new("InvalidRequest", 400), text));
        }
        let mut conditions =
            ConditionContext::for_any_request(caller.source, &cx.region, app.unix_ms());
        conditions.add("aws:principaltype", "Anonymous");
        for key in ["aws:principalaccount", "aws:userid"] {
            conditions.add(key, "anonymous");
        }
        for key in ["s3:authtype", "s3:signatureage", "s3:signatureversion"] {
            conditions.add(KNOWN, key);
        }
        for key in ["aws:resourceaccount", "s3:resourceaccount"] {
            conditions.add(key, caller.account.as_str());
        }
        for (key, header) in [("aws:referer", REFERER), ("aws:useragent", USER_AGENT)] {
            conditions.add(KNOWN, key);
            if let Some(value) = self.head.headers.get(header) {
                conditions.add(key, String::from_utf8_lossy(value.as_bytes()));
            }
        }
        cx.permissions = Permissions::from_evaluator(PublicPermissions(conditions));
        Ok(cx)
    }
}

fn denied() -> ApiError {
    ApiError::access_denied("Access Denied")
}

/// The permissions granted to everyone, with one client's condition keys.
struct PublicPermissions(ConditionContext);

impl PermissionEvaluator for PublicPermissions {
    fn check(&self, question: &AccessQuery<'_>) -> Result<(), ApiError> {
        self.resource_policy_allows(question)
            .then_some(())
            .ok_or_else(denied)
    }

    fn resource_policy_allows(&self, question: &AccessQuery<'_>) -> bool {
        let request = Request {
            callers: &["anonymous"],
            action: question.action,
            resource: question.resource,
            context: &[&self.0.context(), question.context].concat(),
        };
        question
            .policy
            .is_some_and(|policy| policy.allows(&request))
    }
}
