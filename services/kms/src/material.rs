//! Generates key material, and runs slow private key operations on blocking threads.

use std::sync::LazyLock;

use aws_lc_rs::error::Unspecified;
use aws_lc_rs::hmac;
use hearth_kit::{Context, Error};
use hearth_node::blocking;
use hearth_node::slots::Slots;

use crate::documents::internal_error;
use crate::pairs::{self, DerKeyPair};
use crate::specs::MaterialKind;

/// The length of a symmetric encryption key, in bytes.
pub(crate) const SYMMETRIC_LEN: usize = 32;
/// The number of RSA key pairs that a gateway generates concurrently. Each can occupy a CPU for
/// seconds.
const RSA_AT_ONCE: usize = 4;

static RSA: LazyLock<Slots> = LazyLock::new(|| Slots::new(RSA_AT_ONCE));

/// Returns random bytes.
pub(crate) fn random(cx: &Context, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    cx.platform.fill_random(&mut bytes);
    bytes
}

/// Runs private key operations on a blocking thread, since RSA takes milliseconds.
pub(crate) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Unspecified> + Send + 'static,
) -> Result<T, Unspecified> {
    blocking::run(work).await.unwrap_or(Err(Unspecified))
}

/// Generates a key pair.
pub(crate) async fn pair(cx: &Context, kind: MaterialKind) -> Result<DerKeyPair, Error> {
    let permit = if matches!(kind, MaterialKind::Rsa(_)) {
        Some(RSA.acquire(cx.account().as_str()).await)
    } else {
        None
    };
    let work = move || {
        let _permit = permit;
        pairs::generate(kind)
    };
    let generated = on_thread(work).await;
    generated.map_err(|_| internal_error("The key pair cannot be generated."))
}

/// Generates the secret bytes of a key, and the public key of a pair.
pub(crate) async fn generate_material(
    cx: &Context,
    kind: MaterialKind,
) -> Result<(Vec<u8>, Option<Vec<u8>>), Error> {
    match kind {
        MaterialKind::Symmetric => Ok((random(cx, SYMMETRIC_LEN), None)),
        MaterialKind::Hmac(length) => Ok((random(cx, length), None)),
        MaterialKind::Rsa(_) | MaterialKind::Curve(_) | MaterialKind::MlDsa(_) => {
            let pair = pair(cx, kind).await?;
            Ok((pair.private, Some(pair.public)))
        }
    }
}

/// Returns the id of key material: "the identifier of the key material, which depends on the key
/// material and the key". The same bytes have the same id after another import.
pub(crate) fn id(key_id: &str, secret: &[u8]) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    hex::encode(hmac::sign(&key, key_id.as_bytes()).as_ref())
}
