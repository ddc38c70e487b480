//! The accounts of buckets. As on AWS, all accounts share one namespace of bucket names. The
//! records are therefore documents of the platform's account, where a transaction can claim a name.
//! A bucket without a record belongs to the management account.

use std::collections::BTreeMap;

use hearth_core::ids::AccountId;
use hearth_kit::{
    Context, DocumentType, Error, NewDocument, StoredDocument, WatchedDocument, transact,
};
use serde::{Deserialize, Serialize};

/// The owner of a bucket. Its document has the name of the bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BucketOwner(AccountId);

impl DocumentType for BucketOwner {
    const KIND: &'static str = "s3events/owner";
}

impl WatchedDocument for BucketOwner {
    type View = AccountId;

    fn view(found: StoredDocument<Self>) -> AccountId {
        found.value.0
    }
}

fn platform(cx: &Context) -> Context {
    cx.in_account(&AccountId::platform())
}

impl BucketOwner {
    /// Returns the owner of a bucket as this gateway knows it.
    ///
    /// # Errors
    /// The gateway has just started, and cannot reach the controllers.
    pub async fn find(cx: &Context, bucket: &str) -> Result<Option<AccountId>, Error> {
        let found = platform(cx).watched_or_read::<Self>(bucket).await?;
        Ok(found.as_deref().cloned())
    }

    /// Returns the owner of a bucket from a mirror, without IO.
    pub fn in_mirror(mirror: &hearth_kit::Mirror, bucket: &str) -> Option<AccountId> {
        mirror
            .get::<Self>(&AccountId::platform(), bucket)
            .as_deref()
            .cloned()
    }

    /// Returns the owner of a bucket from the controllers.
    ///
    /// # Errors
    /// The controllers do not respond.
    pub async fn read(cx: &Context, bucket: &str) -> Result<Option<AccountId>, Error> {
        let found = platform(cx).get::<Self>(bucket).await?;
        Ok(found.map(|found| found.value.0))
    }

    /// Returns the owners of all buckets that have a record, as this gateway knows them.
    pub fn all(cx: &Context) -> BTreeMap<String, AccountId> {
        let all = cx.platform.mirror().all::<Self>(&AccountId::platform(), "");
        let all = all.into_iter();
        all.map(|(name, owner)| (name, AccountId::clone(&owner)))
            .collect()
    }

    /// Claims a name for the account of `cx`. Returns the owner if the name was claimed already.
    ///
    /// # Errors
    /// The controllers do not respond.
    pub async fn claim(cx: &Context, bucket: &str) -> Result<Option<AccountId>, Error> {
        let store = platform(cx);
        transact!(store, |plan| {
            if let Some(owner) = Self::read(cx, bucket).await? {
                return Ok(Some(owner));
            }
            plan.create(NewDocument::new(bucket, &Self(cx.account().clone())))?;
        })?;
        Ok(None)
    }

    /// Frees a name, if the account of `cx` has it.
    ///
    /// # Errors
    /// The controllers do not respond.
    pub async fn release(cx: &Context, bucket: &str) -> Result<(), Error> {
        let store = platform(cx);
        let found = store.get::<Self>(bucket).await?;
        let Some(found) = found.filter(|found| found.value.0 == *cx.account()) else {
            return Ok(());
        };
        let mut plan = store.plan();
        plan.delete(&found);
        store.commit(plan).await.map(drop)
    }
}
