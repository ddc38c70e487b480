//! The list of gateways that read the catalog from this controller. Unlike workers, gateways do not
//! register with the cluster, so this list is how operators see them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hearth_proto::internal::v1 as pb;
use parking_lot::Mutex;

/// Maximum length of each text that a gateway reports about itself.
const TEXT_MAX: usize = 256;

/// The gateways that currently read the catalog from this controller. Clones share the list.
#[derive(Clone, Debug, Default)]
pub(crate) struct Readers {
    readers: Arc<Mutex<BTreeMap<u64, pb::GatewayReader>>>,
    next: Arc<AtomicU64>,
}

/// A gateway's entry in the list. Dropping it removes the gateway.
#[derive(Debug)]
pub(crate) struct ReaderGuard {
    readers: Readers,
    number: u64,
}

impl Readers {
    /// Adds a gateway that starts reading. The caller limits the number of gateways.
    pub(crate) fn begin(&self, request: &pb::WatchCatalogRequest) -> ReaderGuard {
        let text = |text: &str| text.chars().take(TEXT_MAX).collect();
        let reader = pb::GatewayReader {
            id: request.node_id,
            addr: text(&request.addr),
            release: text(&request.release),
        };
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.readers.lock().insert(number, reader);
        ReaderGuard {
            readers: self.clone(),
            number,
        }
    }

    /// Returns the gateways that currently read the catalog from this controller.
    pub(crate) fn all(&self) -> Vec<pb::GatewayReader> {
        self.readers.lock().values().cloned().collect()
    }
}

impl Drop for ReaderGuard {
    fn drop(&mut self) {
        self.readers.readers.lock().remove(&self.number);
    }
}
