//! The keys that sign identity tokens: ECDSA on P-256. Gateways and controllers derive the key from
//! the secret that they share. So they need not agree on a key or store it, and they cannot lose
//! it.
//!
//! Controllers sign the tokens that functions get. Gateways sign the tokens that they themselves
//! present for a function, and publish the public key.
//!
//! The claims of a token are not decided here.

use aws_lc_rs::agreement::{ECDH_P256, PrivateKey};
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Serialize;

use super::vault::derived;

/// The signature algorithm, as JSON Web Algorithms (RFC 7518) names it.
pub const IDENTITY_ALGORITHM: &str = "ES256";

/// The bytes of one coordinate on the curve.
const COORDINATE_BYTES: usize = 32;
/// The maximum number of derived values that are tried as the P-256 private key. Only one value in
/// 2^32 is not a valid key, so in practice the limit is never reached.
const CANDIDATES: u32 = 8;

/// A key that signs identity tokens.
#[derive(derive_more::Debug)]
#[debug("IdentityKey({:?})", self.public.kid)]
pub struct IdentityKey {
    pair: EcdsaKeyPair,
    public: PublicKey,
}

/// The public key that checks a signature, as a JSON Web Key (RFC 7517).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PublicKey {
    kty: &'static str,
    #[serde(rename = "use")]
    purpose: &'static str,
    alg: &'static str,
    crv: &'static str,
    kid: String,
    x: String,
    y: String,
}

#[derive(Serialize)]
struct JwtHeader<'a> {
    alg: &'static str,
    kid: &'a str,
    typ: &'static str,
}

impl IdentityKey {
    /// Derives the key from a secret. The secret must not be empty.
    pub fn new(secret: &str, cluster_id: &str) -> Self {
        (0..CANDIDATES)
            .find_map(|number| {
                let private = derived(secret, cluster_id, &format!("identity token {number}"));
                Self::of(&private)
            })
            .expect("a number below the curve's order is among the first candidates")
    }

    // Harmless: aws-lc rejects only a number outside the curve, and the caller tries the next.
    fn of(private: &[u8]) -> Option<Self> {
        let key = PrivateKey::from_private_key(&ECDH_P256, private).ok()?;
        let point = key.compute_public_key().ok()?;
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let pair =
            EcdsaKeyPair::from_private_key_and_public_key(algorithm, private, point.as_ref());
        // The point is uncompressed: one byte for the format, then the two coordinates.
        let (x, y) = point
            .as_ref()
            .get(1..)?
            .split_at_checked(COORDINATE_BYTES)?;
        Some(Self {
            pair: pair.ok()?,
            public: PublicKey::new(x, y),
        })
    }

    /// Returns the public key.
    pub fn public(&self) -> &PublicKey {
        &self.public
    }

    /// Returns a signed JSON Web Token (RFC 7519) with these claims, or `None` if the claims cannot
    /// be written as JSON.
    // Harmless: callers turn `None` into an error, and the causes may quote claims.
    pub fn sign(&self, claims: &impl Serialize) -> Option<String> {
        let header = JwtHeader {
            alg: IDENTITY_ALGORITHM,
            kid: &self.public.kid,
            typ: "JWT",
        };
        let part = |json: Vec<u8>| URL_SAFE_NO_PAD.encode(json);
        let header = part(serde_json::to_vec(&header).ok()?);
        let text = format!("{header}.{}", part(serde_json::to_vec(claims).ok()?));
        let signature = self.pair.sign(&SystemRandom::new(), text.as_bytes()).ok()?;
        Some(format!("{text}.{}", part(signature.as_ref().to_vec())))
    }
}

impl PublicKey {
    /// Returns the public key of a point on the curve. The key's id is its thumbprint (RFC 7638).
    fn new(x: &[u8], y: &[u8]) -> Self {
        let (x, y) = (URL_SAFE_NO_PAD.encode(x), URL_SAFE_NO_PAD.encode(y));
        let members = format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#);
        Self {
            kty: "EC",
            purpose: "sig",
            alg: IDENTITY_ALGORITHM,
            crv: "P-256",
            kid: URL_SAFE_NO_PAD.encode(digest(&SHA256, members.as_bytes())),
            x,
            y,
        }
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};
    use serde_json::{Value, json};

    use super::*;

    fn decoded(text: &str) -> Vec<u8> {
        URL_SAFE_NO_PAD.decode(text).unwrap()
    }

    #[test]
    fn signatures_of_the_shared_secrets_key_verify() {
        let key = IdentityKey::new("secret", "c");
        assert_eq!(key.public(), IdentityKey::new("secret", "c").public());
        assert_ne!(key.public(), IdentityKey::new("other", "c").public());
        assert_ne!(key.public(), IdentityKey::new("secret", "d").public());
        let token = key.sign(&json!({"sub": "me"})).unwrap();
        let parts: Vec<&str> = token.split('.').collect();
        let [header, claims, signature] = parts.as_slice() else {
            panic!("{token}");
        };
        let published = serde_json::to_value(key.public()).unwrap();
        let header: Value = serde_json::from_slice(&decoded(header)).unwrap();
        assert_eq!(
            (&header["alg"], &header["kid"]),
            (&json!("ES256"), &published["kid"])
        );
        assert_eq!(decoded(claims), br#"{"sub":"me"}"#);
        let coordinate = |name: &str| decoded(published[name].as_str().unwrap());
        let point = [vec![4], coordinate("x"), coordinate("y")].concat();
        let public = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, &point);
        let (text, _) = token.rsplit_once('.').unwrap();
        public.verify(text.as_bytes(), &decoded(signature)).unwrap();
        let forged = text.replace(parts[1], &URL_SAFE_NO_PAD.encode(r#"{"sub":"you"}"#));
        assert!(
            public
                .verify(forged.as_bytes(), &decoded(signature))
                .is_err()
        );
    }

    #[test]
    fn numbers_outside_the_order_of_the_curve_are_no_keys() {
        for private in [[0; 32], [0xff; 32]] {
            assert!(IdentityKey::of(&private).is_none());
        }
    }
}
