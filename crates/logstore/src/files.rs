//! The operations on the files of segments. All of them block.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::Path;

use bytes::BytesMut;

use crate::record::{Record, put_trailer};
use crate::table::StreamTable;

/// The mode of the files: only their owner may read them, because functions may print private data.
const FILE_MODE: u32 = 0o600;
const FOLDER_MODE: u32 = 0o700;

/// Creates a new file and its parent folders.
pub(crate) fn create(path: &Path) -> io::Result<File> {
    if let Some(folder) = path.parent() {
        create_folder(folder)?;
    }
    let mut options = OpenOptions::new();
    options.read(true).write(true).create_new(true);
    options.mode(FILE_MODE).open(path)
}

pub(crate) fn create_folder(path: &Path) -> io::Result<()> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(FOLDER_MODE).create(path)
}

/// Opens a file for writing.
pub(crate) fn reopen(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(path)
}

/// Closes a segment: writes the footer and trailer after the records, and syncs both the file and
/// its directory entry to disk.
pub(crate) fn seal(
    file: &File,
    path: &Path,
    salt: u64,
    end: u64,
    table: &StreamTable,
) -> io::Result<()> {
    let mut out = BytesMut::new();
    Record::Footer(&table.encode()).put(salt, &mut out);
    put_trailer(end, &mut out);
    file.write_all_at(&out, end)?;
    file.set_len(end + out.len() as u64)?;
    file.sync_all()?;
    path.parent()
        .map_or(Ok(()), |folder| File::open(folder)?.sync_all())
}

/// Deletes a segment's file, and any parent folders that become empty below `root`.
pub(crate) fn delete(root: &Path, path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        // Harmless: The only error left is that the file is already gone.
        Ok(()) | Err(_) => {}
    }
    let folders = path.ancestors().skip(1);
    let below = folders.take_while(|folder| *folder != root);
    for folder in below {
        if !folder.starts_with(root) || fs::remove_dir(folder).is_err() {
            // Stop at the first folder that cannot be removed, which means that it is not empty.
            break;
        }
    }
    Ok(())
}
