//! Looks up functions at the controllers when the catalog's copy may be out of date.
//!
//! A function that is not in the catalog is looked up before responding with 404, because its
//! catalog update may still be in flight. A pending function is looked up too, because a client may
//! have seen it become active at another gateway.
//!
//! There is at most one query per function at a time, however many requests wait for it. A "no such
//! function" result is cached briefly. Asynchronous events bypass that negative cache, because a
//! stale result would lose them. The number of tracked queries and cached results is bounded.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use hearth_core::control::{ControlReply, ControlRequest};
use hearth_core::error::{Error, ErrorCode};
use hearth_core::ids::MonotonicMs;
use hearth_core::name::FunctionRef;
use hearth_node::clock::SharedClock;
use parking_lot::Mutex;

use super::{Catalog, FunctionKey, FunctionRecord, not_found};
use crate::controllers::ControllerClient;

/// How long a "no such function" result is cached.
const MISSING_TTL_MS: u64 = 200;
/// The minimum pause between two queries for a function that exists. Requests wait for the next
/// query's response. So a flood of invocations of a function that stays pending for minutes costs
/// the controllers only 20 reads a second.
const REQUERY_PAUSE_MS: u64 = 50;
/// How long an invocation waits for a controller to say whether a function is still pending. After
/// that the catalog's state is used, so that these invocations do not crowd out others while the
/// controllers are unavailable.
const PENDING_WAIT: Duration = Duration::from_secs(2);
/// The maximum number of functions tracked as missing, recently queried or being queried. Beyond
/// that, a flood of made-up names is handled without caching.
const KEYS_MAX: usize = 4_096;

type SharedLookup = Shared<BoxFuture<'static, Result<Arc<FunctionRecord>, Error>>>;

#[derive(Debug)]
enum LookupState {
    InFlight(SharedLookup),
    Missing {
        until: MonotonicMs,
    },
    /// The last query found the function. The next query is delayed until the given time.
    Completed {
        until: MonotonicMs,
    },
}

/// Looks up functions at the controllers.
#[derive(Debug)]
pub struct FunctionLookup {
    catalog: Arc<Catalog>,
    controllers: Arc<ControllerClient>,
    /// The clock for timestamping results.
    clock: SharedClock,
    slots: Mutex<HashMap<FunctionKey, LookupState>>,
}

impl FunctionLookup {
    pub(crate) fn new(
        catalog: &Arc<Catalog>,
        controllers: &Arc<ControllerClient>,
        clock: &SharedClock,
    ) -> Self {
        Self {
            catalog: Arc::clone(catalog),
            controllers: Arc::clone(controllers),
            clock: Arc::clone(clock),
            slots: Mutex::default(),
        }
    }

    /// Returns the function from the catalog, or else from a controller. The controller may know a
    /// version or alias that has not arrived here yet, or may know that the function is no longer
    /// pending.
    pub async fn find(
        &self,
        function: &FunctionRef,
        now: MonotonicMs,
    ) -> Result<Arc<FunctionRecord>, Error> {
        let key = FunctionKey::new(&function.account, &function.name);
        match self.find_in_catalog(&key, function) {
            // Box the futures of the rare lookups, for pending or unknown functions. Otherwise they
            // would enlarge the future of every invocation.
            Some(record) if record.is_pending(function.qualifier.as_ref()) => {
                Box::pin(self.refresh_pending(function, &key, record, now)).await
            }
            Some(record) => Ok(record),
            None => Box::pin(self.query_controller(function, &key, now, false)).await,
        }
    }

    /// Asks a controller for the current state of a function whose catalog record, `known`, is
    /// still pending.
    async fn refresh_pending(
        &self,
        function: &FunctionRef,
        key: &FunctionKey,
        known: Arc<FunctionRecord>,
        now: MonotonicMs,
    ) -> Result<Arc<FunctionRecord>, Error> {
        let request = self.query_controller(function, key, now, true);
        match tokio::time::timeout(PENDING_WAIT, request).await {
            Ok(Ok(record)) => Ok(record),
            Ok(Err(error)) if error.code == ErrorCode::NotFound => Err(error),
            // Harmless: The caller continues with the pending record, and the next one asks again.
            Ok(Err(_)) | Err(_) => Ok(known),
        }
    }

    /// Queries a controller for the function. For `is_known` see [`Self::shared_query`].
    async fn query_controller(
        &self,
        function: &FunctionRef,
        key: &FunctionKey,
        now: MonotonicMs,
        is_known: bool,
    ) -> Result<Arc<FunctionRecord>, Error> {
        let missing = || not_found(function, &self.catalog.region);
        let pending_query = self.shared_query(key, now, is_known).ok_or_else(missing)?;
        let waiting = LookupWaiter {
            lookups: self,
            key,
            pending_query: Some(pending_query.clone()),
        };
        let found = pending_query.await;
        waiting.on_response(&found);
        found.map_err(|error| {
            if error.code == ErrorCode::NotFound {
                missing()
            } else {
                error
            }
        })
    }

    /// Returns the function's query in flight, or starts a new one. Returns `None` if the function
    /// is cached as missing. `is_known` bypasses that negative cache, for a function that is known
    /// to have been created since.
    fn shared_query(
        &self,
        key: &FunctionKey,
        now: MonotonicMs,
        is_known: bool,
    ) -> Option<SharedLookup> {
        let mut slots = self.slots.lock();
        let pause_ms = match slots.get(key) {
            Some(LookupState::InFlight(pending_query)) => return Some(pending_query.clone()),
            Some(LookupState::Missing { until }) if now < *until && !is_known => return None,
            Some(LookupState::Completed { until }) => until.since(now),
            Some(LookupState::Missing { .. }) | None => 0,
        };
        let pending_query = self.query_after(pause_ms, key);
        evict_slots(&mut slots, now);
        if slots.len() < KEYS_MAX {
            slots.insert(key.clone(), LookupState::InFlight(pending_query.clone()));
        }
        Some(pending_query)
    }

    /// Finds the function of an asynchronous event, like [`Self::find`], but bypasses the negative
    /// cache. The function existed when the event was accepted, and may be newer than a cached "no
    /// such function" result. So only a fresh query may declare it missing.
    pub async fn find_for_event(
        &self,
        function: &FunctionRef,
    ) -> Result<Arc<FunctionRecord>, Error> {
        let key = FunctionKey::new(&function.account, &function.name);
        match self.find_in_catalog(&key, function) {
            Some(record) => Ok(record),
            None => self.start_query(&key).await,
        }
    }

    /// Asks a controller for the function even if the catalog has it, so that the catalog gets its
    /// current state.
    pub async fn refresh(&self, key: &FunctionKey) {
        // Harmless: The next catalog update delivers the function's state anyway.
        drop(self.start_query(key).await);
    }

    /// Returns the function if the catalog has it with the named version or alias.
    fn find_in_catalog(
        &self,
        key: &FunctionKey,
        function: &FunctionRef,
    ) -> Option<Arc<FunctionRecord>> {
        let record = self.catalog.find(key)?;
        record.entry(function.qualifier.as_ref(), 0)?;
        Some(record)
    }

    /// Records that a function created through this gateway is no longer missing.
    pub fn mark_created(&self, key: &FunctionKey) {
        self.slots.lock().remove(key);
    }

    fn query_after(&self, pause_ms: u64, key: &FunctionKey) -> SharedLookup {
        let pending_query = self.start_query(key);
        if pause_ms == 0 {
            return pending_query;
        }
        let later = async move {
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            pending_query.await
        };
        later.boxed().shared()
    }

    fn start_query(&self, key: &FunctionKey) -> SharedLookup {
        let (catalog, controllers) = (Arc::clone(&self.catalog), Arc::clone(&self.controllers));
        let request = ControlRequest::GetFunction {
            account: key.account.clone(),
            name: key.name.clone(),
        };
        let key = key.clone();
        let start_query = async move {
            let before = catalog.find(&key);
            match controllers.execute(&request).await? {
                ControlReply::Function(function) => {
                    catalog.merge_response(&function, before.as_ref());
                    // The catalog may have rejected the response because it received a deletion or
                    // a newer state meanwhile. If the function is missing now, make the caller
                    // retry, so that a new query decides.
                    catalog.find(&key).ok_or_else(|| {
                        let text = "The function was deleted or recreated just now. Try again.";
                        Error::new(ErrorCode::Unavailable, text)
                    })
                }
                other => Err(Error::new(
                    ErrorCode::Internal,
                    format!(
                        "a controller responded to GetFunction with {}",
                        other.variant()
                    ),
                )),
            }
        };
        start_query.boxed().shared()
    }
}

/// A guard for a request that waits for a lookup. Only waiting requests poll the shared query, so
/// the last waiter to leave removes it. A later request then starts a fresh query.
struct LookupWaiter<'a> {
    lookups: &'a FunctionLookup,
    key: &'a FunctionKey,
    /// The shared query. It is `None` only during drop.
    pending_query: Option<SharedLookup>,
}

impl LookupWaiter<'_> {
    fn on_response(&self, found: &Result<Arc<FunctionRecord>, Error>) {
        let now = MonotonicMs(self.lookups.clock.monotonic_ms());
        let mut slots = self.lookups.slots.lock();
        let is_current = match (slots.get(self.key), &self.pending_query) {
            (Some(LookupState::InFlight(current)), Some(pending_query)) => {
                current.ptr_eq(pending_query)
            }
            _ => false,
        };
        if is_current {
            let next = match found {
                Ok(_) => Some(LookupState::Completed {
                    until: now.plus(REQUERY_PAUSE_MS),
                }),
                Err(error) if error.code == ErrorCode::NotFound => Some(LookupState::Missing {
                    until: now.plus(MISSING_TTL_MS),
                }),
                // Harmless: The callers get the error. It is only not cached.
                Err(_) => None,
            };
            slots.remove(self.key);
            if let Some(slot) = next {
                slots.insert(self.key.clone(), slot);
            }
        }
    }
}

impl Drop for LookupWaiter<'_> {
    fn drop(&mut self) {
        let mut slots = self.lookups.slots.lock();
        // Release this reference while holding the lock, so that exactly one of two waiters that
        // leave at the same time sees that it is the last.
        self.pending_query = None;
        let is_left = match slots.get(self.key) {
            Some(LookupState::InFlight(pending_query)) => pending_query.strong_count() == Some(1),
            Some(LookupState::Missing { .. } | LookupState::Completed { .. }) | None => false,
        };
        if is_left {
            slots.remove(self.key);
        }
    }
}

fn evict_slots(slots: &mut HashMap<FunctionKey, LookupState>, now: MonotonicMs) {
    if slots.len() >= KEYS_MAX {
        slots.retain(|_, slot| match slot {
            LookupState::InFlight(pending_query) => pending_query.peek().is_none(),
            LookupState::Missing { until } | LookupState::Completed { until } => now < *until,
        });
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::function::{Function, State};
    use hearth_node::NodeEnv;
    use hearth_node::clock::ManualClock;
    use hearth_node::grpc::ClusterIdentity;

    use super::*;
    use crate::channel::Dialer;
    use crate::testing;

    /// Creates lookups with a controller that never responds.
    fn lookups(clock: &SharedClock) -> FunctionLookup {
        let node_env = NodeEnv::system();
        let dialer = Dialer::new(Arc::clone(&node_env.net), ClusterIdentity::unknown());
        let addrs = ["127.0.0.1:1".to_owned()];
        let timeout = Duration::from_secs(60);
        let controllers = ControllerClient::new(&addrs, &dialer, &node_env, timeout).unwrap();
        let catalog = Arc::new(Catalog::new("us-east-1".into()));
        FunctionLookup::new(&catalog, &Arc::new(controllers), clock)
    }

    fn function() -> FunctionRef {
        FunctionRef {
            account: "000000000000".parse().unwrap(),
            name: "f".parse().unwrap(),
            qualifier: None,
        }
    }

    #[tokio::test]
    async fn a_missing_function_is_remembered_from_the_response_on_however_long_that_took() {
        let clock = Arc::new(ManualClock::new(0));
        let shared: SharedClock = clock.clone();
        let lookups = lookups(&shared);
        let function = function();
        let key = FunctionKey {
            account: function.account.clone(),
            name: function.name.clone(),
        };
        let slow = async move {
            clock.advance_ms(1_000);
            Err(Error::new(ErrorCode::NotFound, "no such function"))
        };
        let pending_query = LookupState::InFlight(slow.boxed().shared());
        lookups.slots.lock().insert(key.clone(), pending_query);
        assert!(lookups.find(&function, MonotonicMs(0)).await.is_err());
        let slots = lookups.slots.lock();
        assert!(
            matches!(slots[&key], LookupState::Missing { until } if until > MonotonicMs(1_000))
        );
    }

    /// The catalog learned of the creation after the query was sent.
    #[tokio::test]
    async fn a_pending_function_is_as_the_catalog_has_it_when_no_controller_responds() {
        let lookups = lookups(&NodeEnv::system().clock);
        let function = function();
        let key = FunctionKey::new(&function.account, &function.name);
        lookups.catalog.merge([&Function {
            state: State::Pending,
            ..testing::function("f", 1)
        }]);
        let missing = LookupState::Missing {
            until: MonotonicMs(1_000),
        };
        lookups.slots.lock().insert(key.clone(), missing);
        let found = lookups.find(&function, MonotonicMs(0)).now_or_never();
        assert!(found.is_none(), "a controller is asked");
        let away = async { Err(Error::new(ErrorCode::Unavailable, "no leader")) };
        let pending_query = LookupState::InFlight(away.boxed().shared());
        lookups.slots.lock().insert(key, pending_query);
        let found = lookups.find(&function, MonotonicMs(0)).await.unwrap();
        assert!(found.is_pending(None));
    }

    #[tokio::test]
    async fn that_a_function_was_missing_is_not_said_to_an_event() {
        let lookups = lookups(&NodeEnv::system().clock);
        let (function, until) = (function(), MonotonicMs(1_000));
        let key = FunctionKey::new(&function.account, &function.name);
        lookups
            .slots
            .lock()
            .insert(key, LookupState::Missing { until });
        let remembered = lookups.find(&function, MonotonicMs(0)).now_or_never();
        assert!(remembered.is_some_and(|found| found.is_err()));
        let request = lookups.find_for_event(&function).now_or_never();
        assert!(request.is_none(), "a controller is asked");
    }

    #[tokio::test]
    async fn a_lookup_ends_with_its_last_waiting_request() {
        let lookups = lookups(&NodeEnv::system().clock);
        let function = function();
        let now = MonotonicMs(1_000);
        let mut first = Box::pin(lookups.find(&function, now));
        let mut second = Box::pin(lookups.find(&function, now));
        assert!(first.as_mut().now_or_never().is_none());
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        assert_eq!(lookups.slots.lock().len(), 1, "the second waits");
        drop(second);
        assert_eq!(lookups.slots.lock().len(), 0);
    }
}
