//! Runs programs in a chroot while a runtime pack is built. Each has its own mount namespace with
//! `/proc`, the host's `/dev` and an empty `/tmp`. The working directory is `/tmp/work`. In the
//! chroot with the build tools, the future root of the pack is `/tmp/root`. All processes terminate
//! when the program or the installer exits.
//!
//! The programs run as the installers' user, who owns the build's files until [`reclaim`].

use std::path::Path;
use std::process::Stdio;

use hearth_node::installer::INSTALLER_ID;
use tokio::process::Command;

use super::build_dir::BuildDir;
use super::command::run;
use super::install::InstallError;
use super::recipe::{BuildStep, BuildTree};

pub(super) const ADVICE: &str =
    "parts of this runtime are built by its own programs, which needs root and util-linux";

/// The shell script that enters a chroot. The shell stays process 1, because the kernel would not
/// let SIGTERM terminate the program if that were process 1.
///
/// The arguments are the chroot directory, the working directory, the pack's root or nothing, the
/// function's code or nothing, the user's id, and then the command.
const ENTER: &str = r#"
set -e
tree=$1 work=$2 root=$3 task=$4 id=$5
shift 5
chown -R -h --from=0:0 "$id:$id" "$tree" "$work" ${root:+"$root"}
mount --bind "$tree" "$tree"
mount -t proc proc "$tree/proc"
mount --rbind /dev "$tree/dev"
mount -t tmpfs -o mode=1777 tmpfs "$tree/tmp"
mkdir "$tree/tmp/work"
mount --bind "$work" "$tree/tmp/work"
if [ -n "$root" ]; then mkdir "$tree/tmp/root"; mount --bind "$root" "$tree/tmp/root"; fi
if [ -n "$task" ]; then mount --bind "$task" "$tree/var/task"; fi
setpriv --no-new-privs chroot --userspec="$id:$id" --groups="$id" "$tree" "$@" || exit $?
exit 0
"#;

/// Returns a command that runs a program in the chroot `tree`. The caller adds the arguments.
/// `task` becomes `/var/task`. Call [`reclaim`] after the program has exited.
pub(super) fn command(work: &BuildDir, tree: BuildTree, task: Option<&Path>) -> Command {
    let (tree, root) = match tree {
        BuildTree::Root => (work.root(), None),
        BuildTree::Tools => (work.tools(), Some(work.root())),
    };
    let mut command = Command::new("unshare");
    command
        .args([
            "--mount",
            "--pid",
            "--fork",
            "--kill-child=KILL",
            "sh",
            "-c",
            ENTER,
            "sh",
        ])
        .arg(tree)
        .arg(work.work())
        .arg(root.unwrap_or_default())
        .arg(task.unwrap_or_else(|| Path::new("")))
        .arg(INSTALLER_ID.to_string())
        .env_clear()
        .env(
            "PATH",
            "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        )
        .env("HOME", "/tmp")
        .env("LC_ALL", "C")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

/// Runs a script of the recipe.
pub(super) async fn script(
    work: &BuildDir,
    tree: BuildTree,
    step: &BuildStep,
) -> Result<(), InstallError> {
    let mut command = command(work, tree, None);
    command.args(["/bin/bash", "-euo", "pipefail", "-c"]);
    command.arg(format!("cd /tmp/work\n{}", step.script));
    run(&mut command, &step.step, ADVICE).await?;
    reclaim(work).await
}

/// Returns the build's files to root. The kernel then also clears their set-user-ID bits.
pub(super) async fn reclaim(work: &BuildDir) -> Result<(), InstallError> {
    let mut command = Command::new("chown");
    command
        .args(["-R", "-h", &format!("--from={INSTALLER_ID}"), "0:0"])
        .arg(&work.dir);
    run(&mut command, "changing the owner of the files", ADVICE).await?;
    Ok(())
}
