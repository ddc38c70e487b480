//! Signs SNS messages. Each account has one signing key and certificate, which are created when it
//! publishes its first message. The controllers store the private key encrypted.

use std::collections::HashMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_core::ids::AccountId;
use hearth_kit::{Context, Error, NewDocument, too_many_writers};
use parking_lot::Mutex;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rcgen::{CertificateParams, DnType, KeyPair, PKCS_RSA_SHA256, RsaKeySize};
use rsa::PrivateKey;
use rsa::pkcs8::DecodePrivateKey as _;
use sha1::Sha1;
use sha2::Sha256;

use crate::PRINCIPAL;
use crate::documents::Certificate;
use crate::notice::{MessageSignature, SubscriberMessage};

/// The name of the document with the current signing certificate. If keys were ever rotated, a
/// later one would get a different name.
const CURRENT: &str = "1";

/// The keys of the accounts whose messages this node has signed.
#[derive(Debug, Default)]
pub(crate) struct Signers(Mutex<HashMap<AccountId, Arc<Signer>>>);

/// The key of an account.
#[derive(Debug)]
pub(crate) struct Signer {
    key: PrivateKey,
    /// The id of the certificate.
    id: String,
}

fn broken(error: impl std::fmt::Display) -> Error {
    Error::internal_failure(format!(
        "The key for signatures of messages is broken: {error}"
    ))
}

/// Generates a signing key and its certificate from the operating system's random numbers, as for
/// the keys of nodes. This takes some tens of milliseconds, once for each account.
fn generate_certificate() -> Result<(String, String), rcgen::Error> {
    let key = KeyPair::generate_rsa_for(&PKCS_RSA_SHA256, RsaKeySize::_2048)?;
    let mut params = CertificateParams::new(vec![PRINCIPAL.to_owned()])?;
    params
        .distinguished_name
        .push(DnType::CommonName, PRINCIPAL);
    let certificate = params.self_signed(&key)?;
    Ok((STANDARD.encode(key.serialized_der()), certificate.pem()))
}

/// Returns the key of the context's account.
async fn signer(home: &Context) -> Result<Arc<Signer>, Error> {
    let signers = &home.part::<Signers>().0;
    let known = |account| {
        let signers = signers.lock();
        signers.get(account).cloned()
    };
    if let Some(signer) = known(home.account()) {
        return Ok(signer);
    }
    for mut plan in home.attempts() {
        if let Some(found) = home.get::<Certificate>(CURRENT).await? {
            let secret = STANDARD.decode(found.secret.unwrap_or_default());
            let key = PrivateKey::from_pkcs8_der(&secret.map_err(broken)?).map_err(broken)?;
            let id = found.value.id;
            let signer = Arc::new(Signer { key, id });
            let mut signers = signers.lock();
            signers.insert(home.account().clone(), Arc::clone(&signer));
            return Ok(signer);
        }
        let (secret, pem) = generate_certificate().map_err(broken)?;
        let id = home.uuid().replace('-', "");
        plan.create(NewDocument::new(CURRENT, &Certificate { id, pem }).with_secret(&secret))?;
        home.commit(plan).await?;
    }
    Err(too_many_writers())
}

/// Signs a message. `version` is the topic's `SignatureVersion`.
pub(crate) async fn sign(
    home: &Context,
    notice: &SubscriberMessage,
    version: &str,
) -> Result<MessageSignature, Error> {
    let signer = signer(home).await?;
    let mut seed = [0; 32];
    home.platform.fill_random(&mut seed);
    // The random numbers only protect the private key against timing attacks. They do not affect
    // the signature.
    let mut random = StdRng::from_seed(seed);
    let text = notice.signed_text();
    let signature = match version {
        "2" => signer
            .key
            .pkcs1v15_sign_with_rng::<Sha256, _>(&mut random, text.as_bytes()),
        _ => signer
            .key
            .pkcs1v15_sign_with_rng::<Sha1, _>(&mut random, text.as_bytes()),
    };
    let (origin, id) = (&notice.origin, &signer.id);
    Ok(MessageSignature {
        version: version.to_owned(),
        signature: STANDARD.encode(signature.map_err(broken)?),
        certificate_url: format!("{origin}/SimpleNotificationService-{id}.pem"),
    })
}
