//! The identity tokens of OpenID Connect providers: their signatures, their claims, and the
//! condition keys that trust policies test. Source:
//! <https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_iam-condition-keys.html#condition-keys-wif>

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hearth_aws_protocol::{ApiError, ErrorCode};
use hearth_core::iam::{SessionAttributes, WebIdentityClaims};
use hearth_kit::authority::ConditionContext;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, DecodingKey, crypto};
use serde_json::{Map, Value};

use crate::codes;
use crate::sessions::validated_attributes;

/// The algorithms that AWS accepts. None of them has a shared secret.
const ALGORITHMS: [&str; 6] = ["RS256", "RS384", "RS512", "ES256", "ES384", "ES512"];
/// How far a provider's clock may be ahead of the gateway's, in seconds.
const CLOCK_SKEW_S: f64 = 60.0;
const EXPIRED: ErrorCode = ErrorCode::new("ExpiredTokenException", 400);
const TAGS_CLAIM: &str = "https://aws.amazon.com/tags";
const SOURCE_IDENTITY_CLAIM: &str = "https://aws.amazon.com/source_identity";
const ROLES_CLAIM: &str = "https://aws.amazon.com/roles";

/// A parsed token. Nothing in it is trustworthy before its signature is verified.
#[derive(derive_more::Debug)]
#[debug("IdentityToken {{ .. }}")]
pub struct IdentityToken<'a> {
    header: Value,
    claims: Value,
    /// The encoded header and claims, which the signature covers.
    message: &'a str,
    signature: &'a str,
}

pub(crate) fn invalid(text: impl Into<String>) -> ApiError {
    ApiError::new(codes::INVALID_IDENTITY_TOKEN, text)
}

/// Returns the values of a claim that is a string or a list of strings.
fn strings(claim: &Value) -> impl Iterator<Item = &str> {
    let all = claim.as_array().map(Vec::as_slice);
    let all = all.unwrap_or_else(|| std::slice::from_ref(claim));
    all.iter().filter_map(Value::as_str)
}

/// Whether a character may be part of a session name or a source identity.
pub(crate) fn is_name_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_+=,.@-".contains(c)
}

impl<'a> IdentityToken<'a> {
    /// Parses a token, without verifying it.
    // Harmless: `None` rejects a malformed token. The parser's error could quote it.
    pub fn parse(text: &'a str) -> Option<Self> {
        let object = |part: &str| {
            let json = URL_SAFE_NO_PAD.decode(part).ok()?;
            let members: Map<String, Value> = hearth_core::json::from_slice(&json).ok()?;
            Some(Value::Object(members))
        };
        // A token that a client read from a file may end with a line break.
        let (message, signature) = text.trim().rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        Some(Self {
            header: object(header)?,
            claims: object(claims)?,
            message,
            signature,
        })
    }

    /// Returns a claim that is a string, or an empty string.
    pub fn claim(&self, name: &str) -> &str {
        self.claims[name].as_str().unwrap_or_default()
    }

    pub(crate) fn key_id(&self) -> Option<&str> {
        self.header["kid"].as_str()
    }

    /// Returns the signature's algorithm, if the header is acceptable.
    pub(crate) fn algorithm(&self) -> Result<Algorithm, ApiError> {
        if !self.header["crit"].is_null() {
            return Err(invalid("The token has critical header parameters."));
        }
        let name = self.header["alg"].as_str();
        let name = name.filter(|name| ALGORITHMS.contains(name));
        let algorithm = name.and_then(|name| name.parse().ok());
        algorithm.ok_or_else(|| invalid("The token's signing algorithm is not supported."))
    }

    pub(crate) fn verify_signature(&self, keys: &[Jwk]) -> Result<(), ApiError> {
        let algorithm = self.algorithm()?;
        let has_signed = |key: &Jwk| {
            let intended = key.common.key_algorithm.as_ref();
            intended.is_none_or(|intended| self.header["alg"] == intended.to_string())
                && DecodingKey::from_jwk(key)
                    .and_then(|key| {
                        crypto::verify(self.signature, self.message.as_bytes(), &key, algorithm)
                    })
                    .unwrap_or(false)
        };
        if keys.iter().any(has_signed) {
            Ok(())
        } else {
            Err(invalid(
                "No key of the provider verifies the token's signature.",
            ))
        }
    }

    /// Checks the subject, the audience and the times. Returns the audience that is one of
    /// `client_ids`.
    pub(crate) fn check_claims(
        &self,
        client_ids: &[String],
        now_ms: u64,
    ) -> Result<&str, ApiError> {
        if !(1..=255).contains(&self.claim("sub").len()) {
            return Err(invalid(
                "The token needs a sub claim of at most 255 characters.",
            ));
        }
        let mut audiences = strings(&self.claims["aud"]);
        let audience = audiences.find(|one| client_ids.iter().any(|id| id == one));
        let audience = audience.ok_or_else(|| invalid("Incorrect token audience"))?;
        let now = f64::from(u32::try_from(now_ms / 1_000).unwrap_or(u32::MAX));
        let expiry = self.claims["exp"].as_f64();
        let expiry = expiry.ok_or_else(|| invalid("Missing a required claim: exp"))?;
        if expiry <= now {
            let text = format!(
                "Token expired: current date/time {now} must be before the expiration date/time {expiry}"
            );
            return Err(ApiError::new(EXPIRED, text));
        }
        for name in ["nbf", "iat"] {
            let is_past = |at: &Value| at.as_f64().is_some_and(|at| at <= now + CLOCK_SKEW_S);
            if !self.claims.get(name).is_none_or(is_past) {
                return Err(invalid(format!("The token is not valid yet ({name}).")));
            }
        }
        Ok(audience)
    }

    /// Whether the provider lets the token be used for this role. `None`: it names no roles.
    pub(crate) fn permits_role(&self, arn: &str) -> Option<bool> {
        let mut roles = strings(self.claims.get(ROLES_CLAIM)?).flat_map(|list| list.split(';'));
        Some(roles.any(|role| role.trim() == arn))
    }

    /// Returns the session tags, the source identity and the claims that the session keeps.
    pub(crate) fn session_attributes(
        &self,
        provider: &str,
        audience: &str,
    ) -> Result<SessionAttributes, ApiError> {
        let nested = &self.claims[TAGS_CLAIM];
        let prefix = format!("{TAGS_CLAIM}/principal_tags/");
        let flat = self.claims.as_object().into_iter().flatten();
        let flat = flat.filter_map(|(name, value)| Some((name.strip_prefix(&prefix)?, value)));
        let named = nested["principal_tags"].as_object().into_iter().flatten();
        let mut tags = Vec::new();
        for (key, value) in named.map(|(key, value)| (key.as_str(), value)).chain(flat) {
            let values: Vec<&str> = strings(value).collect();
            let is_valid = (1..=128).contains(&key.len()) && tags.len() < 50;
            match values[..] {
                [value] if is_valid && value.len() <= 256 => {
                    tags.push((key.to_owned(), value.to_owned()));
                }
                _ => return Err(invalid("The token has an invalid session tag.")),
            }
        }
        let flat = &self.claims[format!("{TAGS_CLAIM}/transitive_tag_keys")];
        let transitive = strings(&nested["transitive_tag_keys"]).chain(strings(flat));
        let transitive: Vec<String> = transitive.map(str::to_owned).collect();
        let source = self.claims[SOURCE_IDENTITY_CLAIM].as_str();
        let is_name =
            |name: &str| (2..=256).contains(&name.len()) && name.chars().all(is_name_character);
        if !source.is_none_or(is_name) {
            return Err(invalid("The token has an invalid source identity."));
        }
        let claims = WebIdentityClaims {
            provider: provider.to_owned(),
            subject: self.claim("sub").to_owned(),
            audience: self.authorized_party(audience).to_owned(),
            methods: strings(&self.claims["amr"]).map(str::to_owned).collect(),
        };
        let requested = SessionAttributes::asked(tags, &transitive, source.map(str::to_owned));
        validated_attributes(requested.map(|attributes| SessionAttributes {
            web_identity: Some(claims),
            ..attributes
        }))
    }

    /// Returns the value of the condition key `PROVIDER:aud`. As on AWS, `azp` takes precedence.
    pub(crate) fn authorized_party<'t>(&'t self, audience: &'t str) -> &'t str {
        self.claims["azp"].as_str().unwrap_or(audience)
    }

    /// Adds the claims as the condition keys `PROVIDER:CLAIM`.
    pub(crate) fn add_condition_keys(
        &self,
        condition_keys: &mut ConditionContext,
        provider: &str,
        audience: &str,
    ) {
        let provider = provider.to_ascii_lowercase();
        condition_keys.add(format!("{provider}:aud"), self.authorized_party(audience));
        condition_keys.add(format!("{provider}:oaud"), audience);
        // A provider at a host such as `aws` must not be able to set keys such as `aws:SourceIp`.
        let is_distinct = provider.contains(['.', ':', '/']);
        let verified = &self.claims["email_verified"];
        for (name, claim) in self.claims.as_object().into_iter().flatten() {
            let is_key = match name.as_str() {
                "aud" | "oaud" => false,
                "sub" | "amr" => true,
                "email" => *verified != false && *verified != "false",
                // Condition keys ignore case, so a claim such as `Sub` would add a value to `sub`.
                _ => is_distinct && !name.contains(|c: char| c.is_ascii_uppercase() || c == ':'),
            };
            let scalar = (claim.is_boolean() || claim.is_number()).then(|| claim.to_string());
            for value in strings(claim).chain(scalar.as_deref()).filter(|_| is_key) {
                condition_keys.add(format!("{provider}:{name}"), value);
            }
        }
    }
}
