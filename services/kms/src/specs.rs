//! The table of key specs: the key usages that each spec supports, and the algorithms of each
//! usage.

use aws_lc_rs::rsa::KeySize;
use serde::{Deserialize, Serialize};

/// The usage of keys that encrypt.
pub(crate) const ENCRYPT: &str = "ENCRYPT_DECRYPT";
/// The usage of keys that sign.
pub(crate) const SIGN: &str = "SIGN_VERIFY";
/// The usage of keys that generate message authentication codes.
pub(crate) const MAC: &str = "GENERATE_VERIFY_MAC";
/// The usage of key agreement keys.
pub(crate) const AGREE: &str = "KEY_AGREEMENT";
/// The spec of symmetric keys that encrypt, and the name of their algorithm.
pub(crate) const SYMMETRIC: &str = "SYMMETRIC_DEFAULT";

/// The elliptic curve of a key pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Curve {
    P256,
    P384,
    P521,
    Secp256k1,
}

/// The parameter set of an ML-DSA key pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MlDsa {
    Set44,
    Set65,
    Set87,
}

/// The kind of a key's material.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MaterialKind {
    /// A 32-byte AES key.
    Symmetric,
    /// An HMAC key, with its length in bytes.
    Hmac(usize),
    Rsa(KeySize),
    Curve(Curve),
    MlDsa(MlDsa),
}

/// A usage, and its algorithms in the order of AWS's responses.
type UsageAlgorithms = (&'static str, &'static [&'static str]);

const RSA: &[UsageAlgorithms] = &[
    (ENCRYPT, &["RSAES_OAEP_SHA_1", "RSAES_OAEP_SHA_256"]),
    (
        SIGN,
        &[
            "RSASSA_PKCS1_V1_5_SHA_256",
            "RSASSA_PKCS1_V1_5_SHA_384",
            "RSASSA_PKCS1_V1_5_SHA_512",
            "RSASSA_PSS_SHA_256",
            "RSASSA_PSS_SHA_384",
            "RSASSA_PSS_SHA_512",
        ],
    ),
];
const ML_DSA: &[UsageAlgorithms] = &[(SIGN, &["ML_DSA_SHAKE_256"])];

/// One row of the table of key specs.
#[derive(Debug)]
struct SpecRow {
    name: &'static str,
    kind: MaterialKind,
    usages: &'static [UsageAlgorithms],
}

const fn row(
    name: &'static str,
    kind: MaterialKind,
    usages: &'static [UsageAlgorithms],
) -> SpecRow {
    SpecRow { name, kind, usages }
}

static ROWS: [SpecRow; 15] = [
    row(
        SYMMETRIC,
        MaterialKind::Symmetric,
        &[(ENCRYPT, &[SYMMETRIC])],
    ),
    row("RSA_2048", MaterialKind::Rsa(KeySize::Rsa2048), RSA),
    row("RSA_3072", MaterialKind::Rsa(KeySize::Rsa3072), RSA),
    row("RSA_4096", MaterialKind::Rsa(KeySize::Rsa4096), RSA),
    row(
        "ECC_NIST_P256",
        MaterialKind::Curve(Curve::P256),
        &[(SIGN, &["ECDSA_SHA_256"]), (AGREE, &["ECDH"])],
    ),
    row(
        "ECC_NIST_P384",
        MaterialKind::Curve(Curve::P384),
        &[(SIGN, &["ECDSA_SHA_384"]), (AGREE, &["ECDH"])],
    ),
    row(
        "ECC_NIST_P521",
        MaterialKind::Curve(Curve::P521),
        &[(SIGN, &["ECDSA_SHA_512"]), (AGREE, &["ECDH"])],
    ),
    row(
        "ECC_SECG_P256K1",
        MaterialKind::Curve(Curve::Secp256k1),
        &[(SIGN, &["ECDSA_SHA_256"])],
    ),
    row(
        "HMAC_224",
        MaterialKind::Hmac(28),
        &[(MAC, &["HMAC_SHA_224"])],
    ),
    row(
        "HMAC_256",
        MaterialKind::Hmac(32),
        &[(MAC, &["HMAC_SHA_256"])],
    ),
    row(
        "HMAC_384",
        MaterialKind::Hmac(48),
        &[(MAC, &["HMAC_SHA_384"])],
    ),
    row(
        "HMAC_512",
        MaterialKind::Hmac(64),
        &[(MAC, &["HMAC_SHA_512"])],
    ),
    row("ML_DSA_44", MaterialKind::MlDsa(MlDsa::Set44), ML_DSA),
    row("ML_DSA_65", MaterialKind::MlDsa(MlDsa::Set65), ML_DSA),
    row("ML_DSA_87", MaterialKind::MlDsa(MlDsa::Set87), ML_DSA),
];

/// The spec of a key. It is stored as its name.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Spec(&'static SpecRow);

impl TryFrom<String> for Spec {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        Self::from_name(&name).ok_or_else(|| format!("no key spec {name}"))
    }
}

impl From<Spec> for String {
    fn from(spec: Spec) -> Self {
        spec.name().to_owned()
    }
}

impl Spec {
    /// Returns the spec with a name. `None`: Hearth does not support it.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        ROWS.iter().find(|row| row.name == name).map(Self)
    }

    /// Returns the spec of symmetric keys that encrypt.
    pub(crate) fn symmetric() -> Self {
        Self(&ROWS[0])
    }

    /// Returns the name, such as `RSA_2048`.
    pub(crate) fn name(self) -> &'static str {
        self.0.name
    }

    /// Returns the kind of the material.
    pub(crate) fn kind(self) -> MaterialKind {
        self.0.kind
    }

    /// Whether this is the spec of symmetric encryption keys. Only those keys support rotation,
    /// data keys and an encryption context.
    pub(crate) fn is_symmetric(self) -> bool {
        self.kind() == MaterialKind::Symmetric
    }

    /// Returns the algorithms of a usage. `None`: the keys do not have this usage.
    pub(crate) fn algorithms(self, usage: &str) -> Option<&'static [&'static str]> {
        let found = self.0.usages.iter().find(|(name, _)| *name == usage);
        found.map(|(_, algorithms)| *algorithms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spec_has_the_algorithms_of_its_usages() {
        for (name, usage, algorithms) in [
            (SYMMETRIC, ENCRYPT, Some(1)),
            (SYMMETRIC, SIGN, None),
            ("RSA_2048", SIGN, Some(6)),
            ("RSA_2048", AGREE, None),
            ("ECC_NIST_P256", AGREE, Some(1)),
            ("ECC_SECG_P256K1", AGREE, None),
            ("HMAC_512", MAC, Some(1)),
        ] {
            let spec = Spec::from_name(name).unwrap();
            let found = spec.algorithms(usage).map(<[_]>::len);
            assert_eq!(found, algorithms, "{name} {usage}");
            let text = serde_json::to_string(&spec).unwrap();
            assert_eq!(serde_json::from_str::<Spec>(&text).unwrap().name(), name);
        }
        assert!(serde_json::from_str::<Spec>("\"SM2\"").is_err());
    }
}
