//! Packages from conda-forge. The host's own client downloads and unpacks them, so that its
//! configured mirrors, proxies and credentials apply. The client installs nothing, so no script of a
//! package is run.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use hearth_node::installer::Installer;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use tokio::process::Command;

use super::build_dir::BuildDir;
use super::command::{fetch, installer, run};
use super::install::{InstallError, disk, write};
use super::recipe::CondaPackage;

const ADVICE: &str = "this runtime has packages from conda-forge; install micromamba, mamba or conda on the PATH and try again";

/// The clients, in the order of preference.
const CLIENTS: [&str; 3] = ["micromamba", "mamba", "conda"];

/// The directory of a pack's root file system that the packages are configured for.
const PREFIX: &[u8] = b"/usr";

/// The maximum depth of an archive in a client's download directory. Some clients create a
/// subdirectory for each part of the mirror's URL.
const DEPTH_MAX: usize = 16;

/// A package's `info/paths.json`.
#[derive(Deserialize)]
struct FileList {
    paths: Vec<PackageFile>,
}

#[derive(Deserialize)]
struct PackageFile {
    #[serde(rename = "_path")]
    path: PathBuf,
    /// The text in this file that stands for the installation's prefix.
    prefix_placeholder: Option<String>,
    file_mode: Option<String>,
}

/// Returns the first client that starts on this host.
async fn find_client(installer: &Installer) -> Result<&'static str, InstallError> {
    let mut source = std::io::ErrorKind::NotFound.into();
    for client in CLIENTS {
        match installer.command(client).arg("--version").output().await {
            Ok(_) => return Ok(client),
            Err(error) => source = error,
        }
    }
    Err(InstallError::NoProgram {
        program: CLIENTS[0].to_owned(),
        advice: ADVICE,
        source,
    })
}

/// Unpacks each package into `work/conda/NAME`, configured for the prefix `/usr`.
pub(super) async fn unpack(
    packages: &BTreeMap<String, CondaPackage>,
    work: &BuildDir,
) -> Result<(), InstallError> {
    let installer = installer()?;
    let client = find_client(&installer).await?;
    let dir = installer.dir();
    let downloads = dir.join("conda-downloads");
    let target = work.work().join("conda");
    fs::create_dir_all(&target).map_err(disk(&target))?;
    // Each package has its own call, because the client rejects packages whose declared dependencies
    // conflict, even though it downloads none of those.
    for (name, pin) in packages {
        let spec = format!("{name}=={}={}", pin.version, pin.build);
        let mut command = installer.command(client);
        command
            .env("CONDA_PKGS_DIRS", &downloads)
            .args(["create", "--yes", "--download-only", "--no-deps"])
            .args(["--override-channels", "--channel", "conda-forge"])
            .arg("--prefix")
            .arg(dir.join(format!("conda-unused-{name}")))
            .arg(&spec);
        fetch(&mut command, "conda-forge", &spec, ADVICE).await?;
        let file_name = format!("{name}-{}-{}.conda", pin.version, pin.build);
        let archive =
            find(&downloads, &file_name, DEPTH_MAX).ok_or_else(|| InstallError::Step {
                step: format!("downloading {spec}"),
                output: format!("{client} left no {file_name}"),
            })?;
        let found = hex::encode(Sha256::digest(fs::read(&archive).map_err(disk(&archive))?));
        if found != pin.sha256 {
            return Err(InstallError::Digest {
                what: spec,
                expected: pin.sha256.clone(),
                found,
            });
        }
        let package = target.join(name);
        // A copy, because the files must not belong to the installer's user.
        let mut copy = Command::new("cp");
        copy.args([
            "--archive",
            "--no-preserve=ownership",
            "--no-target-directory",
        ])
        .arg(archive.with_extension(""))
        .arg(&package);
        run(&mut copy, &format!("copying {spec}"), ADVICE).await?;
        relocate(&package)?;
    }
    Ok(())
}

fn find(dir: &Path, file_name: &str, depth: usize) -> Option<PathBuf> {
    let path = dir.join(file_name);
    if path.is_file() {
        return Some(path);
    }
    let depth = depth.checked_sub(1)?;
    // Harmless: The entry may be a file. The caller fails if the package is found nowhere.
    let mut entries = fs::read_dir(dir).ok()?.flatten();
    entries.find_map(|entry| find(&entry.path(), file_name, depth))
}

/// Writes the prefix into the files of an unpacked package, as an installation by the client would.
fn relocate(package: &Path) -> Result<(), InstallError> {
    let path = package.join("info/paths.json");
    let text = fs::read(&path).map_err(disk(&path))?;
    let list: FileList = serde_json::from_slice(&text).map_err(|error| InstallError::Step {
        step: format!("reading {}", path.display()),
        output: error.to_string(),
    })?;
    for file in list.paths {
        let Some(placeholder) = file.prefix_placeholder else {
            continue;
        };
        let path = package.join(file.path);
        let content = fs::read(&path).map_err(disk(&path))?;
        let is_binary = file.file_mode.as_deref() == Some("binary");
        let content = replace_prefix(&content, placeholder.as_bytes(), is_binary);
        write(&path, &content)?;
    }
    Ok(())
}

/// Replaces the placeholder with the prefix. In a binary file, each changed C string is padded with
/// NULs, so that all offsets stay valid.
fn replace_prefix(content: &[u8], placeholder: &[u8], is_binary: bool) -> Vec<u8> {
    let mut result = Vec::with_capacity(content.len());
    let mut rest = content;
    while let Some((&byte, after_byte)) = rest.split_first() {
        if placeholder.first() == Some(&byte)
            && let Some(after_placeholder) = rest.strip_prefix(placeholder)
        {
            result.extend_from_slice(PREFIX);
            rest = after_placeholder;
            continue;
        }
        if is_binary && byte == 0 {
            result.resize(content.len() - rest.len(), 0);
        }
        result.push(byte);
        rest = after_byte;
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_gets_shorter_and_a_binary_keeps_its_offsets() {
        let text = replace_prefix(b"/build/a:/build/b\n", b"/build", false);
        assert_eq!(text, b"/usr/a:/usr/b\n");
        let binary = replace_prefix(b"x\0/build/a:/build/b\0y\0", b"/build", true);
        assert_eq!(binary, b"x\0/usr/a:/usr/b\0\0\0\0\0y\0");
    }

    #[test]
    fn an_archive_is_found_below_the_url_of_a_mirror() {
        let dir = tempfile::tempdir().unwrap();
        let archive = dir.path().join("https/mirror/linux-64/a-1-0.conda");
        write(&archive, b"").unwrap();
        assert_eq!(find(dir.path(), "a-1-0.conda", DEPTH_MAX), Some(archive));
        assert_eq!(find(dir.path(), "a-1-0.conda", 2), None);
        assert_eq!(find(dir.path(), "b-1-0.conda", DEPTH_MAX), None);
    }
}
