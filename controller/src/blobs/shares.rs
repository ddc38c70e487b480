//! The accounts' shares of the disk for blobs (docs/internals/adr/0068). A blob takes space from its
//! upload until it is collected, so recent uploads count even if nothing refers to them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use hearth_core::ids::{AccountId, Digest};
use hearth_core::share::Share;
use hearth_node::clock::SharedClock;
use hearth_node::disk::DiskBudget;
use parking_lot::Mutex;

/// The space of the smallest file.
const BLOCK_BYTES: u64 = 4_096;
/// The maximum number of entries of an account. Further uploads are added to its newest entry.
const UPLOADS_MAX: usize = 10_000;

/// The reason why an upload is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShareError {
    /// No account could store the blob.
    DiskFull,
    /// The account has used its share.
    Exceeded,
}

/// The uploads that this controller has accepted.
#[derive(Debug)]
pub(crate) struct UploadShares {
    disk: DiskBudget,
    clock: SharedClock,
    /// The longest time between the upload of an unreferenced blob and its collection.
    lifetime: Duration,
    ledger: Mutex<Ledger>,
}

/// A blob that an account wants to store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewBlob<'a> {
    pub(crate) account: &'a AccountId,
    /// `None` for a blob that is not among the referenced ones.
    pub(crate) digest: Option<Digest>,
    pub(crate) bytes: u64,
}

#[derive(Debug, Default)]
struct Ledger {
    /// The uploads of each account, oldest first.
    recent: BTreeMap<AccountId, VecDeque<Upload>>,
    /// The bytes of the uploads in progress, which the file system may not know yet.
    unwritten: u64,
}

#[derive(Debug)]
struct Upload {
    digest: Option<Digest>,
    bytes: u64,
    at_ms: u64,
}

impl Ledger {
    fn expire(&mut self, now_ms: u64, lifetime: Duration) {
        let is_old =
            |upload: &Upload| Duration::from_millis(now_ms.saturating_sub(upload.at_ms)) > lifetime;
        self.recent.retain(|_, uploads| {
            while uploads.front().is_some_and(is_old) {
                uploads.pop_front();
            }
            !uploads.is_empty()
        });
    }

    /// Checks that a blob fits its account's share. Each digest counts once.
    fn check(
        &self,
        blob: NewBlob<'_>,
        mut referenced: BTreeMap<Digest, u64>,
        available_bytes: u64,
    ) -> Result<(), ShareError> {
        if blob.digest.is_some_and(|new| referenced.contains_key(&new)) {
            return Ok(());
        }
        let left = available_bytes.checked_sub(blob.bytes);
        let left = left.ok_or(ShareError::DiskFull)?;
        let mut used = blob.bytes;
        for upload in self.recent.get(blob.account).into_iter().flatten() {
            if let Some(digest) = upload.digest {
                let bytes = referenced.entry(digest).or_default();
                *bytes = upload.bytes.max(*bytes);
            } else {
                used = used.saturating_add(upload.bytes);
            }
        }
        let used = referenced.into_values().fold(used, u64::saturating_add);
        if used > Share::FOUR_FIFTHS.limit(left.saturating_sub(self.unwritten)) {
            return Err(ShareError::Exceeded);
        }
        Ok(())
    }

    fn record(&mut self, blob: NewBlob<'_>, at_ms: u64) {
        let uploads = self.recent.entry(blob.account.clone()).or_default();
        let (mut digest, mut bytes) = (blob.digest, blob.bytes.max(BLOCK_BYTES));
        if uploads.len() >= UPLOADS_MAX
            && let Some(newest) = uploads.pop_back()
        {
            (digest, bytes) = (None, bytes.saturating_add(newest.bytes));
        }
        uploads.push_back(Upload {
            digest,
            bytes,
            at_ms,
        });
    }
}

impl UploadShares {
    pub(crate) fn new(disk: DiskBudget, clock: SharedClock, lifetime: Duration) -> Self {
        Self {
            disk,
            clock,
            lifetime,
            ledger: Mutex::default(),
        }
    }

    /// Counts a blob for its account, which refers to the blobs in `referenced` already. Drop the
    /// result when the blob is written.
    pub(crate) fn admit(
        &self,
        blob: NewBlob<'_>,
        referenced: BTreeMap<Digest, u64>,
    ) -> Result<RunningUpload<'_>, ShareError> {
        let mut ledger = self.ledger.lock();
        let now_ms = self.clock.monotonic_ms();
        ledger.expire(now_ms, self.lifetime);
        ledger.check(blob, referenced, self.disk.space().available_bytes())?;
        ledger.record(blob, now_ms);
        ledger.unwritten = ledger.unwritten.saturating_add(blob.bytes);
        Ok(RunningUpload {
            shares: self,
            bytes: blob.bytes,
        })
    }
}

/// Counts bytes as unwritten until it is dropped.
#[derive(Debug)]
pub(crate) struct RunningUpload<'a> {
    shares: &'a UploadShares,
    bytes: u64,
}

impl Drop for RunningUpload<'_> {
    fn drop(&mut self) {
        let mut ledger = self.shares.ledger.lock();
        ledger.unwritten = ledger.unwritten.saturating_sub(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn accounts() -> [AccountId; 2] {
        ["111111111111", "222222222222"].map(|id| id.parse().unwrap())
    }

    fn blob(account: &AccountId, byte: u8, mib: u64) -> NewBlob<'_> {
        NewBlob {
            account,
            digest: Some(Digest([byte; 32])),
            bytes: mib * MIB,
        }
    }

    #[test]
    fn unreferenced_uploads_count_until_they_are_collected() {
        let ([red, blue], mut ledger) = (accounts(), Ledger::default());
        ledger.record(blob(&red, 1, 80), 0);
        let check = |ledger: &Ledger, blob| ledger.check(blob, BTreeMap::new(), 20 * MIB);
        assert_eq!(check(&ledger, blob(&red, 2, 1)), Err(ShareError::Exceeded));
        assert_eq!(check(&ledger, blob(&blue, 2, 16)), Ok(()));
        assert_eq!(
            check(&ledger, blob(&blue, 2, 21)),
            Err(ShareError::DiskFull)
        );
        ledger.expire(1_000, Duration::from_secs(1));
        assert_eq!(check(&ledger, blob(&red, 2, 1)), Err(ShareError::Exceeded));
        ledger.expire(1_001, Duration::from_secs(1));
        assert_eq!(check(&ledger, blob(&red, 2, 1)), Ok(()));
    }

    #[test]
    fn a_referenced_blob_counts_once() {
        let ([red, _], mut ledger) = (accounts(), Ledger::default());
        let referenced = || BTreeMap::from([(Digest([1; 32]), 70 * MIB)]);
        let too_large = ledger.check(blob(&red, 2, 3), referenced(), 20 * MIB);
        assert_eq!(too_large, Err(ShareError::Exceeded));
        ledger.record(blob(&red, 1, 70), 0);
        assert_eq!(
            ledger.check(blob(&red, 2, 2), referenced(), 20 * MIB),
            Ok(())
        );
        assert_eq!(ledger.check(blob(&red, 1, 70), referenced(), 0), Ok(()));
        ledger.unwritten = MIB;
        let concurrent = ledger.check(blob(&red, 2, 2), referenced(), 20 * MIB);
        assert_eq!(concurrent, Err(ShareError::Exceeded));
    }

    #[test]
    fn many_small_uploads_are_counted_in_bounded_memory() {
        let ([red, _], mut ledger) = (accounts(), Ledger::default());
        for _ in 0..2 * UPLOADS_MAX {
            ledger.record(blob(&red, 1, 0), 0);
        }
        let uploads = &ledger.recent[&red];
        assert_eq!(uploads.len(), UPLOADS_MAX);
        let bytes: u64 = uploads.iter().map(|upload| upload.bytes).sum();
        assert_eq!(bytes, 2 * UPLOADS_MAX as u64 * BLOCK_BYTES);
    }
}
