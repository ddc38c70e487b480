//! The directory where a pack is built, beside the installed packs.

use std::fs;
use std::path::{Path, PathBuf};

use hearth_node::clock::{Clock as _, SystemClock};

use super::install::{InstallError, disk, write};
use super::{MANIFEST, Manifest, machine, old_packs};

/// The directory in which a pack is built. It is removed when this value is dropped.
pub(super) struct BuildDir {
    pub(super) dir: PathBuf,
}

impl BuildDir {
    pub(super) const PREFIX: &str = ".building-";

    pub(super) fn open(runtimes_dir: &Path, name: &str) -> Result<Self, InstallError> {
        let dir = runtimes_dir.join(format!("{}{name}", Self::PREFIX));
        for part in ["pack/root", "work", "tools"] {
            let path = dir.join(part);
            fs::create_dir_all(&path).map_err(disk(&path))?;
        }
        Ok(Self { dir })
    }

    pub(super) fn pack(&self) -> PathBuf {
        self.dir.join("pack")
    }

    /// Returns the directory that becomes the pack's root file system.
    pub(super) fn root(&self) -> PathBuf {
        self.dir.join("pack/root")
    }

    /// Returns the root file system with the build tools, which is not part of the pack.
    pub(super) fn tools(&self) -> PathBuf {
        self.dir.join("tools")
    }

    /// Returns the working directory, which holds the downloads and the artifacts built from them.
    pub(super) fn work(&self) -> PathBuf {
        self.dir.join("work")
    }

    /// Writes the pack's manifest and architecture file, and moves the finished pack to its final
    /// path.
    pub(super) fn put_in_place(
        &self,
        runtimes_dir: &Path,
        manifest: &Manifest,
    ) -> Result<(), InstallError> {
        let pack = self.pack();
        let text = toml::to_string(manifest).expect("a manifest is strings, lists and a table");
        write(&pack.join(MANIFEST), text.as_bytes())?;
        write(&pack.join(machine::PACK_FILE), machine::NATIVE.as_bytes())?;
        self.finish(&runtimes_dir.join(&manifest.name))
    }

    /// Moves the pack into place. An old pack there stays intact for the sandboxes that were
    /// created from it.
    pub(super) fn finish(&self, target: &Path) -> Result<(), InstallError> {
        let pack = self.pack();
        crate::code::unpack::sync_tree(&pack).map_err(disk(&pack))?;
        if target.exists() {
            old_packs::put_aside(target, SystemClock.unix_ms())?;
        }
        fs::rename(&pack, target).map_err(disk(target))
    }
}

impl Drop for BuildDir {
    fn drop(&mut self) {
        // Harmless: The next installer removes any files that are left.
        let _ = fs::remove_dir_all(&self.dir);
    }
}
