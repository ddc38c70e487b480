//! The keys of a controller (docs/internals/adr/0070). The replicated state has the cluster's key
//! ring. Each controller has a copy in a file, because it needs the keys to read that state.
//!
//! The functions of this file block.

mod keeper;

use std::io;
use std::path::Path;

use hearth_node::credentials::{ClusterKey, KeyRing, KeySet, MasterKey};
use hearth_node::data_dir::write_atomic;
use hearth_node::random::SharedRandom;

pub(crate) use self::keeper::{KeyKeeper, SharedKeys};
use crate::encryption::KeyError;
use crate::options::Options;
use crate::start::{StartError, claim};

const RING_FILE: &str = "keys.json";

fn read_ring(dir: &Path) -> Result<Option<KeyRing>, KeyError> {
    match std::fs::read(dir.join(RING_FILE)) {
        Ok(json) => Ok(Some(
            serde_json::from_slice(&json).map_err(io::Error::from)?,
        )),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Replaces the key ring in a controller's data directory.
pub fn write_ring(dir: &Path, ring: &KeyRing) -> io::Result<()> {
    write_atomic(&dir.join(RING_FILE), &serde_json::to_vec(ring)?, 0o600)
}

/// Returns the keys in a controller's data directory, or `None` if it has none yet.
pub fn load(dir: &Path, master: &MasterKey) -> Result<Option<KeySet>, KeyError> {
    let Some(ring) = read_ring(dir)? else {
        return Ok(None);
    };
    let wrong_key = || KeyError::WrongKey(dir.join(RING_FILE));
    ring.decrypt(master).ok_or_else(wrong_key).map(Some)
}

/// Gives all controllers of `hearth up` the newest keys that any of them has, or new ones. Returns
/// the cluster key, which the embedded storage needs before a controller runs.
pub fn prepare(
    controllers: &[Options],
    master: &MasterKey,
    random: &SharedRandom,
) -> Result<ClusterKey, StartError> {
    let (mut found, mut wrong_key) = (Vec::new(), None);
    for options in controllers {
        let dir = claim(options).map_err(StartError::DataDir)?;
        match load(dir.path(), master) {
            Ok(keys) => found.push((dir, keys)),
            Err(error @ KeyError::WrongKey(_)) => {
                wrong_key = Some(error);
                found.push((dir, None));
            }
            Err(error) => return Err(StartError::Key(error)),
        }
    }
    let known = found.iter().filter_map(|(_, keys)| keys.as_ref());
    let newest = match (known.max_by_key(|keys| keys.generation), wrong_key) {
        (Some(keys), _) => keys.clone(),
        (None, Some(error)) => return Err(StartError::Key(error)),
        (None, None) => KeySet::generate(master.clone(), random),
    };
    for (dir, keys) in &found {
        if keys.as_ref() != Some(&newest) {
            let written = write_ring(dir.path(), &newest.encrypt(&[master], random));
            written.map_err(|error| StartError::Key(error.into()))?;
        }
    }
    Ok(newest.cluster)
}

#[cfg(test)]
mod tests {
    use hearth_node::random::SystemRandom;

    use super::*;

    #[test]
    fn a_controller_that_missed_a_rotation_gets_the_keys_of_the_others() {
        let (dir, random) = (tempfile::tempdir().unwrap(), SystemRandom::shared());
        let controllers = [1_u64, 2].map(|node_id| Options {
            node_id,
            cluster_id: "c".to_owned(),
            data_dir: dir.path().join(node_id.to_string()),
            ..Options::default()
        });
        let [old, new] = [(); 2].map(|()| MasterKey::generate(&random));
        let cluster_key = prepare(&controllers, &old, &random).unwrap();
        let rejected = prepare(&controllers, &new, &random).unwrap_err();
        assert!(matches!(rejected, StartError::Key(KeyError::WrongKey(_))));

        let (first, second) = (&controllers[0].data_dir, &controllers[1].data_dir);
        let keys = load(first, &old).unwrap().unwrap();
        let keys = keys.rotated(new.clone(), new.text()).unwrap();
        write_ring(first, &keys.encrypt(&[], &random)).unwrap();
        assert_eq!(prepare(&controllers, &new, &random).unwrap(), cluster_key);
        assert_eq!(load(second, &new).unwrap(), Some(keys));
        assert!(load(second, &old).is_err());
    }
}
