//! Detects the CPU architecture of a program or a runtime pack, as named by `uname -m`. The
//! architecture in a function's configuration is ignored, because it may be wrong or just the
//! default.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use hearth_core::architecture::{self, ARM64, ELF_HEAD_BYTES as HEAD_BYTES};

use super::install::{InstallError, disk};

/// The architecture of this machine.
pub(super) const NATIVE: &str = std::env::consts::ARCH;

/// The name of the file in a pack that has the pack's architecture.
pub(super) const PACK_FILE: &str = "architecture";

/// Returns the architecture of a pack. `None`: the pack does not record it.
pub(super) fn pack_architecture(pack: &Path) -> Result<Option<String>, InstallError> {
    let path = pack.join(PACK_FILE);
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => Ok(Some(text.map_err(disk(&path))?.trim().to_owned())),
    }
}

/// Returns the architecture of a program's file. `None`: the file does not show it, as for scripts
/// and links.
pub(super) fn file_architecture(path: &Path) -> Option<&'static str> {
    // Symbolic links are not followed, because the target of a function's link is valid only inside
    // its sandbox.
    if !fs::symlink_metadata(path).is_ok_and(|meta| meta.is_file()) {
        return None;
    }
    let mut head = [0; HEAD_BYTES];
    // Harmless: The result only improves a message. The kernel rejects a foreign program anyway.
    File::open(path).ok()?.read_exact(&mut head).ok()?;
    architecture::of_elf(&head).map(|name| if name == ARM64 { "aarch64" } else { name })
}

/// Returns the first bytes of a program for `machine`, which is an ELF machine number.
#[cfg(test)]
pub(super) fn program_for(machine: u8) -> Vec<u8> {
    let mut head = vec![0; HEAD_BYTES];
    head[..4].copy_from_slice(b"\x7fELF");
    head[18] = machine;
    head
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_says_which_machines_it_is_for() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("bootstrap");
        for (content, machine) in [
            (program_for(62), Some("x86_64")),
            (program_for(183), Some("aarch64")),
            (program_for(3), None),
            (b"#!/bin/bash\nexec /opt/program\n".to_vec(), None),
            (b"\x7fELF".to_vec(), None),
        ] {
            fs::write(&path, content).unwrap();
            assert_eq!(file_architecture(&path), machine);
        }
        fs::write(&path, program_for(62)).unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        assert_eq!(file_architecture(&link), None);
        assert_eq!(file_architecture(Path::new("/proc/self/exe/none")), None);
    }
}
