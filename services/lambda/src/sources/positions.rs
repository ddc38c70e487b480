//! Stores a mapping's position in each shard of its stream, and the processing result that the
//! mapping shows. The replicated store has one document for each shard, and one for the source as a
//! whole.
//!
//! Each write is conditional on the revision that it replaces. So a gateway that still reads a
//! shard after another gateway took it over cannot move the position back.

use std::collections::BTreeMap;
use std::time::Duration;

use hearth_core::control::{ControlReply, ControlRequest};
use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::store::{
    Conflict, DocumentContent, DocumentQuery, DocumentType as _, DocumentWrite, JsonBody, Key,
    KeyPrefix, Transaction, TransactionCheck,
};

use super::receiver::EventReceiver;
use crate::events::EventRunner;
use crate::mapping::stream::{SOURCE, ShardProgress};

/// The number of documents per response page.
const PAGE: usize = 500;
/// The timeout for storing a processing result, so that readers keep working while the controllers
/// are unavailable.
const SHOW_TIMEOUT: Duration = Duration::from_secs(2);

/// A stored position with its revision.
pub(super) type StoredPosition = (u64, ShardProgress);

/// The positions of one mapping.
#[derive(Clone, Copy, Debug)]
pub(super) struct PositionStore<'a> {
    pub(super) events: &'a EventRunner,
    pub(super) receiver: &'a EventReceiver,
    /// The id of the mapping.
    pub(super) mapping: &'a str,
}

impl PositionStore<'_> {
    /// Stores the result of the last connection attempt or batch, unless it equals `output`, the
    /// result that was stored last. A failure to store it is ignored, because a newer result will
    /// follow.
    // Harmless: the status is only displayed, and the next result is stored again.
    pub(super) async fn store_result(
        &self,
        output: &mut Option<ShardProgress>,
        result: ShardProgress,
    ) {
        if output.as_ref() == Some(&result) {
            return;
        }
        let storing = async {
            let known = self.all().await.ok()?;
            let revision = known.get(SOURCE).map(|(revision, _)| *revision);
            let stored = self.store(SOURCE, revision, Some(&result)).await;
            stored.ok()?.ok()
        };
        let stored = tokio::time::timeout(SHOW_TIMEOUT, storing).await;
        if matches!(stored, Ok(Some(_))) {
            *output = Some(result);
        }
    }

    /// Returns all positions by the ids of their shards.
    pub(super) async fn all(&self) -> Result<BTreeMap<String, StoredPosition>> {
        let mut all = BTreeMap::new();
        let own = ShardProgress::name(self.mapping, "");
        let mut after = None;
        loop {
            let query = DocumentQuery::Scan {
                prefix: KeyPrefix::new(ShardProgress::KIND, &own),
                after,
                limit: PAGE,
            };
            let account = self.receiver.key.account.clone();
            let request = ControlRequest::QueryDocuments { account, query };
            let page = match self.events.controllers.execute(&request).await? {
                ControlReply::Documents(page) => page,
                other => return Err(unexpected(&other)),
            };
            after = page.documents.last().map(|(key, _)| key.name.clone());
            for (key, document) in page.documents {
                let progress = document.content.body.read();
                let progress = progress.map_err(|error| internal(&error))?;
                let shard = key.name.strip_prefix(&own).unwrap_or_default();
                all.insert(shard.to_owned(), (document.revision, progress));
            }
            if !page.more {
                return Ok(all);
            }
        }
    }

    /// Stores the position in a shard, replacing the known revision. `None` deletes it.
    pub(super) async fn store(
        &self,
        shard: &str,
        revision: Option<u64>,
        progress: Option<&ShardProgress>,
    ) -> Result<std::result::Result<u64, Conflict>> {
        let key = Key::new(
            ShardProgress::KIND,
            ShardProgress::name(self.mapping, shard),
        );
        let check = match revision {
            Some(revision) => TransactionCheck::Revision(key.clone(), revision),
            None => TransactionCheck::Absent(key.clone()),
        };
        let account = &self.receiver.key.account;
        let is_deleted = || !self.receiver.exists(self.events, self.mapping);
        if revision.is_none() && is_deleted() {
            // Do not create a position for a deleted mapping. Its positions were deleted with it,
            // so a new one would never be cleaned up.
            return Ok(Err(Conflict { check: 0 }));
        }
        let content = progress.map(|progress| {
            Ok::<_, Error>(DocumentContent {
                schema: ShardProgress::SCHEMA,
                tags: BTreeMap::new(),
                body: JsonBody::from_value(progress).map_err(|error| internal(&error))?,
                secret: None,
                blobs: Vec::new(),
            })
        });
        let write = DocumentWrite {
            key,
            content: content.transpose()?,
        };
        let transaction = Transaction {
            account: account.clone(),
            checks: vec![check],
            writes: vec![write],
        };
        let request = ControlRequest::Transact { transaction };
        match self.events.controllers.execute(&request).await? {
            ControlReply::Transacted(result) => Ok(result),
            other => Err(unexpected(&other)),
        }
    }
}

fn unexpected(reply: &ControlReply) -> Error {
    let text = format!(
        "a controller returned an unexpected response: {}",
        reply.variant()
    );
    Error::new(ErrorCode::Internal, text)
}

fn internal(error: &serde_json::Error) -> Error {
    let text = format!("the position in a shard is invalid: {error}");
    Error::new(ErrorCode::Internal, text)
}
