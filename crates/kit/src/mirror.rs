//! The mirror of watched documents: a copy in the memory of each gateway, for lookups that cannot
//! wait for the controllers. The catalog's stream delivers a complete snapshot and then each
//! change. Documents that this gateway writes itself are in the mirror immediately.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound::{Included, Unbounded};
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::{ArcSwap, Guard};

use hearth_core::ids::AccountId;
use hearth_core::store::{ChangedDocument, Document, DocumentContent, Key, Transaction};

use crate::{DocumentType, StoredDocument};

/// A stored type that every gateway mirrors.
pub trait WatchedDocument: DocumentType {
    /// The form in which readers need the document, such as a policy that is already parsed.
    type View: Send + Sync + 'static;

    /// Builds the view of a document. Its secret part never reaches a mirror.
    fn view(found: StoredDocument<Self>) -> Self::View;

    /// Returns the ids by which a reader finds the document before it knows the account, such as
    /// access key ids. An id belongs to at most one document.
    fn ids(_view: &Self::View) -> Vec<String> {
        Vec::new()
    }
}

/// A type-erased view.
type AnyView = Arc<dyn Any + Send + Sync>;

/// Builds the view and the ids of a document.
type BuildViewFn = fn(Key, Document) -> Option<(AnyView, Vec<String>)>;

/// A kind of documents that is mirrored.
#[derive(Clone, Copy, Debug)]
pub struct WatchedKind {
    name: &'static str,
    read: BuildViewFn,
}

impl WatchedKind {
    /// Returns the kind of a type.
    pub fn of<T: WatchedDocument>() -> Self {
        Self {
            name: T::KIND,
            read: |key, document| {
                // A document from a later release is skipped, as if it did not exist.
                let view = T::view(StoredDocument::read(key, document).ok()?);
                let ids = T::ids(&view);
                Some((Arc::new(view), ids))
            },
        }
    }
}

/// A document in a mirror.
#[derive(Clone)]
struct MirrorEntry {
    /// Log index of the newest change that is known.
    revision: u64,
    /// Number of the last snapshot that had the document.
    snapshot: u64,
    /// The view, or `None` if this gateway deleted the document and the stream has not reported
    /// that yet.
    view: Option<AnyView>,
    ids: Vec<String>,
}

/// A version marker for an account's documents of one kind. Two markers are equal if no document
/// changed between them, so a reader can tell whether data derived from the documents is still
/// valid.
#[derive(Clone, Default)]
pub struct VersionMarker(Option<Arc<BTreeMap<String, MirrorEntry>>>);

impl PartialEq for VersionMarker {
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            (None, None) => true,
            _ => false,
        }
    }
}

impl std::fmt::Debug for VersionMarker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Mark")
    }
}

/// The documents of one kind.
#[derive(Clone, Default)]
struct DocumentsOfKind {
    documents: BTreeMap<AccountId, Arc<BTreeMap<String, MirrorEntry>>>,
    ids: Arc<HashMap<String, (AccountId, String)>>,
}

#[derive(Clone, Default)]
struct State {
    kinds: HashMap<&'static str, DocumentsOfKind>,
    /// Log index up to which the stream has reported everything. A document that is missing did not
    /// exist then.
    reported_index: u64,
    /// Number of the snapshot that arrived last or is arriving.
    snapshot: u64,
    is_partial: bool,
    is_complete: bool,
    /// The number of changes so far.
    version: u64,
}

/// The mirror of watched documents.
#[derive(Default)]
pub struct Mirror {
    kinds: BTreeMap<&'static str, BuildViewFn>,
    /// The documents. Readers take no lock, since each signed request reads. A writer copies what
    /// it changes.
    state: ArcSwap<State>,
    writer: Mutex<()>,
}

impl std::fmt::Debug for Mirror {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut shown = f.debug_struct("Mirror");
        shown
            .field("kinds", &self.kinds.keys())
            .finish_non_exhaustive()
    }
}

/// One update of the catalog's stream.
#[derive(Debug, Default)]
pub struct Update {
    /// Log index of the update.
    pub index: u64,
    /// Whether a snapshot starts with this update.
    pub begins: bool,
    /// Whether a snapshot ends with this update.
    pub completes: bool,
    /// Documents that changed, or that the snapshot contains.
    pub documents: Vec<ChangedDocument>,
}

impl Mirror {
    /// Creates an empty mirror of some kinds.
    pub fn new(kinds: impl IntoIterator<Item = WatchedKind>) -> Self {
        Self {
            kinds: kinds
                .into_iter()
                .map(|kind| (kind.name, kind.read))
                .collect(),
            state: ArcSwap::default(),
            writer: Mutex::default(),
        }
    }

    /// Returns the names of the mirrored kinds.
    pub fn kinds(&self) -> impl Iterator<Item = &'static str> + '_ {
        self.kinds.keys().copied()
    }

    fn state(&self) -> Guard<Arc<State>> {
        self.state.load()
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let _lock = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        let mut next = State::clone(&self.state.load());
        change(&mut next);
        next.version += 1;
        self.state.store(Arc::new(next));
    }

    /// Returns a number that increases with each change of any document.
    pub fn version(&self) -> u64 {
        self.state().version
    }

    /// Whether a complete snapshot has arrived. Until then a document that is missing may exist.
    pub fn is_complete(&self) -> bool {
        self.state().is_complete
    }

    /// Returns one document.
    pub fn get<T: WatchedDocument>(&self, account: &AccountId, name: &str) -> Option<Arc<T::View>> {
        self.state().get::<T>(account, name)
    }

    /// Returns the document with an id of [`WatchedDocument::ids`], and its account.
    pub fn by_id<T: WatchedDocument>(&self, id: &str) -> Option<(AccountId, Arc<T::View>)> {
        let state = self.state();
        let (account, name) = state.kinds.get(T::KIND)?.ids.get(id)?;
        Some((account.clone(), state.get::<T>(account, name)?))
    }

    /// Returns the owner of an id in another service's kind of documents.
    pub fn owner(&self, kind: &str, id: &str) -> Option<AccountId> {
        let state = self.state();
        let (account, _) = state.kinds.get(kind)?.ids.get(id)?;
        Some(account.clone())
    }

    /// Returns the documents of an account with names that begin with `prefix`, by name.
    pub fn all<T: WatchedDocument>(
        &self,
        account: &AccountId,
        prefix: &str,
    ) -> Vec<(String, Arc<T::View>)> {
        let state = self.state();
        let of_kind = state.kinds.get(T::KIND);
        let own = of_kind.and_then(|of_kind| of_kind.documents.get(account));
        own.into_iter()
            .flat_map(|own| own.range::<str, _>((Included(prefix), Unbounded)))
            .take_while(|(name, _)| name.starts_with(prefix))
            .filter_map(|(name, known)| Some((name.clone(), known.view_of::<T>()?)))
            .collect()
    }

    /// Returns the version marker of an account's documents of one kind.
    pub fn mark<T: WatchedDocument>(&self, account: &AccountId) -> VersionMarker {
        let state = self.state();
        let of_kind = state.kinds.get(T::KIND);
        VersionMarker(of_kind.and_then(|of_kind| of_kind.documents.get(account).cloned()))
    }

    /// Returns the accounts that have documents in the mirror.
    pub fn accounts(&self) -> BTreeSet<AccountId> {
        let state = self.state();
        let kinds = state.kinds.values();
        kinds
            .flat_map(|of_kind| of_kind.documents.keys().cloned())
            .collect()
    }

    /// All documents of all accounts.
    pub fn all_accounts_documents<T: WatchedDocument>(&self) -> Vec<(AccountId, Arc<T::View>)> {
        let state = self.state();
        let of_kind = state.kinds.get(T::KIND).into_iter();
        of_kind
            .flat_map(|of_kind| &of_kind.documents)
            .flat_map(|(account, own)| own.values().map(move |known| (account, known)))
            .filter_map(|(account, known)| Some((account.clone(), known.view_of::<T>()?)))
            .collect()
    }

    /// Applies an update from the stream. Updates arrive in log order.
    pub fn apply(&self, update: Update) {
        let documents = update.documents.into_iter();
        let read: Vec<_> = documents.filter_map(|one| self.read(one)).collect();
        self.change(|state| {
            if update.begins {
                state.snapshot += 1;
            }
            state.is_partial = (state.is_partial || update.begins) && !update.completes;
            if !state.is_partial {
                state.reported_index = update.index;
            }
            for one in read {
                state.take(one, true);
            }
            if update.completes {
                state.finish_snapshot(update.index);
            }
        });
    }

    /// Applies the documents that this gateway wrote. The controllers' response may arrive late, so
    /// newer changes are never overwritten.
    pub fn apply_local_write(&self, transaction: &Transaction, revision: u64) {
        let written = transaction.writes.iter().map(|write| ChangedDocument {
            account: transaction.account.clone(),
            key: write.key.clone(),
            revision,
            content: write.content.clone().map(DocumentContent::without_secret),
        });
        let read: Vec<_> = written.filter_map(|one| self.read(one)).collect();
        if read.is_empty() {
            return;
        }
        self.change(|state| {
            for one in read {
                state.take(one, false);
            }
        });
    }

    /// Records that the controllers' log has restarted: all known documents are older than the next
    /// ones.
    pub fn mark_log_restarted(&self) {
        self.change(|state| {
            state.reported_index = 0;
            let kinds = state.kinds.values_mut();
            let accounts = kinds.flat_map(|of_kind| of_kind.documents.values_mut());
            for known in accounts.flat_map(|own| Arc::make_mut(own).values_mut()) {
                known.revision = 0;
            }
        });
    }

    /// Decodes a document before the mirror is locked. Returns `None` if its kind is not mirrored.
    fn read(&self, changed: ChangedDocument) -> Option<Change> {
        let ChangedDocument {
            account,
            key,
            revision,
            content,
        } = changed;
        let (kind, read) = self.kinds.get_key_value(key.kind.as_str())?;
        let name = key.name.clone();
        let view = content.and_then(|content| read(key, Document { revision, content }));
        let (view, ids) = view.map_or((None, Vec::new()), |(view, ids)| (Some(view), ids));
        Some(Change {
            kind,
            account,
            name,
            revision,
            view,
            ids,
        })
    }
}

/// A decoded change.
struct Change {
    kind: &'static str,
    account: AccountId,
    name: String,
    revision: u64,
    view: Option<AnyView>,
    ids: Vec<String>,
}

impl MirrorEntry {
    fn view_of<T: WatchedDocument>(&self) -> Option<Arc<T::View>> {
        self.view.clone()?.downcast().ok()
    }
}

impl State {
    fn get<T: WatchedDocument>(&self, account: &AccountId, name: &str) -> Option<Arc<T::View>> {
        let own = self.kinds.get(T::KIND)?.documents.get(account)?;
        own.get(name)?.view_of::<T>()
    }

    fn take(&mut self, change: Change, is_of_stream: bool) {
        let of_kind = self.kinds.entry(change.kind).or_default();
        let own = of_kind.documents.entry(change.account.clone()).or_default();
        let known = own.get(&change.name);
        let is_older = match &known {
            Some(known) => known.revision > change.revision,
            // The stream would have reported the document, unless it was deleted since.
            None => !is_of_stream && change.revision <= self.reported_index,
        };
        if is_older {
            return;
        }
        let snapshot = match &known {
            _ if is_of_stream => self.snapshot,
            Some(known) => known.snapshot,
            None => 0,
        };
        let place = (change.account, change.name);
        let own = Arc::make_mut(own);
        let old = own
            .get_mut(&place.1)
            .map(|known| std::mem::take(&mut known.ids));
        for id in old.into_iter().flatten() {
            if of_kind.ids.get(&id) == Some(&place) {
                Arc::make_mut(&mut of_kind.ids).remove(&id);
            }
        }
        if is_of_stream && change.view.is_none() {
            own.remove(&place.1);
            return;
        }
        for id in &change.ids {
            Arc::make_mut(&mut of_kind.ids).insert(id.clone(), place.clone());
        }
        let known = MirrorEntry {
            revision: change.revision,
            snapshot,
            view: change.view,
            ids: change.ids,
        };
        own.insert(place.1, known);
    }

    /// Removes the documents that the complete snapshot as of `index` did not have, except for
    /// those that this gateway wrote since.
    fn finish_snapshot(&mut self, index: u64) {
        let snapshot = self.snapshot;
        for of_kind in self.kinds.values_mut() {
            let DocumentsOfKind { documents, ids } = of_kind;
            documents.retain(|_, own| {
                let own = Arc::make_mut(own);
                own.retain(|_, known| known.snapshot == snapshot || known.revision > index);
                !own.is_empty()
            });
            Arc::make_mut(ids).retain(|_, (account, name)| {
                let own = documents.get(account);
                own.is_some_and(|own| own.contains_key(name))
            });
        }
        self.is_complete = true;
    }
}

#[cfg(test)]
mod tests;
