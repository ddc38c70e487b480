//! The parts of a response that are sent while the function still produces it. The gateway limits
//! the bytes in flight. So a client that reads slowly stalls only its own function.

use std::sync::Arc;

use bytes::Bytes;
use hearth_core::limits::FRAME_BYTES;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::outbox::Outbox;

/// The maximum number of in-flight bytes of one streamed response, even if the gateway requests a
/// larger window. The limit is Hearth-specific, and exists because these bytes occupy the worker's
/// memory.
const WINDOW_MAX_BYTES: usize = 4 << 20;

/// The flow-control window of one response: the bytes that may be sent.
#[derive(Debug)]
pub(crate) struct SendWindow {
    state: Mutex<State>,
    /// Signals new credit. At most one task waits, because one task sends a response.
    more: Notify,
}

#[derive(Debug)]
struct State {
    left: usize,
    /// Whether any bytes were sent.
    is_used: bool,
    is_closed: bool,
}

impl SendWindow {
    pub(super) fn new(bytes: u32) -> Arc<Self> {
        let left = usize::try_from(bytes).unwrap_or(usize::MAX);
        Arc::new(Self {
            state: Mutex::new(State {
                left: left.min(WINDOW_MAX_BYTES),
                is_used: false,
                is_closed: false,
            }),
            more: Notify::new(),
        })
    }

    /// Acquires credit for at most `wanted` bytes. Waits until there is some. Returns `None` if no
    /// caller waits for the response any more.
    async fn take(&self, wanted: usize) -> Option<usize> {
        loop {
            let more = self.more.notified();
            {
                let mut state = self.state.lock();
                if state.is_closed {
                    return None;
                }
                if state.left > 0 {
                    let taken = state.left.min(wanted);
                    state.left -= taken;
                    state.is_used = true;
                    return Some(taken);
                }
            }
            more.await;
        }
    }

    /// Adds credit, because the gateway forwarded this number of bytes.
    pub(super) fn add(&self, bytes: u32) {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        let mut state = self.state.lock();
        state.left = state.left.saturating_add(bytes).min(WINDOW_MAX_BYTES);
        drop(state);
        self.more.notify_one();
    }

    /// Closes the window, because the response has ended or no caller waits for it. Returns whether
    /// a part was sent.
    pub(super) fn close(&self) -> bool {
        let mut state = self.state.lock();
        state.is_closed = true;
        let is_used = state.is_used;
        drop(state);
        self.more.notify_one();
        is_used
    }
}

/// The channel for the parts of a sandbox's response.
#[derive(Clone, Debug)]
pub(crate) struct PartSender {
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) id: u64,
    pub(crate) window: Arc<SendWindow>,
}

impl PartSender {
    /// Waits until no caller waits for the response any more.
    pub(crate) async fn closed(&self) {
        loop {
            let more = self.window.more.notified();
            if self.window.state.lock().is_closed {
                return;
            }
            more.await;
        }
    }

    /// Sends a part in chunks, as soon as there is credit for them. Does nothing once no caller
    /// waits for it.
    pub(crate) async fn send(&self, mut payload: Bytes, content_type: &str) {
        while !payload.is_empty() {
            let Some(capacity) = self.window.take(payload.len().min(FRAME_BYTES)).await else {
                return;
            };
            self.outbox
                .send_part(self.id, payload.split_to(capacity), content_type);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn no_more_is_taken_than_was_given_and_a_closed_window_gives_nothing() {
        let window = SendWindow::new(10);
        assert_eq!(window.take(4).now_or_never(), Some(Some(4)));
        assert_eq!(window.take(100).now_or_never(), Some(Some(6)));
        assert_eq!(window.take(1).now_or_never(), None);
        window.add(3);
        assert_eq!(window.take(100).now_or_never(), Some(Some(3)));
        assert!(window.close());
        window.add(3);
        assert_eq!(window.take(1).now_or_never(), Some(None));
        assert!(!SendWindow::new(1).close(), "nothing was sent");
    }

    #[test]
    fn a_gateway_cannot_make_a_worker_hold_more_than_its_limit() {
        let window = SendWindow::new(u32::MAX);
        window.add(u32::MAX);
        assert_eq!(
            window.take(usize::MAX).now_or_never(),
            Some(Some(WINDOW_MAX_BYTES))
        );
    }
}
