//! The replicated document store: its types, and the rules for transactions.
//!
//! A document is one thing that a service stores for an account: a parameter, a secret, a queue.
//! Its body is the service's own JSON, which the store does not read. A handler reads documents,
//! decides, and sends a [`Transaction`]. The writes are applied if all checks pass, and otherwise
//! none is. So a new service needs no new command in the log.

mod document;
mod documents;
mod sizes;

pub use document::{Blob, Document, DocumentContent, DocumentType, JsonBody, Secret};
pub use documents::{Documents, Page};
pub use sizes::DocumentSizes;

use serde::{Deserialize, Serialize};

use crate::ids::AccountId;

/// The maximum number of checks, and of writes, in one transaction. The limit is ours, and bounds
/// the work of `apply`.
pub const TRANSACTION_MAX: usize = 100;

/// The name of a document within its account.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key {
    /// Service and kind of the document: `ssm/parameter`.
    pub kind: String,
    /// The document's own name, unique within its kind.
    pub name: String,
}

impl Key {
    /// Builds the key of a document.
    pub fn new(kind: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            kind: kind.into(),
            name: name.into(),
        }
    }
}

/// All documents of one kind whose names share a prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPrefix {
    /// Service and kind of the documents.
    pub kind: String,
    /// The name prefix. It is empty for all documents of the kind.
    pub name: String,
}

impl KeyPrefix {
    /// Builds the prefix for the documents of a kind with names that start with `name`.
    pub fn new(kind: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            kind: kind.into(),
            name: name.into(),
        }
    }
}

/// A precondition of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionCheck {
    /// The document still has the revision that was read.
    Revision(Key, u64),
    /// The document does not exist.
    Absent(Key),
    /// No document has this prefix.
    Empty(KeyPrefix),
    /// Fewer documents than the given number have this prefix.
    Fewer(KeyPrefix, u32),
    /// No function of the account references this ARN, subnet or security group in its
    /// configuration.
    Unused(String),
}

/// A change of one document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DocumentWrite {
    /// The document.
    pub key: Key,
    /// The new content; `None` deletes the document.
    pub content: Option<DocumentContent>,
}

/// Checks and writes that are applied atomically.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// The owner of all documents in the transaction.
    pub account: AccountId,
    /// Conditions, checked in this order.
    pub checks: Vec<TransactionCheck>,
    /// Changes, applied in this order.
    pub writes: Vec<DocumentWrite>,
}

/// The error for a check that failed. Nothing was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("check {check} of the transaction does not hold")]
pub struct Conflict {
    /// Index of the first check that failed.
    pub check: usize,
}

/// A document after a change, as readers of the catalog get it. It never has a secret part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedDocument {
    /// The owner.
    pub account: AccountId,
    /// The document.
    pub key: Key,
    /// Revision of the document. For a deleted document, it is the log index of a change at which
    /// the document was missing.
    pub revision: u64,
    /// The content, or `None` for a deleted document.
    pub content: Option<DocumentContent>,
}

/// A query for documents of one account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DocumentQuery {
    /// The documents with these keys, in this order.
    Get(Vec<Key>),
    /// Documents with a prefix, by name.
    Scan {
        /// The prefix of the documents.
        prefix: KeyPrefix,
        /// Only names after this one.
        after: Option<String>,
        /// The maximum number of documents in the response.
        limit: usize,
    },
}

#[cfg(test)]
mod tests;
