//! The paths of segments: `<account>/<group>/<number>.log`.
//!
//! The group's name is percent-encoded, except letters, digits, `-` and `_`. So no name is `..` or
//! contains a separator. A name that is too long for one folder is split into several folders. All
//! of them but the last end with `+`. No encoded name contains `+`, so no group's folder is within
//! another group's.

use std::path::{Path, PathBuf};

use hearth_core::logs::GroupName;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::event::GroupKey;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
/// The maximum number of bytes of an encoded group name in one folder name. File systems allow at
/// most 255.
const FOLDER_BYTES: usize = 200;
/// The suffix of a folder's name if the group's name continues in the next folder.
pub(crate) const CONTINUED: char = '+';
const EXTENSION: &str = ".log";

/// Returns the folder of a group's segments.
pub(crate) fn group(root: &Path, key: &GroupKey) -> PathBuf {
    let encoded = utf8_percent_encode(key.group.as_str(), ESCAPED).to_string();
    let mut path = root.join(key.account.as_str());
    let mut rest = encoded.as_str();
    // Encoded names are ASCII, so they can be split at any byte.
    while let Some((folder, left)) = rest.split_at_checked(FOLDER_BYTES)
        && !left.is_empty()
    {
        path.push(format!("{folder}{CONTINUED}"));
        rest = left;
    }
    path.push(rest);
    path
}

/// Returns the path of a segment's file.
pub(crate) fn segment(root: &Path, key: &GroupKey, seq: u64) -> PathBuf {
    group(root, key).join(format!("{seq:016x}{EXTENSION}"))
}

/// Returns the number of a segment from its file's name, or `None` if the name is not a segment's.
pub(crate) fn seq_of(file: &str) -> Option<u64> {
    let digits = file.strip_suffix(EXTENSION)?;
    let seq = u64::from_str_radix(digits, 16).ok()?;
    (format!("{seq:016x}") == digits).then_some(seq)
}

/// Decodes a log group's name from the folder names of its path. Returns `None` if they are not a
/// valid encoding.
pub(crate) fn name_of(folders: &[String]) -> Option<GroupName> {
    let (last, continued) = folders.split_last()?;
    let mut encoded = String::new();
    for folder in continued {
        encoded.push_str(folder.strip_suffix(CONTINUED)?);
    }
    encoded.push_str(last);
    let name = percent_decode_str(&encoded).decode_utf8().ok()?;
    // Harmless: Recovery warns about a folder that is not the name of a group.
    (utf8_percent_encode(&name, ESCAPED).to_string() == encoded)
        .then(|| GroupName::from_stored(&name).ok())
        .flatten()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(name: &str) -> GroupKey {
        GroupKey {
            account: "123456789012".parse().unwrap(),
            group: name.parse().unwrap(),
        }
    }

    /// Returns the folder names of a log group's path, relative to the account's folder.
    fn folders(name: &str) -> Vec<String> {
        let path = group(Path::new("/r"), &key(name));
        let below = path.strip_prefix("/r/123456789012").unwrap();
        let part = |part: std::path::Component<'_>| {
            assert!(matches!(part, std::path::Component::Normal(_)));
            part.as_os_str().to_str().unwrap().to_owned()
        };
        below.components().map(part).collect()
    }

    #[test]
    fn hostile_names_stay_within_the_directory() {
        assert_eq!(folders("/aws/lambda/f_1-a"), ["%2Faws%2Flambda%2Ff_1-a"]);
        assert_eq!(folders(".."), ["%2E%2E"]);
        assert_eq!(folders("../../etc/passwd").len(), 1);
        assert_eq!(folders(&"/".repeat(512)).len(), 8);
        // The first name just fits into one folder, and the second needs two.
        let (short, long) = ("a".repeat(200), "a".repeat(201));
        assert_eq!(folders(&short), [short]);
        assert_eq!(
            folders(&long),
            [format!("{}+", "a".repeat(200)), "a".into()]
        );
    }

    #[test]
    fn segments_have_numbers() {
        let path = segment(Path::new("/r"), &key("g"), 255);
        assert_eq!(path, Path::new("/r/123456789012/g/00000000000000ff.log"));
        assert_eq!(seq_of("00000000000000ff.log"), Some(255));
        for other in [
            "ff.log",
            "00000000000000FF.log",
            "x",
            "0000000000000000",
            ".log",
        ] {
            assert_eq!(seq_of(other), None, "{other}");
        }
    }

    #[test]
    fn foreign_folders_are_no_groups() {
        for foreign in [
            &["a.b"][..],
            &["%2e"],
            &["a", "b"],
            &["%FF"],
            &[""],
            &["a+"],
            &[],
        ] {
            let foreign: Vec<String> = foreign.iter().map(|&name| name.into()).collect();
            assert_eq!(name_of(&foreign), None, "{foreign:?}");
        }
    }

    proptest! {
        #[test]
        fn a_name_is_read_as_it_was_written(name in "[-._/#A-Za-z0-9]{1,512}") {
            let folders = folders(&name);
            prop_assert!(folders.iter().all(|folder| folder.len() <= 255));
            let read = name_of(&folders).unwrap();
            prop_assert_eq!(read.as_str(), name);
        }
    }
}
