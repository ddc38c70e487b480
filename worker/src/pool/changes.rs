//! A counter of load changes, with which each gateway's stream finds the changes that it has not
//! sent yet. [`crate::invoke`] has the messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::watch;

use super::gates::PermitGate;
use super::recent::RecentChanges;
use super::version::VersionPool;

/// A counter of changes with a notification, and lists of the changed objects.
///
/// Code that changes an object under a lock records the object and calls [`ChangeTracker::next`]
/// under the same lock. A [`ChangeReader`] reads the object under that lock too, so it misses no
/// change between two reads.
#[derive(Debug)]
pub(crate) struct ChangeTracker {
    count: AtomicU64,
    pub(super) versions: RecentChanges<VersionPool>,
    pub(super) gates: RecentChanges<PermitGate>,
    /// Whether a reader waits for the notification. Under load no reader waits, so a change costs
    /// only a counter increment.
    armed: AtomicBool,
    signal: watch::Sender<()>,
    urgent: watch::Sender<()>,
}

impl Default for ChangeTracker {
    fn default() -> Self {
        Self {
            count: AtomicU64::new(1),
            versions: RecentChanges::default(),
            gates: RecentChanges::default(),
            armed: AtomicBool::new(false),
            signal: watch::Sender::new(()),
            urgent: watch::Sender::new(()),
        }
    }
}

impl ChangeTracker {
    /// Counts a change that was just made and recorded, and notifies the readers that wait.
    pub(crate) fn next(&self) {
        // Sequentially consistent ordering, as in `ChangeReader::changed`, prevents a lost wakeup:
        // either this call sees that the reader waits, or the reader sees the new count.
        self.count.fetch_add(1, Ordering::SeqCst);
        if self.armed.load(Ordering::SeqCst) && self.armed.swap(false, Ordering::SeqCst) {
            self.signal.send_replace(());
        }
    }

    /// Notifies the readers that the last change must be sent immediately, because a request waits
    /// for it.
    pub(crate) fn notify_urgent(&self) {
        self.urgent.send_replace(());
    }

    /// Returns a reader that has seen nothing yet.
    pub(crate) fn reader(self: &Arc<Self>) -> ChangeReader {
        ChangeReader {
            signal: self.signal.subscribe(),
            urgent: self.urgent.subscribe(),
            mark: 0,
            versions_seen: None,
            gates_seen: None,
            changes: Arc::clone(self),
        }
    }
}

/// One gateway stream's cursor over the load changes, with which it finds those that it has not
/// sent yet.
#[derive(Debug)]
pub(crate) struct ChangeReader {
    changes: Arc<ChangeTracker>,
    signal: watch::Receiver<()>,
    urgent: watch::Receiver<()>,
    mark: u64,
    versions_seen: Option<u64>,
    gates_seen: Option<u64>,
}

/// The objects that changed since the reader's last read. `None` means all objects.
#[derive(Debug, Default)]
pub(crate) struct ChangeSet {
    pub(crate) versions: Option<Vec<Arc<VersionPool>>>,
    pub(crate) gates: Option<Vec<Arc<PermitGate>>>,
}

impl ChangeReader {
    /// Returns the changes since the last read.
    pub(crate) fn read(&mut self) -> ChangeSet {
        self.urgent.mark_unchanged();
        self.mark = self.changes.count.load(Ordering::SeqCst);
        ChangeSet {
            versions: self.changes.versions.since(&mut self.versions_seen),
            gates: self.changes.gates.since(&mut self.gates_seen),
        }
    }

    /// Waits for a change since the last read.
    pub(crate) async fn changed(&mut self) {
        self.signal.mark_unchanged();
        self.changes.armed.store(true, Ordering::SeqCst);
        if self.changes.count.load(Ordering::SeqCst) == self.mark {
            // Harmless: This cannot fail, because the sender lives in `changes`.
            let _ = self.signal.changed().await;
        }
    }

    /// Waits for a change since the last read that must be sent immediately.
    pub(crate) async fn urgent_change(&mut self) {
        // Harmless: This cannot fail, because the sender lives in `changes`.
        let _ = self.urgent.changed().await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn every_reader_hears_of_a_change_once() {
        let changes = Arc::new(ChangeTracker::default());
        let (mut a, mut b) = (changes.reader(), changes.reader());
        let (of_a, of_b) = (a.read(), b.read());
        assert!(of_a.versions.is_none(), "everything is new at first");
        assert!(of_b.gates.is_none());
        let mut waiting = Box::pin(a.changed());
        assert_eq!(waiting.as_mut().now_or_never(), None);
        changes.next();
        assert_eq!(waiting.as_mut().now_or_never(), Some(()));
        drop(waiting);
        assert_eq!(b.changed().now_or_never(), Some(()), "it did not wait then");
        a.read();
        b.read();
        assert_eq!(a.changed().now_or_never(), None);
        assert_eq!(b.changed().now_or_never(), None);
    }

    #[test]
    fn hurry_is_over_with_the_next_look() {
        let changes = Arc::new(ChangeTracker::default());
        let mut reader = changes.reader();
        changes.notify_urgent();
        assert_eq!(reader.urgent_change().now_or_never(), Some(()));
        changes.notify_urgent();
        reader.read();
        assert_eq!(reader.urgent_change().now_or_never(), None);
    }
}
