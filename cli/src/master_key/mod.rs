//! Loads the master key. It comes from the environment or from a file of its own, so no options
//! file has it. A key management service (KMS) may have encrypted it.

mod rotation;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use hearth_aws_client::{EndpointOptions, Kms};
use hearth_node::NodeEnv;
use hearth_node::config::Secret;
use hearth_node::credentials::MasterKey;
use hearth_node::data_dir::write_atomic;

pub(crate) use self::rotation::{MasterKeyCommand, run};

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
// Harmless: the variables that are read here are ASCII, and others may be in any encoding.
fn environment() -> Variables {
    std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .filter(|(_, value)| !value.is_empty())
        .collect()
}

/// Returns the variables of a file such as `/etc/hearth/secrets`.
pub(crate) fn parse_variables(text: &str) -> Variables {
    text.lines()
        .filter_map(|line| line.split_once('='))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// Returns the master key of a controller. `region` is the cluster's.
pub(crate) async fn from_env(region: &str) -> anyhow::Result<MasterKey> {
    Box::pin(from_variables(&environment(), region)).await
}

/// Returns the master key of `hearth up` as it is configured: in the environment, else in the data
/// directory.
pub(crate) fn text_of_up(data_dir: &Path) -> anyhow::Result<String> {
    if let Some(text) = environment().remove(MASTER_KEY_VAR) {
        return Ok(text);
    }
    let file = data_dir.join(FILE);
    std::fs::read_to_string(&file).with_context(|| file.display().to_string())
}

/// Returns the master key of `hearth up`. If none is configured, it generates one.
pub(crate) async fn load_or_create(data_dir: &Path, region: &str) -> anyhow::Result<MasterKey> {
    let (variables, file) = (environment(), data_dir.join(FILE));
    if variables.contains_key(MASTER_KEY_VAR) {
        return from_env(region).await;
    }
    let named = || file.display().to_string();
    if !file.try_exists().with_context(named)? {
        let text = MasterKey::generate(&NodeEnv::system().random).text().0;
        write_atomic(&file, text.as_bytes(), 0o600).with_context(named)?;
    }
    let text = text_of_up(data_dir)?;
    let key = Box::pin(from_text(&text, &variables, region)).await;
    key.with_context(named)
}

/// Returns the master key in `file`, which is like `/etc/hearth/secrets` or `master.key`. Without a
/// file, it returns that of the environment, or of the cluster on this machine.
pub(crate) async fn find(file: Option<PathBuf>, region: &str) -> anyhow::Result<MasterKey> {
    if file.is_none() && environment().contains_key(MASTER_KEY_VAR) {
        return from_env(region).await;
    }
    let data_dir = crate::variable("HEARTH_DATA_DIR");
    let of_up = Path::new(data_dir.as_deref().unwrap_or(crate::cli::DEFAULT_DATA_DIR)).join(FILE);
    let usual = [
        crate::machine::config_path(hearth_controller::enrollment::SECRETS_FILE),
        of_up,
    ];
    let file = file.or_else(|| usual.into_iter().find(|path| path.exists()));
    let file =
        file.context("the objects are encrypted: name the master key's file with --secrets, such as DATA_DIR/master.key of `hearth up`")?;

    let named = || file.display().to_string();
    let text = std::fs::read_to_string(&file).with_context(named)?;
    let mut variables = environment();
    variables.insert(MASTER_KEY_VAR.to_owned(), text.clone());
    variables.extend(parse_variables(&text));
    Box::pin(from_variables(&variables, region))
        .await
        .with_context(named)
}

/// Returns the master key in `variables`.
pub(crate) async fn from_variables(
    variables: &Variables,
    region: &str,
) -> anyhow::Result<MasterKey> {
    let text = variables.get(MASTER_KEY_VAR).with_context(|| {
        format!(
            "{MASTER_KEY_VAR} is not set: all controllers need the same key. For a new cluster, create one with `openssl rand -hex 32`"
        )
    })?;
    from_text(text, variables, region).await
}

/// Parses a configured key. If it is encrypted, the key service in `variables` decrypts it.
async fn from_text(text: &str, variables: &Variables, region: &str) -> anyhow::Result<MasterKey> {
    let Some(encrypted) = text.trim().strip_prefix(ENCRYPTED_PREFIX) else {
        return Ok(text.parse::<MasterKey>()?);
    };
    let endpoint = kms_endpoint(variables);
    anyhow::ensure!(
        !is_remote_plain_http(&endpoint.url),
        "HEARTH_KMS_URL must begin with https:// beyond loopback, because the response has the master key"
    );
    let kms = Kms::new(&endpoint, region, &NodeEnv::system())?;
    let decrypted = Box::pin(kms.decrypt(encrypted)).await;
    let decrypted = decrypted.context("decrypting the master key at HEARTH_KMS_URL")?;
    Ok(decrypted.parse::<MasterKey>()?)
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

/// Whether a URL leads to another machine without TLS.
fn is_remote_plain_http(url: &str) -> bool {
    let Ok(parsed) = reqwest::Url::parse(url) else {
        return !url.is_empty();
    };
    parsed.scheme() != "https"
        && !parsed
            .host_str()
            .is_some_and(crate::connection::is_loopback)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_service_needs_tls_beyond_loopback() {
        for (url, expected) in [
            ("https://kms.example.com", false),
            ("http://127.0.0.1:1", false),
            ("HTTP://10.0.0.1:1", true),
            ("http://localhost@example.com", true),
            ("kms.example.com", true),
        ] {
            assert_eq!(is_remote_plain_http(url), expected, "{url}");
        }
    }
}
