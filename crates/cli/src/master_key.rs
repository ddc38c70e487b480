//! Loads the master key. It comes from the environment or from a file of its own, so no options
//! file has it. A key management service (KMS) may have encrypted it.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context as _;
use hearth_aws_client::{EndpointOptions, Kms};
use hearth_node::NodeEnv;
use hearth_node::config::Secret;
use hearth_node::credentials::MasterKey;
use hearth_node::data_dir::write_atomic;

/// The environment variable with the master key.
pub(crate) const MASTER_KEY_VAR: &str = "HEARTH_MASTER_KEY";
/// The file with the master key in the data directory of `hearth up`.
const FILE: &str = "master.key";
/// The prefix of an encrypted key. The rest is KMS's `CiphertextBlob`.
const ENCRYPTED_PREFIX: &str = "kms:";

/// Environment variables, by name.
pub(crate) type Variables = BTreeMap<String, String>;

/// Returns the variables of this process. An empty one counts as unset, because Compose files and
/// systemd units set a variable without a value to an empty string.
fn environment() -> Variables {
    std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .filter(|(_, value)| !value.is_empty())
        .collect()
}

/// Returns the master key of a node. `region` is the cluster's.
pub(crate) async fn from_env(region: &str) -> anyhow::Result<MasterKey> {
    Box::pin(from_variables(&environment(), region)).await
}

/// Returns the master key of `hearth up`: that of the environment, else that of the data directory,
/// which is generated at the first start.
pub(crate) async fn load_or_create(data_dir: &Path, region: &str) -> anyhow::Result<MasterKey> {
    let mut variables = environment();
    if variables.contains_key(MASTER_KEY_VAR) {
        return from_env(region).await;
    }
    let file = data_dir.join(FILE);
    let text = match std::fs::read_to_string(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let text = MasterKey::generate(&NodeEnv::system().random).text().0;
            write_atomic(&file, text.as_bytes(), 0o600).map(|()| text)
        }
        read => read,
    };
    let named = || file.display().to_string();
    variables.insert(MASTER_KEY_VAR.to_owned(), text.with_context(named)?);
    let key = Box::pin(from_variables(&variables, region)).await;
    key.with_context(named)
}

/// Returns the master key in `variables`. The key service that they name decrypts encrypted keys.
pub(crate) async fn from_variables(
    variables: &Variables,
    region: &str,
) -> anyhow::Result<MasterKey> {
    let text = variables.get(MASTER_KEY_VAR).with_context(|| {
        format!(
            "{MASTER_KEY_VAR} is not set: all nodes but workers need the same key. For a new cluster, create one with `openssl rand -hex 32`"
        )
    })?;
    let mut keys = Vec::new();
    for key in text.split(',').map(str::trim) {
        keys.push(match key.strip_prefix(ENCRYPTED_PREFIX) {
            Some(encrypted) => {
                let kms = Kms::new(&kms_endpoint(variables), region, &NodeEnv::system())?;
                let decrypted = kms.decrypt(encrypted).await;
                decrypted.context("decrypting the master key at HEARTH_KMS_URL")?
            }
            None => key.to_owned(),
        });
    }
    Ok(keys.join(",").parse::<MasterKey>()?)
}

fn kms_endpoint(variables: &Variables) -> EndpointOptions {
    let value = |name: &str| variables.get(name).cloned().unwrap_or_default();
    EndpointOptions {
        url: value("HEARTH_KMS_URL"),
        region: value("HEARTH_KMS_REGION"),
        access_key_id: value("HEARTH_KMS_ACCESS_KEY_ID"),
        secret_access_key: Secret(value("HEARTH_KMS_SECRET_ACCESS_KEY")),
        ..EndpointOptions::default()
    }
}
