//! The mirror of watched documents: a copy in the memory of each gateway, for lookups that cannot
//! wait for the controllers. The catalog's stream delivers a complete snapshot and then each
//! change. Documents that this gateway writes itself are in the mirror immediately.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use futures::channel::oneshot;
use hearth_core::custom_domains::DomainIndex;
use hearth_core::ids::AccountId;
use hearth_core::store::{ChangedDocument, Document, DocumentContent, Key, Transaction};
use parking_lot::Mutex;

use crate::{DocumentType, StoredDocument};

/// A stored type that every gateway mirrors.
pub trait WatchedDocument: DocumentType {
    /// The form in which readers need the document, such as a policy that is already parsed.
    type View: Send + Sync + 'static;

    /// Builds the view of a document. Its secret part never reaches a mirror.
    fn view(found: StoredDocument<Self>) -> Self::View;

    /// Returns the ids, such as access key ids, by which the document can be looked up without
    /// knowing its account. An id belongs to at most one document.
    fn ids(_view: &Self::View) -> Vec<String> {
        Vec::new()
    }
}

/// Implements [`WatchedDocument`] for a type whose view is the document itself.
#[macro_export]
macro_rules! watched_as_is {
    ($name:ty) => {
        impl $crate::WatchedDocument for $name {
            type View = Self;

            fn view(found: $crate::StoredDocument<Self>) -> Self {
                found.value
            }
        }
    };
}

/// A type-erased view.
type AnyView = Arc<dyn Any + Send + Sync>;

/// Builds the view and the ids of a document.
type BuildViewFn = fn(Key, Document) -> Option<(AnyView, Vec<String>)>;

/// A kind of document that gateways mirror.
#[derive(Clone, Copy, Debug)]
pub struct WatchedKind {
    name: &'static str,
    read: BuildViewFn,
}

impl WatchedKind {
    /// Returns the watched kind for the document type `T`.
    pub fn of<T: WatchedDocument>() -> Self {
        Self {
            name: T::KIND,
            read: |key, document| {
                // Skip a document that cannot be decoded, such as one from a later release, as if
                // it did not exist. The error is not logged, because it may quote the document.
                let name = key.name.clone();
                let Ok(found) = StoredDocument::read(key, document) else {
                    tracing::warn!(
                        kind = T::KIND,
                        document = name,
                        "an unreadable document is ignored"
                    );
                    return None;
                };
                let view = T::view(found);
                let ids = T::ids(&view);
                Some((Arc::new(view), ids))
            },
        }
    }
}

/// A document in a mirror.
#[derive(Clone)]
struct MirrorEntry {
    /// The log index of the document's newest known change.
    revision: u64,
    /// The sequence number of the last snapshot that contained the document.
    snapshot: u64,
    /// The view, or `None` if this gateway deleted the document and the catalog stream has not
    /// reported the deletion yet.
    view: Option<AnyView>,
    ids: Vec<String>,
}

/// A version marker for an account's documents of one kind. Two markers are equal if no document
/// changed between them, so a reader can tell whether data derived from the documents is still
/// valid.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("Mark")]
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

#[derive(Clone, Default)]
struct DocumentsOfKind {
    documents: BTreeMap<AccountId, Arc<BTreeMap<String, MirrorEntry>>>,
    ids: Arc<HashMap<String, (AccountId, String)>>,
    /// The version marker of all accounts without documents. It is replaced whenever an account is
    /// removed, so that the account's marker differs from the one before its first document.
    empty: Arc<BTreeMap<String, MirrorEntry>>,
}

#[derive(Clone, Default)]
struct State {
    kinds: HashMap<&'static str, DocumentsOfKind>,
    /// The log index up to which the catalog stream has reported all changes. A document that is
    /// not in the mirror did not exist at that index.
    reported_index: u64,
    /// The sequence number of the snapshot that is being received, or else of the last one
    /// received.
    snapshot: u64,
    is_partial: bool,
    is_complete: bool,
    /// The number of changes applied to the mirror so far.
    version: u64,
}

/// The mirror of watched documents.
#[derive(Default, derive_more::Debug)]
#[debug("Mirror {{ kinds: {:?}, .. }}", self.kinds.keys())]
pub struct Mirror {
    kinds: BTreeMap<&'static str, BuildViewFn>,
    /// The mirrored documents. Reads take no lock, because every signed request reads them. A
    /// writer copies the parts that it changes and swaps in the new state.
    state: ArcSwap<State>,
    /// The writers' lock. It holds the tasks that wait for a change.
    writer: Mutex<Vec<oneshot::Sender<()>>>,
}

/// One update that the catalog stream delivers to the mirror.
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
    /// Creates an empty mirror for the given kinds of documents.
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
        let mut waiters = self.writer.lock();
        let mut next = State::clone(&self.state.load());
        change(&mut next);
        next.version += 1;
        self.state.store(Arc::new(next));
        waiters.clear();
    }

    /// Waits until [`Mirror::version`] differs from `version`.
    pub async fn changed_since(&self, version: u64) {
        let (sender, dropped) = oneshot::channel();
        {
            let mut waiters = self.writer.lock();
            if self.version() != version {
                return;
            }
            waiters.retain(|waiter| !waiter.is_canceled());
            waiters.push(sender);
        }
        // Harmless: dropping the sender is the signal.
        let _ = dropped.await;
    }

    /// Returns a number that increases with each change of any document.
    pub fn version(&self) -> u64 {
        self.state().version
    }

    /// Whether a complete snapshot has arrived. Until then, a document that is not in the mirror
    /// may still exist in the store.
    pub fn is_complete(&self) -> bool {
        self.state().is_complete
    }

    /// Returns one document.
    pub fn get<T: WatchedDocument>(&self, account: &AccountId, name: &str) -> Option<Arc<T::View>> {
        self.state().get::<T>(account, name)
    }

    /// Looks up a document by one of the ids that [`WatchedDocument::ids`] returns. Returns the
    /// document and its account.
    pub fn by_id<T: WatchedDocument>(&self, id: &str) -> Option<(AccountId, Arc<T::View>)> {
        let state = self.state();
        let (account, name) = state.kinds.get(T::KIND)?.ids.get(id)?;
        Some((account.clone(), state.get::<T>(account, name)?))
    }

    /// Returns the account that owns the document with this id. The kind is given by name, so that
    /// a service can look up another service's documents.
    pub fn owner(&self, kind: &str, id: &str) -> Option<AccountId> {
        let state = self.state();
        let (account, _) = state.kinds.get(kind)?.ids.get(id)?;
        Some(account.clone())
    }

    /// Returns the documents of an account whose names begin with `prefix`, sorted by name.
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

    /// Whether an account is known to have no document of a kind, which may be another service's.
    pub fn has_none(&self, kind: &str, account: &AccountId) -> bool {
        let state = self.state();
        let own = state
            .kinds
            .get(kind)
            .and_then(|of_kind| of_kind.documents.get(account));
        state.is_complete && self.kinds.contains_key(kind) && own.is_none_or(|own| own.is_empty())
    }

    /// Returns the version marker of an account's documents of one kind.
    pub fn mark<T: WatchedDocument>(&self, account: &AccountId) -> VersionMarker {
        let state = self.state();
        let of_kind = state.kinds.get(T::KIND);
        let own = of_kind.map(|of_kind| of_kind.documents.get(account).unwrap_or(&of_kind.empty));
        VersionMarker(own.cloned())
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

    /// Applies a transaction that this gateway committed, without waiting for the catalog stream.
    /// Documents with a newer revision are not overwritten, because the controllers' response may
    /// arrive after later changes.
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

    /// Records that the controllers' log indexes have restarted from zero. All known revisions are
    /// reset, so that every later update counts as newer.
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

    /// Decodes a changed document, which is done before the mirror's write lock is taken. Returns
    /// `None` if its kind is not mirrored.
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

impl DomainIndex for Mirror {
    fn domain_owner(&self, kind: &str, name: &str) -> Option<AccountId> {
        self.owner(kind, name)
    }

    /// Reads every id of the kind.
    fn suffix_owners(&self, kind: &str, suffix: &str) -> Vec<AccountId> {
        let state = self.state();
        let ids = state.kinds.get(kind).into_iter().flat_map(|all| &*all.ids);
        ids.filter(|(id, _)| id.ends_with(suffix))
            .map(|(_, (account, _))| account.clone())
            .collect()
    }
}

/// A decoded change of one document, ready to be applied to the mirror.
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
        // Harmless: a type of view that the kind is not watched with has no documents.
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
        let own = of_kind.documents.get(&change.account);
        let known = own.and_then(|own| own.get(&change.name));
        let is_older = match &known {
            Some(known) => known.revision > change.revision,
            // A local write is stale if the stream has already passed its revision. The document is
            // missing here, so it must have been deleted since.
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
        let own = of_kind.documents.entry(change.account.clone()).or_default();
        let owner_and_name = (change.account, change.name);
        let own = Arc::make_mut(own);
        let old = own
            .get_mut(&owner_and_name.1)
            .map(|known| std::mem::take(&mut known.ids));
        for id in old.into_iter().flatten() {
            if of_kind.ids.get(&id) == Some(&owner_and_name) {
                Arc::make_mut(&mut of_kind.ids).remove(&id);
            }
        }
        if is_of_stream && change.view.is_none() {
            own.remove(&owner_and_name.1);
            if own.is_empty() {
                of_kind.documents.remove(&owner_and_name.0);
                of_kind.empty = Arc::default();
            }
            return;
        }
        for id in &change.ids {
            Arc::make_mut(&mut of_kind.ids).insert(id.clone(), owner_and_name.clone());
        }
        let known = MirrorEntry {
            revision: change.revision,
            snapshot,
            view: change.view,
            ids: change.ids,
        };
        own.insert(owner_and_name.1, known);
    }

    /// Removes the documents that were not in the complete snapshot taken at log index `index`.
    /// Documents that this gateway wrote after that index are kept.
    fn finish_snapshot(&mut self, index: u64) {
        let snapshot = self.snapshot;
        for of_kind in self.kinds.values_mut() {
            let DocumentsOfKind {
                documents,
                ids,
                empty,
            } = of_kind;
            *empty = Arc::default();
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
mod tests {
    use std::collections::BTreeMap;

    use hearth_core::store::{DocumentWrite, JsonBody, Secret};
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Api {
        id: String,
        text: String,
    }

    impl DocumentType for Api {
        const KIND: &'static str = "test/api";
    }

    impl WatchedDocument for Api {
        type View = (Api, Option<String>);

        fn view(found: StoredDocument<Self>) -> Self::View {
            (found.value, found.secret)
        }

        fn ids(view: &Self::View) -> Vec<String> {
            vec![view.0.id.clone()]
        }
    }

    fn account() -> AccountId {
        "123456789012".parse().unwrap()
    }

    fn content(id: &str, text: &str) -> DocumentContent {
        let value = Api {
            id: id.into(),
            text: text.into(),
        };
        DocumentContent {
            schema: 1,
            tags: BTreeMap::new(),
            body: JsonBody::from_value(&value).unwrap(),
            secret: None,
            blobs: Vec::new(),
        }
    }

    fn changed(name: &str, revision: u64, content: Option<DocumentContent>) -> ChangedDocument {
        ChangedDocument {
            account: account(),
            key: Key::new(Api::KIND, name),
            revision,
            content,
        }
    }

    /// Builds a document whose text is its revision.
    fn live(name: &str, revision: u64) -> ChangedDocument {
        let text = revision.to_string();
        changed(name, revision, Some(content(name, &text)))
    }

    fn written(name: &str, content: Option<DocumentContent>) -> Transaction {
        Transaction {
            account: account(),
            checks: Vec::new(),
            writes: vec![DocumentWrite {
                key: Key::new(Api::KIND, name),
                content,
            }],
        }
    }

    fn mirror() -> Mirror {
        Mirror::new([WatchedKind::of::<Api>()])
    }

    fn changes(index: u64, documents: Vec<ChangedDocument>) -> Update {
        Update {
            index,
            documents,
            ..Update::default()
        }
    }

    fn snapshot(index: u64, documents: Vec<ChangedDocument>) -> Update {
        Update {
            index,
            begins: true,
            completes: true,
            documents,
        }
    }

    fn texts(mirror: &Mirror) -> String {
        let all = mirror.all::<Api>(&account(), "");
        let texts: Vec<_> = all
            .iter()
            .map(|(name, view)| format!("{name}{}", view.0.text))
            .collect();
        texts.join(" ")
    }

    #[test]
    fn an_account_is_removed_with_its_last_document_and_gets_a_new_marker() {
        let mirror = mirror();
        mirror.apply(snapshot(1, vec![]));
        for index in [2, 4] {
            let before = mirror.mark::<Api>(&account());
            mirror.apply(changes(index, vec![live("a", index)]));
            assert_eq!(mirror.accounts(), BTreeSet::from([account()]));
            mirror.apply(changes(index + 1, vec![changed("a", index + 1, None)]));
            assert_eq!(mirror.accounts(), BTreeSet::new());
            assert_ne!(mirror.mark::<Api>(&account()), before);
        }
    }

    #[test]
    fn a_full_snapshot_and_changes_make_the_same_documents_as_the_store_has() {
        let mirror = mirror();
        mirror.apply(changes(1, vec![]));
        assert!(!mirror.is_complete());
        mirror.apply(snapshot(5, vec![live("a", 3), live("b", 5)]));
        assert!(mirror.is_complete());
        let unknown = ChangedDocument {
            key: Key::new("test/other", "x"),
            ..live("x", 6)
        };
        mirror.apply(changes(
            7,
            vec![live("c", 6), changed("a", 7, None), unknown],
        ));
        assert_eq!(texts(&mirror), "b5 c6");
        assert_eq!(mirror.all::<Api>(&account(), "c").len(), 1);
        mirror.apply(Update {
            completes: false,
            ..snapshot(9, vec![live("c", 9)])
        });
        assert_eq!(texts(&mirror), "b5 c9", "the snapshot is not complete");
        mirror.apply(Update {
            completes: true,
            ..changes(9, vec![live("d", 8)])
        });
        assert_eq!(texts(&mirror), "c9 d8");
    }

    #[test]
    fn a_gateway_sees_its_own_writes_at_once_and_late_responses_undo_nothing() {
        let mirror = mirror();
        mirror.apply(snapshot(5, vec![live("a", 3)]));
        mirror.apply_local_write(&written("a", Some(content("a", "7"))), 7);
        mirror.apply_local_write(&written("b", Some(content("b", "8"))), 8);
        assert_eq!(texts(&mirror), "a7 b8");
        mirror.apply(changes(6, vec![live("a", 6)]));
        mirror.apply(snapshot(6, vec![live("a", 6)]));
        assert_eq!(texts(&mirror), "a7 b8", "the stream is behind");
        mirror.apply_local_write(&written("a", None), 9);
        mirror.apply(changes(7, vec![live("a", 7)]));
        assert_eq!(texts(&mirror), "b8", "deleted here");
        mirror.apply(changes(
            10,
            vec![changed("a", 9, None), changed("b", 10, None)],
        ));
        mirror.apply_local_write(&written("b", Some(content("b", "8"))), 8);
        assert_eq!(texts(&mirror), "", "deleted by others since");
        mirror.apply_local_write(&written("b", Some(content("b", "11"))), 11);
        assert_eq!(texts(&mirror), "b11", "made again");
    }

    #[test]
    fn a_late_response_during_a_full_snapshot_ends_with_it() {
        let mirror = mirror();
        mirror.apply(snapshot(5, vec![]));
        mirror.apply(Update {
            completes: false,
            ..snapshot(20, vec![])
        });
        // This gateway wrote the document at index 10, and another gateway deleted it at index 15.
        mirror.apply_local_write(&written("a", Some(content("a", "10"))), 10);
        mirror.apply(Update {
            completes: true,
            ..changes(20, vec![])
        });
        assert_eq!(texts(&mirror), "");
    }

    #[test]
    fn documents_are_found_by_their_ids_as_long_as_they_have_them() {
        let mirror = mirror();
        mirror.apply(snapshot(
            5,
            vec![changed("a", 1, Some(content("old", "1")))],
        ));
        let text = |id: &str| {
            let found = mirror.by_id::<Api>(id);
            found.map(|(owner, view)| (owner == account(), view.0.text.clone()))
        };
        assert_eq!(text("old"), Some((true, "1".into())));
        mirror.apply(changes(6, vec![changed("a", 6, Some(content("new", "6")))]));
        assert_eq!((text("old"), text("new")), (None, Some((true, "6".into()))));
        mirror.apply(snapshot(7, vec![]));
        assert_eq!(text("new"), None);
        assert!(mirror.state().kinds[Api::KIND].ids.is_empty());
    }

    #[test]
    fn a_log_that_began_anew_is_believed_although_its_numbers_are_smaller() {
        let mirror = mirror();
        mirror.apply(snapshot(50, vec![live("a", 40), live("b", 41)]));
        mirror.mark_log_restarted();
        mirror.apply(snapshot(5, vec![live("a", 4)]));
        assert_eq!(texts(&mirror), "a4");
    }

    #[test]
    fn secrets_do_not_reach_a_mirror() {
        let mirror = mirror();
        let mut secret = content("a", "1");
        secret.secret = Some(Secret::Plain("hush".into()));
        mirror.apply_local_write(&written("a", Some(secret)), 5);
        let view = mirror.get::<Api>(&account(), "a").unwrap();
        assert_eq!(view.1, None);
    }
}
