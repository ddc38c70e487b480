//! The last use of access keys and roles. A request only notes its use in the gateway's memory.
//! Each gateway writes the newest use of a key or role to the store at most once a minute.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hearth_aws_protocol::ApiError;
use hearth_core::iam::{IamEntity, IamKind};
use hearth_core::ids::{AccountId, UnixMs};
use hearth_core::store::TRANSACTION_MAX;
use hearth_kit::{
    BackgroundTaskFuture, Context, DocumentType, NewDocument, PeriodicTaskFuture, transact,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::info;

/// The precision of a last use, and the least time between two writes of it.
const MINUTE_MS: u64 = 60_000;
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// The maximum number of keys and roles whose use a gateway holds in memory.
const PENDING_MAX: usize = 100_000;
const SLOTS: usize = 4_096;

/// A last use. The name of its document is the id of the access key, or the unique id of the role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastUse {
    pub(super) at: UnixMs,
    pub(super) service: String,
}

impl DocumentType for LastUse {
    const KIND: &'static str = "iam/last-use";
}

#[derive(Debug)]
struct PendingUse {
    last: LastUse,
    is_written: bool,
    /// The earliest time of the next write.
    due_ms: u64,
}

/// The node component with the recent uses of keys and roles.
#[derive(Debug)]
pub struct LastUseTracker {
    /// A hash table with the digest of each id's last noted service and minute. A request that
    /// finds its own digest here takes no lock.
    noted: Box<[AtomicU64]>,
    pending: Mutex<BTreeMap<(AccountId, String), PendingUse>>,
}

impl Default for LastUseTracker {
    fn default() -> Self {
        Self {
            noted: (0..SLOTS).map(|_| AtomicU64::new(0)).collect(),
            pending: Mutex::default(),
        }
    }
}

impl LastUseTracker {
    /// Notes that an access key or a role was used for a service.
    pub fn record(&self, account: &AccountId, id: &str, service: &str, now_ms: u64) {
        let mut hasher = DefaultHasher::new();
        id.hash(&mut hasher);
        // Harmless: the remainder is less than `SLOTS`.
        let slot = usize::try_from(hasher.finish() % SLOTS as u64).unwrap_or(0);
        (service, now_ms / MINUTE_MS).hash(&mut hasher);
        let (slot, digest) = (&self.noted[slot], hasher.finish());
        if slot.load(Relaxed) == digest {
            return;
        }
        slot.store(digest, Relaxed);
        let (key, mut pending) = ((account.clone(), id.to_owned()), self.pending.lock());
        let due_ms = pending.get(&key).map(|known| known.due_ms);
        if due_ms.is_some() || pending.len() < PENDING_MAX {
            let last = LastUse {
                at: UnixMs(now_ms),
                service: service.to_owned(),
            };
            let noted = PendingUse {
                last,
                is_written: false,
                due_ms: due_ms.unwrap_or_default(),
            };
            pending.insert(key, noted);
        }
    }

    /// Returns the uses that are to be written by `until_ms`, and counts them as written.
    fn take_due(&self, until_ms: u64) -> BTreeMap<AccountId, Vec<(String, LastUse)>> {
        let mut due = BTreeMap::<_, Vec<_>>::new();
        self.pending.lock().retain(|(account, id), noted| {
            if noted.due_ms > until_ms {
                return true;
            }
            if noted.is_written {
                return false;
            }
            let of_account = due.entry(account.clone()).or_default();
            of_account.push((id.clone(), noted.last.clone()));
            (noted.is_written, noted.due_ms) = (true, until_ms.saturating_add(MINUTE_MS));
            true
        });
        due
    }

    fn retry(&self, account: &AccountId, uses: &[(String, LastUse)]) {
        let mut pending = self.pending.lock();
        for (id, _) in uses {
            if let Some(noted) = pending.get_mut(&(account.clone(), id.clone())) {
                noted.is_written = false;
            }
        }
    }
}

/// Returns the last use of an access key or a role: the stored one, or a later one at this gateway.
pub(super) async fn read(cx: &Context, id: &str) -> Result<Option<LastUse>, ApiError> {
    let stored = cx.get::<LastUse>(id).await?.map(|found| found.value);
    let key = (cx.account().clone(), id.to_owned());
    let pending = cx.part::<LastUseTracker>().pending.lock();
    let local = pending.get(&key).map(|noted| noted.last.clone());
    Ok(stored.into_iter().chain(local).max_by_key(|last| last.at.0))
}

pub(super) fn work(cx: Context) -> BackgroundTaskFuture {
    Box::pin(async move {
        loop {
            cx.platform.tick(CHECK_EVERY).await;
            write_due(&cx, cx.platform.unix_ms()).await;
        }
    })
}

/// Writes all uses that are only in this gateway's memory. A gateway calls this before it exits.
pub async fn flush_last_use(cx: &Context) {
    write_due(cx, u64::MAX).await;
}

async fn write_due(cx: &Context, until_ms: u64) {
    let tracker: &LastUseTracker = cx.part();
    for (account, mut uses) in tracker.take_due(until_ms) {
        let cx = cx.in_account(&account);
        let ids = existing_ids(&cx);
        uses.retain(|(id, _)| ids.contains(id));
        for uses in uses.chunks(TRANSACTION_MAX) {
            if let Err(error) = write(&cx, uses).await {
                info!(%account, %error, "the last use of keys and roles was not written");
                tracker.retry(&account, uses);
            }
        }
    }
}

async fn write(cx: &Context, uses: &[(String, LastUse)]) -> Result<(), ApiError> {
    let names: Vec<&str> = uses.iter().map(|(id, _)| id.as_str()).collect();
    transact!(cx, |plan| {
        let mut stored = cx.get_all::<LastUse>(&names).await?;
        for (name, last) in uses {
            match stored.iter_mut().find(|found| found.name == *name) {
                Some(found) => {
                    if found.value.at.0 < last.at.0 {
                        found.value = last.clone();
                    }
                    plan.replace(found)?;
                }
                None => plan.create(NewDocument::new(name, last))?,
            }
        }
    })
}

/// Returns the ids of the account's access keys and roles.
fn existing_ids(cx: &Context) -> BTreeSet<String> {
    let mut ids = BTreeSet::new();
    for (_, record) in cx.platform.mirror().all::<IamEntity>(cx.account(), "") {
        match &record.entity.kind {
            IamKind::User { keys, .. } => ids.extend(keys.keys().cloned()),
            IamKind::Role { .. } => ids.extend([record.entity.id.clone()]),
            IamKind::Group { .. } | IamKind::Policy { .. } => {}
        }
    }
    ids
}

/// Deletes the documents of keys and roles that no longer exist.
pub(super) fn remove_orphans(cx: &Context) -> PeriodicTaskFuture<'_> {
    Box::pin(async move {
        // A recent use may belong to a key that has not reached this gateway's mirror yet.
        let recent_ms = cx.platform.unix_ms().saturating_sub(10 * MINUTE_MS);
        let (ids, mut orphans) = (existing_ids(cx), Vec::new());
        cx.each::<LastUse>("", |found| {
            if found.value.at.0 < recent_ms && !ids.contains(&found.name) {
                orphans.push(found);
            }
        })
        .await?;
        for orphans in orphans.chunks(TRANSACTION_MAX) {
            let mut plan = cx.plan();
            orphans.iter().for_each(|found| plan.delete(found));
            cx.commit(plan).await?;
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_key_is_written_once_a_minute_with_its_newest_use() {
        let (tracker, account) = (LastUseTracker::default(), "123456789012".parse().unwrap());
        let mut written = Vec::new();
        for second in 0..200 {
            if second < 90 {
                let service = ["s3", "sqs"][usize::from(second % 2 == 1)];
                tracker.record(&account, "AKIA", service, second * 1_000);
            }
            let due = tracker.take_due(second * 1_000).into_values().flatten();
            written.extend(due.map(|(_, last)| (second, last.at.0 / 1_000)));
        }
        assert_eq!(written, [(0, 0), (60, 60), (120, 89)]);
        assert!(tracker.pending.lock().is_empty());
    }
}
