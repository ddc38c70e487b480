//! Exports and imports a runtime pack as a single archive file, for machines that cannot reach a
//! package registry.

use std::fs;
use std::io::{self, BufReader, BufWriter, ErrorKind, Write as _};
use std::path::Path;
use std::process::Stdio;

use flate2::bufread::MultiGzDecoder;
use hearth_core::architecture::{ARM64, X86_64};
use hearth_node::blocking;
use tokio::process::Command;

use super::build_dir::BuildDir;
use super::command::run;
use super::install::{InstallError, Installer, disk};
use super::{installed, machine, read_manifest};

const ADVICE: &str = "tar and gzip are needed";
const BUFFER_BYTES: usize = 64 << 10;

fn failed(step: &str, output: impl Into<String>) -> InstallError {
    InstallError::Step {
        step: step.to_owned(),
        output: output.into(),
    }
}

/// Writes the pack of a runtime into a compressed archive. The file is either complete or absent.
///
/// # Errors
/// When there is no such pack, or no disk space.
pub async fn export(runtimes_dir: &Path, name: &str, file: &Path) -> Result<(), InstallError> {
    let step = format!("exporting {name}");
    if !installed(runtimes_dir).iter().any(|n| n == name) {
        return Err(failed(
            &step,
            format!("there is no such pack in {}", runtimes_dir.display()),
        ));
    }
    let partial = file.with_added_extension("partial");
    let mut command = Command::new("tar");
    command
        .stderr(Stdio::piped())
        .args([
            "--create",
            "--gzip",
            "--numeric-owner",
            "--sort=name",
            "--file",
        ])
        .arg(&partial)
        .arg("--directory")
        .arg(runtimes_dir.join(name))
        .arg(".");
    run(&mut command, &step, ADVICE).await?;
    fs::rename(&partial, file).map_err(disk(file))
}

/// The runtime in an archive.
#[derive(Debug)]
pub struct ArchiveContent {
    /// The name of the runtime.
    pub runtime: String,
    /// `x86_64` or `arm64`.
    pub architecture: &'static str,
}

/// Returns what an archive of [`export`] contains, without installing it.
///
/// # Errors
/// When the file is not a pack.
pub async fn inspect(file: &Path) -> Result<ArchiveContent, InstallError> {
    let step = format!("reading {}", file.display());
    let mut command = Command::new("tar");
    // The members come in the archive's order, which is by name. The first has no line feed.
    command
        .args(["--extract", "--to-stdout", "--file=-"])
        .args([
            format!("./{}", machine::PACK_FILE),
            format!("./{}", super::MANIFEST),
        ]);
    let invalid = |reason: &str| {
        let text = "the file is incomplete, or was not created by `hearth runtime export`";
        failed(&step, format!("{text} ({reason})"))
    };
    let output = pipe_decompressed(file, command).await;
    let output = output.map_err(|error| invalid(&error.to_string()))?;
    let text = String::from_utf8_lossy(&output);
    let found = [("x86_64", X86_64), ("aarch64", ARM64)]
        .into_iter()
        .find_map(|(machine, architecture)| {
            // Harmless: The error below says that the file is not an exported pack.
            let manifest: super::Manifest = toml::from_str(text.strip_prefix(machine)?).ok()?;
            Some(ArchiveContent {
                runtime: manifest.name,
                architecture,
            })
        });
    let found = found.filter(|found| super::is_valid_name(&found.runtime));
    found.ok_or_else(|| invalid("it has no valid manifest"))
}

/// Runs a program with the content of a gzip file as its input, and returns its output. `flate2` is
/// more than twice as fast as the `gzip` that `tar` would start.
async fn pipe_decompressed(file: &Path, mut command: Command) -> io::Result<Vec<u8>> {
    let compressed = BufReader::with_capacity(BUFFER_BYTES, fs::File::open(file)?);
    let (reader, writer) = io::pipe()?;
    command.stdin(reader).kill_on_drop(true);
    let child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let child = child.map_err(|error| io::Error::other(format!("{error}: {ADVICE}")))?;
    // It holds the pipe open, so a write would block forever once the program has exited.
    drop(command);
    let copy = move || {
        let mut writer = BufWriter::with_capacity(BUFFER_BYTES, writer);
        io::copy(&mut MultiGzDecoder::new(compressed), &mut writer)?;
        writer.flush()
    };
    let (copied, output) = tokio::join!(blocking::run(copy), child.wait_with_output());
    let output = output?;
    match copied? {
        Err(error) if error.kind() != ErrorKind::BrokenPipe || output.status.success() => {
            Err(error)
        }
        _ if output.status.success() => Ok(output.stdout),
        _ => {
            let errors = String::from_utf8_lossy(&output.stderr);
            let first = errors.lines().next().map(str::to_owned);
            Err(io::Error::other(
                first.unwrap_or_else(|| output.status.to_string()),
            ))
        }
    }
}

impl Installer {
    /// Installs the pack from an archive created by [`export`], replacing a pack of the same name.
    /// Returns the name. An archive must be trusted like a program that is installed, as its
    /// content runs as the runtime of functions.
    ///
    /// # Errors
    /// When the file is not a pack, or cannot be unpacked.
    pub async fn import(&self, file: &Path) -> Result<String, InstallError> {
        let step = format!("importing {}", file.display());
        let work = BuildDir::open(&self.dir, "import")?;
        let mut command = Command::new("tar");
        command
            .args(["--extract", "--file=-", "--preserve-permissions"])
            .args(["--numeric-owner", "--same-owner", "--directory"])
            .arg(work.pack());
        let extracted = pipe_decompressed(file, command).await;
        extracted.map_err(|error| failed(&step, error.to_string()))?;
        let manifest = read_manifest(&work.pack()).map_err(|e| failed(&step, e.to_string()))?;
        let manifest = manifest.ok_or_else(|| failed(&step, "it holds no runtime pack"))?;
        let is_plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_');
        let name = manifest.name;
        if name.is_empty() || name.starts_with('.') || !name.bytes().all(is_plain) {
            return Err(failed(
                &step,
                format!("{name:?} is not a valid runtime name"),
            ));
        }
        let machines = machine::pack_architecture(&work.pack())?;
        if let Some(other) = machines.filter(|other| other != machine::NATIVE) {
            let text = format!(
                "{name} is for {other}, and this machine is {}",
                machine::NATIVE
            );
            return Err(failed(&step, text));
        }
        work.finish(&self.dir.join(&name))?;
        Ok(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtimes::install::write;

    #[tokio::test]
    async fn a_pack_goes_through_a_file_to_another_directory() {
        let dir = tempfile::tempdir().unwrap();
        let (here, there) = (dir.path().join("here"), dir.path().join("there"));
        let manifest = "name = \"r1\"\nrecipe = \"1\"\nargv = [\"/bin/r\"]\n";
        write(
            &here.join("r1").join(crate::runtimes::MANIFEST),
            manifest.as_bytes(),
        )
        .unwrap();
        write(&here.join("r1/root/usr/bin/r"), b"#!").unwrap();
        std::os::unix::fs::symlink("usr/bin", here.join("r1/root/bin")).unwrap();
        let file = dir.path().join("r1.tar.gz");
        export(&here, "r1", &file).await.unwrap();
        assert!(export(&here, "r2", &file).await.is_err());
        let installer = Installer::open(&there, |_| {}).await.unwrap();
        for _ in 0..2 {
            assert_eq!(installer.import(&file).await.unwrap(), "r1");
        }
        assert_eq!(installed(&there), ["r1"]);
        assert_eq!(fs::read(there.join("r1/root/bin/r")).unwrap(), b"#!");
        let foreign = here.join("r3");
        write(
            &foreign.join(crate::runtimes::MANIFEST),
            manifest.replace("r1", "r3").as_bytes(),
        )
        .unwrap();
        write(&foreign.join(machine::PACK_FILE), b"s390x\n").unwrap();
        export(&here, "r3", &file).await.unwrap();
        let error = installer.import(&file).await.unwrap_err();
        assert!(error.to_string().contains("r3 is for s390x"), "{error}");
        let other = dir.path().join("other.tar.gz");
        fs::write(&other, "not an archive").unwrap();
        let error = installer.import(&other).await.unwrap_err();
        assert!(error.to_string().contains("importing"), "{error}");
        assert_eq!(installed(&there), ["r1"]);
    }

    #[tokio::test]
    async fn a_damaged_archive_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let (here, there) = (dir.path().join("here"), dir.path().join("there"));
        let manifest = b"name = \"r1\"\nrecipe = \"1\"\nargv = [\"/bin/r\"]\n";
        write(&here.join("r1").join(crate::runtimes::MANIFEST), manifest).unwrap();
        let machine_file = here.join("r1").join(machine::PACK_FILE);
        write(&machine_file, machine::NATIVE.as_bytes()).unwrap();
        let file = dir.path().join("r1.tar.gz");
        export(&here, "r1", &file).await.unwrap();
        assert_eq!(inspect(&file).await.unwrap().runtime, "r1");

        // Only gzip's trailer reveals the first two. The third is larger than a pipe, and no tar.
        let intact = fs::read(&file).unwrap();
        let mut wrong_checksum = intact.clone();
        wrong_checksum[intact.len() - 8] ^= 1;
        let mut no_tar = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        no_tar.write_all(&vec![1; 4 << 20]).unwrap();
        let truncated = intact[..intact.len() - 4].to_vec();
        let installer = Installer::open(&there, |_| {}).await.unwrap();
        for content in [truncated, wrong_checksum, no_tar.finish().unwrap()] {
            fs::write(&file, content).unwrap();
            assert!(inspect(&file).await.is_err());
            assert!(installer.import(&file).await.is_err());
        }
        assert!(installed(&there).is_empty());
    }
}
