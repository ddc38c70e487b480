//! Garbage collection of unreferenced blobs. A blob is uploaded before the command that references
//! it is committed. A recent blob may therefore be about to be referenced, so only blobs older than
//! a grace period are deleted.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use super::{BlobError, BlobStore, Digest, age};

/// The result of one collection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GcOutcome {
    /// The deleted blobs.
    pub deleted: Vec<Digest>,
    /// The blobs that could not be deleted; the next collection tries again.
    pub failed: Vec<Digest>,
}

/// Returns the blobs to delete: older than `grace` and not referenced, in the order of `present`.
pub fn plan_gc(
    referenced: &BTreeSet<Digest>,
    present: &[(Digest, Duration)],
    grace: Duration,
) -> Vec<Digest> {
    present
        .iter()
        .filter(|(digest, age)| *age > grace && !referenced.contains(digest))
        .map(|(digest, _)| *digest)
        .collect()
}

/// Deletes the unreferenced blobs in `store` that are older than `grace`. `referenced` returns the
/// digests in use, and must read them after a linearizable read barrier. It is called after the
/// store is listed, so that it sees every reference created before the listing ended. `grace` must
/// exceed the longest time between uploading a blob and committing the command that references it.
pub async fn collect<R>(
    store: &dyn BlobStore,
    referenced: impl FnOnce() -> R,
    now: SystemTime,
    grace: Duration,
) -> Result<GcOutcome, BlobError>
where
    R: Future<Output = Result<BTreeSet<Digest>, BlobError>>,
{
    let listed = store.list().await?;
    let present: Vec<(Digest, Duration)> = listed
        .iter()
        .map(|info| (info.digest, age(info, now)))
        .collect();
    let referenced = referenced().await?;
    let planned: BTreeSet<Digest> = plan_gc(&referenced, &present, grace).into_iter().collect();
    let mut collected = GcOutcome::default();
    for info in listed.iter().filter(|info| planned.contains(&info.digest)) {
        match store.delete_unchanged(info).await {
            Ok(true) => collected.deleted.push(info.digest),
            // Keep the blob: it was uploaded again since the listing, so a command is about to
            // reference it.
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(digest = %info.digest, %error, "an unreferenced blob cannot be deleted");
                collected.failed.push(info.digest);
            }
        }
    }
    Ok(collected)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn only_old_and_unreferenced_blobs_go() {
        let [a, b, c] = [b"a", b"b", b"c"].map(|content| Digest::of(content));
        let present = [(a, 2 * HOUR), (b, 2 * HOUR), (c, HOUR)];
        let referenced = BTreeSet::from([a]);
        assert_eq!(plan_gc(&referenced, &present, HOUR), vec![b]);
    }

    proptest! {
        #[test]
        fn nothing_referenced_and_nothing_young_is_ever_planned(
            blobs in proptest::collection::vec((0_u8..20, 0_u64..100, any::<bool>()), 0..30),
            grace in 0_u64..100,
        ) {
            let digest = |name: u8| Digest::of(&[name]);
            let present: Vec<_> = blobs.iter().map(|(name, age, _)| (digest(*name), Duration::from_secs(*age))).collect();
            let referenced: BTreeSet<_> = blobs.iter().filter(|blob| blob.2).map(|blob| digest(blob.0)).collect();
            let grace = Duration::from_secs(grace);
            let planned = plan_gc(&referenced, &present, grace);
            prop_assert!(planned.iter().all(|digest| !referenced.contains(digest)));
            prop_assert!(planned.iter().all(|digest| present.iter().any(|(d, age)| d == digest && *age > grace)));
        }
    }
}
