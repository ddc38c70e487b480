//! A minimal Debian in a directory, which provides apt and dpkg on other distributions. The host's
//! `debootstrap` creates it among the downloads, and verifies its packages with Debian's keyring.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tokio::process::Command;

use super::command::fetch;
use super::install::{InstallError, disk, write};

/// The release whose apt is used. It can fetch the packages of later releases too.
pub(super) const SUITE: &str = "bookworm";

/// The variable with the URL of a Debian mirror. Without it, debootstrap chooses one.
const MIRROR_VAR: &str = "HEARTH_DEBIAN_MIRROR";

const ADVICE: &str = "on other systems than Debian, runtimes are built with debootstrap: install it and Debian's keyring \
     (Ubuntu: debian-archive-keyring; RHEL: debian-keyring of EPEL), or import a pack of the release with `hearth runtime import`";

/// The shell script that runs a command in the chroot. The arguments are the chroot, a directory
/// that has the same path inside, and the command. Names resolve as on the host, and the file in
/// `APT_CONFIG` applies.
const ENTER: &str = r#"
set -e
root=$1 shared=$2
shift 2
mkdir -p "$root$shared"
mount --bind "$shared" "$root$shared"
mount --rbind /dev "$root/dev"
for file in /etc/resolv.conf /etc/hosts; do [ ! -e $file ] || mount --bind $file "$root$file"; done
[ -z "${APT_CONFIG-}" ] || mount --bind "$APT_CONFIG" "$root/etc/apt/apt.conf"
exec chroot "$root" env -u APT_CONFIG -u TMPDIR PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"
"#;

/// The root directory of that Debian.
pub(super) struct DebianChroot {
    root: PathBuf,
    /// The directory that commands can use under its own path.
    shared: PathBuf,
}

impl DebianChroot {
    /// Opens the chroot in `cache`, and creates it if this is its first use.
    pub(super) async fn open(
        cache: &Path,
        shared: &Path,
        progress: &(dyn Fn(&str) + Send + Sync),
    ) -> Result<Self, InstallError> {
        let root = cache.join(format!("debootstrap-{SUITE}"));
        if !root.exists() {
            progress("this host is not Debian, so debootstrap fetches Debian's apt");
            create(&root).await?;
        }
        Ok(Self {
            root,
            shared: std::path::absolute(shared).map_err(disk(shared))?,
        })
    }

    /// Returns a command that runs one of Debian's programs.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", ENTER, "sh"]);
        command.args([&self.root, &self.shared]).arg(program);
        command
    }
}

async fn create(root: &Path) -> Result<(), InstallError> {
    let partial = root.with_extension("partial");
    hearth_node::data_dir::remove_path(&partial).map_err(disk(&partial))?;
    let architecture = match super::machine::NATIVE {
        "aarch64" => "arm64",
        _ => "amd64",
    };
    // The namespaces end debootstrap's mounts and processes if this process is interrupted.
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "--pid", "--fork", "--kill-child", "debootstrap"])
        .args([
            "--variant=minbase",
            "--force-check-gpg",
            "--arch",
            architecture,
            SUITE,
        ])
        .arg(&partial)
        .args(std::env::var_os(MIRROR_VAR))
        .stdout(Stdio::piped());
    // Inside `unshare`, a missing program would look like a failed download.
    let mut probe = Command::new("debootstrap");
    probe.arg("--version").stdout(Stdio::null());
    for command in [&mut probe, &mut command] {
        fetch(command, super::debian::REGISTRY, "apt", ADVICE).await?;
    }
    let list = partial.join("etc/apt/sources.list");
    let sources = fs::read_to_string(&list).map_err(disk(&list))?;
    write(&list, with_updates(&sources).as_bytes())?;
    // These files are mount points.
    for file in ["etc/apt/apt.conf", "etc/hosts", "etc/resolv.conf"] {
        let path = partial.join(file);
        hearth_node::data_dir::remove_path(&path).map_err(disk(&path))?;
        write(&path, b"")?;
    }
    fs::rename(&partial, root).map_err(disk(root))
}

/// Adds the updates and the security fixes to debootstrap's line `deb URL SUITE main`. Mirrors have
/// the fixes at `URL-security`.
fn with_updates(sources: &str) -> String {
    let url = sources.split(' ').nth(1).unwrap_or_default();
    let url = url.trim_end_matches('/');
    format!("{sources}deb {url} {SUITE}-updates main\ndeb {url}-security {SUITE}-security main\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_fixes_come_from_the_same_mirror() {
        assert_eq!(
            with_updates("deb http://mirror/debian/ bookworm main\n"),
            "deb http://mirror/debian/ bookworm main\n\
             deb http://mirror/debian bookworm-updates main\n\
             deb http://mirror/debian-security bookworm-security main\n"
        );
    }
}
