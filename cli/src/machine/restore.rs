//! `hearth init --restore`: creates a cluster's first machine from a backup.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::Context as _;
use hearth_controller::backup::NewCluster;
use hearth_controller::enrollment::{self, SECRETS_FILE};
use hearth_node::NodeEnv;
use hearth_node::config::Secret;
use hearth_node::tls::NodeRole;

use super::configs::CONTROLLER_PORT;
use super::setup::Membership;
use super::{data_path, one_line};
use crate::backup::VerifiedBackup;
use crate::backup::report::{Report, contents, summary};
use crate::credentials::{self, SECRET_VAR};
use crate::master_key;

/// Saves a new membership with the old cluster's secrets and data. Nothing is written unless the
/// secrets and the options fit the backup.
pub(super) async fn save(
    mut membership: Membership,
    backup: &VerifiedBackup,
    secrets_file: &Path,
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
    if machine.has(NodeRole::Storage) {
        backup
            .restore_storage(&data_path(NodeRole::Storage))
            .await?;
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
