//! The log files in the data directory: one for each node that runs in its own process, and one for
//! `hearth up` itself when it runs on a terminal.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use hearth_node::blocking;
use tracing::warn;

/// The directory of the logs in the data directory.
pub(super) const DIR: &str = "logs";
/// The log file of `hearth up` itself.
pub(super) const SUPERVISOR_LOG: &str = "up.log";

/// The size at which a log file is rotated. Only one older file is kept, so a node's logs use about
/// twice this size on the disk.
const LOG_MAX: u64 = 64 * 1024 * 1024;
/// The interval at which the sizes of the log files are checked. It is short enough that a node
/// that logs at full speed stays within a few hundred MiB.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Opens a log file for appending. Creates the file and its directory if they are missing.
pub(super) fn open(path: &Path) -> anyhow::Result<File> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).with_context(|| format!("making {}", dir.display()))?;
    }
    File::options()
        .create(true)
        .append(true)
        .open(path)
        .with_context(|| format!("opening {}", path.display()))
}

/// Rotates the logs in a directory regularly. The future runs for ever and is dropped with the
/// cluster.
pub(super) async fn rotate_periodically(dir: PathBuf) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let dir = dir.clone();
        let look = move || {
            for log in in_dir(&dir) {
                if let Err(error) = rotate(&log, LOG_MAX) {
                    warn!(log = %log.display(), %error, "a log file cannot be shortened");
                }
            }
        };
        // Harmless: this fails only when the runtime is shutting down.
        drop(blocking::run(look).await);
    }
}

/// Returns the log files in a directory. The list is empty if there is no directory.
fn in_dir(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let paths = entries.map(|entry| entry.path());
    paths
        .filter(|path| path.extension().is_some_and(|end| end == "log"))
        .collect()
}

/// Copies a log of more than `max` bytes to `<log>.1` and truncates it. The node keeps the file
/// open and continues writing at its beginning. Lines that the node writes between the copy and the
/// truncation are lost.
fn rotate(log: &Path, max: u64) -> io::Result<()> {
    match fs::metadata(log) {
        Ok(metadata) if metadata.len() > max => {}
        Ok(_) => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    }
    let mut before = log.as_os_str().to_owned();
    before.push(".1");
    let copied = fs::copy(log, &before);
    // The log is emptied even if the copy failed, because a full disk must not stay full.
    File::options().write(true).open(log)?.set_len(0)?;
    copied?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_long_log_makes_room_while_it_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let (log, before) = (dir.path().join("a.log"), dir.path().join("a.log.1"));
        rotate(&log, 4).unwrap();
        let mut node = open(&log).unwrap();
        node.write_all(b"1234").unwrap();
        rotate(&log, 4).unwrap();
        assert!(!before.exists(), "it is not too long yet");
        for (line, kept) in [("5", "12345"), ("abcdef", "abcdef")] {
            node.write_all(line.as_bytes()).unwrap();
            rotate(&log, 4).unwrap();
            assert_eq!(fs::read_to_string(&before).unwrap(), kept);
            assert_eq!(fs::metadata(&log).unwrap().len(), 0);
            assert_eq!(in_dir(dir.path()), [log.as_path()]);
        }
        node.write_all(b"x").unwrap();
        assert_eq!(fs::read_to_string(&log).unwrap(), "x");
    }
}
