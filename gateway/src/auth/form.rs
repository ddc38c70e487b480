//! Verifies the signatures of S3 POST upload forms, in signature versions 2 and 4. Both versions
//! sign only the form's policy. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/API/sigv4-authentication-HTTPPOST.html>

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_aws_protocol::{ApiError, ErrorCode, codes};
use hearth_kit::Caller;

use super::{AccessKeyLookup, Authenticator};
use crate::options::Auth;
use crate::proxy::form::FormFields;
use crate::proxy::s3::invalid_argument;

impl Authenticator {
    /// Returns the signer of a form, or `None` for a form without any field of a signature.
    ///
    /// # Errors
    /// The signature is incomplete or wrong, or the key is unknown or has expired.
    pub(crate) fn form_signer(
        &self,
        form: &FormFields,
        unix_ms: u64,
    ) -> Result<Option<Caller>, ApiError> {
        let has_any = |names: &[&str]| names.iter().any(|name| form.get(name).is_some());
        let is_v4 = has_any(&["x-amz-algorithm", "x-amz-credential", "x-amz-signature"]);
        if !is_v4 && !has_any(&["awsaccesskeyid", "signature"]) {
            return Ok(None);
        }
        let field = |name: &str| {
            form.get(&name.to_ascii_lowercase()).ok_or_else(|| {
                invalid_argument(format!("Bucket POST must contain a field named '{name}'.  If it is specified, please check the order of the fields."))
            })
        };
        let (key, scope, signature) = if is_v4 {
            let (key, scope) = field("X-Amz-Credential")?
                .split_once('/')
                .unwrap_or_default();
            if field("X-Amz-Algorithm")? != "AWS4-HMAC-SHA256"
                || !scope.ends_with("/s3/aws4_request")
            {
                return Err(invalid_argument(
                    "The algorithm or the credential of the form is invalid.",
                ));
            }
            field("X-Amz-Date")?;
            (
                key,
                Some(scope),
                hex::decode(field("X-Amz-Signature")?).ok(),
            )
        } else {
            (
                field("AWSAccessKeyId")?,
                None,
                STANDARD.decode(field("Signature")?).ok(),
            )
        };
        let (policy, token) = (field("policy")?, form.get("x-amz-security-token"));
        let caller = match (self.mode, self.find(key, token, unix_ms)) {
            (Auth::Any, (AccessKeyLookup::Caller(caller), _)) => Caller::root(caller.account),
            (Auth::Any, _) => self.account_of(key),
            (Auth::Sigv4, (AccessKeyLookup::Caller(caller), Some(secret))) => {
                let key = signing_key(&secret, scope);
                hmac::verify(&key, policy.as_bytes(), &signature.unwrap_or_default()).map_err(|_| {
                    let text = "The request signature we calculated does not match the signature you provided. Check your key and signing method.";
                    ApiError::new(ErrorCode::new("SignatureDoesNotMatch", 403), text)
                })?;
                caller
            }
            (Auth::Sigv4, (AccessKeyLookup::Unknown, _)) => {
                return Err(ApiError::service_unavailable(
                    "The gateway is still loading access keys. Try again.",
                ));
            }
            (Auth::Sigv4, _) => {
                let text = "The AWS Access Key Id you provided does not exist in our records.";
                return Err(ApiError::new(codes::UNRECOGNIZED_CLIENT, text));
            }
        };
        if caller.account.is_platform() {
            return Err(ApiError::access_denied(
                "This account is reserved for the platform.",
            ));
        }
        Ok(Some(caller))
    }
}

/// Returns the Signature Version 4 signing key for a scope such as
/// `20260101/us-east-1/s3/aws4_request`. Without a scope, returns the version 2 key.
fn signing_key(secret: &str, scope: Option<&str>) -> hmac::Key {
    let Some(scope) = scope else {
        return hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
    };
    let first = hmac::Key::new(hmac::HMAC_SHA256, format!("AWS4{secret}").as_bytes());
    scope.splitn(4, '/').fold(first, |key, part| {
        hmac::Key::new(
            hmac::HMAC_SHA256,
            hmac::sign(&key, part.as_bytes()).as_ref(),
        )
    })
}
