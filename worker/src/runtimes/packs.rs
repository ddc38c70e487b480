//! The packs of a worker. A task looks for changes once a second, so that no other task waits for
//! the disk.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hearth_core::ids::MonotonicMs;
use hearth_node::blocking;
use hearth_node::clock::SharedClock;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::{FileStamp, Pack, PackError, installed, is_valid_name, read_manifest, stamp};

/// The time between two checks of the disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The packs of a directory.
#[derive(Debug)]
pub(crate) struct RuntimePacks {
    dir: PathBuf,
    clock: SharedClock,
    /// The cache of all packs that have been requested so far, by name.
    packs: Mutex<BTreeMap<String, Arc<Pack>>>,
    /// The packs found by the last scan of the directory. The value is `None` for a pack that
    /// cannot be read.
    seen: Mutex<BTreeMap<String, Option<Arc<Pack>>>>,
    /// The lock that is held while a pack is read, so that the pack that is read last is the
    /// newest.
    reading: Mutex<()>,
}

impl RuntimePacks {
    /// Creates the list of packs and scans the directory right away, because the worker sends the
    /// list to the leader as soon as it starts. Blocks.
    pub(crate) fn new(dir: PathBuf, clock: SharedClock) -> Self {
        let runtimes = Self {
            dir,
            clock,
            packs: Mutex::default(),
            seen: Mutex::default(),
            reading: Mutex::default(),
        };
        runtimes.rescan();
        runtimes
    }

    /// Returns the names of the packs that existed at the last scan of the directory.
    pub(crate) fn installed(&self) -> Vec<String> {
        self.seen.lock().keys().cloned().collect()
    }

    /// Returns the readable packs that the last scan of the directory found.
    pub(crate) fn readable(&self) -> BTreeMap<String, Arc<Pack>> {
        let seen = self.seen.lock().clone();
        let readable = seen.into_iter();
        readable
            .filter_map(|(name, pack)| Some((name, pack?)))
            .collect()
    }

    /// Checks the disk every second, so that no other task has to wait for the disk.
    pub(crate) async fn watch(self: Arc<Self>, stop: CancellationToken) {
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = hearth_node::clock::tick(&self.clock, CHECK_INTERVAL) => {}
            }
            let runtimes = Arc::clone(&self);
            let checked = tokio::select! {
                () = stop.cancelled() => return,
                checked = blocking::run(move || runtimes.rescan()) => checked,
            };
            if let Err(error) = checked {
                warn!(%error, "the search for runtime packs failed");
            }
        }
    }

    /// Returns the pack with this name. It is read from disk on first use, and again after it was
    /// replaced. A pack that is installed after the worker has started is found too.
    pub(crate) fn pack(&self, name: &str) -> Result<Arc<Pack>, PackError> {
        let not_installed = || PackError::NotInstalled {
            name: name.to_owned(),
        };
        // The name comes from users and becomes a path.
        if !is_valid_name(name) {
            return Err(not_installed());
        }
        let dir = self.dir.join(name);
        if let Some(pack) = self.known(name, stamp(&dir)) {
            return Ok(pack);
        }
        let _reading = self.reading.lock();
        let stamp = stamp(&dir);
        // Another task may have read the pack meanwhile.
        if let Some(pack) = self.known(name, stamp) {
            return Ok(pack);
        }
        let manifest = read_manifest(&dir)?.ok_or_else(not_installed)?;
        let stamp = stamp.ok_or_else(not_installed)?;
        let root = dir.join(&manifest.root);
        let pack = Arc::new(Pack {
            manifest,
            start_cache: super::start_cache::StartCacheConfig::read(&root),
            root,
            stamp,
            replaced_at: OnceLock::new(),
        });
        let old = self.packs.lock().insert(name.to_owned(), Arc::clone(&pack));
        if let Some(old) = old {
            info!(runtime = name, "a runtime pack was replaced");
            // Harmless: `replaced_at` is not set yet, because a pack leaves the cache only once.
            let _ = old.replaced_at.set(MonotonicMs(self.clock.monotonic_ms()));
        }
        Ok(pack)
    }

    /// Returns a pack that was read before, if its file is still the same. During a replacement
    /// there may be no file.
    fn known(&self, name: &str, stamp: Option<FileStamp>) -> Option<Arc<Pack>> {
        let packs = self.packs.lock();
        let pack = packs.get(name)?;
        let is_same = stamp.is_none_or(|stamp| stamp == pack.stamp);
        is_same.then(|| Arc::clone(pack))
    }

    /// Checks which packs exist and which were replaced, even if no sandbox start asks for them.
    /// Blocks.
    pub(crate) fn rescan(&self) {
        let check = |name: String| {
            let was_unreadable = matches!(self.seen.lock().get(&name), Some(None));
            let pack = self.pack(&name).inspect_err(|error| {
                // A pack is absent for a moment while it is replaced.
                if !was_unreadable && !matches!(error, PackError::NotInstalled { .. }) {
                    warn!(%error, "a runtime pack cannot be used; install it again");
                }
            });
            // Harmless: The error was logged when the pack became unreadable.
            (name, pack.ok())
        };
        let seen = installed(&self.dir).into_iter().map(check).collect();
        *self.seen.lock() = seen;
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::mpsc;
    use std::{fs, thread};

    use hearth_node::clock::SystemClock;

    use super::*;
    use crate::runtimes::MANIFEST;

    fn pack(dir: &Path, manifest: &str) {
        fs::create_dir_all(dir).unwrap();
        fs::write(dir.join(MANIFEST), manifest).unwrap();
    }

    /// Heartbeats and the prepared pool often ask which packs exist, and must not wait for the
    /// disk.
    #[test]
    fn which_packs_there_are_is_known_from_the_last_look() {
        let dir = tempfile::tempdir().unwrap();
        let manifest = "name = \"r\"\nrecipe = \"1\"\nargv = [\"/bin/r\"]\n";
        pack(&dir.path().join("r1"), manifest);
        let runtimes = RuntimePacks::new(dir.path().into(), SystemClock::shared());
        pack(&dir.path().join("r2"), manifest);
        pack(&dir.path().join("bad"), "name = 1");
        assert_eq!(runtimes.installed(), ["r1"]);
        runtimes.rescan();
        assert_eq!(runtimes.installed(), ["bad", "r1", "r2"]);
        let readable = runtimes.readable();
        assert!(readable.keys().eq(["r1", "r2"]));
    }

    #[test]
    fn a_pack_that_a_disk_is_slow_to_read_holds_up_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let manifest = "name = \"r\"\nrecipe = \"1\"\nargv = [\"/bin/r\"]\n";
        pack(&dir.path().join("r1"), manifest);
        let runtimes = Arc::new(RuntimePacks::new(dir.path().into(), SystemClock::shared()));
        let slow = dir.path().join("slow");
        fs::create_dir(&slow).unwrap();
        // A named pipe as the manifest simulates a slow disk, because reading it blocks until there
        // is a writer.
        let pipe = slow.join(MANIFEST);
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let request = |name: &'static str| {
            let (runtimes, (sender, receiver)) = (Arc::clone(&runtimes), mpsc::channel());
            thread::spawn(move || sender.send(runtimes.pack(name).is_ok()));
            receiver
        };
        let slow = request("slow");
        let writer = fs::File::options().write(true).open(&pipe).unwrap();
        assert_eq!(
            request("r1").recv_timeout(Duration::from_secs(20)),
            Ok(true)
        );
        drop(writer);
        assert_eq!(slow.recv(), Ok(false), "it is empty");
    }
}
