//! Packages from PyPI, installed with an interpreter of the recipe and Debian's pip. The host's pip
//! configuration (a mirror, a proxy, certificates) is used here too.

use std::fs;
use std::path::Path;

use hearth_node::installer::Installer;
use tokio::process::Command;

use super::build_dir::BuildDir;
use super::chroot;
use super::command::{fetch, installer, run};
use super::debian::Apt;
use super::install::{InstallError, disk, list};
use super::recipe::{BuildTree, Pypi};
use super::root::create_skeleton;

const ADVICE: &str = "the recipe's interpreter does not start on this host";

/// Returns a confined command for an interpreter in the directory `tree` of the build directory. It
/// runs on the host, but with the tree's libraries.
fn python(installer: &Installer, build_dir: &Path, tree: &Path, program: &str) -> Command {
    let root = installer.input_dir().join(tree);
    let libraries = [
        "usr/lib/x86_64-linux-gnu",
        "usr/lib/aarch64-linux-gnu",
        "usr/lib",
    ]
    .map(|dir| root.join(dir).display().to_string())
    .join(":");
    let loader = ["lib64/ld-linux-x86-64.so.2", "lib/ld-linux-aarch64.so.1"]
        .into_iter()
        .find(|path| build_dir.join(tree).join(path).exists());
    let mut command = installer.command_with_input(build_dir);
    if let Some(loader) = loader {
        command.arg(root.join(loader));
        command.arg("--library-path").arg(libraries);
    }
    command
        .arg(root.join(program))
        .env("PYTHONHOME", root.join("usr"))
        .env("PYTHONNOUSERSITE", "1")
        .env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

/// Returns a path in the build directory, relative to that directory.
fn relative<'a>(work: &BuildDir, path: &'a Path) -> &'a Path {
    path.strip_prefix(&work.dir).unwrap_or(path)
}

/// Adds what pip has installed to a directory of the build. The copies belong to root.
async fn copy_installed(from: &Path, to: &Path) -> Result<(), InstallError> {
    fs::create_dir_all(to).map_err(disk(to))?;
    let mut command = Command::new("cp");
    command
        .args(["--recursive", "--no-dereference", "--no-target-directory"])
        .args([from, to]);
    run(&mut command, "copying the packages from PyPI", ADVICE).await?;
    Ok(())
}

/// Installs the requirements. All their digests must match.
pub(super) async fn install(work: &BuildDir, apt: &Apt, pypi: &Pypi) -> Result<(), InstallError> {
    let (tree, base) = match pypi.tree {
        BuildTree::Root => (work.root(), work.root()),
        BuildTree::Tools => (work.tools(), work.work()),
    };
    let pip = work.dir.join("pip");
    create_skeleton(&pip)?;
    for archive in apt
        .download(std::slice::from_ref(&pypi.pip_package))
        .await?
    {
        if archive.title.starts_with(&pypi.pip_package) {
            apt.extract(&archive.path, &pip, &work.dir).await?;
        }
    }
    let wheels = pip.join("usr/share/python-wheels");
    let wheel = list(&wheels)?.into_iter().find(|path| {
        path.file_name()
            .is_some_and(|n| n.to_string_lossy().starts_with("pip-"))
    });
    let Some(wheel) = wheel else {
        return Err(InstallError::Step {
            step: "looking for pip".to_owned(),
            output: format!("{} holds no pip wheel", pypi.pip_package),
        });
    };
    let build_dir = std::path::absolute(&work.dir).map_err(disk(&work.dir))?;
    for (target, requirements) in pypi.targets() {
        let installer = installer()?;
        let list = installer.write("requirements.txt", requirements.join("\n").as_bytes());
        list.map_err(disk(installer.dir()))?;
        let mut command = python(&installer, &build_dir, relative(work, &tree), &pypi.python);
        let wheel = installer.input_dir().join(relative(work, &wheel));
        command
            .arg(wheel.join("pip"))
            .args([
                "install",
                "--no-input",
                "--disable-pip-version-check",
                "--no-compile",
                "--no-deps",
            ])
            .args([
                "--require-hashes",
                "--only-binary",
                ":all:",
                "--no-cache-dir",
                "--root-user-action",
                "ignore",
            ])
            .args(["--target", "installed", "--requirement", "requirements.txt"]);
        fetch(&mut command, "PyPI", &names(requirements), ADVICE).await?;
        copy_installed(&installer.dir().join("installed"), &base.join(target)).await?;
    }
    Ok(())
}

/// Returns the requirements without their digests.
pub(super) fn names(requirements: &[String]) -> String {
    let name = |text: &String| {
        text.split_whitespace()
            .next()
            .unwrap_or_default()
            .to_owned()
    };
    requirements.iter().map(name).collect::<Vec<_>>().join(", ")
}

/// Compiles the Python modules to byte code, which saves 10 ms of each cold start. The byte code is
/// marked as unchecked, because checking its hash would also read each source file.
pub(super) async fn compile(work: &BuildDir, pypi: &Pypi) -> Result<(), InstallError> {
    let mut command = chroot::command(work, BuildTree::Root, None);
    command
        .arg(format!("/{}", pypi.python))
        .args([
            "-m",
            "compileall",
            "-q",
            "-j",
            "0",
            "--invalidation-mode",
            "unchecked-hash",
        ])
        // Skip the tests of Python's standard library, which contain files that are not meant to
        // compile.
        .args(["-x", r"/(test|lib2to3/tests)/"])
        .args(pypi.targets().map(|(target, _)| format!("/{target}")))
        .arg("/usr/lib");
    run(&mut command, "compiling", chroot::ADVICE).await?;
    chroot::reclaim(work).await
}
