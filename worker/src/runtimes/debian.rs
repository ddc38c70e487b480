//! Debian packages for runtime packs, using apt and dpkg: those of a Debian host, or else those of
//! a [`DebianChroot`]. [`super::install`] builds the packs from them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tokio::process::Command;

use super::command::{fetch, run};
use super::debootstrap::{self, DebianChroot};
use super::install::{InstallError, disk, write};
use super::root::check_merged_usr;
use super::suites;

/// The advice for a missing program.
const ADVICE: &str = "runtime packs are built from Debian packages; run this as root with util-linux and tar, \
     or import a pack that was built elsewhere (`hearth runtime export` there, `import` here)";

pub(super) const REGISTRY: &str = "Debian's package archive";

/// Runs apt for one Debian release. It uses a state separate from the host's, in which no package
/// is installed.
pub(super) struct Apt {
    dir: PathBuf,
    /// A separate apt sources list, which is used if the host's own list is for another Debian
    /// release.
    sources: Option<PathBuf>,
    /// `None` on a Debian host.
    chroot: Option<DebianChroot>,
}

/// A downloaded package.
pub(super) struct DebArchive {
    pub(super) path: PathBuf,
    /// The package's name and version, separated by a space.
    pub(super) title: String,
}

impl Apt {
    /// Prepares apt for a release, and for the suites with the packages that the release lacks.
    /// Downloads are kept in `cache`. So after an interruption the next installation does not fetch
    /// them again.
    pub(super) async fn open(
        cache: &Path,
        suite: &str,
        more: &[String],
        progress: &(dyn Fn(&str) + Send + Sync),
    ) -> Result<Self, InstallError> {
        let dir =
            std::path::absolute(cache.join(format!("debian-{suite}"))).map_err(disk(cache))?;
        for part in ["archives/partial", "lists/partial"] {
            let path = dir.join(part);
            fs::create_dir_all(&path).map_err(disk(&path))?;
        }
        write(&dir.join("status"), b"")?;
        let os_release = Path::new("/etc/os-release");
        let os_release = fs::read_to_string(os_release).map_err(disk(os_release))?;
        let (host, chroot) = match suites::debian_codename(&os_release) {
            Some(host) => (host, None),
            None => {
                let chroot = DebianChroot::open(cache, &dir, progress).await?;
                (debootstrap::SUITE, Some(chroot))
            }
        };
        let mut apt = Self {
            dir,
            sources: None,
            chroot,
        };
        // debootstrap's package lists lack the security fixes, so they are never used.
        if host == suite && more.is_empty() && apt.chroot.is_none() {
            return Ok(apt);
        }
        let mut command = apt.command("apt-get");
        command.stdout(Stdio::piped()).args([
            "indextargets",
            // An image has sources, but no downloaded package lists.
            "--no-release-info",
            "--format",
            "$(REPO_URI) $(RELEASE)",
            "Created-By: Packages",
        ]);
        let targets = run(&mut command, "reading apt's sources", ADVICE).await?;
        let targets = String::from_utf8_lossy(&targets.stdout);
        let has_keyring = apt.chroot.is_some() || Path::new(suites::KEYRING).exists();
        let keyring = has_keyring.then_some(suites::KEYRING);
        let text = suites::sources(&targets, host, suite, more, keyring);
        let text = text.ok_or_else(|| InstallError::Step {
            step: format!("looking for a source of Debian {suite}"),
            output: format!("apt has no Debian source for this host's release ({host:?}); add one to /etc/apt/sources.list"),
        })?;
        let path = apt.dir.join("hearth.sources");
        write(&path, text.as_bytes())?;
        apt.sources = Some(path);
        Ok(apt)
    }

    fn command(&self, program: &str) -> Command {
        match &self.chroot {
            Some(chroot) => chroot.command(program),
            None => Command::new(program),
        }
    }

    /// Downloads packages and all their dependencies.
    pub(super) async fn download(
        &self,
        packages: &[String],
    ) -> Result<Vec<DebArchive>, InstallError> {
        let what = packages.join(", ");
        let found = match self.resolve(packages).await {
            Ok(found) => found,
            // Harmless: The package lists may be outdated. The second attempt returns its error.
            Err(_) => {
                self.update().await?;
                self.resolve(packages).await?
            }
        };
        let mut command = self.install(packages);
        command.arg("--download-only");
        if fetch(&mut command, REGISTRY, &what, ADVICE).await.is_err() {
            self.update().await?;
            fetch(&mut command, REGISTRY, &what, ADVICE).await?;
            return self.resolve(packages).await;
        }
        Ok(found)
    }

    /// Lists the packages that would be installed, using apt's simulation.
    async fn resolve(&self, packages: &[String]) -> Result<Vec<DebArchive>, InstallError> {
        let mut command = self.install(packages);
        command.arg("--simulate");
        let output = fetch(&mut command, REGISTRY, &packages.join(", "), ADVICE).await?;
        let text = String::from_utf8_lossy(&output.stdout);
        let archives = self.dir.join("archives");
        let found = text.lines().filter_map(|line| archive(line, &archives));
        Ok(found.collect())
    }

    /// Fetches the package lists.
    pub(super) async fn update(&self) -> Result<(), InstallError> {
        let mut command = self.apt_get();
        // Without this option, lists that cannot be fetched are only a warning.
        command.args(["update", "--error-on=any"]);
        fetch(&mut command, REGISTRY, "the package lists", ADVICE).await?;
        Ok(())
    }

    /// Unpacks a package. `dpkg-deb --extract` would replace the links of the merged `/usr` by
    /// directories, so tar unpacks the files with an option that prevents it.
    pub(super) async fn extract(
        &self,
        archive: &Path,
        root: &Path,
        scratch: &Path,
    ) -> Result<(), InstallError> {
        let step = format!("unpacking {}", archive.display());
        let mut unwrap = self.command("dpkg-deb");
        unwrap.arg("--fsys-tarfile").arg(archive);
        let content = scratch.join("package.tar");
        let file = fs::File::create(&content).map_err(disk(&content))?;
        unwrap.stdout(file).stderr(Stdio::piped());
        run(&mut unwrap, &step, ADVICE).await?;
        let mut unpack = Command::new("tar");
        unpack
            .args([
                "--extract",
                "--preserve-permissions",
                "--keep-directory-symlink",
                "--file",
            ])
            .arg(&content)
            .arg("--directory")
            .arg(root);
        run(&mut unpack, &step, ADVICE).await?;
        fs::remove_file(&content).map_err(disk(&content))?;
        check_merged_usr(root)
    }

    fn install(&self, packages: &[String]) -> Command {
        let mut command = self.apt_get();
        command
            .args(["install", "--yes", "--no-install-recommends"])
            .args(packages);
        command
    }

    fn apt_get(&self) -> Command {
        let option = |name: &str, value: &Path| format!("{name}={}", value.display());
        let mut options = vec![
            option("Dir::State::status", &self.dir.join("status")),
            option("Dir::Cache::archives", &self.dir.join("archives")),
        ];
        if let Some(sources) = &self.sources {
            options.push(option("Dir::State::lists", &self.dir.join("lists")));
            options.push(option("Dir::Etc::sourcelist", sources));
            options.push("Dir::Etc::sourceparts=/dev/null".into());
            options.push("Acquire::Languages=none".into());
            options.push("Acquire::IndexTargets::deb::DEP-11::DefaultEnabled=false".into());
        }
        // Disable apt's binary caches, so that the host's stay untouched. They also contain the
        // package status, which differs from the host's here.
        options.extend(["Dir::Cache::pkgcache=", "Dir::Cache::srcpkgcache="].map(String::from));
        // Download as root, because the user `_apt` may not be allowed into the directory. Disable
        // locking, because the lock on the package lists belongs to the host and must not be held
        // for long.
        options.extend(["APT::Sandbox::User=root", "Debug::NoLocking=1"].map(String::from));
        options.push("Acquire::Retries=3".into());
        let mut command = self.command("apt-get");
        command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .env("DEBIAN_FRONTEND", "noninteractive")
            .env("LC_ALL", "C");
        for option in options {
            command.arg("-o").arg(option);
        }
        command
    }
}

/// Parses a package from a line like `Inst libc6 (2.36-9+deb12u13 Debian:12.13/oldstable [amd64])`.
fn archive(line: &str, archives: &Path) -> Option<DebArchive> {
    let rest = line.strip_prefix("Inst ")?;
    let (name, rest) = rest.split_once(" (")?;
    // If apt would replace a package, its old version follows the name in brackets. Strip it.
    let name = name.split(' ').next().unwrap_or(name);
    let version = rest.split(' ').next()?;
    // The architecture is in the brackets inside the parentheses. Any brackets after the
    // parentheses are ignored.
    let arch = rest.split_once(')')?.0.rsplit_once('[')?.1;
    let arch = arch.strip_suffix(']')?;
    let file = format!("{name}_{}_{arch}.deb", version.replace(':', "%3a"));
    Some(DebArchive {
        path: archives.join(file),
        title: format!("{name} {version}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packages_are_read_from_apts_simulation() {
        let read =
            |line| archive(line, Path::new("/a")).map(|a| (a.path.display().to_string(), a.title));
        assert_eq!(
            read("Inst g++-12 (4:12.2.0-3 Debian:12.13/oldstable [amd64]) [libc6:amd64 ]"),
            Some((
                "/a/g++-12_4%3a12.2.0-3_amd64.deb".into(),
                "g++-12 4:12.2.0-3".into()
            ))
        );
        assert_eq!(
            read("Inst tzdata (2025b-0+deb12u1 Debian:12.13/oldstable, Debian:12-updates/x [all])"),
            Some((
                "/a/tzdata_2025b-0+deb12u1_all.deb".into(),
                "tzdata 2025b-0+deb12u1".into()
            ))
        );
        assert_eq!(read("Conf tzdata (2025b Debian:12 [all])"), None);
        assert_eq!(read("Reading package lists..."), None);
    }
}
