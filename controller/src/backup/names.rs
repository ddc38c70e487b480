//! The names of scheduled backups, and the rule for their expiry. Each is a file
//! `CLUSTER-TIME.index`. A file with the suffix `.verified` is added once it is complete.

use std::collections::BTreeMap;

use time::format_description::BorrowedFormatItem;
use time::macros::format_description;
use time::{OffsetDateTime, PrimitiveDateTime};

const TIME: &[BorrowedFormatItem<'_>] =
    format_description!("[year][month][day]T[hour][minute][second]Z");
const VERIFIED: &str = ".verified";

/// A scheduled backup. Backups are ordered by their time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StoredBackup {
    /// The time at which it was started, in seconds since 1970.
    pub(super) taken_at_s: i64,
    pub(super) cluster_id: String,
    /// Whether it is a whole archive, as earlier builds wrote them, and not an index.
    pub(super) is_archive: bool,
    pub(super) is_verified: bool,
    /// Whether it has objects that were damaged in the cluster. Its marker is then not empty.
    pub(super) has_damage: bool,
}

impl StoredBackup {
    pub(super) fn new(cluster_id: &str, taken_at_s: i64) -> Self {
        Self {
            taken_at_s,
            cluster_id: cluster_id.to_owned(),
            is_archive: false,
            is_verified: false,
            has_damage: false,
        }
    }

    pub(super) fn name(&self) -> String {
        let at = OffsetDateTime::from_unix_timestamp(self.taken_at_s).ok();
        // Harmless: the time is from the clock or from a parsed name, so it can be formatted.
        let at = at.and_then(|at| at.format(TIME).ok()).unwrap_or_default();
        let extension = if self.is_archive { "tar" } else { "index" };
        format!("{}-{at}.{extension}", self.cluster_id)
    }

    /// Returns the name of the file that marks it as verified.
    pub(super) fn marker(&self) -> String {
        self.name() + VERIFIED
    }

    /// Returns the backups of all clusters among the files of a folder, the oldest first.
    pub(super) fn among(files: &BTreeMap<String, u64>) -> Vec<Self> {
        let mut backups: Vec<_> = files.keys().filter_map(|name| Self::parse(name)).collect();
        for backup in &mut backups {
            let marker_bytes = files.get(&backup.marker());
            backup.is_verified = marker_bytes.is_some();
            backup.has_damage = marker_bytes.is_some_and(|bytes| *bytes > 0);
        }
        backups.sort();
        backups
    }

    fn parse(name: &str) -> Option<Self> {
        let (stem, extension) = name.rsplit_once('.')?;
        let (cluster_id, at) = stem.rsplit_once('-')?;
        let at = PrimitiveDateTime::parse(at, TIME).ok()?;
        matches!(extension, "tar" | "index").then(|| Self {
            is_archive: extension == "tar",
            ..Self::new(cluster_id, at.assume_utc().unix_timestamp())
        })
    }
}

/// Returns the name of the folder with the chunks of a cluster's backups.
pub(super) fn chunk_folder(cluster_id: &str) -> String {
    format!("{cluster_id}.chunks")
}

/// Returns the backups to delete, the newest first, out of those of one cluster in ascending order.
/// The newest `keep` verified ones stay. So do the newest of all, because it may lack only the
/// storage, and the newest without damage, because it may have the last copy of an object.
pub(super) fn expired(backups: &[StoredBackup], keep: usize) -> Vec<&StoredBackup> {
    let last_intact = backups
        .iter()
        .rfind(|one| one.is_verified && !one.has_damage);
    let mut verified = 0;
    let mut expired = Vec::new();
    for (age, backup) in backups.iter().rev().enumerate() {
        verified += usize::from(backup.is_verified);
        if age > 0 && Some(backup) != last_intact && (!backup.is_verified || verified > keep) {
            expired.push(backup);
        }
    }
    expired
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(taken_at_s: i64, is_verified: bool) -> StoredBackup {
        StoredBackup {
            is_verified,
            ..StoredBackup::new("my-prod", taken_at_s)
        }
    }

    #[test]
    fn a_name_has_the_cluster_and_the_time() {
        let names = [
            "my-prod-20231114T221320Z.index",
            "my-prod-20231114T221320Z.index.verified",
            "my-prod-19700101T000001Z.tar",
            "my-prod-19700101T000002Z.index.tmp",
            "my-notes.tar",
        ];
        let found = StoredBackup::among(&names.map(|name| (name.to_owned(), 0)).into());
        let archive = StoredBackup {
            is_archive: true,
            ..backup(1, false)
        };
        assert_eq!(found, [archive, backup(1_700_000_000, true)]);
        assert_eq!([found[1].name(), found[0].name()], [names[0], names[2]]);
    }

    #[test]
    fn backups_that_are_not_verified_never_displace_verified_ones() {
        let states = [true, true, false, true, false, false];
        let all: Vec<_> = (0..).zip(states).map(|(at, is)| backup(at, is)).collect();
        let times = |keep| -> Vec<_> { expired(&all, keep).iter().map(|b| b.taken_at_s).collect() };
        assert_eq!(times(1), [4, 2, 1, 0]);
        assert_eq!(times(2), [4, 2, 0]);
        assert_eq!(times(9), [4, 2]);
    }

    #[test]
    fn backups_with_damaged_objects_never_displace_the_last_intact_one() {
        let mut all: Vec<_> = (0..4).map(|at| backup(at, true)).collect();
        (all[2].has_damage, all[3].has_damage) = (true, true);
        assert_eq!(expired(&all, 1), [&all[2], &all[0]]);
    }
}
