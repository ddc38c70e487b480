//! `hearth init --restore`: creates a cluster's first machine from a backup.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context as _, ensure};
use hearth_controller::backup::{BackupSource, NewCluster};
use hearth_controller::enrollment::{self, SECRETS_FILE};
use hearth_node::NodeEnv;
use hearth_node::config::Secret;
use hearth_node::tls::NodeRole;
use tokio::process::Command;

use super::configs::CONTROLLER_PORT;
use super::setup::{self, Membership};
use super::{config_path, data_path, one_line, options_path};
use crate::backup::VerifiedBackup;
use crate::backup::report::{Report, contents, summary};
use crate::credentials::{self, SECRET_VAR};
use crate::{master_key, read_optional};

/// The file with the location of a backup whose storage has not been restored yet. That needs a
/// running database, and the storage node must not start before it.
pub(super) const RESTORE_FILE: &str = "restore";

/// Saves a new membership with the old cluster's secrets and data. Nothing is written unless the
/// secrets and the options fit the backup. With `keeps_database`, the storage is not restored.
pub(super) async fn save(
    mut membership: Membership,
    backup: &VerifiedBackup,
    secrets_file: &Path,
    keeps_database: bool,
) -> anyhow::Result<()> {
    let named = || secrets_file.display().to_string();
    let mut secrets = std::fs::read_to_string(secrets_file).with_context(named)?;
    let variables = master_key::parse_variables(&secrets);
    let key = master_key::from_variables(&variables, &backup.manifest.region).await;
    if !variables.contains_key(SECRET_VAR) {
        secrets.insert_str(0, &credentials::generate(&NodeEnv::system()).variables());
    }
    let overrides = membership
        .files
        .get(&enrollment::options_file(NodeRole::Controller));
    let overrides = overrides.map_or("", |text| &text.0);
    let mut options: hearth_controller::Options = toml::from_str(overrides).map_err(one_line)?;
    options.master_key = Some(key.with_context(named)?);
    backup.manifest.check_options(&options)?;
    membership
        .files
        .insert(SECRETS_FILE.to_owned(), Secret(secrets));

    let nodes = membership.prepare()?;
    println!("Restoring {}", backup.source);
    let machine = &membership.machine;
    let mut report = Report::RestoreWithoutStorage;
    if keeps_database {
        report = Report::RestoreWithDatabase;
    } else if machine.has(NodeRole::Storage) {
        let location = match &backup.source {
            BackupSource::File(path) => std::path::absolute(path)?.display().to_string(),
            object => object.to_string(),
        };
        if backup.manifest.storage_scope().is_some() {
            setup::write(&config_path(RESTORE_FILE), &location, 0o600)?;
        }
        report = Report::Restore;
    }
    let new = NewCluster {
        data_dir: data_path(NodeRole::Controller),
        cluster_id: Some(membership.cluster.id.clone()),
        node_id: enrollment::node_id(machine.number, NodeRole::Controller),
        addr: SocketAddr::new(machine.address, CONTROLLER_PORT).to_string(),
    };
    backup.restore_controller(&new).await?;
    membership.write_files(nodes)?;
    println!(
        "{}\n{}",
        summary(&backup.manifest),
        contents(&backup.manifest, report)
    );
    Ok(())
}

/// Restores the buckets, tables and streams of the backup that [`save`] has noted, if there is one.
pub(super) async fn restore_storage() -> anyhow::Result<()> {
    let note = config_path(RESTORE_FILE);
    let Some(location) = read_optional(&note)? else {
        return Ok(());
    };
    println!("Restoring the buckets, tables and streams of {location}");
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["storage", "restore", location.as_str(), "--config"]);
    let output = command.arg(options_path(NodeRole::Storage)).output().await;
    let output = output.context("running `hearth storage restore`")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    let reason = errors.lines().next_back().unwrap_or("it was killed");
    ensure!(
        output.status.success(),
        "the storage is not restored ({}): continue with `hearth init`",
        reason.trim_start_matches("hearth: ")
    );
    setup::remove(&note)
}
