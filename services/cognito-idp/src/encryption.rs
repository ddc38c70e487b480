//! Encryption of the state that a pool gives clients to hold, such as sessions and refresh tokens.
//! Clients hold it so that the store does not grow with each sign-in. It is encrypted with the
//! pool's key (AES-256-GCM).

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use hearth_kit::Error;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::documents::internal_error;
use crate::pool_context::PoolContext;

fn key(home: &PoolContext) -> Result<LessSafeKey, Error> {
    let key = UnboundKey::new(&AES_256_GCM, &home.keys()?.sealing);
    let key = key.map_err(|_| internal_error("The pool's key cannot be used."))?;
    Ok(LessSafeKey::new(key))
}

/// Encrypts a value. Only [`open`] with the same purpose can decrypt it.
pub(crate) fn encrypt<T: Serialize>(
    home: &PoolContext,
    purpose: &str,
    value: &T,
) -> Result<Vec<u8>, Error> {
    let failed = || internal_error("A text for the client cannot be encrypted.");
    let mut text = serde_json::to_vec(value).map_err(|_| failed())?;
    let mut nonce = [0; NONCE_LEN];
    home.cx.platform.fill_random(&mut nonce);
    let unique = Nonce::assume_unique_for_key(nonce);
    let encrypted = key(home)?.seal_in_place_append_tag(unique, Aad::from(purpose), &mut text);
    encrypted.map_err(|_| failed())?;
    Ok([&nonce[..], &text].concat())
}

/// Decrypts a value. `None`: the text is not from this pool, or it has another purpose.
// Harmless: `None` rejects a forged or damaged value, and the cause must stay hidden.
pub(crate) fn open<T: DeserializeOwned>(
    home: &PoolContext,
    purpose: &str,
    encrypted: &[u8],
) -> Result<Option<T>, Error> {
    let Some((nonce, text)) = encrypted.split_at_checked(NONCE_LEN) else {
        return Ok(None);
    };
    let key = key(home)?;
    let mut text = text.to_vec();
    let opened = Nonce::try_assume_unique_for_key(nonce).and_then(|nonce| {
        let opened = key.open_in_place(nonce, Aad::from(purpose), &mut text);
        opened.map(|opened| opened.len())
    });
    let value = opened.ok().and_then(|length| text.get(..length));
    Ok(value.and_then(|value| hearth_core::json::from_slice(value).ok()))
}
