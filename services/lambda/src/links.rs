//! The signed URLs under which this cluster's gateways serve a function's code. GetFunction returns
//! them as `Code.Location`. Any gateway with the same credentials accepts them. `blobs` reads the
//! packages.

use hearth_core::ids::{AccountId, Digest};
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

/// The path prefix of the signed code URLs. No path of an AWS API starts with it.
pub const PREFIX: &str = "/_hearth/code/";
/// The lifetime of a URL. "a presigned URL that's valid for 10 minutes".
const LIFETIME_MS: u64 = 10 * 60 * 1_000;

/// Signs and verifies the URLs from which clients download a function's code.
#[derive(derive_more::Debug)]
#[debug("CodeUrlSigner {{ .. }}")]
pub struct CodeUrlSigner {
    key: Hmac<Sha256>,
}

/// The content of a valid URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CodeLink {
    /// The account that asked for the URL.
    pub account: AccountId,
    pub digest: Digest,
}

/// The reason why a URL is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CodeUrlError {
    Malformed,
    Expired,
}

impl CodeUrlSigner {
    /// Creates the signer from a secret that all gateways of the cluster share.
    pub fn new(secret: &str, cluster_id: &str) -> Self {
        let mut key = Hmac::<Sha256>::new_from_slice(secret.as_bytes())
            .expect("HMAC takes keys of any length");
        key.update(b"hearth code link\n");
        key.update(cluster_id.as_bytes());
        Self { key }
    }

    fn mac(&self, account: &AccountId, digest: &str, expires_ms: u64) -> Hmac<Sha256> {
        let mut mac = self.key.clone();
        mac.update(format!("\n{account}\n{digest}\n{expires_ms}").as_bytes());
        mac
    }

    /// Returns a signed URL at the origin by which the client reached the cluster:
    /// `http://127.0.0.1:9000`. Downloads count for the share of `account`.
    pub fn sign_url(
        &self,
        origin: &str,
        account: &AccountId,
        digest: &Digest,
        now_ms: u64,
    ) -> String {
        let (digest, expires) = (digest.to_string(), now_ms.saturating_add(LIFETIME_MS));
        let signature = hex::encode(self.mac(account, &digest, expires).finalize().into_bytes());
        format!(
            "{}{PREFIX}{digest}?account={account}&expires={expires}&signature={signature}",
            origin
        )
    }

    /// Returns what a URL names, if this cluster signed the URL and it has not expired.
    pub fn check(&self, uri: &http::Uri, now_ms: u64) -> Result<CodeLink, CodeUrlError> {
        let name = uri
            .path()
            .strip_prefix(PREFIX)
            .ok_or(CodeUrlError::Malformed)?;
        let digest: Digest = name.parse().map_err(|_| CodeUrlError::Malformed)?;
        let query = uri.query().unwrap_or_default();
        let parameter = |name: &str| {
            query
                .split('&')
                .filter_map(|pair| pair.split_once('='))
                .find(|(key, _)| *key == name)
                .map(|(_, value)| value)
        };
        let expires: u64 = parameter("expires")
            .and_then(|text| text.parse().ok())
            .ok_or(CodeUrlError::Malformed)?;
        let account: AccountId = parameter("account")
            .and_then(|text| text.parse().ok())
            .ok_or(CodeUrlError::Malformed)?;
        let signature = parameter("signature")
            .and_then(|text| hex::decode(text).ok())
            .ok_or(CodeUrlError::Malformed)?;
        // The signature is compared in constant time, so that timing reveals nothing about the
        // valid signature.
        self.mac(&account, name, expires)
            .verify_slice(&signature)
            .map_err(|_| CodeUrlError::Malformed)?;
        if now_ms >= expires {
            Err(CodeUrlError::Expired)
        } else {
            Ok(CodeLink { account, digest })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_good_for_ten_minutes_and_for_nothing_else() {
        let links = CodeUrlSigner::new("secret", "cluster");
        let digest = Digest([9; 32]);
        let account = "111111111111".parse().unwrap();
        let link = links.sign_url("http://h:1", &account, &digest, 1_000);
        assert!(link.starts_with("http://h:1/_hearth/code/0909"));
        let uri: http::Uri = link.parse().unwrap();
        assert_eq!(links.check(&uri, 1_000), Ok(CodeLink { account, digest }));
        let forged: http::Uri = link.replace("account=1", "account=2").parse().unwrap();
        assert_eq!(links.check(&forged, 1_000), Err(CodeUrlError::Malformed));
        assert_eq!(
            links.check(&uri, 1_000 + LIFETIME_MS),
            Err(CodeUrlError::Expired)
        );
        let other: http::Uri = link.replace("0909", "0a09").parse().unwrap();
        assert_eq!(links.check(&other, 1_000), Err(CodeUrlError::Malformed));
        assert_eq!(
            CodeUrlSigner::new("other", "cluster").check(&uri, 1_000),
            Err(CodeUrlError::Malformed)
        );
    }
}
