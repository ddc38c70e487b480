//! Decrypts the keys that protect functions' environment variables. These keys are themselves
//! encrypted by a key management service (KMS), so that no options file holds them in plaintext.
//! They are decrypted once, before the controller starts.

use anyhow::Context as _;
use hearth_aws_client::{EndpointOptions, Kms};
use hearth_controller::{EnvironmentOptions, Options};
use hearth_node::NodeEnv;
use hearth_node::config::Secret;

use crate::credentials::choose_session_key;

/// The prefix of an encrypted key. The rest is KMS's `CiphertextBlob`.
const ENCRYPTED_PREFIX: &str = "kms:";

/// Fills in a controller's encryption keys from the environment, and decrypts those that KMS has
/// encrypted. `derived` is the key that `hearth up` derives from the root credentials.
pub(crate) async fn resolve(
    options: &mut Options,
    derived: &Secret,
    node_env: &NodeEnv,
) -> anyhow::Result<()> {
    let other = choose_session_key(&mut options.iam.session_key, derived);
    options.environments.old_keys.extend(other);
    decrypt_keys(&mut options.environments, &options.region, node_env).await
}

/// Replaces the encrypted keys with the decrypted ones.
async fn decrypt_keys(
    environments: &mut EnvironmentOptions,
    region: &str,
    node_env: &NodeEnv,
) -> anyhow::Result<()> {
    let options = &environments.kms;
    let endpoint = EndpointOptions {
        url: options.url.clone(),
        region: options.region.clone(),
        access_key_id: options.access_key_id.clone(),
        secret_access_key: options.secret_access_key.clone(),
        timeout: options.timeout,
        ..EndpointOptions::default()
    };
    let kms = Kms::new(&endpoint, region, node_env)?;
    let keys = std::iter::once(&mut environments.key).chain(&mut environments.old_keys);
    for key in keys {
        if let Some(encrypted) = key.0.strip_prefix(ENCRYPTED_PREFIX) {
            let opened = kms.decrypt(encrypted).await;
            key.0 = opened.context("opening a key of `environments`")?;
        }
    }
    Ok(())
}
