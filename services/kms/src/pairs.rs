//! Operations on asymmetric key pairs. Keys are encoded in DER: PKCS #8 for private keys, X.509 for
//! public keys. The cryptography library generates the random numbers for RSA and ECDSA itself,
//! because it accepts no external source of randomness.

use aws_lc_rs::agreement;
use aws_lc_rs::digest::{self, Digest};
use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::key_wrap::{self, AesKek, KeyWrapPadded as _};
use aws_lc_rs::rsa::{
    self, KeySize, OaepAlgorithm, OaepPrivateDecryptingKey, OaepPublicEncryptingKey,
    PrivateDecryptingKey, PublicEncryptingKey,
};
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, KeyPair as _, PqdsaKeyPair, PqdsaSigningAlgorithm,
    RsaEncoding, UnparsedPublicKey, VerificationAlgorithm,
};

use crate::specs::{Curve, MaterialKind, MlDsa};

/// A key pair. It has no `Debug` form, since it must not be logged.
pub(crate) struct DerKeyPair {
    pub(crate) private: Vec<u8>,
    pub(crate) public: Vec<u8>,
}

/// The input of a signature algorithm: a message's digest, or the whole message.
pub(crate) enum SigningInput {
    /// The digest, for RSA and elliptic curves.
    Digest(Digest),
    /// The whole message, for ML-DSA.
    Whole(Vec<u8>),
}

fn curve(curve: Curve) -> &'static EcdsaSigningAlgorithm {
    match curve {
        Curve::P256 => &signature::ECDSA_P256_SHA256_ASN1_SIGNING,
        Curve::P384 => &signature::ECDSA_P384_SHA384_ASN1_SIGNING,
        Curve::P521 => &signature::ECDSA_P521_SHA512_ASN1_SIGNING,
        Curve::Secp256k1 => &signature::ECDSA_P256K1_SHA256_ASN1_SIGNING,
    }
}

fn ml_dsa(set: MlDsa) -> &'static PqdsaSigningAlgorithm {
    match set {
        MlDsa::Set44 => &signature::ML_DSA_44_SIGNING,
        MlDsa::Set65 => &signature::ML_DSA_65_SIGNING,
        MlDsa::Set87 => &signature::ML_DSA_87_SIGNING,
    }
}

fn of_rsa(pair: &rsa::KeyPair) -> Result<DerKeyPair, Unspecified> {
    let private = AsDer::<Pkcs8V1Der<'_>>::as_der(pair)?;
    let public = AsDer::<PublicKeyX509Der<'_>>::as_der(pair.public_key())?;
    Ok(DerKeyPair {
        private: private.as_ref().to_vec(),
        public: public.as_ref().to_vec(),
    })
}

fn of_curve(pair: &EcdsaKeyPair) -> Result<DerKeyPair, Unspecified> {
    let public = AsDer::<PublicKeyX509Der<'_>>::as_der(pair.public_key())?;
    Ok(DerKeyPair {
        private: pair.to_pkcs8v1()?.as_ref().to_vec(),
        public: public.as_ref().to_vec(),
    })
}

fn of_ml_dsa(pair: &PqdsaKeyPair) -> Result<DerKeyPair, Unspecified> {
    let public = AsDer::<PublicKeyX509Der<'_>>::as_der(pair.public_key())?;
    Ok(DerKeyPair {
        private: pair.to_pkcs8v1()?.as_ref().to_vec(),
        public: public.as_ref().to_vec(),
    })
}

/// Generates a key pair. RSA takes up to a second.
pub(crate) fn generate(kind: MaterialKind) -> Result<DerKeyPair, Unspecified> {
    match kind {
        MaterialKind::Rsa(size) => of_rsa(&rsa::KeyPair::generate(size)?),
        MaterialKind::Curve(of) => of_curve(&EcdsaKeyPair::generate(curve(of))?),
        MaterialKind::MlDsa(set) => of_ml_dsa(&PqdsaKeyPair::generate(ml_dsa(set))?),
        MaterialKind::Symmetric | MaterialKind::Hmac(_) => Err(Unspecified),
    }
}

/// Reads a private key, which must be of this kind.
pub(crate) fn read(kind: MaterialKind, private: &[u8]) -> Result<DerKeyPair, Unspecified> {
    match kind {
        MaterialKind::Rsa(size) => {
            let pair = rsa::KeyPair::from_pkcs8(private)?;
            if pair.public_modulus_len() == size.len() {
                of_rsa(&pair)
            } else {
                Err(Unspecified)
            }
        }
        MaterialKind::Curve(of) => of_curve(&EcdsaKeyPair::from_pkcs8(curve(of), private)?),
        MaterialKind::MlDsa(set) => of_ml_dsa(&PqdsaKeyPair::from_pkcs8(ml_dsa(set), private)?),
        MaterialKind::Symmetric | MaterialKind::Hmac(_) => Err(Unspecified),
    }
}

/// Returns the digest that an algorithm signs. `is_digest`: the message is the digest itself.
pub(crate) fn digest_of(
    algorithm: &str,
    message: &[u8],
    is_digest: bool,
) -> Result<Digest, Unspecified> {
    let of: &'static digest::Algorithm = match algorithm.rsplit('_').next() {
        Some("256") => &digest::SHA256,
        Some("384") => &digest::SHA384,
        Some("512") => &digest::SHA512,
        _ => return Err(Unspecified),
    };
    if is_digest {
        Digest::import_less_safe(message, of)
    } else {
        Ok(digest::digest(of, message))
    }
}

/// The signing and verification schemes of an RSA algorithm.
type RsaSchemes = (&'static dyn RsaEncoding, &'static dyn VerificationAlgorithm);

fn rsa_ways(algorithm: &str) -> Result<RsaSchemes, Unspecified> {
    let ways: RsaSchemes = match algorithm {
        "RSASSA_PKCS1_V1_5_SHA_256" => (
            &signature::RSA_PKCS1_SHA256,
            &signature::RSA_PKCS1_2048_8192_SHA256,
        ),
        "RSASSA_PKCS1_V1_5_SHA_384" => (
            &signature::RSA_PKCS1_SHA384,
            &signature::RSA_PKCS1_2048_8192_SHA384,
        ),
        "RSASSA_PKCS1_V1_5_SHA_512" => (
            &signature::RSA_PKCS1_SHA512,
            &signature::RSA_PKCS1_2048_8192_SHA512,
        ),
        "RSASSA_PSS_SHA_256" => (
            &signature::RSA_PSS_SHA256,
            &signature::RSA_PSS_2048_8192_SHA256,
        ),
        "RSASSA_PSS_SHA_384" => (
            &signature::RSA_PSS_SHA384,
            &signature::RSA_PSS_2048_8192_SHA384,
        ),
        "RSASSA_PSS_SHA_512" => (
            &signature::RSA_PSS_SHA512,
            &signature::RSA_PSS_2048_8192_SHA512,
        ),
        _ => return Err(Unspecified),
    };
    Ok(ways)
}

/// Signs a message.
pub(crate) fn sign(
    kind: MaterialKind,
    algorithm: &str,
    private: &[u8],
    message: &SigningInput,
) -> Result<Vec<u8>, Unspecified> {
    match (kind, message) {
        (MaterialKind::Rsa(_), SigningInput::Digest(digest)) => {
            let pair = rsa::KeyPair::from_pkcs8(private)?;
            let mut signature = vec![0; pair.public_modulus_len()];
            pair.sign_digest(rsa_ways(algorithm)?.0, digest, &mut signature)?;
            Ok(signature)
        }
        (MaterialKind::Curve(of), SigningInput::Digest(digest)) => {
            let pair = EcdsaKeyPair::from_pkcs8(curve(of), private)?;
            Ok(pair.sign_digest(digest)?.as_ref().to_vec())
        }
        (MaterialKind::MlDsa(set), SigningInput::Whole(message)) => {
            let pair = PqdsaKeyPair::from_pkcs8(ml_dsa(set), private)?;
            let mut signature = vec![0; ml_dsa(set).signature_len()];
            let length = pair.sign(message, &mut signature)?;
            signature.truncate(length);
            Ok(signature)
        }
        _ => Err(Unspecified),
    }
}

/// Whether a signature is valid for the message.
pub(crate) fn is_valid_signature(
    kind: MaterialKind,
    algorithm: &str,
    public: &[u8],
    message: &SigningInput,
    signature: &[u8],
) -> bool {
    let with: &'static dyn VerificationAlgorithm = match kind {
        MaterialKind::Rsa(_) => match rsa_ways(algorithm) {
            Ok((_, with)) => with,
            // Harmless: no signature is valid under an algorithm that the key does not support.
            Err(_) => return false,
        },
        MaterialKind::Curve(Curve::P256) => &signature::ECDSA_P256_SHA256_ASN1,
        MaterialKind::Curve(Curve::P384) => &signature::ECDSA_P384_SHA384_ASN1,
        MaterialKind::Curve(Curve::P521) => &signature::ECDSA_P521_SHA512_ASN1,
        MaterialKind::Curve(Curve::Secp256k1) => &signature::ECDSA_P256K1_SHA256_ASN1,
        MaterialKind::MlDsa(MlDsa::Set44) => &signature::ML_DSA_44,
        MaterialKind::MlDsa(MlDsa::Set65) => &signature::ML_DSA_65,
        MaterialKind::MlDsa(MlDsa::Set87) => &signature::ML_DSA_87,
        MaterialKind::Symmetric | MaterialKind::Hmac(_) => return false,
    };
    let key = UnparsedPublicKey::new(with, public);
    let verified = match message {
        SigningInput::Digest(digest) => key.verify_digest(digest, signature),
        SigningInput::Whole(message) => key.verify(message, signature),
    };
    verified.is_ok()
}

/// Performs a key agreement: returns the shared secret of a private key and another party's public
/// key.
pub(crate) fn agree(
    kind: MaterialKind,
    private: &[u8],
    other: &[u8],
) -> Result<Vec<u8>, Unspecified> {
    let with: &'static agreement::Algorithm = match kind {
        MaterialKind::Curve(Curve::P256) => &agreement::ECDH_P256,
        MaterialKind::Curve(Curve::P384) => &agreement::ECDH_P384,
        MaterialKind::Curve(Curve::P521) => &agreement::ECDH_P521,
        _ => return Err(Unspecified),
    };
    let private = agreement::PrivateKey::from_private_key_der(with, private)?;
    let other = agreement::UnparsedPublicKey::new(with, other);
    agreement::agree(&private, other, Unspecified, |secret| Ok(secret.to_vec()))
}

fn oaep(algorithm: &str) -> Result<&'static OaepAlgorithm, Unspecified> {
    match algorithm {
        "RSAES_OAEP_SHA_1" => Ok(&rsa::OAEP_SHA1_MGF1SHA1),
        "RSAES_OAEP_SHA_256" => Ok(&rsa::OAEP_SHA256_MGF1SHA256),
        _ => Err(Unspecified),
    }
}

/// Returns the maximum number of bytes that an RSA key can encrypt: its size minus two hashes and
/// two bytes.
pub(crate) fn max_plaintext_len(size: KeySize, algorithm: &str) -> usize {
    let hash = if algorithm.ends_with("SHA_1") { 20 } else { 32 };
    size.len() - 2 * hash - 2
}

/// Encrypts with an RSA public key.
pub(crate) fn encrypt(
    algorithm: &str,
    public: &[u8],
    plaintext: &[u8],
) -> Result<Vec<u8>, Unspecified> {
    let key = OaepPublicEncryptingKey::new(PublicEncryptingKey::from_der(public)?)?;
    let mut ciphertext = vec![0; key.ciphertext_size()];
    let encrypted = key.encrypt(oaep(algorithm)?, plaintext, &mut ciphertext, None)?;
    let length = encrypted.len();
    ciphertext.truncate(length);
    Ok(ciphertext)
}

/// Decrypts with an RSA private key.
pub(crate) fn decrypt(
    algorithm: &str,
    private: &[u8],
    ciphertext: &[u8],
) -> Result<Vec<u8>, Unspecified> {
    let key = OaepPrivateDecryptingKey::new(PrivateDecryptingKey::from_pkcs8(private)?)?;
    let mut plaintext = vec![0; key.min_output_size()];
    let read = key.decrypt(oaep(algorithm)?, ciphertext, &mut plaintext, None)?;
    let length = read.len();
    plaintext.truncate(length);
    Ok(plaintext)
}

/// Unwraps key material that a client wrapped with the public key of an import. With the
/// `RSA_AES_KEY_WRAP` algorithms, the public key wraps an AES key, and the AES key wraps the
/// material.
pub(crate) fn unwrap(
    algorithm: &str,
    private: &[u8],
    wrapped: &[u8],
) -> Result<Vec<u8>, Unspecified> {
    let Some(hash) = algorithm.strip_prefix("RSA_AES_KEY_WRAP_") else {
        return decrypt(algorithm, private, wrapped);
    };
    let size = rsa::KeyPair::from_pkcs8(private)?.public_modulus_len();
    let (first, rest) = wrapped.split_at_checked(size).ok_or(Unspecified)?;
    let key = decrypt(&format!("RSAES_OAEP_{hash}"), private, first)?;
    let key = match key.len() {
        16 => AesKek::new(&key_wrap::AES_128, &key)?,
        _ => AesKek::new(&key_wrap::AES_256, &key)?,
    };
    let mut material = vec![0; rest.len()];
    let length = key.unwrap_with_padding(rest, &mut material)?.len();
    material.truncate(length);
    Ok(material)
}
