//! Code signing configurations: the trusted signing profiles, and the treatment of code without a
//! trusted signature. Gateways read the signatures.

use serde::{Deserialize, Serialize};

use crate::error::{Error, ErrorCode, Result};
use crate::ids::{AccountId, UnixMs};
use crate::store::DocumentType;

/// The result of verifying an archive's signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Signature {
    /// The archive differs from the archive that was signed.
    Broken,
    /// The signature is not from a known signing profile.
    Unknown,
    /// The signature is from a signing profile, but the certificate has expired.
    Expired,
    /// The signatures are from these signing profile versions, listed by ARN. There is at least
    /// one.
    By(Vec<String>),
}

impl Signature {
    /// Returns the ARN of the signing profile version that the API reports. If there are several
    /// signatures, it is the first.
    pub fn profile(&self) -> Option<&str> {
        match self {
            Self::By(arns) => arns.first().map(String::as_str),
            Self::Broken | Self::Unknown | Self::Expired => None,
        }
    }
}

/// A code signing configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SigningConfig {
    /// The id: `csc-` and 17 digits.
    pub id: String,
    /// Free text, if one was sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// ARNs of the trusted versions of signing profiles.
    pub publishers: Vec<String>,
    /// Whether untrusted code is rejected. Otherwise there is only a warning.
    pub enforces: bool,
    /// Time of the last change.
    pub last_modified: UnixMs,
}

impl DocumentType for SigningConfig {
    const KIND: &'static str = "lambda/code-signing-config";
}

/// The fields of a request that creates or updates a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SigningFields {
    /// See [`SigningConfig::description`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// See [`SigningConfig::publishers`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publishers: Option<Vec<String>>,
    /// See [`SigningConfig::enforces`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enforces: Option<bool>,
}

impl SigningConfig {
    /// Creates a code signing configuration. Its id is derived from `uuid`, which the proposer of
    /// the Raft command chose.
    pub fn new(uuid: &str, members: &SigningFields, at: UnixMs) -> Self {
        let digits: String = uuid.chars().filter(|c| *c != '-').take(17).collect();
        let mut config = Self {
            id: format!("csc-{digits}"),
            description: None,
            publishers: Vec::new(),
            enforces: false,
            last_modified: at,
        };
        config.update(members, at);
        config
    }

    /// Replaces the fields that were sent.
    pub fn update(&mut self, members: &SigningFields, at: UnixMs) {
        if members.description.is_some() {
            self.description.clone_from(&members.description);
        }
        if let Some(publishers) = &members.publishers {
            self.publishers.clone_from(publishers);
        }
        self.enforces = members.enforces.unwrap_or(self.enforces);
        self.last_modified = at;
    }

    /// Checks that an archive with this signature may be deployed.
    ///
    /// "If the integrity check fails, then Lambda blocks deployment, even if the code signing
    /// policy is set to WARN" (the model's InvalidCodeSignatureException).
    ///
    /// # Errors
    /// [`ErrorCode::InvalidCodeSignature`] if the integrity check fails.
    /// [`ErrorCode::CodeVerificationFailed`] for other untrusted code, if the configuration
    /// enforces.
    pub fn check(&self, signed: Option<&Signature>) -> Result<()> {
        let trusts = |arn: &String| self.publishers.contains(arn);
        let (code, wrong) = match signed {
            Some(Signature::Broken) => (ErrorCode::InvalidCodeSignature, "integrity"),
            Some(Signature::By(arns)) if arns.iter().any(trusts) => return Ok(()),
            _ if !self.enforces => return Ok(()),
            Some(Signature::By(_) | Signature::Unknown) => {
                (ErrorCode::CodeVerificationFailed, "mismatch")
            }
            Some(Signature::Expired) => (ErrorCode::CodeVerificationFailed, "expiry"),
            None => (ErrorCode::CodeVerificationFailed, "unsigned"),
        };
        let text = format!(
            "Lambda cannot deploy the function. The function or layer might be signed using a signature that the client is not configured to accept. Check the provided signature for {wrong}."
        );
        Err(Error::new(code, text))
    }
}

/// Returns the ARN of a configuration.
pub fn signing_arn(region: &str, account: &AccountId, id: &str) -> String {
    format!("arn:aws:lambda:{region}:{account}:code-signing-config:{id}")
}

/// Returns the error for a function that references a configuration which does not exist.
pub fn signing_not_found(arn: &str) -> Error {
    Error::new(
        ErrorCode::CodeSigningConfigNotFound,
        format!(
            "The code signing configuration cannot be found. Check that the provided configuration is not deleted: {arn}."
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_replaces_only_the_members_that_were_sent() {
        let members = SigningFields {
            publishers: Some(vec!["p".into()]),
            ..SigningFields::default()
        };
        let uuid = "5d7b5dc5-7e3c-4b5e-8d4b-000000000001";
        let mut config = SigningConfig::new(uuid, &members, UnixMs(1));
        assert_eq!(config.id, "csc-5d7b5dc57e3c4b5e8");
        assert_eq!((config.enforces, &config.description), (false, &None));
        let members = SigningFields {
            description: Some(String::new()),
            enforces: Some(true),
            ..SigningFields::default()
        };
        config.update(&members, UnixMs(2));
        assert_eq!(config.publishers, ["p"]);
        assert_eq!(
            (config.enforces, config.description),
            (true, Some(String::new()))
        );
        assert_eq!(config.last_modified, UnixMs(2));
    }

    #[test]
    fn changed_code_is_rejected_and_untrusted_code_if_enforced() {
        use ErrorCode::{CodeVerificationFailed as Unverified, InvalidCodeSignature as Invalid};
        let by = |arn: &str| Some(Signature::By(vec!["a".to_owned(), arn.to_owned()]));
        let table = [
            (None, None, Some(Unverified)),
            (Some(Signature::Broken), Some(Invalid), Some(Invalid)),
            (Some(Signature::Unknown), None, Some(Unverified)),
            (Some(Signature::Expired), None, Some(Unverified)),
            (by("other"), None, Some(Unverified)),
            (by("p"), None, None),
        ];
        for (signed, warns, enforces) in table {
            for (is_enforced, expected) in [(false, warns), (true, enforces)] {
                let members = SigningFields {
                    publishers: Some(vec!["p".into()]),
                    enforces: Some(is_enforced),
                    ..SigningFields::default()
                };
                let config = SigningConfig::new("u", &members, UnixMs(1));
                let rejected = config.check(signed.as_ref()).err().map(|error| error.code);
                assert_eq!(rejected, expected, "{signed:?} {is_enforced}");
            }
        }
    }
}
