//! Retention of replaced runtime packs. Sandboxes use a pack's directory directly as their root, on
//! every machine that shares the runtimes directory. So a replaced pack is kept intact for longer
//! than any of these sandboxes lives. Workers retire the sandboxes of a replaced pack
//! (`Pack::should_retire`).

use std::fs;
use std::path::Path;

use super::install::{InstallError, disk};

/// The directory of replaced packs. It is beside the packs, as they are moved there by a rename.
/// Its entries are named `TIME-PACK`, by Unix time in milliseconds.
const DIR: &str = ".replaced";

/// The time for which a replaced pack is kept, in milliseconds. The limit is Hearth-specific. The
/// last sandbox of the pack exits within half an hour, and the rest is a margin for clock
/// differences between machines.
const RETENTION_MS: u64 = 24 * 3_600_000;

/// Moves a pack to the directory of replaced packs.
pub(super) fn put_aside(pack: &Path, now_ms: u64) -> Result<(), InstallError> {
    let dir = pack.with_file_name(DIR);
    fs::create_dir_all(&dir).map_err(disk(&dir))?;
    let name = pack.file_name().unwrap_or_default().to_string_lossy();
    fs::rename(pack, dir.join(format!("{now_ms}-{name}"))).map_err(disk(pack))
}

/// Removes the packs that no sandbox uses any more.
// Harmless: A pack that remains only takes space, and the next installation tries again.
pub(super) fn clear(runtimes_dir: &Path, now_ms: u64) {
    let Ok(entries) = fs::read_dir(runtimes_dir.join(DIR)) else {
        return;
    };
    for entry in entries.flatten() {
        if is_unused(&entry.file_name().to_string_lossy(), now_ms) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

fn is_unused(name: &str, now_ms: u64) -> bool {
    let since = name.split_once('-').and_then(|(ms, _)| ms.parse().ok());
    since.is_some_and(|since: u64| now_ms.saturating_sub(since) >= RETENTION_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_pack_is_unused_after_a_day() {
        for (name, now_ms, expected) in [
            ("5-python3.11", 5, false),
            ("5-python3.11", RETENTION_MS + 4, false),
            ("5-python3.11", RETENTION_MS + 5, true),
            // The replacement time is in the future, as if a machine whose clock is ahead had
            // replaced the pack.
            ("5-python3.11", 0, false),
            ("python3.11", u64::MAX, false),
            ("5", u64::MAX, false),
        ] {
            assert_eq!(is_unused(name, now_ms), expected, "{name} at {now_ms}");
        }
    }
}
