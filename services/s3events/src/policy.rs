//! Bucket policies. Gateways evaluate them, so each gateway keeps them in memory. Their text is with
//! the other settings of the bucket. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/bucket-policies.html>

use std::sync::Arc;

use hearth_core::policy::Policy;
use hearth_kit::{
    Context, DocumentType, Error, ErrorCode, NewDocument, StoredDocument, TransactionBuilder,
    WatchedDocument,
};
use serde::{Deserialize, Serialize};

const MALFORMED: ErrorCode = ErrorCode::new("MalformedPolicy", 400);

/// The policy of a bucket. Its document has the name of the bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BucketPolicy(Policy);

impl DocumentType for BucketPolicy {
    const KIND: &'static str = "s3events/policy";
}

impl WatchedDocument for BucketPolicy {
    type View = Policy;

    fn view(found: StoredDocument<Self>) -> Policy {
        found.value.0
    }
}

impl BucketPolicy {
    /// Reads the document of a new policy.
    pub(crate) fn read(document: &[u8], bucket: &str) -> Result<Self, Error> {
        let text = String::from_utf8_lossy(document);
        let policy = Policy::parse_bucket(&text, &crate::arn(bucket));
        let policy = policy.map_err(|error| Error::new(MALFORMED, error.message))?;
        Ok(Self(policy))
    }
}

/// Returns the policy of a bucket of the request's account.
///
/// # Errors
/// The gateway has just started, and cannot learn whether the bucket has a policy.
pub async fn policy_of(cx: &Context, bucket: &str) -> Result<Option<Arc<Policy>>, Error> {
    cx.watched_or_read::<BucketPolicy>(bucket).await
}

/// Stores the new policy of a bucket. `None` deletes the existing one.
pub(crate) async fn store_policy(
    cx: &Context,
    bucket: &str,
    policy: Option<&BucketPolicy>,
) -> Result<(), Error> {
    let mut plan = cx.plan();
    plan_policy(&mut plan, bucket, policy)?;
    cx.commit(plan).await.map(drop)
}

/// Adds the change of a bucket's policy to a transaction.
pub(crate) fn plan_policy(
    plan: &mut TransactionBuilder,
    bucket: &str,
    policy: Option<&BucketPolicy>,
) -> Result<(), Error> {
    match policy {
        Some(value) => plan.write(NewDocument::new(bucket, value))?,
        None => plan.remove::<BucketPolicy>(bucket),
    }
    Ok(())
}
