//! Holds requests while no connection to the storage node can be made, because most SDKs give up
//! before a restart or a failover completes. A request that was sent is never repeated here.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hearth_core::Backoff;
use hearth_node::clock::SharedClock;
use hearth_node::slots::{Slot, Slots};
use http::{Request, Response};
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use reqwest::Body;

use crate::earlier_node;
use crate::storage::ItemsRequest;
use crate::storage_node::{NodeBuild, SendFailure, StorageNodeClient};

/// The longest time for which a request is held. The node holds it as long for its database.
const HOLD_MS: u64 = 40_000;
/// The least timeout of a request to the node. It covers both holds.
pub(crate) const TIMEOUT_MIN: Duration = Duration::from_millis(2 * HOLD_MS + 10_000);
const PAUSES: Backoff = Backoff::from_millis(50, 500);
/// A held request takes one slot, and one more for each [`SLOT_BYTES`] of a body in memory.
/// Invocations need that memory too.
const SLOTS: usize = 1_024;
const SLOT_BYTES: usize = 64 << 10;
/// The time for which a request waits for another request's probe of a long outage.
const PROBE_WAIT: Duration = Duration::from_millis(250);

/// A series of failed connection attempts. The times are monotonic.
#[derive(Debug)]
struct Outage {
    first_ms: u64,
    last_ms: u64,
    reason: String,
}

impl Outage {
    /// Whether it has lasted until now. Without recent attempts, the node may have been back.
    fn is_current(&self, now_ms: u64) -> bool {
        now_ms < self.last_ms + HOLD_MS
    }

    fn is_long(&self, now_ms: u64) -> bool {
        self.is_current(now_ms) && now_ms >= self.first_ms + HOLD_MS
    }
}

/// A gateway's client of the storage node.
#[derive(Debug)]
pub(crate) struct HoldingClient {
    node: StorageNodeClient,
    clock: SharedClock,
    slots: Slots,
    outage: Mutex<Option<Outage>>,
    /// During a long outage, only the request with this lock waits for a connection.
    probe: tokio::sync::Mutex<()>,
}

impl HoldingClient {
    pub(crate) fn new(node: StorageNodeClient, clock: SharedClock) -> Self {
        Self {
            node,
            clock,
            slots: Slots::new(SLOTS),
            outage: Mutex::default(),
            probe: tokio::sync::Mutex::default(),
        }
    }

    /// Sends a request once. While it is held, it counts against the share of `account`.
    pub(crate) async fn send(
        &self,
        api: &'static str,
        account: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, SendFailure> {
        let deadline_ms = self.clock.monotonic_ms() + HOLD_MS;
        let bytes = request.body().as_bytes().map_or(0, <[u8]>::len);
        let (mut head, body) = request.into_parts();
        let is_of_items = head.extensions.get::<ItemsRequest>().is_some();
        let (api, mut build) = (if is_of_items { "items" } else { api }, NodeBuild::Current);
        let body = SharedBody(Arc::new(Mutex::new(body)));
        let (mut slots, mut pauses) = (None, 0);
        if self.long_outage().is_some() {
            self.probe().await.map_err(SendFailure::NoConnection)?;
        }
        loop {
            let attempt = Request::from_parts(head.clone(), Body::wrap(body.clone()));
            let reason = match self.node.try_send(build, api, attempt).await {
                Ok(response) => {
                    *self.outage.lock() = None;
                    return Ok(response);
                }
                Err(SendFailure::EarlierNode) if !is_of_items => {
                    let (body, now_ms) = (body.0.lock(), self.clock.unix_ms());
                    earlier_node::sign(&mut head, api, body.as_bytes().unwrap_or_default(), now_ms)
                        .map_err(SendFailure::Other)?;
                    build = NodeBuild::Any;
                    continue;
                }
                Err(SendFailure::NoConnection(reason)) => reason,
                Err(failure) => return Err(failure),
            };
            self.record_failure(&reason);
            if self.clock.monotonic_ms() >= deadline_ms || self.long_outage().is_some() {
                return Err(SendFailure::NoConnection(reason));
            }
            if slots.is_none() {
                let full = format!("{reason}, and too many requests wait for it");
                let full = || SendFailure::NoConnection(full);
                slots = Some(self.take_slots(account, bytes).ok_or_else(full)?);
            }
            tokio::time::sleep(PAUSES.delay(pauses)).await;
            pauses += 1;
        }
    }

    fn take_slots(&self, account: &str, bytes: usize) -> Option<Vec<Slot>> {
        let take = |_| self.slots.try_acquire(account);
        (0..=bytes / SLOT_BYTES).map(take).collect()
    }

    /// Returns the last failure, if the node has been down for longer than a request is held.
    fn long_outage(&self) -> Option<String> {
        let (now_ms, outage) = (self.clock.monotonic_ms(), self.outage.lock());
        let long = outage.as_ref().filter(|outage| outage.is_long(now_ms));
        long.map(|outage| outage.reason.clone())
    }

    fn record_failure(&self, reason: &str) {
        let (now_ms, mut outage) = (self.clock.monotonic_ms(), self.outage.lock());
        let current = outage.take().filter(|outage| outage.is_current(now_ms));
        *outage = Some(Outage {
            first_ms: current.map_or(now_ms, |outage| outage.first_ms),
            last_ms: now_ms,
            reason: reason.to_owned(),
        });
    }

    /// Checks whether a long outage is over.
    async fn probe(&self) -> Result<(), String> {
        let turn = tokio::time::timeout(PROBE_WAIT, self.probe.lock()).await;
        let Some(reason) = self.long_outage() else {
            return Ok(());
        };
        if turn.is_err() {
            return Err(reason);
        }
        let connected = self.node.check_connection().await;
        match &connected {
            Ok(()) => *self.outage.lock() = None,
            Err(reason) => self.record_failure(reason),
        }
        connected
    }
}

/// A body that outlives the attempts without a connection. They never read it.
#[derive(Clone)]
struct SharedBody(Arc<Mutex<Body>>);

impl hyper::body::Body for SharedBody {
    type Data = Bytes;
    type Error = reqwest::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, reqwest::Error>>> {
        let mut body = self.0.lock();
        hyper::body::Body::poll_frame(Pin::new(&mut *body), cx)
    }

    fn is_end_stream(&self) -> bool {
        hyper::body::Body::is_end_stream(&*self.0.lock())
    }

    fn size_hint(&self) -> SizeHint {
        hyper::body::Body::size_hint(&*self.0.lock())
    }
}
