//! Collects catalog changes into batches, each of which is sent to a catalog reader as one update.

use std::collections::BTreeMap;

use bytes::Bytes;
use hearth_core::ids::{AccountId, NodeId};
use hearth_core::name::FunctionName;
use hearth_core::store::Key;
use hearth_proto::internal::v1 as pb;
use serde::Serialize;

use crate::state::nodes::RegisteredWorker;

/// Returns the JSON of one change.
pub(super) fn encoded(content: &impl Serialize) -> Bytes {
    serde_json::to_vec(content)
        .expect("the content has string keys and no failing serializers")
        .into()
}

/// Catalog changes that are sent to a reader in one update.
#[derive(Default)]
pub(super) struct ChangeBatch {
    pub(super) update: pb::CatalogUpdate,
    /// Documents of functions. `None` stands for a deleted function.
    functions: BTreeMap<(AccountId, FunctionName), Option<Bytes>>,
    /// Changed documents of services, by account and key.
    pub(super) documents: BTreeMap<(AccountId, Key), Bytes>,
    /// Size of all changes, bytes.
    pub(super) bytes: usize,
}

impl ChangeBatch {
    /// Adds a function in its current state (`now`), which may be newer than the change being
    /// reported. If the function was deleted or recreated after that change, nothing is added and
    /// the later change reports it. This is necessary because a reader dates a deletion by the log
    /// index of the update that carries it.
    pub(super) fn add(
        &mut self,
        account: AccountId,
        name: FunctionName,
        now: Option<Bytes>,
        is_deleted: bool,
    ) {
        if now.is_none() == is_deleted {
            self.bytes += now.as_ref().map_or(0, Bytes::len);
            self.functions.insert((account, name), now);
        }
    }

    pub(super) fn into_update(self) -> pb::CatalogUpdate {
        let mut update = self.update;
        update.documents.extend(self.documents.into_values());
        for ((account, name), document) in self.functions {
            match document {
                Some(document) => update.functions.push(document),
                None => update.deleted_functions.push(pb::FunctionKey {
                    account: account.as_str().to_owned(),
                    name: name.as_str().to_owned(),
                }),
            }
        }
        update
    }
}

/// Adds a worker. A worker without heartbeats is sent as removed, so that no gateway sends it
/// invocations.
pub(super) fn push_worker(
    update: &mut pb::CatalogUpdate,
    id: NodeId,
    worker: Option<&RegisteredWorker>,
    drain: bool,
) {
    match worker.filter(|w| w.reachable) {
        Some(worker) => update.workers.push(pb::WorkerAddress {
            id: id.0,
            incarnation: worker.registration.incarnation.0,
            addr: worker.registration.addr.clone(),
            draining: worker.draining || drain,
            labels: worker.registration.labels.clone().into_iter().collect(),
        }),
        None => update.deleted_workers.push(id.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A lagging reader may be sent a function in a newer state than the change it has reached, but
    /// a deletion must wait for its own change.
    #[test]
    fn a_deletion_is_sent_with_its_own_change() {
        let counts = |now: Option<&'static str>, is_deleted| {
            let mut batch = ChangeBatch::default();
            let (account, name) = ("123456789012".parse().unwrap(), "f".parse().unwrap());
            batch.add(account, name, now.map(Bytes::from), is_deleted);
            let update = batch.into_update();
            (update.functions.len(), update.deleted_functions.len())
        };
        assert_eq!(counts(Some("{}"), false), (1, 0));
        assert_eq!(counts(None, true), (0, 1));
        assert_eq!(counts(None, false), (0, 0), "deleted since");
        assert_eq!(counts(Some("{}"), true), (0, 0), "recreated since");
    }
}
