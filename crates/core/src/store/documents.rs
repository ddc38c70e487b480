//! The documents of all accounts, and the changes that transactions make.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use serde::{Deserialize, Serialize, Serializer};

use super::{
    Blob, ChangedDocument, Conflict, Document, DocumentQuery, DocumentSizes, DocumentWrite, Key,
    KeyPrefix, Transaction, TransactionCheck, USAGE_KIND,
};
use crate::ids::AccountId;
use crate::planted::{self, PlantedBug};

/// The maximum number of documents in one response, even if a query requests more.
const PAGE_MAX: usize = 1_000;
/// The maximum total size of the document bodies in one response, in bytes: a quarter of the
/// largest gRPC message. A page always has at least one document, even if that one exceeds the
/// limit.
const PAGE_BYTES: usize = 2 << 20;

type DocumentsByName = BTreeMap<String, Document>;

/// Documents by account, kind and name.
type DocumentsByAccount = BTreeMap<AccountId, BTreeMap<String, DocumentsByName>>;

/// All documents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "DocumentsByAccount")]
pub struct Documents {
    all: DocumentsByAccount,
    /// Documents that refer to blobs. This index is derived from `all`.
    with_blobs: BTreeMap<AccountId, BTreeSet<Key>>,
    sizes: DocumentSizes,
}

impl From<DocumentsByAccount> for Documents {
    fn from(all: DocumentsByAccount) -> Self {
        let mut with_blobs: BTreeMap<AccountId, BTreeSet<Key>> = BTreeMap::new();
        let mut sizes = DocumentSizes::default();
        for (account, of_account) in &all {
            for (kind, of_kind) in of_account {
                for (name, document) in of_kind {
                    sizes.replace(
                        account,
                        &Key::new(kind, name),
                        None,
                        Some(&document.content),
                    );
                }
                let found = of_kind
                    .iter()
                    .filter(|(_, one)| !one.content.blobs.is_empty());
                let keys: BTreeSet<Key> = found.map(|(name, _)| Key::new(kind, name)).collect();
                if !keys.is_empty() {
                    with_blobs.entry(account.clone()).or_default().extend(keys);
                }
            }
        }
        Self {
            all,
            with_blobs,
            sizes,
        }
    }
}

impl Serialize for Documents {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.all.serialize(serializer)
    }
}

/// A response to a [`DocumentQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// Documents by name. A document that was requested by its key and does not exist is omitted.
    pub documents: Vec<(Key, Document)>,
    /// Whether there are more documents after the last one.
    pub more: bool,
}

/// A stored document that is not of the type of its kind. The parser's message is omitted, because
/// it may quote a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the stored document {} {} is corrupted or from a newer release: upgrade Hearth, or restore a backup",
    .0.kind,
    .0.name
)]
pub struct UnreadableDocument(Key);

impl Document {
    /// Deserializes the body. `key` names the document in the error.
    ///
    /// # Errors
    /// The body is not of this type.
    pub fn read<T: serde::de::DeserializeOwned>(&self, key: &Key) -> Result<T, UnreadableDocument> {
        let read = self.content.body.read();
        read.map_err(|_| UnreadableDocument(key.clone()))
    }
}

impl Documents {
    /// Returns the body of a document, or `None` if there is no such document.
    ///
    /// # Errors
    /// The document exists, but is not of this type.
    pub fn read<T: super::DocumentType>(
        &self,
        account: &AccountId,
        name: &str,
    ) -> Result<Option<T>, UnreadableDocument> {
        let key = Key::new(T::KIND, name);
        let document = self.get(account, &key);
        document.map(|document| document.read(&key)).transpose()
    }

    /// Whether there is no document.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Checks and applies a transaction, assuming that no function references any resource.
    /// `revision` must be greater than that of all earlier transactions.
    ///
    /// # Errors
    /// A check failed. Nothing was changed.
    pub fn transact(&mut self, revision: u64, transaction: &Transaction) -> Result<(), Conflict> {
        self.check(transaction, |_| false)?;
        self.write(revision, transaction);
        Ok(())
    }

    /// Checks the conditions of a transaction. `is_used` says whether a function of the account
    /// references an ARN.
    ///
    /// # Errors
    /// A check failed.
    pub fn check(
        &self,
        transaction: &Transaction,
        is_used: impl Fn(&str) -> bool,
    ) -> Result<(), Conflict> {
        let fails = |check: &TransactionCheck| !self.holds(&transaction.account, check, &is_used);
        match transaction.checks.iter().position(fails) {
            Some(check) => Err(Conflict { check }),
            None => Ok(()),
        }
    }

    /// Applies the writes of a transaction whose checks passed.
    pub fn write(&mut self, revision: u64, transaction: &Transaction) {
        for write in &transaction.writes {
            self.write_one(&transaction.account, revision, write);
        }
    }

    fn holds(
        &self,
        account: &AccountId,
        check: &TransactionCheck,
        is_used: impl Fn(&str) -> bool,
    ) -> bool {
        match check {
            TransactionCheck::Unused(arn) => !is_used(arn),
            TransactionCheck::Revision(key, revision) => {
                let found = self.get(account, key);
                let is_same = |document: &Document| document.revision == *revision;
                found.is_some_and(is_same) || planted::is_planted(PlantedBug::RevisionIgnored)
            }
            TransactionCheck::Absent(key) => self.get(account, key).is_none(),
            TransactionCheck::Empty(prefix) => self.scan(account, prefix, None).next().is_none(),
            TransactionCheck::Fewer(prefix, max) => {
                let max = usize::try_from(*max).unwrap_or(usize::MAX);
                self.scan(account, prefix, None).take(max).count() < max
            }
        }
    }

    fn write_one(&mut self, account: &AccountId, revision: u64, write: &DocumentWrite) {
        let Key { kind, name } = &write.key;
        self.index_blobs(account, write);
        let old = self
            .all
            .get(account)
            .and_then(|of_account| of_account.get(kind)?.get(name));
        let old = old.map(|document| &document.content);
        let new = write.content.as_ref();
        self.sizes.replace(account, &write.key, old, new);
        if let Some(content) = &write.content {
            let content = content.clone();
            let of_account = self.all.entry(account.clone()).or_default();
            let of_kind = of_account.entry(kind.clone()).or_default();
            of_kind.insert(name.clone(), Document { revision, content });
            return;
        }
        // Delete the document, and also the maps of its kind and account if they become empty, so
        // that they use no memory.
        let Some(of_account) = self.all.get_mut(account) else {
            return;
        };
        if let Some(of_kind) = of_account.get_mut(kind) {
            of_kind.remove(name);
            if of_kind.is_empty() {
                of_account.remove(kind);
            }
        }
        if of_account.is_empty() {
            self.all.remove(account);
        }
    }

    fn index_blobs(&mut self, account: &AccountId, write: &DocumentWrite) {
        let blobs = write.content.as_ref().map(|content| &content.blobs);
        if blobs.is_some_and(|blobs| !blobs.is_empty()) {
            let keys = self.with_blobs.entry(account.clone()).or_default();
            keys.insert(write.key.clone());
        } else if let Some(keys) = self.with_blobs.get_mut(account) {
            keys.remove(&write.key);
            if keys.is_empty() {
                self.with_blobs.remove(account);
            }
        }
    }

    /// Blobs that documents of an account refer to, once for each document.
    pub fn blobs_of(&self, account: &AccountId) -> impl Iterator<Item = &Blob> {
        let keys = self.with_blobs.get_key_value(account);
        let keys = keys.into_iter();
        let keys = keys.flat_map(|(account, keys)| keys.iter().map(move |key| (account, key)));
        let documents = keys.filter_map(|(account, key)| self.get(account, key));
        documents.flat_map(|document| &document.content.blobs)
    }

    /// The blobs that documents of all accounts refer to, once for each document.
    pub fn blobs(&self) -> impl Iterator<Item = &Blob> {
        let accounts = self.with_blobs.keys();
        accounts.flat_map(|account| self.blobs_of(account))
    }

    /// Returns the bytes that the documents occupy.
    pub fn sizes(&self) -> &DocumentSizes {
        &self.sizes
    }

    /// Returns the accounts that have documents.
    pub fn accounts(&self) -> impl Iterator<Item = &AccountId> {
        self.all.keys()
    }

    /// Returns a document.
    pub fn get(&self, account: &AccountId, key: &Key) -> Option<&Document> {
        self.all.get(account)?.get(&key.kind)?.get(&key.name)
    }

    /// Returns the change notification for a document that was changed at the log index `index`. It
    /// has the document's current content.
    pub fn changed(&self, account: &AccountId, key: &Key, index: u64) -> ChangedDocument {
        changed(account, key.clone(), index, self.get(account, key))
    }

    /// Returns all documents of some kinds.
    pub fn of_kinds<'a>(
        &'a self,
        kinds: &'a BTreeSet<String>,
    ) -> impl Iterator<Item = ChangedDocument> + 'a {
        self.all.iter().flat_map(move |(account, of_account)| {
            let expected = kinds
                .iter()
                .filter_map(|kind| of_account.get_key_value(kind));
            expected.flat_map(move |(kind, all)| {
                all.iter().map(move |(name, document)| {
                    changed(account, Key::new(kind, name), 0, Some(document))
                })
            })
        })
    }

    /// Returns the documents whose names have the prefix and sort after `after`, in name order.
    pub(crate) fn scan<'a>(
        &'a self,
        account: &AccountId,
        prefix: &'a KeyPrefix,
        after: Option<&'a str>,
    ) -> impl Iterator<Item = (&'a String, &'a Document)> + use<'a> {
        let begin = prefix.name.as_str();
        let start = match after.filter(|after| *after >= begin) {
            Some(after) => Excluded(after),
            None => Included(begin),
        };
        let of_account = self.all.get(account);
        let of_kind = of_account.and_then(|of_account| of_account.get(&prefix.kind));
        of_kind
            .into_iter()
            .flat_map(move |all| all.range::<str, _>((start, Unbounded)))
            .take_while(move |(name, _)| name.starts_with(begin))
    }

    /// Runs a query.
    pub fn query(&self, account: &AccountId, query: &DocumentQuery) -> Page {
        match query {
            DocumentQuery::Get(keys) => {
                let found = keys.iter().take(PAGE_MAX).filter_map(|key| {
                    let document = self.get(account, key)?;
                    Some((key.clone(), document))
                });
                page(found, PAGE_MAX)
            }
            DocumentQuery::Scan {
                prefix,
                after,
                limit,
            } => {
                let found = self.scan(account, prefix, after.as_deref());
                let found = found.map(|(name, document)| (Key::new(&prefix.kind, name), document));
                page(found, *limit)
            }
            DocumentQuery::Any { limit } => {
                let kinds = self.all.get(account).into_iter().flatten();
                let kinds = kinds.filter(|(kind, _)| kind.as_str() != USAGE_KIND);
                let found = kinds.flat_map(|(kind, all)| {
                    all.iter()
                        .map(move |(name, one)| (Key::new(kind, name), one))
                });
                page(found, *limit)
            }
        }
    }
}

fn changed(
    account: &AccountId,
    key: Key,
    index: u64,
    document: Option<&Document>,
) -> ChangedDocument {
    ChangedDocument {
        account: account.clone(),
        key,
        revision: document.map_or(index, |document| document.revision),
        content: document.map(|document| document.content.clone().without_secret()),
    }
}

/// Returns as many documents as fit into a response.
fn page<'a>(found: impl Iterator<Item = (Key, &'a Document)>, limit: usize) -> Page {
    let limit = limit.clamp(1, PAGE_MAX);
    let mut page = Page::default();
    let mut bytes = 0;
    for (key, document) in found {
        bytes += document.content.bytes();
        if page.documents.len() == limit || (bytes > PAGE_BYTES && !page.documents.is_empty()) {
            page.more = true;
            return page;
        }
        page.documents.push((key, document.clone()));
    }
    page
}
