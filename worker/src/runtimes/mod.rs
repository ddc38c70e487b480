//! Runtime packs: directories with a manifest and a root tree, from which the sandboxes of a
//! runtime are created. A runtime is data, and no code here knows a runtime by name. [`install`]
//! builds packs from [`recipe`]s. `environment` has the environment variables of a function.

pub mod archive;
pub(crate) mod automatic;
mod build_dir;
mod chroot;
mod command;
mod conda;
mod debian;
mod debootstrap;
pub(crate) mod environment;
mod fetch;
pub mod image;
pub mod install;
mod machine;
mod old_packs;
mod packs;
mod pypi;
pub mod recipe;
mod root;
mod smoke_test;
pub(crate) mod start_cache;
mod suites;
pub mod system;
pub(crate) mod web;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{fs, io};

use hearth_core::ids::MonotonicMs;
use hearth_core::runtime::install_command;
pub(crate) use packs::RuntimePacks;
use serde::{Deserialize, Serialize};

use crate::rules::sandbox::SandboxId;
use crate::sandbox::driver::Mount;

/// The name of the manifest in a pack.
pub(crate) const MANIFEST: &str = "runtime.toml";

/// The period over which the sandboxes of a replaced pack are retired, in seconds. It is spread out
/// so that they do not all restart at once. The value is Hearth-specific.
const RENEWING_S: u64 = 300;

/// The manifest of a pack, `runtime.toml`, which says how the runtime is started. Unknown keys,
/// which later releases may add, are ignored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The runtime's name in the Lambda API.
    pub name: String,
    /// The digest of the recipe that the pack was built from. A pack of another recipe is built
    /// again.
    pub recipe: String,
    /// The program and its arguments. `{handler}`, `{entry}` and `{memory:NN}` (that many percent
    /// of the function's memory, MiB) are filled in.
    pub argv: Vec<String>,
    /// The arguments that a function can override. An argument is omitted if one of its conditions
    /// holds. `NAME=PREFIX` holds if a word of that variable starts with the prefix.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub omit_if: BTreeMap<String, Vec<String>>,
    /// The candidate paths of a program that the function provides itself. The first one that
    /// exists replaces `{entry}` in `argv`. The list is empty if the runtime has its own program.
    #[serde(default)]
    pub entry: Vec<String>,
    /// The root tree, relative to the pack. Default `root`.
    #[serde(default = "default_root")]
    pub root: PathBuf,
    /// The directory of the function's code. Default `/var/task`.
    #[serde(default = "default_code_target")]
    pub code_target: PathBuf,
    /// The environment variables that this runtime adds to those that all runtimes have.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The pre-started program that waits to become a function's program, if the runtime has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stem: Option<StemCell>,
    /// The program that compiles byte code for `/var/task` and `/opt`. For each file, the program
    /// prints a line of length and path, and then the bytes, on standard output.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compile: Option<Vec<String>>,
    /// The container image that the pack was built from, as the user named it. `recipe` is then the
    /// digest of the image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
}

/// A stem cell: a pre-started runtime process that has loaded everything that the runtime's
/// functions have in common, and waits to be assigned a function. It writes a byte to file
/// descriptor 3 when it is ready, and then reads its assignment from there
/// (`worker/src/sandbox/native/standby.rs` has the format). After that it continues as the program
/// of [`Manifest::argv`] would.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StemCell {
    /// The program and its arguments. If they contain `{memory:NN}`, it is filled in, and separate
    /// stem cells are kept for each memory size that functions request.
    pub argv: Vec<String>,
    /// The memory of a waiting stem in MiB, rounded up.
    pub memory_mib: u64,
    /// The environment variables that the stem cell reads before it is assigned a function, as
    /// `NAME` or `PREFIX*`. A function that sets one of them to a value other than the pack's
    /// cannot use a stem cell.
    pub early: Vec<String>,
}

impl StemCell {
    /// Returns the program and its arguments for functions with this memory.
    pub(crate) fn argv(&self, memory_mib: u32) -> Vec<String> {
        let fill = |arg: &String| fill_memory(arg, memory_mib);
        self.argv.iter().map(fill).collect()
    }
}

fn default_root() -> PathBuf {
    "root".into()
}

fn default_code_target() -> PathBuf {
    "/var/task".into()
}

/// A pack on disk.
#[derive(Debug)]
pub(crate) struct Pack {
    pub(crate) manifest: Manifest,
    /// The absolute path of the root tree.
    pub(crate) root: PathBuf,
    pub(crate) start_cache: Option<start_cache::StartCacheConfig>,
    /// The identity (inode and time) of the manifest file. It changes when a new pack is installed
    /// at the same path.
    stamp: FileStamp,
    /// The time at which another pack replaced this one.
    replaced_at: OnceLock<MonotonicMs>,
}

/// The identity of a file: its inode and timestamp. It changes when the file is replaced by another
/// of the same name.
type FileStamp = (u64, i64, i64);

fn stamp(dir: &Path) -> Option<FileStamp> {
    // Harmless: The stamp only detects changes. `read_manifest` reports an unreadable file.
    let meta = fs::metadata(dir.join(MANIFEST)).ok()?;
    Some((meta.ino(), meta.mtime(), meta.mtime_nsec()))
}

/// The reason why a runtime cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PackError {
    /// The pack does not exist.
    #[error(
        "runtime {name} is not installed on this worker; run `{}`",
        install_command(name)
    )]
    NotInstalled {
        /// The name of the runtime.
        name: String,
    },
    /// The pack exists but is damaged.
    #[error("runtime pack {path} cannot be read: {reason}")]
    Damaged {
        /// The path of the manifest.
        path: PathBuf,
        /// A description of the damage, for the error message.
        reason: String,
    },
}

/// The reason why there is no command line for a function.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum EntryError {
    /// There is no program to start. The message is worded as on AWS.
    Missing(String),
    /// The program is for an architecture other than this machine's.
    Foreign(String),
}

/// Returns the names of the packs in a directory. There are none if the directory cannot be read.
#[must_use]
pub fn installed(runtimes_dir: &Path) -> Vec<String> {
    let paths = install::list(runtimes_dir).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot list the runtime packs");
        Vec::new()
    });
    paths
        .iter()
        .filter(|path| path.join(MANIFEST).is_file())
        .filter_map(|path| Some(path.file_name()?.to_str()?.to_owned()))
        .collect()
}

/// Whether a pack may have this name. The name is restricted because it becomes part of a file
/// path.
fn is_valid_name(name: &str) -> bool {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_');
    !name.is_empty() && !name.starts_with('.') && name.bytes().all(is_plain)
}

/// Whether the pack of a recipe exists and was built from the recipe's current content.
#[must_use]
pub fn is_current(runtimes_dir: &Path, recipe: &recipe::Recipe) -> bool {
    let manifest = read_manifest(&runtimes_dir.join(&recipe.name));
    manifest.is_ok_and(|manifest| manifest.as_ref() == Some(&recipe.manifest()))
}

/// Reads the manifest of a pack. Returns `None` if there is no pack.
pub(crate) fn read_manifest(dir: &Path) -> Result<Option<Manifest>, PackError> {
    let path = dir.join(MANIFEST);
    let damaged = |reason: String| PackError::Damaged {
        path: path.clone(),
        reason,
    };
    match fs::read_to_string(&path) {
        Ok(text) => toml::from_str(&text)
            .map(Some)
            .map_err(|e| damaged(e.to_string())),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(damaged(e.to_string())),
    }
}

impl Manifest {
    /// Returns the program and its arguments with everything filled in.
    pub(crate) fn fill(&self, handler: &str, entry: &str, memory_mib: u32) -> Vec<String> {
        let fill = |arg: &String| {
            let arg = fill_memory(arg, memory_mib);
            // The handler is substituted last, because it is user input and placeholders in it must
            // not be expanded.
            arg.replace("{entry}", entry).replace("{handler}", handler)
        };
        self.argv.iter().map(fill).collect()
    }

    /// Removes the arguments that a function's variables override. Runtimes prefer their command
    /// line to variables such as `NODE_OPTIONS`.
    pub(crate) fn omit_overridden(&self, argv: &mut Vec<String>, env: &[(String, String)]) {
        let holds = |condition: &String| {
            condition.split_once('=').is_some_and(|(variable, prefix)| {
                env.iter()
                    .filter(|(name, _)| name == variable)
                    .flat_map(|(_, value)| value.split_whitespace())
                    .any(|word| word.starts_with(prefix))
            })
        };
        argv.retain(|arg| !self.omit_if.get(arg).into_iter().flatten().any(holds));
    }
}

/// Fills in the memory: `{memory:80}` becomes 80 % of `memory_mib`.
fn fill_memory(arg: &str, memory_mib: u32) -> String {
    let Some((before, rest)) = arg.split_once("{memory:") else {
        return arg.to_owned();
    };
    let Some((percent, after)) = rest.split_once('}') else {
        return arg.to_owned();
    };
    let Ok(percent) = percent.parse::<u64>() else {
        return arg.to_owned();
    };
    let mib = u64::from(memory_mib).saturating_mul(percent) / 100;
    format!("{before}{mib}{after}")
}

impl Pack {
    /// Returns a text that differs for each installation of a pack.
    pub(crate) fn identity(&self) -> String {
        format!("{} {:?}", self.manifest.recipe, self.stamp)
    }

    /// Whether a sandbox of this pack must accept no new events, as a newer pack exists. The old
    /// tree is removed some time later ([`replaced`]).
    pub(crate) fn should_retire(&self, sandbox: SandboxId, now: MonotonicMs) -> bool {
        // Stagger the retirement by sandbox id. Ids are consecutive, so about one sandbox retires
        // each second.
        let after_ms = (sandbox.0 % RENEWING_S) * 1_000;
        let replaced_at = self.replaced_at.get();
        replaced_at.is_some_and(|at| now.since(*at) >= after_ms)
    }

    /// Returns the program and its arguments for a function with these mounts of code and layers.
    pub(crate) fn argv(
        &self,
        handler: &str,
        mounts: &[Mount],
        memory_mib: u32,
    ) -> Result<Vec<String>, EntryError> {
        let entry = match self.manifest.entry.as_slice() {
            [] => "",
            candidates => self.entry(candidates, mounts)?,
        };
        Ok(self.manifest.fill(handler, entry, memory_mib))
    }

    /// Returns the first candidate that is a file, or a link that may lead to a file.
    fn entry<'a>(&self, candidates: &'a [String], mounts: &[Mount]) -> Result<&'a str, EntryError> {
        let is_there = |path: &Path| fs::symlink_metadata(path).is_ok_and(|meta| !meta.is_dir());
        let mut paths = candidates
            .iter()
            .map(|one| (one.as_str(), self.host(one, mounts)));
        let Some((entry, path)) = paths.find(|(_, path)| is_there(path)) else {
            let names = candidates.join(" ");
            let text = format!("Couldn't find valid bootstrap(s): [{names}]");
            return Err(EntryError::Missing(text));
        };
        match machine::file_architecture(&path) {
            Some(other) if other != machine::NATIVE => {
                let own = machine::NATIVE;
                let text = format!("{entry} is a program for {other}, and the worker is {own}");
                Err(EntryError::Foreign(text))
            }
            _ => Ok(entry),
        }
    }

    /// Returns the host's path of a path in the sandbox.
    fn host(&self, path: &str, mounts: &[Mount]) -> PathBuf {
        let path = Path::new(path);
        let mounted =
            |mount: &Mount| Some(mount.source.join(path.strip_prefix(&mount.target).ok()?));
        let own = || self.root.join(path.strip_prefix("/").unwrap_or(path));
        mounts.iter().find_map(mounted).unwrap_or_else(own)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hearth_node::clock::{Clock as _, ManualClock, SystemClock};

    use super::*;

    fn pack(dir: &Path, manifest: &str) {
        fs::create_dir_all(dir.join("root/opt")).unwrap();
        fs::write(dir.join(MANIFEST), manifest).unwrap();
    }

    #[test]
    fn a_pack_is_found_by_name_and_never_by_path() {
        let dir = tempfile::tempdir().unwrap();
        let manifest = "name = \"r1\"\nrecipe = \"1\"\nargv = [\"/bin/r\", \"{handler}\"]\n";
        pack(&dir.path().join("packs/r1"), manifest);
        pack(&dir.path().join("r2"), manifest);
        let runtimes = RuntimePacks::new(dir.path().join("packs"), SystemClock::shared());
        assert_eq!(runtimes.installed(), ["r1"]);
        let r1 = runtimes.pack("r1").unwrap();
        let argv = r1.argv("app.handler", &[], 128).unwrap();
        assert_eq!(argv, ["/bin/r", "app.handler"]);
        for name in ["", "r2", "../r2", "..", "packs/r1"] {
            let error = runtimes.pack(name).unwrap_err();
            assert!(
                error.to_string().contains("hearth runtime install"),
                "{error}"
            );
        }
        pack(&dir.path().join("packs/bad"), "name = 1");
        assert!(matches!(
            runtimes.pack("bad"),
            Err(PackError::Damaged { .. })
        ));
    }

    #[test]
    fn a_manifest_of_a_later_release_is_read() {
        let own = "name = \"r\"\nrecipe = \"1\"\nargv = []\n";
        let stem = "[stem]\nargv = []\nmemory_mib = 1\nearly = []\n";
        let later = format!("later = 1\n{own}{stem}later = 1\n");
        let read: Manifest = toml::from_str(&later).unwrap();
        assert_eq!(read, toml::from_str(&format!("{own}{stem}")).unwrap());
    }

    #[test]
    fn sandboxes_of_a_replaced_pack_end_one_after_another() {
        let dir = tempfile::tempdir().unwrap();
        let pack_dir = dir.path().join("r1");
        let manifest = "name = \"r1\"\nrecipe = \"1\"\nargv = [\"/bin/r\"]\n";
        pack(&pack_dir, manifest);
        let clock = Arc::new(ManualClock::new(0));
        let runtimes = RuntimePacks::new(dir.path().into(), clock.clone());
        let old = runtimes.pack("r1").unwrap();
        let is_over = |id| old.should_retire(SandboxId(id), MonotonicMs(clock.monotonic_ms()));
        runtimes.rescan();
        assert!(!is_over(0));
        fs::rename(&pack_dir, dir.path().join("old")).unwrap();
        runtimes.rescan();
        assert!(!is_over(0), "there is no other yet");
        pack(&pack_dir, manifest);
        runtimes.rescan();
        assert!(is_over(0) && !is_over(2) && is_over(RENEWING_S));
        clock.advance_ms(2_000);
        assert!(is_over(2) && !is_over(3));
        clock.advance_ms(RENEWING_S * 1_000);
        assert!((0..2 * RENEWING_S).all(is_over));
        let new = runtimes.pack("r1").unwrap();
        assert!(!new.should_retire(SandboxId(0), MonotonicMs(u64::MAX)));
    }

    #[test]
    fn a_functions_options_override_default_arguments() {
        let (serial, no_require) = ("-XX:+UseSerialGC", "--no-experimental-require-module");
        let (java, node) = ("JAVA_TOOL_OPTIONS", "NODE_OPTIONS");
        for (runtime, name, value, expected) in [
            ("java21", java, "-Da=b -XX:+UseG1GC", Some(serial)),
            ("java11", java, "-XX:+UseParallelGC", Some(serial)),
            ("java21", java, "-Da=-XX:+UseG1GC", None),
            ("java21", "OTHER", "-XX:+UseG1GC", None),
            (
                "nodejs22.x",
                node,
                "--experimental-require-module",
                Some(no_require),
            ),
            ("nodejs22.x", node, no_require, None),
        ] {
            let manifest = recipe::find(runtime).unwrap().manifest();
            let mut argv = manifest.argv.clone();
            manifest.omit_overridden(&mut argv, &[(name.to_owned(), value.to_owned())]);
            let omitted = manifest.argv.iter().filter(|arg| !argv.contains(arg));
            let omitted: Vec<&str> = omitted.map(String::as_str).collect();
            assert_eq!(omitted, Vec::from_iter(expected), "{value}");
        }
    }

    #[test]
    fn a_stem_cell_has_the_flags_of_a_plain_start() {
        for recipe in recipe::all() {
            if let Some(stem) = &recipe.stem {
                let flags = |argv: &[String]| argv[..argv.len() - 1].to_vec();
                assert_eq!(flags(&stem.argv), flags(&recipe.argv), "{}", recipe.name);
            }
        }
    }

    #[test]
    fn arguments_may_depend_on_the_functions_memory() {
        assert_eq!(fill_memory("-Xmx{memory:80}m", 1_769), "-Xmx1415m");
        for arg in ["{memory:x}", "{memory:80", "{handler}"] {
            assert_eq!(fill_memory(arg, 128), arg);
        }
    }

    #[test]
    fn the_first_entry_that_exists_is_run() {
        let dir = tempfile::tempdir().unwrap();
        let manifest = "name = \"p\"\nrecipe = \"1\"\nargv = [\"{entry}\"]\nentry = [\"/var/task/bootstrap\", \"/opt/bootstrap\"]\n";
        pack(&dir.path().join("p"), manifest);
        let mounts = [("code", "/var/task"), ("layers", "/opt")].map(|(name, target)| Mount {
            source: dir.path().join(name),
            target: target.into(),
            writable: false,
        });
        let [code, layers] = mounts
            .each_ref()
            .map(|mount| mount.source.join("bootstrap"));
        fs::create_dir(dir.path().join("code")).unwrap();
        fs::create_dir(dir.path().join("layers")).unwrap();
        let runtimes = RuntimePacks::new(dir.path().into(), SystemClock::shared());
        let p = runtimes.pack("p").unwrap();
        let text = "Couldn't find valid bootstrap(s): [/var/task/bootstrap /opt/bootstrap]";
        let missing = Err(EntryError::Missing(text.to_owned()));
        assert_eq!(p.argv("h", &mounts, 128), missing);
        fs::write(dir.path().join("p/root/opt/bootstrap"), "").unwrap();
        assert_eq!(p.argv("h", &mounts[..1], 128).unwrap(), ["/opt/bootstrap"]);
        assert_eq!(p.argv("h", &mounts, 128), missing, "layers hide it");
        fs::write(layers, "").unwrap();
        assert_eq!(p.argv("h", &mounts, 128).unwrap(), ["/opt/bootstrap"]);
        fs::write(&code, "").unwrap();
        assert_eq!(p.argv("h", &mounts, 128).unwrap(), ["/var/task/bootstrap"]);
        for (number, name) in [(62, "x86_64"), (183, "aarch64")] {
            fs::write(&code, machine::program_for(number)).unwrap();
            let is_foreign = matches!(p.argv("h", &mounts, 128), Err(EntryError::Foreign(_)));
            assert_eq!(is_foreign, name != machine::NATIVE, "{name}");
        }
    }
}
