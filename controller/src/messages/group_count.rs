//! The number of Raft groups of the message log, which is fixed when a cluster is formed.
//!
//! Without a setting, a controller has the groups that are on its disk, or else one. If it then
//! joins a cluster with another number, it records that number and exits. Its next start replaces
//! its groups, which are still empty.

use std::path::Path;
use std::{fs, io};

use hearth_node::data_dir::write_atomic;

use super::PATH;

/// The largest number of groups.
pub(crate) const GROUPS_MAX: u32 = 16;
/// The file in the data directory with the number for the next start.
const NEXT_COUNT_FILE: &str = "message-groups";

/// Returns the cluster name of the groups. It has their number, so that a log or a controller with
/// another number is rejected. Otherwise messages would be looked up in the wrong group.
pub(crate) fn cluster_name(cluster_id: &str, count: impl std::fmt::Display) -> String {
    format!("{cluster_id} with {count} message groups")
}

/// Returns the number in a [`cluster_name`] of this cluster.
pub(crate) fn count_in_name(cluster_id: &str, name: &str) -> Option<u32> {
    (1..=GROUPS_MAX).find(|count| cluster_name(cluster_id, count) == name)
}

/// Makes the next start replace the groups with `count` new ones. Blocks.
pub(crate) fn record(data_dir: &Path, count: u32) -> io::Result<()> {
    write_atomic(
        &data_dir.join(NEXT_COUNT_FILE),
        count.to_string().as_bytes(),
        0o600,
    )
}

/// Returns the number of groups to start. `configured` is 0 without a setting. Blocks.
pub(crate) fn resolve(data_dir: &Path, configured: u32) -> io::Result<u32> {
    let (file, groups) = (data_dir.join(NEXT_COUNT_FILE), data_dir.join(PATH));
    let group = |number: u32| groups.join(number.to_string());
    if file.try_exists()? {
        let count: u32 = fs::read_to_string(&file)?
            .parse()
            .map_err(io::Error::other)?;
        if groups.try_exists()? {
            fs::remove_dir_all(&groups)?;
        }
        (0..count.min(GROUPS_MAX))
            .map(group)
            .try_for_each(fs::create_dir_all)?;
        fs::File::open(&groups)?.sync_all()?;
        // The file must be gone for good before the new groups get data.
        fs::remove_file(&file)?;
        fs::File::open(data_dir)?.sync_all()?;
    }
    Ok(match configured {
        0 => (1..GROUPS_MAX)
            .find(|number| !group(*number).exists())
            .unwrap_or(GROUPS_MAX),
        count => count,
    })
}
