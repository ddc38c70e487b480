//! The settings of buckets that Hearth keeps in place of an external S3 server. Gateways validate
//! and enforce them, so each gateway keeps them in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use hearth_kit::{Context, DocumentType, Error, ErrorCode, NewDocument, transact};
use serde::{Deserialize, Serialize};

use crate::configuration::BucketNotifications;
use crate::policy::{self, BucketPolicy};

/// The maximum size of all settings of one bucket.
const SETTINGS_MAX_BYTES: usize = 256 << 10;
const POLICY: &str = "policy";

/// The settings of a bucket: each document by the name of its subresource, such as `cors`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketSettings(pub BTreeMap<String, String>);

impl DocumentType for BucketSettings {
    const KIND: &'static str = "s3events/settings";
}

hearth_kit::watched_as_is!(BucketSettings);

/// The settings that AWS gives to a new bucket.
impl Default for BucketSettings {
    fn default() -> Self {
        let blocked = "<PublicAccessBlockConfiguration><BlockPublicAcls>true</BlockPublicAcls>\
            <IgnorePublicAcls>true</IgnorePublicAcls><BlockPublicPolicy>true</BlockPublicPolicy>\
            <RestrictPublicBuckets>true</RestrictPublicBuckets></PublicAccessBlockConfiguration>";
        let owned = "<OwnershipControls><Rule><ObjectOwnership>BucketOwnerEnforced\
            </ObjectOwnership></Rule></OwnershipControls>";
        let all = [("publicAccessBlock", blocked), ("ownershipControls", owned)];
        Self(all.map(|(name, text)| (name.into(), text.into())).into())
    }
}

impl BucketSettings {
    /// Returns the settings of a bucket. `None` if the bucket was neither created nor configured
    /// through Hearth.
    ///
    /// # Errors
    /// The gateway has just started, and cannot reach the controllers.
    pub async fn load(cx: &Context, bucket: &str) -> Result<Option<Arc<Self>>, Error> {
        cx.watched_or_read::<Self>(bucket).await
    }

    /// Writes settings, and deletes those without a document. A policy takes effect in the same
    /// transaction.
    ///
    /// # Errors
    /// The policy is malformed, the settings are too large, or the controllers do not respond.
    pub async fn change(
        cx: &Context,
        bucket: &str,
        changes: &[(&str, Option<String>)],
    ) -> Result<(), Error> {
        transact!(cx, |plan| {
            let found = cx.get::<Self>(bucket).await?;
            let mut settings = found.as_ref().map(|found| found.value.clone());
            let Self(all) = settings.get_or_insert_default();
            for (name, document) in changes {
                if *name == POLICY {
                    let read = |text: &String| BucketPolicy::read(text.as_bytes(), bucket);
                    let new = document.as_ref().map(read).transpose()?;
                    policy::plan_policy(&mut plan, bucket, new.as_ref())?;
                }
                match document {
                    Some(document) => all.insert((*name).to_owned(), document.clone()),
                    None => all.remove(*name),
                };
            }
            let size: usize = all.iter().map(|(name, text)| name.len() + text.len()).sum();
            if size > SETTINGS_MAX_BYTES {
                let text = "The total size of a bucket's settings cannot exceed 256 KiB.";
                return Err(Error::new(ErrorCode::new("InvalidRequest", 400), text));
            }
            let new = NewDocument {
                name: bucket,
                value: &settings.unwrap_or_default(),
                tags: &BTreeMap::new(),
                secret: None,
            };
            match &found {
                Some(found) => {
                    plan.unchanged(found);
                    plan.write(new)?;
                }
                None => plan.create(new)?,
            }
        })
    }
}

/// Deletes everything that Hearth stores about a bucket.
///
/// # Errors
/// The controllers do not respond.
pub async fn forget_bucket(cx: &Context, bucket: &str) -> Result<(), Error> {
    let mut plan = cx.plan();
    plan.remove::<BucketNotifications>(bucket);
    plan.remove::<BucketPolicy>(bucket);
    plan.remove::<BucketSettings>(bucket);
    cx.commit(plan).await.map(drop)
}
