//! A pack's configuration of start caches, which [`crate::pool::start_cache`] builds. It is a file
//! in the pack's root.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::Deserialize;
use tracing::warn;

const FILE: &str = "var/hearth/start-cache.toml";

/// The way in which a runtime builds and uses a function's start cache.
#[derive(Debug, Deserialize)]
pub(crate) struct StartCacheConfig {
    /// The builder, to which the function's command line is appended. It prints files as
    /// [`super::Manifest::compile`] does. If it prints none, the function has no cache.
    pub(crate) argv: Vec<String>,
    /// The builder's memory limit.
    pub(crate) memory_mib: u32,
    /// Whether the builder runs the function's code. It then gets the function's variables, and the
    /// cache belongs to one version of one function.
    #[serde(default)]
    pub(crate) runs_code: bool,
    /// The runtime's arguments that are replaced for a function with a cache. The cache is mounted
    /// only if there are some.
    #[serde(default)]
    pub(crate) replace: BTreeMap<String, Vec<String>>,
    /// The stem cell of functions with a cache.
    pub(crate) stem: Option<SdkStem>,
}

/// The differences between the SDK stem cell and the pack's [`super::StemCell`].
#[derive(Debug, Deserialize)]
pub(crate) struct SdkStem {
    /// The additional arguments.
    pub(crate) args: Vec<String>,
    pub(crate) memory_mib: u64,
    /// The exceptions from [`super::StemCell::early`].
    #[serde(default)]
    pub(crate) late: Vec<String>,
}

impl StartCacheConfig {
    /// Reads the configuration in a pack's root, if it has a valid one.
    pub(super) fn read(root: &Path) -> Option<Self> {
        let text = match std::fs::read_to_string(root.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            text => text,
        };
        text.and_then(|text| toml::from_str::<Self>(&text).map_err(io::Error::other))
            .inspect_err(|error| warn!(?root, %error, "a pack's start-cache.toml is ignored"))
            .ok()
    }

    /// Returns the command line of a function that has a cache.
    pub(crate) fn replace_args(&self, argv: &[String]) -> Vec<String> {
        let replaced = argv.iter().flat_map(|arg| match self.replace.get(arg) {
            Some(others) => others.as_slice(),
            None => std::slice::from_ref(arg),
        });
        replaced.cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_recipe_uses_the_cache_that_it_builds() {
        for recipe in crate::runtimes::recipe::all() {
            let name = &recipe.name;
            if ["java", "nodejs", "python"]
                .iter()
                .any(|one| name.starts_with(one))
            {
                let config: StartCacheConfig = toml::from_str(&recipe.file[FILE]).unwrap();
                let has_stem = config.stem.is_some() && recipe.stem.is_some();
                assert!(
                    has_stem || config.replace_args(&recipe.argv) != recipe.argv,
                    "{name}"
                );
            }
        }
    }
}
