//! The disk space that the three services share. A write that adds data must fit the machine's
//! budget, the account's quota and the account's fair share. Reads and deletions need no space.
//! The store counts the bytes. `ballast` keeps deletions working on a file system that something else has filled.

mod ballast;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use hearth_core::share::Share;
use hearth_node::disk::DiskBudget;
use http::HeaderMap;
use parking_lot::{Mutex, MutexGuard};

use self::ballast::Ballast;

/// The request header with the account that owns the resources: `ACCOUNT` or `ACCOUNT:QUOTA`. The
/// value `*` asks for the usage of all accounts instead. Gateways replace a client's value.
const OWNER: &str = "x-hearth-owner";
/// The name of the management account as an owner.
pub const MANAGEMENT: &str = "management";
/// The size of a block of the file system, which is the least that a write needs.
pub(crate) const BLOCK_BYTES: u64 = 4_096;

/// The reason why a write is rejected. The messages do not reveal the usage of other accounts.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SpaceError {
    #[error("{0}")]
    Disk(String),
    #[error(
        "Storage limit exceeded: the account has a quota of {0} bytes for its buckets, tables and \
         streams. Delete data, or ask the operator to raise it with `hearth accounts update --storage`."
    )]
    Quota(u64),
    #[error(
        "Storage limit exceeded: the account has used its share of the storage's disk. Delete \
         objects, items or streams, or ask the operator for a larger disk."
    )]
    Share,
}

/// The disk space of the servers in one process. Clones share it.
#[derive(Clone, derive_more::Debug)]
#[debug("Space {{ .. }}")]
pub(crate) struct Space(Arc<Inner>);

/// Fails with a message if the disk has no room for this many more bytes.
type DiskCheck = Box<dyn Fn(u64) -> Result<(), String> + Send + Sync>;

struct Inner {
    check_disk: DiskCheck,
    ballast: Option<Ballast>,
    ledger: Mutex<Ledger>,
}

/// The bytes of the accounts. Each map has at most one entry for each account.
#[derive(Debug, Default)]
struct Ledger {
    /// The committed bytes. Those of other servers' writes are up to a second old.
    stored: BTreeMap<String, u64>,
    /// The bytes that this server's commits have added since it started.
    growth: BTreeMap<String, u64>,
    /// The bytes of the writes that are in progress.
    reserved: BTreeMap<String, u64>,
    /// The reserved bytes that the file system does not know yet.
    unwritten: u64,
    /// The quotas, as the last request for each account had them.
    quotas: BTreeMap<String, Option<u64>>,
}

impl Ledger {
    /// Checks that an account may add bytes.
    fn check(
        &self,
        owner: &str,
        bytes: u64,
        has_quota: bool,
        check_disk: &DiskCheck,
    ) -> Result<(), SpaceError> {
        let all = [&self.stored, &self.reserved].into_iter();
        let used: u64 = all.filter_map(|accounts| accounts.get(owner)).sum();
        let used = used.saturating_add(bytes);
        if let Some(&Some(quota)) = self.quotas.get(owner)
            && has_quota
            && used > quota
        {
            return Err(SpaceError::Quota(quota));
        }
        // The management account is often the only one.
        let share = if owner == MANAGEMENT {
            Share::NEARLY_ALL
        } else {
            Share::FOUR_FIFTHS
        };
        let needed = self.unwritten.saturating_add(bytes);
        if check_disk(needed.saturating_add(share.required_free(used))).is_ok() {
            return Ok(());
        }
        check_disk(needed).map_err(SpaceError::Disk)?;
        Err(SpaceError::Share)
    }
}

impl Space {
    /// Returns the space in an existing directory. Call it first, because opening a database
    /// needs some room too. This function blocks.
    pub(crate) fn open(dir: &Path) -> Self {
        let budget = DiskBudget::new(dir);
        let check = move |bytes| budget.check_write(bytes).map_err(|error| error.to_string());
        let space = Self::new(Box::new(check), Some(Ballast::new(dir)));
        space.make_room();
        space.refill();
        space
    }

    fn new(check_disk: DiskCheck, ballast: Option<Ballast>) -> Self {
        Self(Arc::new(Inner {
            check_disk,
            ballast,
            ledger: Mutex::default(),
        }))
    }

    /// Returns a space without a ballast. `check_disk` fails if this many more bytes do not fit.
    pub(crate) fn with_check(
        check_disk: impl Fn(u64) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        Self::new(Box::new(check_disk), None)
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.0.ledger.lock()
    }

    /// Returns the owner that a request names, and records its quota.
    pub(crate) fn owner(&self, headers: &HeaderMap) -> Option<String> {
        let text = headers.get(OWNER)?.to_str().ok()?;
        let (owner, quota) = text.split_once(':').unwrap_or((text, ""));
        self.set_quota(owner, quota.parse().ok());
        Some(owner.to_owned())
    }

    /// Returns the account that a request names. It records nothing.
    pub(crate) fn claimed_owner(headers: &HeaderMap) -> &str {
        let text = headers.get(OWNER).and_then(|value| value.to_str().ok());
        let owner = text.and_then(|text| text.split(':').next());
        owner.unwrap_or(MANAGEMENT)
    }

    pub(crate) fn set_quota(&self, owner: &str, quota: Option<u64>) {
        let quotas = &mut self.ledger().quotas;
        match quotas.get_mut(owner) {
            Some(known) => *known = quota,
            None => drop(quotas.insert(owner.to_owned(), quota)),
        }
    }

    /// Sets the quota of an account, unless this server has had a request for it.
    pub(crate) fn assume_quota(&self, owner: &str, quota: Option<u64>) {
        self.ledger()
            .quotas
            .entry(owner.to_owned())
            .or_insert(quota);
    }

    pub(crate) fn quota(&self, owner: &str) -> Option<u64> {
        self.ledger().quotas.get(owner).copied().flatten()
    }

    /// Whether a request asks for the usage of all accounts.
    pub(crate) fn is_report(headers: &HeaderMap) -> bool {
        headers.get(OWNER).is_some_and(|value| value == "*")
    }

    /// Returns the committed bytes of each account.
    pub(crate) fn usage(&self) -> BTreeMap<String, u64> {
        self.ledger().stored.clone()
    }

    /// Returns the bytes that this server's commits have added to each account so far.
    pub(crate) fn growth(&self) -> BTreeMap<String, u64> {
        self.ledger().growth.clone()
    }

    /// Replaces the committed bytes of all accounts by those of a snapshot. `earlier` is the
    /// [growth](Self::growth) before the snapshot, which may or may not have the commits after that.
    pub(crate) fn set_stored(
        &self,
        mut stored: BTreeMap<String, u64>,
        earlier: &BTreeMap<String, u64>,
    ) {
        let mut ledger = self.ledger();
        let bytes = |all: &BTreeMap<String, u64>, owner| all.get(owner).copied().unwrap_or(0);
        for (owner, growth) in &ledger.growth {
            let read = bytes(&stored, owner);
            let kept = bytes(&ledger.stored, owner).min(read + growth - bytes(earlier, owner));
            if kept > read {
                stored.insert(owner.clone(), kept);
            }
        }
        ledger.stored = stored;
    }

    /// Adds the bytes of a commit, which are negative for a deletion.
    pub(crate) fn record(&self, owner: &str, bytes: i64) {
        let Ledger { stored, growth, .. } = &mut *self.ledger();
        *growth.entry(owner.to_owned()).or_default() += bytes.max(0).unsigned_abs();
        let before = stored.get(owner).copied().unwrap_or(0);
        match before.saturating_add_signed(bytes) {
            0 => stored.remove(owner),
            after => stored.insert(owner.to_owned(), after),
        };
    }

    pub(crate) fn is_full(&self) -> bool {
        (self.0.check_disk)(0).is_err()
    }

    /// Checks that an account may add bytes now, without reserving them.
    pub(crate) fn check(&self, owner: &str, bytes: u64) -> Result<(), SpaceError> {
        self.ledger().check(owner, bytes, true, &self.0.check_disk)
    }

    /// Returns an empty reservation for a write of an account.
    pub(crate) fn reserve(&self, owner: &str) -> Reservation {
        Reservation {
            space: self.clone(),
            owner: owner.to_owned(),
            bytes: 0,
            has_quota: true,
        }
    }

    /// Frees enough of the ballast for one deletion, if the file system is full.
    pub(crate) fn make_room(&self) {
        if let Some(ballast) = &self.0.ballast {
            ballast.release();
        }
    }

    /// Restores the ballast, if the budget has room for it.
    pub(crate) fn refill(&self) {
        if let Some(ballast) = &self.0.ballast
            && (self.0.check_disk)(ballast::BYTES).is_ok()
        {
            ballast.refill();
        }
    }
}

/// The bytes of a write in progress. They count for the account until the reservation is dropped,
/// so drop it after the commit has counted them.
#[derive(Debug)]
pub(crate) struct Reservation {
    space: Space,
    owner: String,
    bytes: u64,
    has_quota: bool,
}

/// Counts bytes as unwritten until it is dropped.
#[derive(Debug)]
pub(crate) struct Unwritten(Space, u64);

impl Reservation {
    /// Exempts a write from the quota, because it replaces as many bytes as it adds.
    pub(crate) fn replacing(mut self) -> Self {
        self.has_quota = false;
        self
    }

    /// Checks that this many more bytes would fit now.
    pub(crate) fn check(&self, bytes: u64) -> Result<(), SpaceError> {
        let (ledger, check_disk) = (self.space.ledger(), &self.space.0.check_disk);
        ledger.check(&self.owner, bytes, self.has_quota, check_disk)
    }

    /// Reserves more bytes. Drop the result when they are written.
    pub(crate) fn grow(&mut self, bytes: u64) -> Result<Unwritten, SpaceError> {
        let mut ledger = self.space.ledger();
        ledger.check(&self.owner, bytes, self.has_quota, &self.space.0.check_disk)?;
        *ledger.reserved.entry(self.owner.clone()).or_default() += bytes;
        ledger.unwritten += bytes;
        self.bytes += bytes;
        Ok(Unwritten(self.space.clone(), bytes))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some(reserved) = self.space.ledger().reserved.get_mut(&self.owner) {
            *reserved -= self.bytes;
        }
    }
}

impl Drop for Unwritten {
    fn drop(&mut self) {
        self.0.ledger().unwritten -= self.1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_free_bytes(free: u64) -> Space {
        Space::with_check(move |bytes| (bytes <= free).then_some(()).ok_or_else(String::new))
    }

    #[test]
    fn concurrent_writes_of_one_account_leave_room_for_another() {
        let space = with_free_bytes(1_000);
        let mut red = [space.reserve("red"), space.reserve("red")];
        let _first = red[0].grow(400).unwrap();
        let _second = red[1].grow(400).unwrap();
        assert_eq!(red[0].grow(1).unwrap_err(), SpaceError::Share);
        assert_eq!(space.check("blue", 160), Ok(()));
        assert!(matches!(space.check("blue", 201), Err(SpaceError::Disk(_))));
    }

    #[test]
    fn a_commit_during_a_snapshot_counts_once() {
        // The snapshot lacks the commit, has it, or has another server's write or deletion.
        for (read, expected) in [(100, 110), (110, 110), (500, 500), (20, 30)] {
            let space = with_free_bytes(u64::MAX);
            space.record("red", 100);
            let earlier = space.growth();
            space.record("red", 10);
            space.set_stored([("red".to_owned(), read)].into(), &earlier);
            assert_eq!(space.usage()["red"], expected);
        }
    }

    #[test]
    fn a_quota_counts_writes_in_progress() {
        let space = with_free_bytes(u64::MAX);
        let mut headers = HeaderMap::new();
        headers.insert(OWNER, "red:100".parse().unwrap());
        assert_eq!(space.owner(&headers).as_deref(), Some("red"));
        let mut first = space.reserve("red");
        first.grow(60).unwrap();
        assert_eq!(space.check("red", 41), Err(SpaceError::Quota(100)));
        assert_eq!(space.reserve("red").replacing().check(41), Ok(()));
        drop(first);
        assert_eq!(space.check("red", 100), Ok(()));
    }
}
