//! The sizes of documents, summed by account and kind, for dividing up the store's capacity.

use std::collections::BTreeMap;

use super::{DocumentContent, Key};
use crate::ids::AccountId;

/// The approximate size of a document in a Raft snapshot without its name and content, in bytes. It
/// is added to each document's size so that empty documents count too.
const OVERHEAD_BYTES: usize = 100;

/// Bytes by the kind of documents.
type BytesByKind = BTreeMap<String, u64>;

/// The bytes that documents occupy. The sums are derived from the documents and never stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DocumentSizes {
    all: BytesByKind,
    accounts: BTreeMap<AccountId, BytesByKind>,
}

impl DocumentSizes {
    /// Returns the bytes that one document counts for.
    pub fn document_bytes(name: &str, content: &DocumentContent) -> u64 {
        (OVERHEAD_BYTES + name.len() + content.bytes()) as u64
    }

    /// Returns the bytes of each kind, in all accounts together.
    pub fn by_kind(&self) -> impl Iterator<Item = (&str, u64)> {
        self.all.iter().map(|(kind, bytes)| (&**kind, *bytes))
    }

    /// Returns the accounts that have documents.
    pub fn accounts(&self) -> impl Iterator<Item = &AccountId> {
        self.accounts.keys()
    }

    /// Returns the bytes of each kind in one account.
    pub fn by_kind_in_account(&self, account: &AccountId) -> impl Iterator<Item = (&str, u64)> {
        let kinds = self.accounts.get(account).into_iter().flatten();
        kinds.map(|(kind, bytes)| (&**kind, *bytes))
    }

    /// Records that a document's content changes from `old` to `new`.
    pub(super) fn replace(
        &mut self,
        account: &AccountId,
        key: &Key,
        old: Option<&DocumentContent>,
        new: Option<&DocumentContent>,
    ) {
        let size = |content| Self::document_bytes(&key.name, content);
        let (old, new) = (old.map_or(0, size), new.map_or(0, size));
        let of_account = self.accounts.entry(account.clone()).or_default();
        for sums in [&mut self.all, &mut *of_account] {
            let sum = sums.entry(key.kind.clone()).or_default();
            *sum = sum.saturating_add(new).saturating_sub(old);
            if *sum == 0 {
                sums.remove(&key.kind);
            }
        }
        if of_account.is_empty() {
            self.accounts.remove(account);
        }
    }
}
