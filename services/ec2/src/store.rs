//! Reads an account's networks.

use hearth_core::vpc::{self, DEFAULT_VPC, Vpc};
use hearth_kit::{Context, DocumentType, Error, StoredDocument};

/// Creates the default VPC of the account, unless it exists.
pub(crate) async fn ensure_default_vpc(cx: &Context) -> Result<(), Error> {
    if cx.get::<Vpc>(DEFAULT_VPC).await?.is_none() {
        // A transaction conflict is not an error, because it means that another request has created
        // the VPC.
        let created = cx.platform.transact(vpc::default_vpc(cx.account())).await;
        created.map(drop).map_err(hearth_kit::unavailable)?;
    }
    Ok(())
}

/// Returns all of the account's documents of one kind, ordered by id. Reading them all at once is
/// acceptable because quotas keep their number small.
pub(crate) async fn all<T: DocumentType>(cx: &Context) -> Result<Vec<StoredDocument<T>>, Error> {
    ensure_default_vpc(cx).await?;
    let mut all = Vec::new();
    cx.each("", |found| all.push(found)).await?;
    Ok(all)
}

pub(crate) fn new_id(cx: &Context, prefix: &str) -> String {
    let mut random = [0; 8];
    cx.platform.fill_random(&mut random);
    vpc::id(prefix, u64::from_be_bytes(random))
}
