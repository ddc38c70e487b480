//! The root credentials of a cluster on one machine. They are read from environment variables if
//! those are set. Otherwise they are generated once and stored in a file.

use std::path::Path;

use anyhow::{Context as _, bail};
use hearth_node::NodeEnv;
use hearth_node::data_dir::write_atomic;
use serde::{Deserialize, Serialize};

use crate::{read_optional, variable};

/// The environment variable with the access key id.
pub(crate) const ACCESS_KEY_VAR: &str = "HEARTH_ACCESS_KEY_ID";
/// The environment variable with the secret access key.
pub(crate) const SECRET_VAR: &str = "HEARTH_SECRET_ACCESS_KEY";

/// The key pair of the root user.
#[derive(Clone, Serialize, Deserialize, derive_more::Debug)]
#[serde(deny_unknown_fields)]
#[debug("Credentials {{ access_key_id: {access_key_id:?}, .. }}")]
pub(crate) struct Credentials {
    pub(crate) access_key_id: String,
    pub(crate) secret_access_key: String,
}

impl Credentials {
    /// Returns the key pair as lines of a file of environment variables.
    pub(crate) fn variables(&self) -> String {
        format!(
            "{ACCESS_KEY_VAR}={}\n{SECRET_VAR}={}\n",
            self.access_key_id, self.secret_access_key
        )
    }
}

/// Returns the key pair from the environment, or `None` if neither variable is set.
pub(crate) fn from_env() -> anyhow::Result<Option<Credentials>> {
    match (variable(ACCESS_KEY_VAR), variable(SECRET_VAR)) {
        (Some(access_key_id), Some(secret_access_key)) => Ok(Some(Credentials {
            access_key_id,
            secret_access_key,
        })),
        (None, None) => Ok(None),
        _ => bail!("set both {ACCESS_KEY_VAR} and {SECRET_VAR}, or neither"),
    }
}

/// Returns the key pair from the environment, or else from `file`. If there is none, a new pair is
/// generated and written to `file`.
pub(crate) fn load_or_create(file: &Path, node_env: &NodeEnv) -> anyhow::Result<Credentials> {
    if let Some(credentials) = from_env()? {
        return Ok(credentials);
    }
    if let Some(credentials) = stored(file)? {
        return Ok(credentials);
    }
    let credentials = generate(node_env);
    save(file, &credentials)?;
    Ok(credentials)
}

pub(crate) fn save(file: &Path, credentials: &Credentials) -> anyhow::Result<()> {
    let bytes = serde_json::to_vec_pretty(credentials).context("encoding credentials")?;
    write_atomic(file, &bytes, 0o600).with_context(|| format!("writing {}", file.display()))
}

/// Returns the key pair that is stored in a credentials file, if there is one.
pub(crate) fn stored(file: &Path) -> anyhow::Result<Option<Credentials>> {
    let parsed = read_optional(file)?.map(|text| serde_json::from_str(&text));
    parsed
        .transpose()
        .with_context(|| format!("reading {}", file.display()))
}

/// Generates a key pair with the lengths of AWS's: 20 and 40 characters.
pub(crate) fn generate(node_env: &NodeEnv) -> Credentials {
    const BASE32: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
    const BASE64: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    Credentials {
        access_key_id: format!("AKIA{}", drawn(node_env, BASE32, 16)),
        secret_access_key: drawn(node_env, BASE64, 40),
    }
}

fn drawn(node_env: &NodeEnv, alphabet: &[u8], count: usize) -> String {
    (0..count)
        .map(|_| {
            let draw = node_env.random.u64() % alphabet.len() as u64;
            char::from(alphabet[usize::try_from(draw).expect("an index into a short alphabet")])
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_credentials_file_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("credentials.json");
        assert!(stored(&file).unwrap().is_none());
        std::fs::write(&file, "{").unwrap();
        assert!(stored(&file).is_err());
    }
}
