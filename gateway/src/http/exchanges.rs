//! Tracks each request of a connection, and its memory, until the client has received the response.
//! A request with its response is called an exchange. This module also decides when to close a
//! connection: if the client stops reading a response, or sends no request for a long time.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use hearth_core::ids::MonotonicMs;
use hearth_core::limits::TIMEOUT_MAX_S;
use hearth_node::clock::SharedClock;
use hearth_routing::Budget;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;

/// How many times a connection is checked for timeouts within the duration of its shortest timeout.
const CHECKS: u32 = 4;
const SHORTEST_PAUSE: Duration = Duration::from_millis(10);
/// The time that running requests get to finish on a connection that is closing gracefully. It is
/// the longest function timeout, plus the waits before and after the run.
const LAST_RESPONSES: Duration = Duration::from_secs(TIMEOUT_MAX_S as u64 + 60);

/// The time limits of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConnectionTimeouts {
    /// How long a client may go without reading a pending response.
    pub(super) stall: Duration,
    /// How long a new connection may stay open before its first request.
    pub(super) first: Duration,
    /// How long a connection may stay idle between requests.
    pub(super) idle: Duration,
}

/// The reason why a connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CloseReason {
    /// The client is not reading any response.
    Stalled,
    /// The client has stopped reading one response, but other requests on the connection are not
    /// stalled.
    PartlyStalled,
    Idle,
}

impl CloseReason {
    /// Whether to abort the connection. Otherwise it is closed gracefully: running requests finish,
    /// and new requests use another connection. `dismissed` is the time since the graceful close
    /// started.
    pub(super) fn should_abort(self, is_http2: bool, dismissed: Option<Duration>) -> bool {
        match self {
            Self::Stalled => true,
            // With HTTP/1.1, one stalled response blocks all later ones, so abort at once. With
            // HTTP/2, the other requests first get time to finish.
            Self::PartlyStalled => {
                !is_http2 || dismissed.is_some_and(|past| past >= LAST_RESPONSES)
            }
            // Close an idle connection gracefully first, so that a request that is already in
            // transit is still served.
            Self::Idle => dismissed.is_some(),
        }
    }
}

/// The state of a connection's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    /// There is no request, or only a part of a handshake or of a head.
    Idle,
    /// All responses wait for the client to read them.
    Unread,
    Running,
}

/// A view of a connection's activity that does not keep its tracker alive.
#[derive(Debug)]
pub(super) struct ActivityProbe(Weak<Mutex<ExchangeTable>>);

impl ActivityProbe {
    /// Returns the activity and its start. `None`: the connection has become a WebSocket.
    pub(super) fn read(&self) -> Option<(Activity, MonotonicMs)> {
        let table = self.0.upgrade()?;
        let table = table.lock();
        Some(table.activity())
    }
}

#[derive(Debug)]
struct ExchangeTable {
    /// The open requests by id, each with the time since which it has waited for the client to
    /// read. `None` while the gateway or a function works on the request.
    open: HashMap<u64, Option<MonotonicMs>>,
    /// The number of the next request.
    next: u64,
    /// The time at which a request last began or completed.
    changed_at: MonotonicMs,
}

impl ExchangeTable {
    fn new(now: MonotonicMs) -> Self {
        Self {
            open: HashMap::new(),
            next: 0,
            changed_at: now,
        }
    }

    fn begin(&mut self) -> u64 {
        let id = self.next;
        self.next += 1;
        self.open.insert(id, None);
        id
    }

    fn end(&mut self, id: u64, now: MonotonicMs) {
        self.open.remove(&id);
        self.changed_at = now;
    }

    fn activity(&self) -> (Activity, MonotonicMs) {
        if self.open.values().any(Option::is_none) {
            return (Activity::Running, self.changed_at);
        }
        match self.open.values().flatten().max() {
            Some(since) => (Activity::Unread, *since),
            None => (Activity::Idle, self.changed_at),
        }
    }

    fn overdue(&self, now: MonotonicMs, limits: ConnectionTimeouts) -> Option<CloseReason> {
        let is_over =
            |since: MonotonicMs, limit: Duration| Duration::from_millis(now.since(since)) >= limit;
        if self.open.is_empty() {
            let has_started = self.next > 0;
            let limit = if has_started {
                limits.idle
            } else {
                limits.first
            };
            return is_over(self.changed_at, limit).then_some(CloseReason::Idle);
        }
        let waiting = self.open.values().flatten();
        let stalled = waiting.filter(|since| is_over(**since, limits.stall));
        match stalled.count() {
            0 => None,
            all if all == self.open.len() => Some(CloseReason::Stalled),
            _ => Some(CloseReason::PartlyStalled),
        }
    }
}

/// A cloneable handle that tracks the open exchanges (requests with their responses) of one
/// connection.
#[derive(Clone, Debug)]
pub(super) struct ExchangeTracker {
    clock: SharedClock,
    table: Arc<Mutex<ExchangeTable>>,
    /// This connection's share of the gateway's memory budget for bodies.
    memory: Arc<Budget>,
    /// This connection's share of the memory budget for unsigned requests.
    unauthenticated: Arc<Budget>,
}

impl ExchangeTracker {
    /// Creates the tracker for a connection. All connections share `memory`. They share
    /// `unauthenticated` for unsigned requests.
    pub(super) fn new(
        clock: SharedClock,
        memory: &Arc<Budget>,
        unauthenticated: &Arc<Budget>,
    ) -> Self {
        let now = MonotonicMs(clock.monotonic_ms());
        Self {
            clock,
            table: Arc::new(Mutex::new(ExchangeTable::new(now))),
            memory: memory.part(),
            unauthenticated: unauthenticated.part(),
        }
    }

    pub(super) fn now(&self) -> MonotonicMs {
        MonotonicMs(self.clock.monotonic_ms())
    }

    /// Starts an exchange for a new request.
    pub(super) fn begin(&self) -> Exchange {
        let now = self.now();
        let mut table = self.table.lock();
        table.changed_at = now;
        let id = table.begin();
        Exchange {
            id,
            of: self.clone(),
            counted: None,
        }
    }

    pub(super) fn activity_probe(&self) -> ActivityProbe {
        ActivityProbe(Arc::downgrade(&self.table))
    }

    /// Returns a test of whether no request is in flight. It is false once the tracker is dropped,
    /// because a connection that outlives its tracker is a WebSocket.
    pub(super) fn idle_test(&self) -> impl Fn() -> bool + Send + use<> {
        let table = Arc::downgrade(&self.table);
        move || {
            let table = table.upgrade();
            table.is_some_and(|table| table.lock().open.is_empty())
        }
    }

    /// Waits until the connection exceeds one of its timeouts, and returns the reason to close it.
    pub(super) async fn overdue(&self, limits: impl Fn() -> ConnectionTimeouts) -> CloseReason {
        let ConnectionTimeouts { stall, first, idle } = limits();
        let shortest = stall.min(first).min(idle);
        let pause = (shortest / CHECKS).max(SHORTEST_PAUSE);
        loop {
            tokio::time::sleep(pause).await;
            let (now, limits) = (self.now(), limits());
            let overdue = self.table.lock().overdue(now, limits);
            if let Some(overdue) = overdue {
                return overdue;
            }
        }
    }
}

/// A request and its response. The exchange ends when this is dropped.
#[derive(Debug)]
pub(super) struct Exchange {
    id: u64,
    of: ExchangeTracker,
    /// The in-flight requests gauge, once this request has been added to it.
    counted: Option<Gauge>,
}

impl Exchange {
    /// Returns the memory that the connection may use.
    pub(super) fn memory(&self) -> &Arc<Budget> {
        &self.of.memory
    }

    /// Returns the memory that the connection may use for unsigned requests.
    pub(super) fn unauthenticated(&self) -> &Arc<Budget> {
        &self.of.unauthenticated
    }

    /// Counts the request as in flight until the client has its response. Call it only once.
    pub(super) fn count(&mut self, in_flight: &Gauge) {
        in_flight.inc();
        self.counted = Some(in_flight.clone());
    }

    /// Records that from now on the client has data to read.
    pub(super) fn mark_waiting_for_client(&self) {
        let now = self.of.now();
        self.of.table.lock().open.insert(self.id, Some(now));
    }

    /// Records that the client has read all data so far and that the gateway is producing more, so
    /// this time does not count as a client stall.
    pub(super) fn work(&self) {
        self.of.table.lock().open.insert(self.id, None);
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let now = self.of.now();
        self.of.table.lock().end(self.id, now);
        if let Some(in_flight) = &self.counted {
            in_flight.dec();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: ConnectionTimeouts = ConnectionTimeouts {
        stall: Duration::from_millis(100),
        first: Duration::from_millis(50),
        idle: Duration::from_millis(300),
    };

    #[test]
    fn only_what_waits_for_the_client_stalls_and_only_without_requests_it_is_idle() {
        let mut table = ExchangeTable::new(MonotonicMs(0));
        let overdue = |table: &ExchangeTable, now| table.overdue(MonotonicMs(now), LIMITS);
        assert_eq!(overdue(&table, 49), None);
        assert_eq!(overdue(&table, 50), Some(CloseReason::Idle));
        let (working, taking) = (table.begin(), table.begin());
        assert_eq!(overdue(&table, 9_000), None, "functions take their time");
        table.open.insert(taking, Some(MonotonicMs(9_000)));
        assert_eq!(overdue(&table, 9_099), None);
        assert_eq!(overdue(&table, 9_100), Some(CloseReason::PartlyStalled));
        table.open.insert(working, Some(MonotonicMs(9_001)));
        assert_eq!(overdue(&table, 9_100), Some(CloseReason::PartlyStalled));
        assert_eq!(overdue(&table, 9_101), Some(CloseReason::Stalled));
        table.open.insert(working, None);
        table.end(taking, MonotonicMs(9_100));
        assert_eq!(overdue(&table, 9_900), None);
        table.end(working, MonotonicMs(9_900));
        assert_eq!(overdue(&table, 10_199), None);
        assert_eq!(overdue(&table, 10_200), Some(CloseReason::Idle));
    }

    #[test]
    fn an_unread_http2_response_does_not_cut_others_that_can_end() {
        let is_cut = |overdue: CloseReason| {
            let (now, last) = (Some(Duration::ZERO), Some(LAST_RESPONSES));
            [(false, None), (true, None), (true, now), (true, last)]
                .map(|(is_http2, dismissed)| overdue.should_abort(is_http2, dismissed))
        };
        assert_eq!(is_cut(CloseReason::Stalled), [true, true, true, true]);
        assert_eq!(
            is_cut(CloseReason::PartlyStalled),
            [true, false, false, true]
        );
        assert_eq!(is_cut(CloseReason::Idle), [false, false, true, true]);
    }
}
