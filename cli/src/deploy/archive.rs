//! Copies and packs the files of a project.

use std::fs;
use std::io::Cursor;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use hearth_core::limits::UNZIPPED_MAX_BYTES;
use zip::write::SimpleFileOptions;

/// Returns the paths of all files and links below `root`, relative to it and sorted. `includes` is
/// asked for each directory too.
pub(super) fn files(root: &Path, includes: &dyn Fn(&Path) -> bool) -> anyhow::Result<Vec<PathBuf>> {
    let (mut found, mut open) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(directory) = open.pop() {
        let path = root.join(&directory);
        for entry in fs::read_dir(&path).with_context(|| format!("reading {}", path.display()))? {
            let entry = entry?;
            let (relative, kind) = (directory.join(entry.file_name()), entry.file_type()?);
            if kind.is_dir() && includes(&relative) {
                open.push(relative);
            } else if (kind.is_file() || kind.is_symlink()) && includes(&relative) {
                found.push(relative);
            }
        }
    }
    found.sort();
    Ok(found)
}

/// Copies the files that [`files`] finds.
pub(super) fn copy(from: &Path, to: &Path, includes: &dyn Fn(&Path) -> bool) -> anyhow::Result<()> {
    for relative in files(from, includes)? {
        let (source, target) = (from.join(&relative), to.join(&relative));
        fs::create_dir_all(target.parent().unwrap_or(to))?;
        let copied = if source.is_symlink() {
            fs::read_link(&source).and_then(|link| symlink(link, &target))
        } else {
            fs::copy(&source, &target).map(drop)
        };
        copied.with_context(|| format!("copying {}", source.display()))?;
    }
    Ok(())
}

/// Returns a zip archive of the files that [`files`] finds. Everyone may read them, because the
/// server runs as another user.
pub(super) fn pack(root: &Path, includes: &dyn Fn(&Path) -> bool) -> anyhow::Result<Vec<u8>> {
    let mut archive = zip::ZipWriter::new(Cursor::new(Vec::new()));
    let options = SimpleFileOptions::default().compression_level(Some(1));
    let (mut total_bytes, real_root) = (0, root.canonicalize()?);
    for relative in files(root, includes)? {
        let (path, name) = (root.join(&relative), relative.to_string_lossy());
        if path.is_symlink() {
            let link = fs::read_link(&path)?;
            let is_inside = path
                .canonicalize()
                .is_ok_and(|real| real.starts_with(&real_root));
            ensure!(
                (link.is_relative() && is_inside) || link == Path::new("/tmp"),
                "{name} is a link to {}, which is not deployed: replace it with a copy",
                link.display()
            );
            archive.add_symlink(name, link.to_string_lossy(), options)?;
            continue;
        }
        let metadata = fs::metadata(&path)?;
        total_bytes += metadata.len();
        ensure!(
            total_bytes < UNZIPPED_MAX_BYTES,
            "the files have more than {} MB: remove some, or deploy an image with --image",
            UNZIPPED_MAX_BYTES >> 20
        );
        let is_program = metadata.permissions().mode() & 0o100 != 0;
        archive.start_file(
            name,
            options.unix_permissions(if is_program { 0o755 } else { 0o644 }),
        )?;
        std::io::copy(&mut fs::File::open(&path)?, &mut archive)?;
    }
    Ok(archive.finish()?.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_must_stay_in_the_project() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("file"), "").unwrap();
        symlink("file", dir.path().join("inside")).unwrap();
        pack(dir.path(), &|_| true).unwrap();
        symlink("..", dir.path().join("outside")).unwrap();
        let error = pack(dir.path(), &|_| true).unwrap_err();
        assert!(error.to_string().starts_with("outside is a link"));
    }
}
