//! Keeps a running controller's keys, in memory and on its disk, equal to the replicated key ring.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hearth_core::error::{Error, ErrorCode, NOT_DONE};
use hearth_core::ids::AccountId;
use hearth_core::store::{
    DocumentContent, DocumentType as _, DocumentWrite, JsonBody, Key, Transaction, TransactionCheck,
};
use hearth_node::blocking;
use hearth_node::credentials::{IdentityKey, KeyPurpose, KeyRing, KeySet, MasterKey, Vault};
use hearth_node::health::Health;
use hearth_node::random::SharedRandom;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{load, read_ring, write_ring};
use crate::backup::error_chain;
use crate::encryption::{self, KeyError};
use crate::machine::ReplicatedState;
use crate::options::Options;
use crate::raft::Consensus;
use crate::raft::storage::MachineStorage;
use crate::state::command::Command;

/// The shortest time between two checks of the replicated key ring.
const CHECK_EVERY: Duration = Duration::from_millis(200);
/// The pause after a key ring could not be stored or decrypted.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);
/// The longest time for which a request waits until a new controller has its keys.
const WAIT_LIMIT: Duration = Duration::from_secs(2);

/// A controller's keys, with those that it derives from the cluster key.
#[derive(Debug)]
pub(crate) struct ActiveKeys {
    set: KeySet,
    /// The vault for variables of functions and secrets of documents.
    pub(crate) secrets: Vault,
    pub(crate) sessions: Vault,
    pub(crate) identity: IdentityKey,
}

impl ActiveKeys {
    fn new(set: KeySet, cluster_id: &str) -> Arc<Self> {
        let session_key = set.cluster.signing_key(KeyPurpose::Sessions).0;
        Arc::new(Self {
            secrets: set.cluster.vault(KeyPurpose::Secrets),
            sessions: Vault::new([session_key.as_str()], cluster_id),
            identity: IdentityKey::new(&session_key, cluster_id),
            set,
        })
    }
}

/// Read access to the active keys. The default is that of a controller without a master key.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedKeys(Option<watch::Receiver<Option<Arc<ActiveKeys>>>>);

impl SharedKeys {
    /// Returns keys that never change.
    #[cfg(test)]
    pub(crate) fn fixed(set: KeySet, cluster_id: &str) -> Self {
        let (_, receiver) = watch::channel(Some(ActiveKeys::new(set, cluster_id)));
        Self(Some(receiver))
    }

    /// Returns the keys. After [`Self::wait`], `None` means that there is no master key.
    pub(crate) fn get(&self) -> Option<Arc<ActiveKeys>> {
        self.0.as_ref()?.borrow().clone()
    }

    /// Waits until the controller has its keys. It lacks them only during its first start.
    pub(crate) async fn wait(&self) -> Result<(), Error> {
        let Some(mut keys) = self.0.clone() else {
            return Ok(());
        };
        let arrival = async { keys.wait_for(Option::is_some).await.is_ok() };
        if tokio::time::timeout(WAIT_LIMIT, arrival).await == Ok(true) {
            return Ok(());
        }
        let text = "this controller does not have the cluster's keys yet";
        Err(Error::new(ErrorCode::Unavailable, text).with_reason(NOT_DONE))
    }
}

/// The owner of a controller's keys.
#[derive(Debug)]
pub(crate) struct KeyKeeper {
    dir: PathBuf,
    cluster_id: String,
    random: SharedRandom,
    /// The master key with which this controller is expected to start next. The lock also orders
    /// the writes to the key files.
    configured: Mutex<MasterKey>,
    active: watch::Sender<Option<Arc<ActiveKeys>>>,
}

fn ring_key() -> Key {
    Key::new(KeyRing::KIND, KeyRing::NAME)
}

fn replicated_ring(consensus: &Consensus<ReplicatedState>) -> Result<Option<KeyRing>, KeyError> {
    consensus.read(|machine| {
        let documents = &machine.state().documents;
        Ok(documents.read(&AccountId::platform(), KeyRing::NAME)?)
    })
}

impl KeyKeeper {
    /// Loads the keys of the data directory. Returns `None` if there is no master key. Blocks.
    pub(crate) fn open(
        options: &Options,
        random: &SharedRandom,
    ) -> Result<Option<Arc<Self>>, KeyError> {
        let (Some(master), dir) = (&options.master_key, &options.data_dir) else {
            return Ok(None);
        };
        let keys = load(dir, master)?;
        // A start with the current master key shows that no former one is needed. A full disk must
        // not prevent the start.
        if keys.as_ref().is_some_and(|keys| keys.master == *master)
            && let Some(ring) = read_ring(dir)?.filter(KeyRing::has_slots)
            && let Err(error) = write_ring(dir, &ring.without_slots())
        {
            tracing::warn!(%error, "a former master key still decrypts this controller's disk");
        }
        let active = keys.map(|keys| ActiveKeys::new(keys, &options.cluster_id));
        Ok(Some(Arc::new(Self {
            dir: dir.clone(),
            cluster_id: options.cluster_id.clone(),
            random: random.clone(),
            configured: Mutex::new(master.clone()),
            active: watch::Sender::new(active),
        })))
    }

    pub(crate) fn shared(&self) -> SharedKeys {
        SharedKeys(Some(self.active.subscribe()))
    }

    /// Returns the keys that this controller has, which may be stale.
    pub(crate) fn current(&self) -> Option<KeySet> {
        self.active.borrow().as_ref().map(|keys| keys.set.clone())
    }

    /// Adopts the key ring in this controller's copy of the state, and returns the keys.
    pub(crate) async fn refresh(
        self: &Arc<Self>,
        consensus: &Consensus<ReplicatedState>,
    ) -> Result<Option<KeySet>, KeyError> {
        let Some(ring) = replicated_ring(consensus)? else {
            return Ok(self.current());
        };
        if let Some(keys) = self.current()
            && ring.decrypt(&keys.master).as_ref() == Some(&keys)
        {
            return Ok(Some(keys));
        }
        let keeper = Arc::clone(self);
        let adopted = blocking::run(move || keeper.adopt(&ring)).await;
        adopted.map_err(io::Error::other)?.map(Some)
    }

    /// Adopts a ring that the current master key decrypts. So the holder of a former key cannot
    /// replace the keys, and an older ring in the log is not adopted again. Blocks.
    fn adopt(&self, ring: &KeyRing) -> Result<KeySet, KeyError> {
        let configured = self.configured.lock();
        let current = self.current();
        let master = current.as_ref().map_or(&*configured, |keys| &keys.master);
        let keys = ring.decrypt(master).ok_or(KeyError::OtherMasterKey)?;
        self.save(&keys, &configured)?;
        let active = ActiveKeys::new(keys.clone(), &self.cluster_id);
        self.active.send_replace(Some(active));
        tracing::info!(generation = keys.generation, "the key ring is stored");
        Ok(keys)
    }

    /// Writes the ring, and then the data key. A crash in between loses nothing, because the ring
    /// has the former master keys. Blocks.
    fn save(&self, keys: &KeySet, configured: &MasterKey) -> Result<(), KeyError> {
        write_ring(&self.dir, &keys.encrypt(&[configured], &self.random))?;
        let (disk, vault) = (Arc::new(MachineStorage), keys.vault());
        encryption::wrap(disk, &self.dir, Some(&vault), &self.random).map(drop)
    }

    /// Removes the access of former master keys to the disk, if `generation` is the current one.
    /// Returns whether a former key still has access. Blocks.
    pub(crate) fn retire_former(&self, generation: u64) -> Result<bool, KeyError> {
        let mut configured = self.configured.lock();
        if let Some(keys) = self.current().filter(|keys| keys.generation == generation) {
            self.save(&keys, &keys.master)?;
            *configured = keys.master;
        }
        Ok(read_ring(&self.dir)?.is_some_and(|ring| ring.has_slots()))
    }

    /// Follows the replicated key ring, and creates it in a new cluster. It never returns.
    pub(crate) async fn run(
        self: Arc<Self>,
        consensus: Consensus<ReplicatedState>,
        health: Health,
    ) {
        let mut changes = consensus.watch_changes();
        loop {
            let is_due =
                consensus.leadership().is_leader && matches!(replicated_ring(&consensus), Ok(None));
            if is_due {
                self.propose(&consensus).await;
            }
            let has_failed = self.refresh(&consensus).await.is_err();
            // A controller that is catching up may see a ring from before a rotation.
            if has_failed
                && consensus.read_index().await.is_ok()
                && let Err(error) = self.refresh(&consensus).await
            {
                if self.current().is_none() {
                    health.fail("keys", error_chain(&error));
                }
                tracing::error!(error = error_chain(&error), "the key ring is not adopted");
                tokio::time::sleep(FAILURE_PAUSE).await;
            }
            changes.next_check(CHECK_EVERY, is_due || has_failed).await;
        }
    }

    /// Proposes this controller's keys, or new ones, as the cluster's first ring.
    async fn propose(&self, consensus: &Consensus<ReplicatedState>) {
        let generate = || KeySet::generate(self.configured.lock().clone(), &self.random);
        let keys = self.current().unwrap_or_else(generate);
        let body = JsonBody::from_value(&keys.encrypt(&[], &self.random));
        let content = DocumentContent {
            schema: KeyRing::SCHEMA,
            tags: BTreeMap::new(),
            body: body.expect("texts have no failing serializers"),
            secret: None,
            blobs: Vec::new(),
        };
        let transaction = Transaction {
            account: AccountId::platform(),
            checks: vec![TransactionCheck::Absent(ring_key())],
            writes: vec![DocumentWrite {
                key: ring_key(),
                content: Some(content),
            }],
        };
        if let Err(error) = consensus.commit(&Command::Transact { transaction }).await {
            tracing::info!(%error, "the first key ring is not committed yet");
        }
    }
}

#[cfg(test)]
mod tests {
    use hearth_node::random::SystemRandom;

    use super::*;

    #[test]
    fn both_keys_start_a_controller_until_the_former_one_is_retired() {
        let (dir, random) = (tempfile::tempdir().unwrap(), SystemRandom::shared());
        let start = |master: &MasterKey| {
            let options = Options {
                data_dir: dir.path().to_owned(),
                master_key: Some(master.clone()),
                ..Options::default()
            };
            KeyKeeper::open(&options, &random).map(Option::unwrap)
        };
        let has_data_key = |master: &MasterKey| {
            let disk = Arc::new(MachineStorage);
            encryption::wrap(disk, dir.path(), Some(&master.vault()), &random).is_ok()
        };
        let [old, new, forged] = [(); 3].map(|()| MasterKey::generate(&random));
        let first = KeySet::generate(old.clone(), &random);
        let second = first.rotated(new.clone(), new.text()).unwrap();
        let keeper = start(&old).unwrap();
        keeper.adopt(&first.encrypt(&[], &random)).unwrap();
        assert!(start(&new).is_err() && has_data_key(&old));

        keeper.adopt(&second.encrypt(&[&old], &random)).unwrap();
        assert!(has_data_key(&new) && !has_data_key(&old));
        assert_eq!(start(&old).unwrap().current().as_ref(), Some(&second));
        let forged = first.rotated(forged.clone(), forged.text()).unwrap();
        assert!(keeper.adopt(&forged.encrypt(&[&old], &random)).is_err());

        assert!(keeper.retire_former(first.generation).unwrap());
        assert!(!keeper.retire_former(second.generation).unwrap());
        assert!(start(&old).is_err());

        // A start with the new key has the same effect.
        write_ring(dir.path(), &second.encrypt(&[&old], &random)).unwrap();
        assert_eq!(start(&new).unwrap().current(), Some(second));
        assert!(start(&old).is_err());
    }
}
