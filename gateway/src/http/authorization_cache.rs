//! A cache of the invocations that policies have allowed.
//!
//! The decision depends only on the caller, the URL, the IAM documents, the function's policy and tags,
//! and the time in seconds. An entry is used only while all of these are unchanged, so the cache never
//! delays a revocation.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Arc, Weak};

use hearth_kit::{Caller, Identity};
use hearth_routing::{FunctionKey, FunctionRecord};
use parking_lot::{Mutex, MutexGuard};

/// The number of cache slots. Each slot has its own lock, and holds the latest entry that hashes to
/// it.
const SLOTS: usize = 4_096;

/// The inputs of an authorization decision, except for the function's record.
#[derive(Clone, Copy, Debug)]
pub(super) struct CacheKey<'a> {
    pub(super) caller: &'a Caller,
    /// The path and the query of the request.
    pub(super) url: &'a str,
    pub(super) version: PolicyVersion,
}

/// The version of the IAM documents and the time that an authorization decision was based on. Read
/// it before evaluating the policies, so that a concurrent change invalidates the cached decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PolicyVersion {
    /// The version of the mirror that has the IAM documents.
    pub(super) mirror: u64,
    /// The time in seconds, which is the resolution of `aws:CurrentTime` and `aws:EpochTime`.
    pub(super) unix_s: u64,
}

#[derive(Debug)]
struct Entry {
    caller: Caller,
    url: String,
    version: PolicyVersion,
    function: FunctionKey,
    /// The function's catalog record at the time of the decision. Each change of the function
    /// replaces the record, which invalidates this entry.
    record: Weak<FunctionRecord>,
}

/// A cache of the invocations that were authorized in the current second.
#[derive(Debug)]
pub(crate) struct AuthorizationCache(Vec<Mutex<Option<Box<Entry>>>>);

impl Default for AuthorizationCache {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| Mutex::default()).collect())
    }
}

impl AuthorizationCache {
    /// Whether the cache has a still valid "allow" decision for this request. `find` returns the
    /// current record of a function.
    pub(super) fn allows(
        &self,
        key: CacheKey<'_>,
        find: impl FnOnce(&FunctionKey) -> Option<Arc<FunctionRecord>>,
    ) -> bool {
        self.slot(key).as_ref().is_some_and(|entry| {
            entry.version == key.version
                && entry.url == key.url
                && entry.caller == *key.caller
                && find(&entry.function)
                    .is_some_and(|now| Arc::as_ptr(&now) == entry.record.as_ptr())
        })
    }

    /// Stores an allowed request. `record` must have been read before the policies were evaluated.
    pub(super) fn insert(
        &self,
        key: CacheKey<'_>,
        function: FunctionKey,
        record: &Arc<FunctionRecord>,
    ) {
        *self.slot(key) = Some(Box::new(Entry {
            caller: key.caller.clone(),
            url: key.url.to_owned(),
            version: key.version,
            function,
            record: Arc::downgrade(record),
        }));
    }

    fn slot(&self, key: CacheKey<'_>) -> MutexGuard<'_, Option<Box<Entry>>> {
        let mut hasher = DefaultHasher::new();
        (key.url, key.caller.source, key.caller.issued_ms).hash(&mut hasher);
        if let Identity::User { id, .. } | Identity::Role { id, .. } = &key.caller.identity {
            id.hash(&mut hasher);
        }
        let index = usize::try_from(hasher.finish() % SLOTS as u64).unwrap_or(0);
        self.0[index].lock()
    }
}
