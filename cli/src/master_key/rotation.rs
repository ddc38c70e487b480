//! `hearth master-key`: replaces the master key while the cluster runs (docs/internals/adr/0070).
//!
//! A rotation has four steps, and the configured key starts each controller after any of them:
//!
//! 1. Commit a key ring that the old and the new key decrypt.
//! 2. The controllers store that ring, and encrypt their data keys with the new key.
//! 3. Write the new key to the file from which controllers get it.
//! 4. Remove the old key's access from those controllers, and at last from the committed ring.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use futures::future::join_all;
use hearth_controller::enrollment::{SECRETS_FILE, node_id};
use hearth_core::ids::AccountId;
use hearth_core::store::{DocumentType as _, Key, Transaction, TransactionCheck};
use hearth_node::NodeEnv;
use hearth_node::config::Secret;
use hearth_node::credentials::{KeyRing, KeySet, MasterKey};
use hearth_node::data_dir::write_atomic;
use hearth_node::grpc::{ChannelOptions, ClusterChannel, ClusterIdentity, channel, with_deadline};
use hearth_node::tls::NodeRole;
use hearth_proto::internal::v1 as pb;
use pb::cluster_admin_client::ClusterAdminClient;
use pb::keys_client::KeysClient;

use super::{
    ENCRYPTED_PREFIX, FILE, MASTER_KEY_VAR, Variables, environment, from_text, parse_variables,
};
use crate::cli::MembersArgs;
use crate::context::ClusterContext;
use crate::machine::config_path;
use crate::root_key::update_secrets_file;
use crate::show;
use crate::store::{OperatorStore, put};
use crate::trust::operator;
use crate::up::read_cluster;

/// The environment variable with the next master key.
const NEW_KEY_VAR: &str = "HEARTH_NEW_MASTER_KEY";
const REQUEST_DEADLINE: Duration = Duration::from_secs(5);
/// The value of `configured_generation` that retires no key.
const UNKNOWN_GENERATION: u64 = 0;

#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum MasterKeyCommand {
    /// Replace the master key while the cluster runs, and print the new one.
    ///
    /// The new key is random, unless you set HEARTH_NEW_MASTER_KEY. Run the command on a machine
    /// with a controller, or set HEARTH_MASTER_KEY to the current key.
    Rotate {
        /// Also replace the cluster key, if the old master key has leaked together with a backup or
        /// a disk. This ends all sessions, changes the CA for clients, and needs a restart of all
        /// nodes.
        #[arg(long)]
        cluster_key: bool,
        #[command(flatten)]
        at: MembersArgs,
    },
    /// Print the key of the last rotation, and complete that rotation on this machine.
    Show {
        #[command(flatten)]
        at: MembersArgs,
    },
    /// Invalidate the previous master keys. Run this once every controller is configured to start
    /// with the new key.
    Retire {
        #[command(flatten)]
        at: MembersArgs,
    },
}

/// The file on this machine from which controllers get the master key.
#[derive(Debug)]
enum KeyFile {
    /// The file of `hearth up`, for all controllers.
    Up(PathBuf),
    /// The secrets of a machine, for the controller with this id.
    Machine(u64),
}

impl KeyFile {
    /// Returns the cluster's file, and adds its content to `variables`. A key in the environment
    /// takes precedence: then the operator keeps the key in another place.
    fn load(
        at: &MembersArgs,
        cluster_id: &str,
        variables: &mut Variables,
    ) -> anyhow::Result<Option<Self>> {
        if variables.contains_key(MASTER_KEY_VAR) {
            return Ok(None);
        }
        let read =
            |file: &Path| std::fs::read_to_string(file).with_context(|| file.display().to_string());
        let (plan, file) = (at.up_dir().join("cluster.json"), at.up_dir().join(FILE));
        // Harmless: this is one of several sources, and the command fails if none has the key.
        let plan = read_cluster(&plan).ok().flatten();
        if plan.is_some_and(|plan| plan.cluster_id == cluster_id) && file.exists() {
            variables.insert(MASTER_KEY_VAR.to_owned(), read(&file)?);
            return Ok(Some(Self::Up(file)));
        }
        match ClusterContext::local()? {
            Some(ClusterContext::Local(machine, cluster))
                if cluster.id == cluster_id && machine.has(NodeRole::Controller) =>
            {
                variables.extend(parse_variables(&read(&config_path(SECRETS_FILE))?));
                Ok(Some(Self::Machine(node_id(
                    machine.number,
                    NodeRole::Controller,
                ))))
            }
            _ => Ok(None),
        }
    }

    fn is_of(&self, controller: u64) -> bool {
        match self {
            Self::Up(_) => true,
            Self::Machine(own) => *own == controller,
        }
    }

    fn save(&self, text: &Secret) -> io::Result<()> {
        match self {
            Self::Up(file) => write_atomic(file, text.0.as_bytes(), 0o600),
            Self::Machine(_) => {
                let line = format!("{MASTER_KEY_VAR}={}\n", text.0);
                update_secrets_file(&config_path(SECRETS_FILE), &line)
            }
        }
    }
}

/// The controllers of a cluster, as an operator reaches them.
#[derive(Debug)]
struct Controllers {
    store: OperatorStore,
    channels: BTreeMap<u64, ClusterChannel>,
    /// The state of the controller behind `store` at the start of the command.
    first: pb::SyncKeysReply,
}

async fn sync(channel: ClusterChannel, generation: u64) -> anyhow::Result<pb::SyncKeysReply> {
    let mut client = KeysClient::new(channel);
    let call = client.sync_keys(pb::SyncKeysRequest {
        configured_generation: generation,
    });
    let reply = Box::pin(with_deadline(call, REQUEST_DEADLINE)).await;
    let reply = reply.map_err(|status| anyhow!("{}", status.message()))?;
    Ok(reply.into_inner())
}

impl Controllers {
    async fn connect(at: &MembersArgs) -> anyhow::Result<Self> {
        let store = OperatorStore::connect(at).await?;
        let first = sync(store.channel.clone(), UNKNOWN_GENERATION).await?;
        let mut client = ClusterAdminClient::new(store.channel.clone());
        let members = with_deadline(client.members(pb::MembersRequest {}), REQUEST_DEADLINE).await;
        let members = members.map_err(|status| anyhow!("{}", status.message()))?;
        let (net, options) = (operator::net(at)?, ChannelOptions::default());
        let identity = ClusterIdentity::known(&store.cluster_id)?;
        let mut channels = BTreeMap::new();
        for member in members.into_inner().members {
            channels.insert(member.id, channel(&net, &member.addr, &options, &identity)?);
        }
        // The address that responded may be a forwarded port.
        channels.insert(first.node_id, store.channel.clone());
        Ok(Self {
            store,
            channels,
            first,
        })
    }

    /// Returns the committed ring and its revision.
    async fn ring(&self) -> anyhow::Result<(KeyRing, u64)> {
        let platform = AccountId::platform();
        let found = self.store.get::<KeyRing>(&platform, KeyRing::NAME).await?;
        found.context("the cluster has no keys yet: try again")
    }

    async fn replace_ring(&self, ring: &KeyRing, revision: u64) -> anyhow::Result<()> {
        let key = Key::new(KeyRing::KIND, KeyRing::NAME);
        let transaction = Transaction {
            account: AccountId::platform(),
            checks: vec![TransactionCheck::Revision(key, revision)],
            writes: vec![put(KeyRing::NAME, ring)?],
        };
        self.store.commit(transaction).await
    }

    /// Has all controllers store the committed ring. Those in `configured` will start with the key
    /// of `generation`. Returns the responses of those that have that generation.
    async fn sync_all(
        &self,
        generation: u64,
        configured: &BTreeSet<u64>,
    ) -> Vec<pb::SyncKeysReply> {
        let calls = self.channels.iter().map(|(id, channel)| {
            let known = configured.contains(id).then_some(generation);
            sync(channel.clone(), known.unwrap_or(UNKNOWN_GENERATION))
        });
        let mut replies = Vec::new();
        for (id, reply) in self.channels.keys().zip(join_all(calls).await) {
            match reply {
                Ok(reply) if reply.node_id == *id && reply.generation == generation => {
                    replies.push(reply);
                }
                Ok(_) => eprintln!("warning: controller {id} has another master key"),
                Err(error) => {
                    eprintln!("warning: controller {id} does not confirm the key: {error}")
                }
            }
        }
        replies
    }

    /// Retires former keys at the controllers in `configured`, and in the committed ring if no
    /// controller needs them. Returns the controllers that may still need one.
    async fn retire(
        &self,
        generation: u64,
        configured: &BTreeSet<u64>,
    ) -> anyhow::Result<BTreeSet<u64>> {
        // The ring is read first, so that the slots of a later rotation are never removed.
        let (ring, revision) = self.ring().await?;
        let mut pending: BTreeSet<u64> = self.channels.keys().copied().collect();
        for reply in self.sync_all(generation, configured).await {
            if !reply.accepts_former_key {
                pending.remove(&reply.node_id);
            }
        }
        if pending.is_empty() && ring.has_slots() {
            self.replace_ring(&ring.without_slots(), revision).await?;
        }
        Ok(pending)
    }

    /// Performs the steps after the commit.
    async fn complete(
        &self,
        keys: &KeySet,
        text: &Secret,
        file: Option<&KeyFile>,
    ) -> anyhow::Result<()> {
        let (generation, mut configured) = (keys.generation, BTreeSet::new());
        if let Some(file) = file {
            let replies = self.sync_all(generation, &configured).await;
            configured.extend(
                replies
                    .iter()
                    .map(|reply| reply.node_id)
                    .filter(|id| file.is_of(*id)),
            );
            // One controller with the new ring is enough: `hearth up` copies it to the others.
            ensure!(
                !configured.is_empty(),
                "this machine's controller does not have the new key yet: start it, and run `hearth master-key show`"
            );
            file.save(text).context("the new key is in use, but not saved on this machine: run `hearth master-key show`")?;
        }
        let pending = self.retire(generation, &configured).await?;
        let advice = match file {
            Some(_) => "Run `hearth master-key show` on their machines while they run",
            None => {
                "Store the new key where they get it, such as the chart's Secret, and run `hearth master-key retire`"
            }
        };
        report(&pending, advice);
        Ok(())
    }
}

fn report(pending: &BTreeSet<u64>, advice: &str) {
    if pending.is_empty() {
        eprintln!("No controller accepts a former master key.");
    } else {
        eprintln!("A former master key may still decrypt the controllers {pending:?}. {advice}.");
    }
}

pub(crate) async fn run(command: MasterKeyCommand) -> anyhow::Result<()> {
    let (MasterKeyCommand::Rotate { at, .. }
    | MasterKeyCommand::Show { at }
    | MasterKeyCommand::Retire { at }) = &command;
    let controllers = Box::pin(Controllers::connect(at)).await?;
    if matches!(command, MasterKeyCommand::Retire { .. }) {
        let all: BTreeSet<u64> = controllers.channels.keys().copied().collect();
        let pending = Box::pin(controllers.retire(controllers.first.generation, &all)).await?;
        report(&pending, "Run this command again when they run");
        ensure!(
            pending.is_empty(),
            "the former keys are not retired everywhere"
        );
        return Ok(());
    }
    let mut variables = environment();
    let file = KeyFile::load(at, &controllers.store.cluster_id, &mut variables)?;
    let configured = variables.get(MASTER_KEY_VAR).with_context(|| {
        format!("run this where a controller runs, or set {MASTER_KEY_VAR} to the current key")
    })?;
    let master = from_text(configured, &variables, &controllers.first.region).await?;
    let (ring, revision) = controllers.ring().await?;
    let keys = ring.decrypt(&master).with_context(|| {
        format!("this is not the cluster's master key: set {MASTER_KEY_VAR} to the current one")
    })?;
    let (keys, text) = if let MasterKeyCommand::Rotate { cluster_key, .. } = &command {
        let text = next_text(&variables, &keys)?;
        let master = from_text(&text.0, &variables, &controllers.first.region).await?;
        let next = next_keys(keys.clone(), master, text.clone(), *cluster_key)?;
        // The key is printed first, because backups need it from the commit on.
        show(io::stdout(), &format!("{}\n", text.0))?;
        if next != keys {
            let accepted = next.masters().filter(|key| ring.decrypt(key).is_some());
            let accepted: Vec<&MasterKey> = accepted.collect();
            let ring = next.encrypt(&accepted, &NodeEnv::system().random);
            let committed = Box::pin(controllers.replace_ring(&ring, revision)).await;
            committed.context(
                "the printed key may not be in use: check with `hearth master-key show`",
            )?;
        }
        eprintln!(
            "Keep a copy of the new key in another place, and take a backup. Earlier backups need the old key."
        );
        if *cluster_key {
            eprintln!("When this command has finished, stop all nodes and then start them.");
        }
        (next, text)
    } else {
        let text = keys
            .master_text
            .clone()
            .context("the master key was never rotated")?;
        show(io::stdout(), &format!("{}\n", text.0))?;
        (keys, text)
    };
    Box::pin(controllers.complete(&keys, &text, file.as_ref())).await
}

/// Returns the next master key as it will be configured.
fn next_text(variables: &Variables, keys: &KeySet) -> anyhow::Result<Secret> {
    if let Some(text) = variables.get(NEW_KEY_VAR) {
        return Ok(Secret(text.trim().to_owned()));
    }
    let last = keys.master_text.as_ref().map(|text| &text.0);
    let current = last.or_else(|| variables.get(MASTER_KEY_VAR));
    if current.is_some_and(|text| text.trim().starts_with(ENCRYPTED_PREFIX)) {
        bail!(
            "a key service encrypts the master key: let it generate another, and put that into {NEW_KEY_VAR}"
        );
    }
    Ok(MasterKey::generate(&NodeEnv::system().random).text())
}

/// Returns the keys after a rotation. They are unchanged if `master` is the current key, so that an
/// interrupted rotation to a given key can be repeated.
fn next_keys(
    keys: KeySet,
    master: MasterKey,
    text: Secret,
    replaces_cluster_key: bool,
) -> anyhow::Result<KeySet> {
    if keys.master == master && keys.master_text.as_ref() == Some(&text) && !replaces_cluster_key {
        return Ok(keys);
    }
    let next = keys.rotated(master, text);
    let mut next = next.context("the cluster has used this key before: choose a new one")?;
    if replaces_cluster_key {
        next.cluster = next.cluster.replaced(&NodeEnv::system().random);
    }
    Ok(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rotation_can_be_repeated_but_not_reversed() {
        let random = NodeEnv::system().random;
        let [old, new] = [(); 2].map(|()| MasterKey::generate(&random));
        let rotate = |keys: &KeySet, key: &MasterKey, replaces_cluster_key: bool| {
            next_keys(keys.clone(), key.clone(), key.text(), replaces_cluster_key)
        };
        let first = KeySet::generate(old.clone(), &random);
        assert!(rotate(&first, &old, false).is_err());
        assert_ne!(rotate(&first, &new, true).unwrap().cluster, first.cluster);
        let second = rotate(&first, &new, false).unwrap();
        assert_eq!(rotate(&second, &new, false).unwrap(), second);
        assert!(rotate(&second, &new, true).is_err() && rotate(&second, &old, false).is_err());
    }

    #[test]
    fn a_key_of_a_key_service_is_not_replaced_with_a_plain_one() {
        let random = NodeEnv::system().random;
        let keys = KeySet::generate(MasterKey::generate(&random), &random);
        let variables = parse_variables("HEARTH_MASTER_KEY=kms:a\n");
        assert!(next_text(&variables, &keys).is_err());
        let variables = parse_variables("HEARTH_MASTER_KEY=kms:a\nHEARTH_NEW_MASTER_KEY=kms:b\n");
        assert_eq!(next_text(&variables, &keys).unwrap().0, "kms:b");
    }
}
