//! The index from function URL ids to functions. It is derived from the function records, and
//! updated after each change of a function.

use std::collections::HashMap;
use std::sync::Arc;

use hearth_core::attached::{LATEST, UrlConfig};
use hearth_core::name::{FunctionRef, Qualifier};

use super::{Catalog, FunctionKey, FunctionRecord};
use crate::sharded::ShardedMap;

/// The functions by the ids of their URLs.
pub(super) type Index = ShardedMap<String, FunctionKey>;

/// An existing function URL.
#[derive(Debug)]
pub struct FunctionUrlEntry {
    /// The function that the URL belongs to.
    pub record: Arc<FunctionRecord>,
    /// The function with the version or alias that requests invoke.
    pub function: FunctionRef,
    pub config: Arc<UrlConfig>,
}

impl FunctionRecord {
    fn url(&self, id: &str) -> Option<(&Qualifier, &Arc<UrlConfig>)> {
        self.urls.iter().find(|(_, url)| url.id == id)
    }

    pub(super) fn url_ids(&self) -> impl Iterator<Item = String> {
        self.urls.values().map(|url| url.id.clone())
    }
}

impl Catalog {
    /// Returns the URL with this id, if it is known.
    pub fn url(&self, id: &str) -> Option<FunctionUrlEntry> {
        let key = self.urls.get(&id.to_owned())?;
        let record = self.find(&key)?;
        let (qualifier, config) = record.url(id)?;
        Some(FunctionUrlEntry {
            function: FunctionRef {
                account: key.account,
                name: key.name,
                qualifier: Some(qualifier.clone()).filter(|q| *q != LATEST),
            },
            config: Arc::clone(config),
            record,
        })
    }

    /// Updates the index for the old and new URLs of changed functions.
    pub(super) fn index_urls(&self, touched: Vec<(String, FunctionKey)>) {
        let change = |map: &mut HashMap<String, FunctionKey>, id: String, key: FunctionKey| {
            // Read the function's current record while holding the URL index's lock, so that the
            // later of two concurrent changes determines the final state.
            if self.find(&key).is_some_and(|of| of.url(&id).is_some()) {
                drop(map.insert(id, key))
            } else {
                drop(map.remove(&id))
            }
        };
        self.urls.update_many(touched, change);
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::attached::{InvokeMode, UrlAuth};
    use hearth_core::function::Function;
    use hearth_core::ids::UnixMs;

    use super::*;
    use crate::testing::function;

    fn with_url(id: &str, qualifier: Qualifier, generation: u64) -> Function {
        let url = UrlConfig {
            id: id.into(),
            auth: UrlAuth::None,
            cors: None,
            mode: InvokeMode::Buffered,
            created: UnixMs(0),
            last_modified: UnixMs(0),
        };
        let mut function = function("f", generation);
        function.attached.urls.insert(qualifier, url);
        function
    }

    #[test]
    fn a_url_is_found_as_long_as_its_function_has_it() {
        let catalog = Catalog::new("us-east-1".into());
        let live = Qualifier::Alias("live".into());
        catalog.merge([&with_url("a", LATEST, 1)]);
        let found = catalog.url("a").unwrap();
        assert_eq!(
            (found.function.name.as_str(), found.function.qualifier),
            ("f", None)
        );
        catalog.merge([&with_url("b", live.clone(), 2)]);
        assert!(catalog.url("a").is_none());
        assert_eq!(catalog.url("b").unwrap().function.qualifier, Some(live));
        catalog.merge([&with_url("a", LATEST, 1)]);
        assert!(catalog.url("a").is_none(), "older updates change nothing");
        let key = FunctionKey {
            account: "000000000000".parse().unwrap(),
            name: "f".parse().unwrap(),
        };
        catalog.mark_deleted(&key, catalog.find(&key).as_ref());
        assert!(catalog.url("b").is_none());
        catalog.merge([&with_url("c", LATEST, 9)]);
        assert!(catalog.url("c").is_some());
        catalog.remove_deleted(vec![key], 9);
        assert!(catalog.url("c").is_none());
        catalog.merge([&with_url("d", LATEST, 10)]);
        catalog.finish_snapshot(|_| false);
        assert_eq!((catalog.url("d").is_none(), catalog.urls.len()), (true, 0));
    }
}
