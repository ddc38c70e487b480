//! An undo journal for multi-transaction work that another node may have to restart. Each
//! transaction records the documents that it creates. The restarting node deletes those documents
//! first, so that nothing is created twice.

use std::collections::BTreeMap;

use hearth_core::store::{
    DocumentContent, DocumentType, DocumentWrite, JsonBody, Key, Transaction, TransactionCheck,
};
use serde::{Deserialize, Serialize};

use crate::{Context, Error, StoredDocument};

/// The number of journal entries deleted per transaction.
const AT_ONCE: usize = 50;

/// The documents that one transaction created.
#[derive(Debug, Serialize, Deserialize)]
struct JournalEntry(Vec<Key>);

impl DocumentType for JournalEntry {
    const KIND: &'static str = "kit/made";
}

/// Adds a journal entry named `name` that lists the documents that the transaction creates. Does
/// nothing if the transaction creates none.
pub(crate) fn add_journal_entry(transaction: &mut Transaction, name: String) {
    let checks = &transaction.checks;
    if !checks
        .iter()
        .any(|check| matches!(check, TransactionCheck::Absent(_)))
    {
        return;
    }
    // A written document counts as created unless the transaction checks its revision, which shows
    // that it was read before.
    let was_read = |key: &Key| {
        let is_of = |check: &TransactionCheck| matches!(check, TransactionCheck::Revision(known, _) if known == key);
        checks.iter().any(is_of)
    };
    let written = transaction.writes.iter();
    let written = written.filter(|write| write.content.is_some() && !was_read(&write.key));
    let created = JournalEntry(written.map(|write| write.key.clone()).collect());
    let body = JsonBody::from_value(&created).expect("keys have no failing serializers");
    let content = DocumentContent {
        schema: JournalEntry::SCHEMA,
        tags: BTreeMap::new(),
        body,
        secret: None,
        blobs: created.blobs(),
    };
    transaction.writes.push(DocumentWrite {
        key: Key::new(JournalEntry::KIND, name),
        content: Some(content),
    });
}

impl Context {
    /// Undoes the work recorded under the name `journal`: deletes the documents that it created,
    /// and its journal entries.
    ///
    /// # Errors
    /// The controllers do not respond.
    pub async fn undo(&self, journal: &str) -> Result<(), Error> {
        self.clear(&format!("{journal}/"), true).await
    }

    /// Makes recorded work permanent: deletes the entries of all journals whose names start with
    /// `prefix`, and keeps the created documents.
    ///
    /// # Errors
    /// The controllers do not respond.
    pub async fn keep(&self, prefix: &str) -> Result<(), Error> {
        self.clear(prefix, false).await
    }

    async fn clear(&self, prefix: &str, is_undone: bool) -> Result<(), Error> {
        let mut notes = Vec::new();
        self.each(prefix, |found: StoredDocument<JournalEntry>| {
            notes.push(found)
        })
        .await?;
        let at_once = if is_undone { 1 } else { AT_ONCE };
        for some in notes.chunks(at_once) {
            let mut plan = self.plan();
            for note in some {
                if is_undone {
                    plan.remove_keys(&note.value.0);
                }
                plan.remove::<JournalEntry>(&note.name);
            }
            self.commit(plan).await?;
        }
        Ok(())
    }
}
