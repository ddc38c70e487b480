//! The files with which Hearth's executable runs as init in any root file system: itself, and the
//! host's dynamic loader and libraries.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::sandbox::native::SpawnerCommand;
use crate::sandbox::native::oci_init::DIRECTORY;
use crate::sandbox::native::wire::{MountRequest, StartRequest};

const LOADER: &str = "ld.so";
const INIT: &str = "init";

/// A file of the host, with its name in [`DIRECTORY`].
#[derive(Debug, PartialEq, Eq)]
struct InitFile {
    name: String,
    source: PathBuf,
}

#[derive(Debug)]
pub(super) struct InitFiles {
    files: Vec<InitFile>,
    args: Vec<String>,
}

impl InitFiles {
    /// Gets the libraries of the shim's executable from the dynamic loader, as `ldd` does. Blocks
    /// briefly.
    pub(super) fn find(shim: &SpawnerCommand) -> Self {
        let traced = Command::new(&shim.program)
            .env("LD_TRACE_LOADED_OBJECTS", "1")
            .stdin(Stdio::null())
            .output();
        let listing = traced.map(|output| output.stdout).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot list the libraries that an OCI sandbox's init needs");
            Vec::new()
        });
        let mut files = parse(&String::from_utf8_lossy(&listing));
        files.push(InitFile {
            name: INIT.to_owned(),
            source: shim.program.clone(),
        });
        let args = shim.args.iter();
        Self {
            files,
            args: args.map(|arg| arg.to_string_lossy().into_owned()).collect(),
        }
    }

    /// Replaces the program of a sandbox with init. The function's environment does not apply to it.
    pub(super) fn apply(&self, start: &mut StartRequest) {
        let inside = |name: &str| format!("{DIRECTORY}/{name}");
        for InitFile { name, source } in &self.files {
            // Harmless: If the file is missing, mounting it fails and reports that.
            let source = source.canonicalize().unwrap_or_else(|_| source.clone());
            start
                .mounts
                .push(MountRequest::read_only(&source, &inside(name)));
        }
        start.argv.clear();
        if self.files.iter().any(|file| file.name == LOADER) {
            let option = "--library-path".to_owned();
            start.argv = vec![inside(LOADER), option, DIRECTORY.to_owned()];
        }
        start.argv.push(inside(INIT));
        start.argv.extend_from_slice(&self.args);
        start.env.clear();
    }
}

/// Reads lines `NAME => PATH (ADDRESS)`. The loader's own line starts with its path.
fn parse(listing: &str) -> Vec<InitFile> {
    let file = |line: &str| {
        let (names, _) = line.trim().rsplit_once(" (0x")?;
        let (name, path) = names.split_once(" => ").unwrap_or((names, names));
        let name = if name.starts_with('/') { LOADER } else { name };
        Path::new(path).is_absolute().then(|| InitFile {
            name: name.to_owned(),
            source: path.into(),
        })
    };
    listing.lines().filter_map(file).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_listing_gives_the_loader_and_the_libraries() {
        let listing = "\tlinux-vdso.so.1 (0x7efe)\n\tlibc.so.6 => /lib/libc-2.so (0x7efd)\n\t/lib64/ld-linux-x86-64.so.2 (0x7efc)\n";
        let expected = [
            ("libc.so.6", "/lib/libc-2.so"),
            (LOADER, "/lib64/ld-linux-x86-64.so.2"),
        ];
        let expected = expected.map(|(name, source)| InitFile {
            name: name.to_owned(),
            source: source.into(),
        });
        assert_eq!(parse(listing), expected);
        assert!(parse("Usage: hearth <COMMAND>\n").is_empty());
    }
}
