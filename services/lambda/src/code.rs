//! Deployment packages: the checks of an archive before it is stored, and the search for its
//! signer. The workers unpack the archives.

use std::io::{Cursor, Read as _};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hearth_aws_protocol::ApiError;
use hearth_core::architecture::{self, ELF_HEAD_BYTES, MachineCode};
use hearth_core::function::CodeRef;
use hearth_core::ids::Digest;
use hearth_core::limits::{UNZIPPED_MAX_BYTES, ZIP_ENTRIES_MAX};
use hearth_kit::Context;
use hearth_node::slots::Slot;
use rustls::pki_types::UnixTime;
use sha2::Digest as _;
use zip::read::Config;
use zip::unstable::read::ZipIterable;

use crate::codes;
use crate::errors::invalid;
use crate::part::lambda;
use crate::signature::{self, Profiles};

/// The maximum length of [`MachineCode::file`], in characters.
pub(crate) const FILE_NAME_MAX: usize = 120;

/// Checks an archive and returns its digest. `permit` is held until the work completes, even if the
/// request is dropped first.
pub(super) async fn check(cx: &Context, zip: Bytes, permit: Slot) -> Result<CodeRef, ApiError> {
    let profiles = Arc::clone(&lambda(cx).code.profiles);
    let at = UnixTime::since_unix_epoch(Duration::from_millis(cx.platform.unix_ms()));
    // Run this on a blocking thread, because reading and hashing megabytes would delay the other
    // requests on this thread.
    let work = move || {
        let _permit = permit;
        examine(&zip, &profiles, at)
    };
    hearth_node::blocking::run(work)
        .await
        .unwrap_or_else(|error| {
            Err(
                ApiError::new(codes::SERVICE, "The archive could not be examined.")
                    .with_source(error),
            )
        })
}

fn unreadable() -> ApiError {
    invalid("Could not unzip uploaded file. Please check your file, then try to upload again.")
}

fn too_large() -> ApiError {
    invalid(format!(
        "Unzipped size must be smaller than {UNZIPPED_MAX_BYTES} bytes"
    ))
}

/// Rejects a zip archive with too many entries before `ZipArchive` loads them, because it holds all
/// entries in memory, each at five times its size in the file.
///
/// This function also reads the archive's last central directory to its end. If that directory were
/// unreadable, `ZipArchive` would fall back to an earlier one, whose entries were not counted.
fn check_directory(zip: &[u8]) -> Result<(), ApiError> {
    let directory = ZipIterable::try_new(Cursor::new(zip), Config::default());
    let mut directory = directory.map_err(|_| unreadable())?;
    if directory.len() > ZIP_ENTRIES_MAX {
        return Err(too_large());
    }
    for entry in directory.files().map_err(|_| unreadable())? {
        let entry = entry.map_err(|_| unreadable())?;
        if entry.header_start() >= zip.len() as u64 {
            return Err(unreadable());
        }
    }
    Ok(())
}

fn examine(zip: &[u8], profiles: &Profiles, at: UnixTime) -> Result<CodeRef, ApiError> {
    check_directory(zip)?;
    let mut archive = zip::ZipArchive::new(Cursor::new(zip)).map_err(|_| unreadable())?;
    if archive.is_empty() {
        return Err(invalid("Uploaded file must be a non-empty zip"));
    }
    let mut unzipped = 0_u64;
    for index in 0..archive.len() {
        // This is the size that the archive declares. The true size is checked again when the
        // archive is unpacked.
        let entry = archive.by_index_raw(index).map_err(|_| unreadable())?;
        unzipped = unzipped.saturating_add(entry.size());
    }
    if unzipped >= UNZIPPED_MAX_BYTES {
        return Err(too_large());
    }
    let machine_code = machine_code(&mut archive).map(Box::new);
    Ok(CodeRef {
        digest: Digest(sha2::Sha256::digest(zip).into()),
        size_bytes: zip.len() as u64,
        unpacked_bytes: unzipped,
        image: None,
        signed: signature::examine(&mut archive, profiles, at),
        kms_key: None,
        machine_code,
    })
}

/// Checks an archive as an upload would, without looking for a signature. Blocks.
///
/// # Errors
/// The archive is unreadable, empty or too large.
pub fn describe_archive(zip: &[u8]) -> Result<CodeRef, ApiError> {
    examine(
        zip,
        &Profiles::default(),
        UnixTime::since_unix_epoch(Duration::ZERO),
    )
}

/// Returns the machine code of an archive. `None` if it has none, or has it for both architectures,
/// as packages with prebuilt binaries for many platforms do.
fn machine_code(archive: &mut zip::ZipArchive<Cursor<&[u8]>>) -> Option<MachineCode> {
    let mut found: Option<MachineCode> = None;
    // The program of an OS-only runtime comes first, and decides alone.
    let program = archive.index_for_name(architecture::PROGRAM);
    for index in program.into_iter().chain(0..archive.len()) {
        if found
            .as_ref()
            .is_some_and(|code| code.file == architecture::PROGRAM)
        {
            break;
        }
        // Decompress only files that are named like programs or libraries.
        // Harmless: this only looks for machine code. An unreadable entry fails the extraction.
        let name = archive
            .by_index_raw(index)
            .ok()
            .and_then(|entry| String::from_utf8(entry.name_raw().to_vec()).ok());
        let Some(name) = name.filter(|name| {
            may_be_binary(name) && !is_optional(name, |path| archive.index_for_name(path).is_some())
        }) else {
            continue;
        };
        let mut head = [0; ELF_HEAD_BYTES];
        let is_read = archive
            .by_index(index)
            .is_ok_and(|mut file| file.read_exact(&mut head).is_ok());
        match (architecture::of_elf(&head).filter(|_| is_read), &found) {
            (Some(architecture), Some(first)) if first.architecture != architecture => return None,
            (Some(architecture), None) => {
                let file = name.chars().take(FILE_NAME_MAX).collect();
                found = Some(MachineCode {
                    architecture: architecture.to_owned(),
                    file,
                });
            }
            _ => {}
        }
    }
    found
}

fn may_be_binary(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    let mut extensions = name.split('.').skip(1).peekable();
    extensions.peek().is_none() || extensions.any(|part| ["so", "node", "bin"].contains(&part))
}

/// Whether a file is a Python extension that only accelerates code that is there in Python too.
/// Python ignores an extension for another architecture. `requests` alone brings such files.
fn is_optional(path: &str, exists: impl Fn(&str) -> bool) -> bool {
    const ACCELERATORS: [&str; 5] = ["speedups", "/_wrappers", "/_yaml", "__mypyc", "/_cext"];
    path.split_once(".cpython-").is_some_and(|(module, _)| {
        ACCELERATORS.iter().any(|name| module.ends_with(name)) || exists(&format!("{module}.py"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::zip_with;

    fn examined(zip: &[u8]) -> Result<CodeRef, ApiError> {
        examine(zip, &Profiles::default(), UnixTime::now())
    }

    #[test]
    fn archives_are_named_by_their_digest() {
        let zip = zip_with("main.py", b"x = 1");
        let code = examined(&zip).unwrap();
        assert_eq!(code.size_bytes, zip.len() as u64);
        assert_eq!(code.digest.0, <[u8; 32]>::from(sha2::Sha256::digest(&zip)));
    }

    #[test]
    fn malformed_archives_are_rejected_with_the_text_of_aws() {
        for bad in [&b"not a zip"[..], &zip_with("a", b"b")[..20]] {
            let error = examined(bad).unwrap_err();
            assert_eq!(
                error.message(),
                "Could not unzip uploaded file. Please check your file, then try to upload again."
            );
        }
    }

    /// The test's central directory is invalid, so reading it would cause a different error. That
    /// shows that the entry count is checked first.
    #[test]
    fn too_many_entries_are_rejected_by_their_number_alone() {
        let count = ZIP_ENTRIES_MAX as u64 + 1;
        let length = count * 46;
        let mut zip = vec![0_u8; usize::try_from(length).unwrap()];
        // Append the ZIP64 end of central directory record, its locator, and the classic end of
        // central directory record.
        zip.extend(b"PK\x06\x06");
        zip.extend(44_u64.to_le_bytes());
        zip.extend([0; 12]);
        zip.extend([count, count, length, 0].map(u64::to_le_bytes).concat());
        zip.extend(b"PK\x06\x07\0\0\0\0");
        zip.extend(length.to_le_bytes());
        zip.extend(1_u32.to_le_bytes());
        zip.extend(b"PK\x05\x06\0\0\0\0");
        zip.extend([0xff; 12]);
        zip.extend([0; 2]);
        let error = examined(&zip).unwrap_err();
        assert!(error.message().starts_with("Unzipped size"), "{error}");
    }

    /// An archive whose last central directory is broken must be rejected. Falling back to an
    /// earlier directory would bypass the limit on the number of entries.
    #[test]
    fn the_last_directory_of_an_archive_is_the_one_that_counts() {
        let mut zip = zip_with("main.py", b"x = 1").to_vec();
        examined(&zip).unwrap();
        let begin = u32::try_from(zip.len()).unwrap();
        zip.extend(b"PK\x01\x02 cut off");
        zip.extend(b"PK\x05\x06\0\0\0\0\x01\0\x01\0");
        zip.extend(46_u32.to_le_bytes());
        zip.extend(begin.to_le_bytes());
        zip.extend([0; 2]);
        let error = examined(&zip).unwrap_err();
        assert!(error.message().starts_with("Could not unzip"), "{error}");
    }
}
