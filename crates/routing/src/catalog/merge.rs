//! Rules for merging updates of a function into the catalog. Updates from a controller's stream
//! arrive in log order, but responses to this gateway's own requests may arrive late. A late
//! response never overwrites a newer update.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

use hearth_core::function::Function;

use super::{Catalog, FunctionKey, FunctionRecord};

/// The version of a function's document in the catalog. A larger value is newer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DocumentVersion {
    /// Log index of the newest change in the document.
    pub(super) generation: u64,
    /// Whether the function's last creation or update has finished. It breaks ties, because
    /// finishing does not change `generation`.
    is_settled: bool,
}

impl DocumentVersion {
    pub(super) fn of(function: &Function) -> Self {
        Self {
            generation: function.last_change(),
            is_settled: !function.is_unsettled(),
        }
    }
}

/// The way in which a function's document reached this gateway.
#[derive(Clone, Copy, Debug)]
enum UpdateSource<'a> {
    Stream,
    /// A response to a request of this gateway, with the catalog record from the time when the
    /// request was sent.
    Response(Option<&'a Arc<FunctionRecord>>),
}

#[derive(Clone, Debug)]
pub(super) enum CatalogSlot {
    Live(Arc<FunctionRecord>),
    /// The tombstone of a function that was deleted through this gateway. Older updates to the
    /// function are ignored.
    Deleted {
        generation: u64,
    },
}

impl CatalogSlot {
    fn yields_to(&self, edition: DocumentVersion, heard: UpdateSource<'_>) -> bool {
        let known = match self {
            Self::Live(record) => record,
            Self::Deleted { generation } => return *generation < edition.generation,
        };
        match (edition.cmp(&known.edition), heard) {
            (Ordering::Greater, _) | (Ordering::Equal, UpdateSource::Stream) => true,
            // A response with the same version wins only if the record has not changed since the
            // request was sent. Otherwise the response may lack the newer changes.
            (Ordering::Equal, UpdateSource::Response(before)) => {
                before.is_some_and(|before| Arc::ptr_eq(before, known))
            }
            (Ordering::Less, _) => false,
        }
    }
}

/// Returns the ids of a function's URLs.
fn urls_of(known: Option<&CatalogSlot>, key: &FunctionKey) -> Vec<(String, FunctionKey)> {
    match known {
        Some(CatalogSlot::Live(record)) => record.url_ids().map(|id| (id, key.clone())).collect(),
        Some(CatalogSlot::Deleted { .. }) | None => Vec::new(),
    }
}

impl Catalog {
    /// Merges updates from the stream of a controller. Older updates are ignored.
    pub fn merge<'f>(&self, functions: impl IntoIterator<Item = &'f Function>) {
        let items = functions.into_iter().map(|function| {
            (
                FunctionKey::new(&function.account, &function.name),
                function,
            )
        });
        let mut touched = Vec::new();
        self.functions
            .update_many(items.collect(), |map, key, function| {
                let urls = self.apply_if_newer(map, key, function, UpdateSource::Stream);
                touched.extend(urls.unwrap_or_default());
            });
        self.index_urls(touched);
    }

    /// Merges the response to a query or to a change. `before` is the result of [`Self::find`]
    /// before the request was sent. Returns whether the response was applied. If not, the known
    /// record is newer, or arrived meanwhile and may be newer.
    pub fn merge_response(
        &self,
        function: &Function,
        before: Option<&Arc<FunctionRecord>>,
    ) -> bool {
        let key = FunctionKey::new(&function.account, &function.name);
        let touched = self.functions.update(&key, |map| {
            self.apply_if_newer(map, key.clone(), function, UpdateSource::Response(before))
        });
        let is_taken = touched.is_some();
        self.index_urls(touched.unwrap_or_default());
        is_taken
    }

    /// Stores a function's document if it is newer than the catalog's record, and returns the
    /// function's old and new URLs. The new record is built only after that check, because building
    /// it also sets the function's rate limits.
    fn apply_if_newer(
        &self,
        map: &mut HashMap<FunctionKey, CatalogSlot>,
        key: FunctionKey,
        function: &Function,
        heard: UpdateSource<'_>,
    ) -> Option<Vec<(String, FunctionKey)>> {
        let edition = DocumentVersion::of(function);
        let known = map.get(&key);
        if known.is_some_and(|known| !known.yields_to(edition, heard))
            || self.tombstones.predates_deletion(&key, edition.generation)
        {
            return None;
        }
        let record = Arc::new(FunctionRecord::new(function, &self.region, &self.quotas));
        let mut touched = urls_of(known, &key);
        touched.extend(record.url_ids().map(|id| (id, key.clone())));
        map.insert(key, CatalogSlot::Live(record));
        Some(touched)
    }

    /// Records that this gateway deleted the function. `before` is the result of [`Self::find`]
    /// before the deletion was requested. A record newer than `before` is left for the catalog
    /// stream to update, because it may be a new function with the same name.
    pub fn mark_deleted(&self, key: &FunctionKey, before: Option<&Arc<FunctionRecord>>) {
        let Some(before) = before else { return };
        let touched = self.functions.update(key, |map| {
            let touched = urls_of(map.get(key), key);
            let generation = match map.get(key) {
                Some(CatalogSlot::Live(record)) => record.edition.generation,
                Some(CatalogSlot::Deleted { .. }) | None => return Vec::new(),
            };
            if generation > before.edition.generation {
                return Vec::new();
            }
            map.insert(key.clone(), CatalogSlot::Deleted { generation });
            touched
        });
        self.index_urls(touched);
    }

    /// Removes the functions that a controller reports as deleted as of log index `index`.
    /// Tombstones are kept, because older responses that contain these functions may still be in
    /// flight.
    pub(super) fn remove_deleted(&self, keys: Vec<FunctionKey>, index: u64) {
        for key in &keys {
            self.tombstones.record_deletion(key.clone(), index);
        }
        let items = keys.into_iter().map(|key| (key, ())).collect();
        let mut touched = Vec::new();
        self.functions
            .update_many(items, |map: &mut HashMap<_, _>, key, ()| {
                let removed = map.remove(&key);
                touched.extend(urls_of(removed.as_ref(), &key));
            });
        self.index_urls(touched);
    }

    /// Removes the functions that a complete snapshot does not contain.
    pub(super) fn finish_snapshot(&self, named: impl Fn(&FunctionKey) -> bool) {
        let mut touched = Vec::new();
        self.functions.retain(|key, known| {
            let stays = named(key);
            if !stays {
                touched.extend(urls_of(Some(known), key));
            }
            stays
        });
        self.index_urls(touched);
        // Harmless: It fails only after the first snapshot, when the value is already set.
        let _ = self.first_snapshot.set(());
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::function::State;

    use super::*;
    use crate::testing::function;

    fn key() -> FunctionKey {
        FunctionKey {
            account: "000000000000".parse().unwrap(),
            name: "f".parse().unwrap(),
        }
    }

    fn found(catalog: &Catalog) -> Option<u64> {
        catalog.find(&key()).map(|record| record.edition.generation)
    }

    fn pending(generation: u64) -> Function {
        Function {
            state: State::Pending,
            ..function("f", generation)
        }
    }

    fn reserved(n: u32, generation: u64) -> Function {
        Function {
            reserved_concurrency: Some(n),
            ..function("f", generation)
        }
    }

    fn is_invocable(catalog: &Catalog) -> bool {
        let latest = catalog.find(&key()).unwrap().find(None, 0).unwrap();
        latest.check_invocable().is_ok()
    }

    fn is_stopped(catalog: &Catalog) -> bool {
        let latest = catalog.find(&key()).unwrap().find(None, 0).unwrap();
        latest.settings.quota.is_stopped()
    }

    #[test]
    fn older_updates_do_not_undo_newer_ones() {
        let catalog = Catalog::new("us-east-1".into());
        catalog.merge([&function("f", 5)]);
        catalog.merge([&function("f", 4)]);
        assert_eq!(found(&catalog), Some(5));
        catalog.mark_deleted(&key(), catalog.find(&key()).as_ref());
        catalog.merge([&function("f", 5)]);
        assert_eq!(
            found(&catalog),
            None,
            "a late snapshot of what was deleted here"
        );
        catalog.merge([&function("f", 6)]);
        assert_eq!(found(&catalog), Some(6), "made again");
    }

    /// Completing a creation or update does not advance the generation.
    #[test]
    fn a_late_response_does_not_make_a_settled_function_pending_again() {
        let catalog = Catalog::new("us-east-1".into());
        catalog.merge([&pending(5)]);
        let before = catalog.find(&key());
        catalog.merge([&function("f", 5)]);
        assert!(!catalog.merge_response(&pending(5), before.as_ref()));
        assert!(is_invocable(&catalog));
    }

    #[test]
    fn a_function_that_was_seen_active_here_is_invocable_here_although_the_stream_is_behind() {
        let catalog = Catalog::new("us-east-1".into());
        catalog.merge([&pending(5)]);
        assert!(catalog.merge_response(&function("f", 5), None));
        catalog.merge([&pending(5)]);
        assert!(is_invocable(&catalog));
    }

    /// All records of a function share one concurrency limit, so even a rejected response could
    /// change it by mistake.
    #[test]
    fn a_late_response_with_an_old_limit_leaves_the_newer_one() {
        let catalog = Catalog::new("us-east-1".into());
        catalog.merge([&reserved(0, 5)]);
        let before = catalog.find(&key());
        catalog.merge([&reserved(50, 5)]);
        for late in [reserved(0, 5), reserved(0, 4)] {
            assert!(!catalog.merge_response(&late, before.as_ref()));
            assert!(!is_stopped(&catalog));
        }
        catalog.merge([&reserved(0, 4)]);
        assert!(!is_stopped(&catalog), "an older snapshot");
    }

    #[test]
    fn a_limit_that_was_changed_here_counts_at_once() {
        let catalog = Catalog::new("us-east-1".into());
        catalog.merge([&reserved(50, 5)]);
        let before = catalog.find(&key());
        assert!(catalog.merge_response(&reserved(0, 5), before.as_ref()));
        assert!(is_stopped(&catalog));
    }

    #[test]
    fn a_late_response_does_not_bring_back_what_others_deleted() {
        let catalog = Catalog::new("us-east-1".into());
        catalog.merge([&function("f", 5)]);
        catalog.remove_deleted(vec![key()], 7);
        assert!(!catalog.merge_response(&function("f", 6), None));
        assert_eq!((found(&catalog), catalog.len()), (None, 0));
        assert!(catalog.merge_response(&function("f", 8), None));
        assert_eq!(found(&catalog), Some(8), "made again");
    }

    #[test]
    fn a_late_response_to_a_deletion_leaves_what_was_made_anew() {
        let catalog = Catalog::new("us-east-1".into());
        catalog.merge([&function("f", 5)]);
        let before = catalog.find(&key());
        catalog.remove_deleted(vec![key()], 7);
        catalog.merge([&function("f", 8)]);
        catalog.mark_deleted(&key(), before.as_ref());
        assert_eq!(found(&catalog), Some(8));
    }

    #[test]
    fn a_full_snapshot_removes_what_it_does_not_name() {
        let catalog = Catalog::new("us-east-1".into());
        catalog.merge([&function("f", 1), &function("g", 2)]);
        assert!(!catalog.is_complete());
        catalog.finish_snapshot(|key| key.name.as_str() == "g");
        assert_eq!((found(&catalog), catalog.len()), (None, 1));
        assert!(catalog.is_complete());
    }
}
