//! `hearth init --restore`: creates a cluster's first machine from a backup.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context as _, ensure};
use hearth_controller::backup::NewCluster;
use hearth_controller::enrollment::{self, SECRETS_FILE};
use hearth_node::config::Secret;
use hearth_node::tls::NodeRole;

use super::configs::CONTROLLER_PORT;
use super::setup::Membership;
use super::{data_path, one_line};
use crate::backup::VerifiedBackup;
use crate::backup::report::{Report, contents, summary};
use crate::credentials::{ACCESS_KEY_VAR, SECRET_VAR, SESSION_KEY_VAR};

/// Returns the value of a variable in the text of a secrets file.
fn variable<'a>(secrets: &'a str, name: &str) -> Option<&'a str> {
    let mut variables = secrets.lines().filter_map(|line| line.split_once('='));
    variables.find_map(|(found, value)| (found == name).then_some(value))
}

/// Saves a new membership with the old cluster's secrets and data. Nothing is written unless the
/// secrets and the options fit the backup.
pub(super) async fn save(
    mut membership: Membership,
    backup: &VerifiedBackup,
    secrets_file: &Path,
) -> anyhow::Result<()> {
    let named = || secrets_file.display().to_string();
    let secrets = std::fs::read_to_string(secrets_file).with_context(named)?;
    for name in [ACCESS_KEY_VAR, SECRET_VAR, SESSION_KEY_VAR] {
        let is_set = variable(&secrets, name).is_some();
        ensure!(
            is_set,
            "{} lacks {name}: name a copy of /etc/hearth/secrets",
            named()
        );
    }
    let overrides = membership
        .files
        .get(&enrollment::options_file(NodeRole::Controller));
    let overrides = overrides.map_or("", |text| &text.0);
    let mut options: hearth_controller::Options = toml::from_str(overrides).map_err(one_line)?;
    let session_key = variable(&secrets, SESSION_KEY_VAR).unwrap_or_default();
    options.iam.session_key = Secret(session_key.to_owned());
    // Keys that a key service decrypts are checked when the controller starts.
    if options.environments.kms.url.is_empty() {
        backup.manifest.check_options(&options)?;
    }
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
