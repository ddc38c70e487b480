//! The builder of runtime packs. A pack is built from a recipe: Debian packages with their
//! dependencies, packages from PyPI, npm, Maven and conda-forge, the recipe's own files, and
//! programs that build the rest.
//!
//! ```text
//! recipe -> root <- packages            tools <- packages of tools
//!           root <- make's results      work <- npm, maven, conda, files; made in tools
//!           root <- pypi
//!           root: finish, compile, rehearsal -> renamed into place
//! ```
//!
//! One installer works in a directory at a time. The pack is built beside its final path and
//! renamed into place, so that there is a complete pack or none. The next installer removes the
//! files of an interrupted one, and resumes its downloads. Packages are only unpacked: none of
//! their own scripts are run.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use hearth_node::clock::{Clock as _, SystemClock};
use hearth_oci_registry::RegistryError;
use sha2::{Digest as _, Sha256};
use tokio::process::Command;

use super::build_dir::BuildDir;
use super::command::run;
use super::debian::{Apt, DebArchive};
use super::recipe::{self, BuildStep, BuildTree, Recipe, RecipeError};
use super::{chroot, conda, fetch, is_current, old_packs, pypi, read_manifest, root, smoke_test};
use crate::code::image::LayerError;

/// The cache directory for downloads and build artifacts, which are kept between installations.
pub(super) const CACHE: &str = ".cache";

/// The time between two attempts to acquire the lock held by another installer.
const LOCK_RETRY: Duration = Duration::from_millis(200);

/// The reason why a runtime was not installed.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    /// The recipe does not exist or is invalid.
    #[error(transparent)]
    Recipe(#[from] RecipeError),
    /// A program that the installation needs is missing.
    #[error("cannot run {program}: {advice}")]
    NoProgram {
        /// The name of the program.
        program: String,
        advice: &'static str,
        /// The system error.
        #[source]
        source: io::Error,
    },
    /// The container registry did not return the image.
    #[error(transparent)]
    Image(#[from] RegistryError),
    /// An image cannot be unpacked.
    #[error(transparent)]
    Layer(#[from] LayerError),
    /// The registry did not return the packages.
    #[error(
        "cannot get {what} from {registry}: {reason} (check the network and the settings of its client on this host)"
    )]
    Registry {
        /// The name of the registry.
        registry: &'static str,
        /// The names of the packages that could not be fetched.
        what: String,
        /// The client's error message.
        reason: String,
    },
    /// A downloaded package does not match the digest in the recipe.
    #[error("{what} does not match the digest in the recipe: found {found}, not {expected}")]
    Digest {
        /// The name of the downloaded package.
        what: String,
        /// The digest of the recipe.
        expected: String,
        /// The digest of the received content.
        found: String,
    },
    /// A program failed.
    #[error("{step} failed: {output}")]
    Step {
        /// The failed step.
        step: String,
        /// The last lines of the program's output.
        output: String,
    },
    /// A file system operation failed.
    #[error("cannot access {path}")]
    Disk {
        /// The file or directory.
        path: PathBuf,
        /// The system error.
        #[source]
        source: io::Error,
    },
}

/// The result of an installation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InstallOutcome {
    /// The pack was built.
    Built,
    /// A pack built from the same recipe was already installed.
    Present,
    /// The new pack could not be built, so the existing pack, which was built from another recipe,
    /// is kept.
    Kept,
}

pub(super) fn disk(path: &Path) -> impl FnOnce(io::Error) -> InstallError {
    let path = path.to_owned();
    move |source| InstallError::Disk { path, source }
}

/// Returns the sorted paths in a directory. A directory that does not exist is empty.
pub(super) fn list(dir: &Path) -> Result<Vec<PathBuf>, InstallError> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(disk(dir))?,
    };
    let paths = entries.map(|entry| entry.map(|entry| entry.path()));
    let mut paths = paths.collect::<io::Result<Vec<_>>>().map_err(disk(dir))?;
    paths.sort();
    Ok(paths)
}

pub(super) fn write(path: &Path, content: &[u8]) -> Result<(), InstallError> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent).map_err(disk(parent))?;
    }
    fs::write(path, content).map_err(disk(path))
}

/// Installs runtime packs into a directory, on which it holds an exclusive lock.
#[derive(Debug)]
pub struct Installer {
    pub(super) dir: PathBuf,
    /// The lock of the directory, held until the installer is dropped.
    _lock: File,
}

impl Installer {
    /// Locks the directory, waiting for any other installer to finish. Then removes the files of
    /// interrupted installers, and packs that were replaced long ago.
    ///
    /// # Errors
    /// When the directory cannot be written.
    pub async fn open(
        runtimes_dir: &Path,
        progress: impl Fn(&str) + Send + Sync,
    ) -> Result<Self, InstallError> {
        fs::create_dir_all(runtimes_dir).map_err(disk(runtimes_dir))?;
        let path = runtimes_dir.join(".lock");
        let lock = File::create(&path).map_err(disk(&path))?;
        let mut is_reported = false;
        loop {
            match lock.try_lock() {
                Ok(()) => break,
                Err(TryLockError::WouldBlock) if is_reported => {}
                Err(TryLockError::WouldBlock) => {
                    is_reported = true;
                    let dir = runtimes_dir.display();
                    progress(&format!("waiting for another installation in {dir}"));
                }
                Err(TryLockError::Error(source)) => return Err(disk(&path)(source)),
            }
            tokio::time::sleep(LOCK_RETRY).await;
        }
        for entry in fs::read_dir(runtimes_dir)
            .map_err(disk(runtimes_dir))?
            .flatten()
        {
            let name = entry.file_name();
            if name.to_string_lossy().starts_with(BuildDir::PREFIX) {
                fs::remove_dir_all(entry.path()).map_err(disk(&entry.path()))?;
            }
        }
        old_packs::clear(runtimes_dir, SystemClock.unix_ms());
        Ok(Self {
            dir: runtimes_dir.to_owned(),
            _lock: lock,
        })
    }

    /// Builds the pack of a runtime (or of a recipe's file), unless the pack exists. `progress`
    /// gets a line for each step.
    ///
    /// # Errors
    /// The pack cannot be built. An earlier pack stays.
    pub async fn install(
        &self,
        name: &str,
        progress: impl Fn(&str) + Send + Sync,
    ) -> Result<InstallOutcome, InstallError> {
        let recipe = recipe::find(name)?;
        // A damaged pack does not count as current, so it is built again.
        if is_current(&self.dir, &recipe) {
            progress(&format!("{} is installed already", recipe.name));
            return Ok(InstallOutcome::Present);
        }
        self.build(&recipe, false, progress).await
    }

    /// Does the same as [`Installer::install`], but also builds an existing pack again, from
    /// Debian's current packages.
    ///
    /// # Errors
    /// The pack cannot be built. An earlier pack stays.
    pub async fn reinstall(
        &self,
        name: &str,
        progress: impl Fn(&str) + Send + Sync,
    ) -> Result<InstallOutcome, InstallError> {
        self.build(&recipe::find(name)?, true, progress).await
    }

    async fn build(
        &self,
        recipe: &Recipe,
        is_again: bool,
        progress: impl Fn(&str) + Send + Sync,
    ) -> Result<InstallOutcome, InstallError> {
        let name = &recipe.name;
        let work = BuildDir::open(&self.dir, name)?;
        let build = PackBuild {
            recipe,
            is_again,
            work: &work,
            cache: self.dir.join(CACHE),
            progress: &|step| progress(&format!("{name}: {step}")),
        };
        build.run().await?;
        progress(&format!("{name}: putting it in place"));
        work.put_in_place(&self.dir, &recipe.manifest())?;
        Ok(InstallOutcome::Built)
    }

    /// Does the same as [`Installer::install`], but accepts an existing pack of another recipe if
    /// the new pack cannot be built.
    ///
    /// # Errors
    /// The pack cannot be built, and no pack can be used.
    pub async fn install_or_keep(
        &self,
        name: &str,
        progress: impl Fn(&str) + Send + Sync,
    ) -> Result<InstallOutcome, InstallError> {
        let error = match self.install(name, &progress).await {
            Ok(installed) => return Ok(installed),
            Err(error) => error,
        };
        let name = recipe::find(name)?.name;
        if !matches!(read_manifest(&self.dir.join(&name)), Ok(Some(_))) {
            return Err(error);
        }
        progress(&format!(
            "warning: {name} could not be rebuilt from the current recipe, so the installed pack is kept: {error}"
        ));
        Ok(InstallOutcome::Kept)
    }

    /// Removes the downloads, which are needed only to resume an installation. Built parts stay, as
    /// they are small and take long to build.
    ///
    /// # Errors
    /// When the downloads cannot be removed.
    pub fn remove_downloads(&self) -> Result<(), InstallError> {
        for path in list(&self.dir.join(CACHE))? {
            if path.file_name().is_some_and(|name| name != CACHE_DIR) {
                fs::remove_dir_all(&path).map_err(disk(&path))?;
            }
        }
        Ok(())
    }
}

/// The subdirectory of the cache that holds build artifacts.
const CACHE_DIR: &str = "kept";

/// The installation of one recipe.
struct PackBuild<'a> {
    recipe: &'a Recipe,
    /// Whether the pack is built again to get newer packages.
    is_again: bool,
    work: &'a BuildDir,
    cache: PathBuf,
    progress: &'a (dyn Fn(&str) + Send + Sync),
}

impl PackBuild<'_> {
    async fn run(&self) -> Result<(), InstallError> {
        let (recipe, work) = (self.recipe, self.work);
        // These come first, so that a host without a client for conda-forge fails at once.
        if !recipe.conda.is_empty() {
            let names: Vec<&str> = recipe.conda.keys().map(String::as_str).collect();
            let names = names.join(", ");
            (self.progress)(&format!("downloading {names} from conda-forge"));
            conda::unpack(&recipe.conda, work).await?;
        }
        let apt = Apt::open(
            &self.cache,
            &recipe.suite,
            &recipe.more_suites,
            self.progress,
        )
        .await?;
        if self.is_again
            && let Err(error) = apt.update().await
        {
            (self.progress)(&format!("warning: newer packages may be missed: {error}"));
        }
        let archives = self.packages(&apt, &recipe.packages, &work.root()).await?;
        let contents: String = archives.iter().map(|a| format!("{}\n", a.title)).collect();
        write(&work.pack().join("packages.txt"), contents.as_bytes())?;
        self.fetch().await?;
        self.run_build_steps(&apt).await?;
        self.copy_files().await?;
        if let Some(pypi) = recipe
            .pypi
            .as_ref()
            .filter(|pypi| pypi.tree == BuildTree::Root)
        {
            self.pypi(&apt, pypi).await?;
        }
        root::remove_docs(&work.root())?;
        for step in &recipe.finish {
            (self.progress)(&step.step);
            chroot::script(work, BuildTree::Root, step).await?;
        }
        if let Some(pypi) = recipe
            .pypi
            .as_ref()
            .filter(|pypi| pypi.tree == BuildTree::Root)
        {
            (self.progress)("compiling");
            pypi::compile(work, pypi).await?;
        }
        if let Some(step) = &recipe.precompute {
            (self.progress)(&step.step);
            chroot::script(work, BuildTree::Root, step).await?;
        }
        if let Some(plan) = &recipe.rehearsal {
            (self.progress)("starting it once");
            smoke_test::run(work, recipe, plan).await?;
        }
        Ok(())
    }

    /// Unpacks packages and their dependencies into a tree.
    async fn packages(
        &self,
        apt: &Apt,
        packages: &[String],
        tree: &Path,
    ) -> Result<Vec<DebArchive>, InstallError> {
        let suite = &self.recipe.suite;
        (self.progress)(&format!(
            "downloading {} packages of Debian {suite} and what they need",
            packages.len()
        ));
        let archives = apt.download(packages).await?;
        (self.progress)(&format!("unpacking {} packages", archives.len()));
        root::create_skeleton(tree)?;
        for archive in &archives {
            apt.extract(&archive.path, tree, &self.work.dir).await?;
        }
        root::write_postinst_files(tree)?;
        Ok(archives)
    }

    /// Fetches the recipe's non-Debian packages, except those that can only be fetched with the
    /// build tools.
    async fn fetch(&self) -> Result<(), InstallError> {
        let (recipe, work) = (self.recipe, self.work);
        if !recipe.npm.is_empty() {
            (self.progress)(&format!(
                "downloading {} packages from npm",
                recipe.npm.len()
            ));
            fetch::npm(&recipe.npm, &work.work()).await?;
        }
        if !recipe.maven.is_empty() {
            (self.progress)(&format!(
                "downloading {} jars with Maven",
                recipe.maven.len()
            ));
            fetch::maven(&recipe.maven, &work.work()).await?;
        }
        for (path, content) in &recipe.work {
            write(&work.work().join(path), content.as_bytes())?;
        }
        Ok(())
    }

    async fn pypi(&self, apt: &Apt, from: &recipe::Pypi) -> Result<(), InstallError> {
        (self.progress)(&format!(
            "installing {} from PyPI",
            pypi::names(&from.requirements)
        ));
        pypi::install(self.work, apt, from).await
    }

    /// Runs the recipe's build steps, unless all their results are cached.
    async fn run_build_steps(&self, apt: &Apt) -> Result<(), InstallError> {
        let (recipe, work) = (self.recipe, self.work);
        let from_pypi = recipe
            .pypi
            .as_ref()
            .filter(|pypi| pypi.tree == BuildTree::Tools);
        let mut missing = Vec::new();
        for step in &recipe.make {
            let kept = self.cache_path(step);
            match kept.filter(|(path, _)| path.is_dir()) {
                Some((path, dir)) => copy(&path, &work.work().join(dir)).await?,
                None => missing.push(step),
            }
        }
        if missing.is_empty() && from_pypi.is_none() {
            return Ok(());
        }
        self.packages(apt, &recipe.tools, &work.tools()).await?;
        if let Some(pypi) = from_pypi {
            self.pypi(apt, pypi).await?;
        }
        for step in missing {
            (self.progress)(&step.step);
            chroot::script(work, BuildTree::Tools, step).await?;
            if let Some((path, dir)) = self.cache_path(step) {
                // The artifact is renamed into the cache, so that it appears completely or not at
                // all.
                let built = work.work().join(dir);
                let copied = work.dir.join("kept");
                copy(&built, &copied).await?;
                fs::create_dir_all(self.cache.join(CACHE_DIR)).map_err(disk(&self.cache))?;
                fs::rename(&copied, &path).map_err(disk(&path))?;
            }
        }
        Ok(())
    }

    /// Returns the cache path of a build step's result, and the result's name in the working
    /// directory. The path contains a digest of all inputs of the step.
    fn cache_path(&self, step: &BuildStep) -> Option<(PathBuf, String)> {
        let recipe = self.recipe;
        let keep = step.keep.as_ref()?;
        let mut digest = Sha256::new()
            .chain_update(&step.script)
            .chain_update(&recipe.suite)
            .chain_update(recipe.tools.join(" "));
        for name in &keep.of {
            let pin = recipe
                .npm
                .get(name)
                .map_or("", |package| &package.integrity);
            digest.update(format!(" {name} {pin}"));
        }
        let path = self
            .cache
            .join(CACHE_DIR)
            .join(hex::encode(digest.finalize()));
        Some((path, keep.dir.clone()))
    }

    /// Puts the recipe's files, copies and links into the root.
    async fn copy_files(&self) -> Result<(), InstallError> {
        let (recipe, root) = (self.recipe, self.work.root());
        for (to, from) in &recipe.copy {
            copy(&self.work.work().join(from), &root.join(to)).await?;
        }
        for (path, content) in &recipe.file {
            write(&root.join(path), content.as_bytes())?;
        }
        for (path, target) in &recipe.link {
            let link = root.join(path);
            if let Some(parent) = link.parent() {
                fs::create_dir_all(parent).map_err(disk(parent))?;
            }
            std::os::unix::fs::symlink(target, &link).map_err(disk(&link))?;
        }
        if let Some(dir) = &recipe.bin {
            let link = self.work.pack().join("bin");
            std::os::unix::fs::symlink(format!("root/{dir}"), &link).map_err(disk(&link))?;
        }
        Ok(())
    }
}

/// Copies a file or a tree to a path that does not exist yet.
async fn copy(from: &Path, to: &Path) -> Result<(), InstallError> {
    if let Some(parent) = to.parent() {
        fs::create_dir_all(parent).map_err(disk(parent))?;
    }
    let mut command = Command::new("cp");
    command
        .stderr(Stdio::piped())
        .args([
            "--recursive",
            "--preserve=mode,timestamps,links",
            "--no-target-directory",
        ])
        .args([from, to]);
    run(
        &mut command,
        &format!("copying {}", from.display()),
        "coreutils is needed",
    )
    .await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtimes::MANIFEST;

    fn quiet(_: &str) {}

    #[tokio::test]
    async fn a_pack_of_the_same_recipe_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let manifest = recipe::find("provided.al2").unwrap().manifest();
        let path = dir.path().join("provided.al2").join(MANIFEST);
        write(&path, toml::to_string(&manifest).unwrap().as_bytes()).unwrap();
        let installer = Installer::open(dir.path(), quiet).await.unwrap();
        let lines = parking_lot::Mutex::new(Vec::new());
        let progress = |line: &str| lines.lock().push(line.to_owned());
        assert_eq!(
            installer.install("provided.al2", progress).await.unwrap(),
            InstallOutcome::Present
        );
        assert_eq!(*lines.lock(), ["provided.al2 is installed already"]);
        assert!(installer.install("none", quiet).await.is_err());
    }

    #[tokio::test]
    async fn a_pack_of_another_recipe_is_kept_where_it_cannot_be_built_anew() {
        let dir = tempfile::tempdir().unwrap();
        // A file in place of the cache directory makes every build fail, because no downloads can
        // be stored.
        write(&dir.path().join(CACHE), b"").unwrap();
        let installer = Installer::open(dir.path(), quiet).await.unwrap();
        let name = "provided.al2";
        assert!(installer.install_or_keep(name, quiet).await.is_err());
        let mut manifest = recipe::find(name).unwrap().manifest();
        manifest.recipe = "another".into();
        let text = toml::to_string(&manifest).unwrap();
        let path = dir.path().join(name).join(MANIFEST);
        write(&path, text.as_bytes()).unwrap();
        assert!(installer.install(name, quiet).await.is_err());
        assert_eq!(
            installer.install_or_keep(name, quiet).await.unwrap(),
            InstallOutcome::Kept
        );
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
    }

    #[tokio::test]
    async fn a_pack_of_the_same_recipe_is_built_again_when_asked_for() {
        let dir = tempfile::tempdir().unwrap();
        // A file in place of the cache directory makes every build fail, because no downloads can
        // be stored.
        write(&dir.path().join(CACHE), b"").unwrap();
        let name = "provided.al2";
        let manifest = recipe::find(name).unwrap().manifest();
        let path = dir.path().join(name).join(MANIFEST);
        write(&path, toml::to_string(&manifest).unwrap().as_bytes()).unwrap();
        let installer = Installer::open(dir.path(), quiet).await.unwrap();
        assert_eq!(
            installer.install(name, quiet).await.unwrap(),
            InstallOutcome::Present
        );
        assert!(installer.reinstall(name, quiet).await.is_err());
        assert!(path.exists(), "the one before is still there");
    }

    #[tokio::test]
    async fn only_the_downloads_of_an_interrupted_install_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let left = BuildDir::open(dir.path(), "x").unwrap();
        write(&left.root().join("half"), b"").unwrap();
        let left_dir = left.dir.clone();
        std::mem::forget(left);
        write(
            &dir.path().join(".cache/debian-bookworm/archives/a.deb"),
            b"",
        )
        .unwrap();
        write(&dir.path().join(".cache/kept/1/addon"), b"").unwrap();
        let installer = Installer::open(dir.path(), quiet).await.unwrap();
        assert!(!left_dir.exists());
        assert!(
            dir.path()
                .join(".cache/debian-bookworm/archives/a.deb")
                .exists()
        );
        installer.remove_downloads().unwrap();
        assert!(!dir.path().join(".cache/debian-bookworm").exists());
        assert!(dir.path().join(".cache/kept/1/addon").exists());
    }

    #[tokio::test]
    async fn one_installer_works_in_a_directory_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let first = Installer::open(dir.path(), quiet).await.unwrap();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let sender = parking_lot::Mutex::new(Some(sender));
        let path = dir.path().to_owned();
        let second = tokio::spawn(async move {
            let progress = |line: &str| {
                if let Some(sender) = sender.lock().take() {
                    let _ = sender.send(line.to_owned());
                }
            };
            Installer::open(&path, progress).await.map(drop)
        });
        assert!(
            receiver
                .await
                .unwrap()
                .starts_with("waiting for another installation")
        );
        drop(first);
        second.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_replaced_pack_is_kept_for_a_while() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("r");
        write(&target.join("old"), b"").unwrap();
        let work = BuildDir::open(dir.path(), "r").unwrap();
        write(&work.pack().join("new"), b"").unwrap();
        work.finish(&target).unwrap();
        assert!(target.join("new").exists() && !target.join("old").exists());
        drop(work);
        drop(Installer::open(dir.path(), quiet).await.unwrap());
        let mut replaced = fs::read_dir(dir.path().join(".replaced")).unwrap();
        let old = replaced.next().unwrap().unwrap().path();
        assert!(old.join("old").exists(), "sandboxes have it as their root");
        let long_ago = old.with_file_name("0-r");
        fs::rename(&old, &long_ago).unwrap();
        drop(Installer::open(dir.path(), quiet).await.unwrap());
        assert!(!long_ago.exists() && target.join("new").exists());
    }
}
