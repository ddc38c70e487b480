//! `hearth root-key`: replaces the management account's root key in the replicated store
//! (docs/internals/adr/0070). The operator's certificate authorizes it, and no root key does.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use hearth_controller::enrollment::SECRETS_FILE;
use hearth_core::account::ManagementRootKey;
use hearth_core::ids::AccountId;
use hearth_core::store::Transaction;
use hearth_node::NodeEnv;
use hearth_node::data_dir::write_atomic;
use serde_json::json;

use crate::cli::MembersArgs;
use crate::context::ClusterContext;
use crate::credentials::{self, Credentials};
use crate::machine::config_path;
use crate::show;
use crate::store::{OperatorStore, put};
use crate::up::read_cluster;

/// The longest time for which a cluster that has just started is asked for its root key.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum RootKeyCommand {
    /// Replace the root key at all gateways, and print the new one.
    ///
    /// The previous key and all sessions that come from it stop working.
    Rotate(RootKeyArgs),
    /// Print the key of the last rotation, and update this machine's copy of it.
    Show(RootKeyArgs),
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RootKeyArgs {
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    at: MembersArgs,
}

pub(crate) async fn run(command: RootKeyCommand) -> anyhow::Result<()> {
    let (RootKeyCommand::Rotate(args) | RootKeyCommand::Show(args)) = &command;
    let store = OperatorStore::connect(&args.at).await?;
    if matches!(command, RootKeyCommand::Rotate(_)) {
        rotate(&store).await?;
    }
    let key = read(&store).await?.context(
        "the root key was never rotated: it is the one in credentials.json of `hearth up`, in /etc/hearth/secrets, or in the chart's Secret",
    )?;
    let (id, secret) = (&key.access_key_id, &key.secret_access_key);
    let text = if args.json {
        let output = json!({ "AccessKeyId": id, "SecretAccessKey": secret });
        format!("{output:#}\n")
    } else {
        format!("export AWS_ACCESS_KEY_ID={id}\nexport AWS_SECRET_ACCESS_KEY={secret}\n")
    };
    show(io::stdout(), &text)?;
    if let Err(error) = save_copies(&args.at, &store.cluster_id, &key) {
        eprintln!("warning: this machine's copy of the key is not updated: {error:#}");
    }
    if matches!(command, RootKeyCommand::Rotate(_)) {
        eprintln!(
            "The previous key no longer works. Run `hearth root-key show` on the other machines with a controller, or update the chart's Secret."
        );
    }
    Ok(())
}

/// Updates this machine's copy of a rotated root key, and returns the key. A restored cluster has
/// the key of its backup. Returns `None` if the key was never rotated, or no controller responds.
pub(crate) async fn refresh(at: &MembersArgs) -> Option<Credentials> {
    let reading = Box::pin(async {
        let store = OperatorStore::connect(at).await?;
        let Some(key) = read(&store).await? else {
            return Ok(None);
        };
        if let Err(error) = save_copies(at, &store.cluster_id, &key) {
            tracing::warn!("this machine's copy of the root key is not updated: {error:#}");
        }
        anyhow::Ok(Some(key))
    });
    let outcome = tokio::time::timeout(REFRESH_TIMEOUT, reading).await;
    let outcome = outcome.unwrap_or_else(|elapsed| Err(elapsed.into()));
    outcome.unwrap_or_else(|error| {
        tracing::info!("cannot check whether the root key was rotated: {error:#}");
        None
    })
}

async fn rotate(store: &OperatorStore) -> anyhow::Result<()> {
    let new = credentials::generate(&NodeEnv::system());
    let prefix = ManagementRootKey::ID_PREFIX;
    let key = ManagementRootKey {
        id: format!("{prefix}{}", &new.access_key_id[prefix.len()..]),
        secret: new.secret_access_key,
    };
    let transaction = Transaction {
        account: AccountId::platform(),
        checks: Vec::new(),
        writes: vec![put(ManagementRootKey::NAME, &key)?],
    };
    store.commit(transaction).await
}

async fn read(store: &OperatorStore) -> anyhow::Result<Option<Credentials>> {
    let found = store
        .get::<ManagementRootKey>(&AccountId::platform(), ManagementRootKey::NAME)
        .await?;
    Ok(found.map(|(key, _)| Credentials {
        access_key_id: key.id,
        secret_access_key: key.secret,
    }))
}

/// Writes the key to the files from which commands read it, if they belong to that cluster.
fn save_copies(at: &MembersArgs, cluster_id: &str, key: &Credentials) -> anyhow::Result<()> {
    // Harmless: commands get no credentials from a directory whose plan cannot be read.
    let plan = read_cluster(&at.up_dir().join("cluster.json"))
        .ok()
        .flatten();
    if plan.is_some_and(|plan| plan.cluster_id == cluster_id) {
        return credentials::save(&at.up_dir().join("credentials.json"), key);
    }
    let file = config_path(SECRETS_FILE);
    match ClusterContext::local()? {
        Some(ClusterContext::Local(_, cluster)) if cluster.id == cluster_id && file.exists() => {
            update_secrets_file(&file, &key.variables()).with_context(|| file.display().to_string())
        }
        _ => Ok(()),
    }
}

/// Replaces `variables`, which are lines, in a file of variables. The file keeps its other lines, and
/// its group, through which the controller reads it for machines that join.
pub(crate) fn update_secrets_file(file: &Path, variables: &str) -> io::Result<()> {
    let (old, metadata) = (std::fs::read_to_string(file)?, std::fs::metadata(file)?);
    let mut text = variables.to_owned();
    text.extend(old.split_inclusive('\n').filter(|line| {
        let name = line.split('=').next();
        variables.lines().all(|new| new.split('=').next() != name)
    }));
    write_atomic(file, text.as_bytes(), metadata.mode() & 0o777)?;
    std::os::unix::fs::chown(file, None, Some(metadata.gid()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_secrets_file_keeps_the_master_key_and_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("secrets");
        let [old, new] = [(); 2].map(|()| credentials::generate(&NodeEnv::system()));
        let text = |key: &Credentials| key.variables() + "HEARTH_MASTER_KEY=k\n";
        write_atomic(&file, text(&old).as_bytes(), 0o640).unwrap();
        update_secrets_file(&file, &new.variables()).unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), text(&new));
        assert_eq!(std::fs::metadata(&file).unwrap().mode() & 0o777, 0o640);
    }
}
