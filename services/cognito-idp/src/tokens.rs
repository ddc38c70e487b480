//! Tokens: JSON Web Tokens that the pool's key signs, and refresh tokens that only the pool reads.
//! <https://docs.aws.amazon.com/cognito/latest/developerguide/amazon-cognito-user-pools-using-tokens-with-identity-providers.html>

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::rsa::KeyPair;
use aws_lc_rs::signature::{RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_SHA256, UnparsedPublicKey};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hearth_kit::{Context, Error, StoredDocument};
use hearth_node::blocking;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::documents::{JsonObject, Pool, RevokedSessions, User, internal_error, read_setting};
use crate::model::{AuthenticationResultType, codes};
use crate::pool_context::{AppClient, PoolContext, text, unauthorized};
use crate::{encryption, groups, triggers};

/// The scope that an access token needs for the pool's self-service operations.
pub(crate) const SELF_SERVICE_SCOPE: &str = "aws.cognito.signin.user.admin";
const REFRESH: &str = "refresh token";
/// The maximum number of individually revoked sessions recorded per user. The limit is Hearth's
/// own.
const REVOKED_MAX: usize = 100;
/// The byte range of the modulus in a 2,048-bit RSA public key that is encoded in DER (PKCS #1).
const MODULUS: std::ops::Range<usize> = 9..265;

/// Returns the issuer of a pool's tokens. The id of a pool begins with the region.
pub(crate) fn issuer(pool: &str) -> String {
    let (region, _) = pool.split_once('_').unwrap_or_default();
    format!("https://cognito-idp.{region}.amazonaws.com/{pool}")
}

/// Returns the pool's public key in the form of RFC 7517.
pub(crate) fn jwks(pool: &Pool) -> Value {
    let modulus = pool.public.get(MODULUS).unwrap_or_default();
    let modulus = URL_SAFE_NO_PAD.encode(modulus);
    let key = json!({
        "alg": "RS256", "e": "AQAB", "kid": pool.key_id, "kty": "RSA", "n": modulus, "use": "sig",
    });
    json!({ "keys": [key] })
}

/// Signs claims on a blocking thread, since RSA takes milliseconds.
// Harmless: the library's errors have no details, and a failure becomes a 500.
pub(crate) async fn sign(home: &PoolContext, claims: JsonObject) -> Result<String, Error> {
    let header = json!({ "kid": home.pool.value.key_id, "alg": "RS256" }).to_string();
    let payload = Value::Object(claims).to_string();
    let encode = |text: &[u8]| URL_SAFE_NO_PAD.encode(text);
    let message = format!(
        "{}.{}",
        encode(header.as_bytes()),
        encode(payload.as_bytes())
    );
    let (key, hashed) = (home.keys()?.signing, digest(&SHA256, message.as_bytes()));
    let signed = blocking::run(move || {
        let pair = KeyPair::from_pkcs8(&key).ok()?;
        let mut signature = vec![0; pair.public_modulus_len()];
        let signed = pair.sign_digest(&RSA_PKCS1_SHA256, &hashed, &mut signature);
        signed.ok().map(|()| signature)
    });
    let signature = signed.await.ok().flatten();
    let signature = signature.ok_or_else(|| internal_error("The token cannot be signed."))?;
    Ok(format!("{message}.{}", encode(&signature)))
}

/// Verifies that the pool signed a token, and returns its claims. The expiry time is not checked.
fn claims(pool: &Pool, token: &str) -> Option<JsonObject> {
    let (message, signature) = token.rsplit_once('.')?;
    let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
    let key = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, &pool.public[..]);
    // Harmless: `None` rejects a token whose signature is invalid.
    key.verify(message.as_bytes(), &signature).ok()?;
    unchecked(token)
}

/// Returns the claims of a token without verifying it.
fn unchecked(token: &str) -> Option<JsonObject> {
    let payload = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    // Harmless: `None` rejects a malformed token.
    hearth_core::json::from_slice(&payload).ok()
}

/// Returns a new session id: a version 7 UUID, which starts with a timestamp. The timestamp is
/// always after the user's last revocation of all sessions. Otherwise the new session would count
/// as revoked if the clock of the revoking gateway was ahead.
pub(crate) fn session_id(cx: &Context, revoked: &RevokedSessions) -> String {
    let time_ms = cx.platform.unix_ms().max(revoked.until_ms + 1);
    let time = format!("{time_ms:012x}");
    let random = cx.uuid();
    format!("{}-{}-7{}", &time[..8], &time[8..12], &random[15..])
}

/// Returns the time at which a session started.
fn began_ms(session: &str) -> u64 {
    let digits: String = session.chars().filter(|one| *one != '-').take(12).collect();
    // Harmless: a malformed id counts as the oldest, so every revocation applies to it.
    u64::from_str_radix(&digits, 16).unwrap_or(0)
}

impl RevokedSessions {
    pub(crate) fn is_revoked(&self, session: &str) -> bool {
        began_ms(session) <= self.until_ms || self.sessions.contains(session)
    }

    /// Revokes one session. If too many are recorded, all sessions up to the oldest recorded one
    /// are revoked.
    pub(crate) fn revoke(&mut self, session: &str) {
        self.sessions.insert(session.to_owned());
        while self.sessions.len() > REVOKED_MAX
            && let Some(oldest) = self.sessions.pop_first()
        {
            self.until_ms = self.until_ms.max(began_ms(&oldest));
        }
    }
}

/// The content of a refresh token.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RefreshClaims {
    pub(crate) session: String,
    pub(crate) client: String,
    /// The name of the user's document.
    pub(crate) user: String,
    /// The user's unique id (the `sub` attribute). It distinguishes the user from one created later
    /// with the same name.
    pub(crate) sub: String,
    pub(crate) signed_in_s: u64,
    pub(crate) until_s: u64,
    pub(crate) scopes: Vec<String>,
}

impl RefreshClaims {
    /// Reads a refresh token.
    pub(crate) fn read(home: &PoolContext, token: &str) -> Result<Option<Self>, Error> {
        // Harmless: a token that is not Base64 fails to decrypt, and is rejected.
        let encrypted = URL_SAFE_NO_PAD.decode(token).unwrap_or_else(|_| Vec::new());
        encryption::open(home, REFRESH, &encrypted)
    }
}

/// A session for which tokens are issued.
#[derive(Clone, Debug)]
pub(crate) struct TokenGrant<'a> {
    pub(crate) home: &'a PoolContext,
    pub(crate) app: &'a AppClient,
    pub(crate) user: &'a User,
    /// The reason for issuing the tokens, as named in trigger events, such as
    /// `TokenGeneration_Authentication`.
    pub(crate) source: &'static str,
    pub(crate) metadata: &'a BTreeMap<String, String>,
    pub(crate) session: String,
    pub(crate) signed_in_s: u64,
    pub(crate) scopes: Vec<String>,
    /// The OpenID Connect nonce that the application sent in its authorization request, so that it
    /// can check that the tokens belong to that request.
    pub(crate) nonce: Option<String>,
}

/// Returns the names of the user's groups, highest precedence first, and the ARNs of their roles.
async fn named_groups(
    home: &PoolContext,
    user: &User,
) -> Result<(Vec<String>, Vec<String>), Error> {
    let (mut names, mut roles) = (Vec::new(), Vec::new());
    for group in groups::of_user(home, user).await? {
        let name = group.name.split_once('/').map(|(_, name)| name.to_owned());
        names.extend(name);
        roles.extend(group.value.role_arn);
    }
    Ok((names, roles))
}

/// Returns the attributes that the client may read, as claims.
fn readable(app: &AppClient, user: &User) -> JsonObject {
    let attributes = user
        .attributes
        .iter()
        .filter(|(name, _)| app.can_read(name));
    let claims = attributes.map(|(name, value)| {
        let is_flag = name.ends_with("_verified");
        let value = match name.as_str() {
            _ if is_flag => Value::Bool(value == "true"),
            "address" => json!({ "formatted": value }),
            _ => value.as_str().into(),
        };
        (name.clone(), value)
    });
    claims.collect()
}

fn insert(claims: &mut JsonObject, members: Value) {
    if let Value::Object(members) = members {
        claims.extend(members);
    }
}

/// The claims of the ID token and of the access token.
pub(crate) struct TokenClaims {
    pub(crate) id: JsonObject,
    pub(crate) access: JsonObject,
    pub(crate) scopes: Vec<String>,
}

impl TokenGrant<'_> {
    async fn claims(&self) -> Result<TokenClaims, Error> {
        let (home, app, user) = (self.home, self.app, self.user);
        let cx = &home.cx;
        let now_s = home.now_ms() / 1_000;
        let (groups, roles) = named_groups(home, user).await?;
        let mut shared = JsonObject::new();
        insert(
            &mut shared,
            json!({
                "sub": user.attribute("sub"), "iss": issuer(home.id()),
                "origin_jti": self.session, "event_id": cx.uuid(),
                "auth_time": self.signed_in_s, "iat": now_s,
            }),
        );
        if !groups.is_empty() {
            shared.insert("cognito:groups".to_owned(), json!(groups));
        }
        let mut id = readable(app, user);
        id.extend(shared.clone());
        insert(
            &mut id,
            json!({
                "aud": app.id(), "token_use": "id", "cognito:username": user.username,
                "exp": now_s + app.validity_s("IdToken"), "jti": cx.uuid(),
            }),
        );
        if let Some(first) = roles.first() {
            insert(
                &mut id,
                json!({ "cognito:preferred_role": first, "cognito:roles": roles }),
            );
        }
        if let Some(nonce) = &self.nonce {
            id.insert("nonce".to_owned(), nonce.as_str().into());
        }
        let mut access = shared;
        insert(
            &mut access,
            json!({
                "client_id": app.id(), "token_use": "access", "username": user.username,
                "exp": now_s + app.validity_s("AccessToken"), "jti": cx.uuid(),
            }),
        );
        let scopes = self.scopes.clone();
        Ok(TokenClaims { id, access, scopes })
    }

    /// Issues the tokens. A new session also gets a refresh token.
    pub(crate) async fn issue(
        &self,
        with_refresh: bool,
    ) -> Result<AuthenticationResultType, Error> {
        let mut claims = self.claims().await?;
        triggers::change_claims(self, &mut claims).await?;
        let scopes = claims.scopes.join(" ");
        claims.access.insert("scope".to_owned(), scopes.into());
        let is_from_page = !self.scopes.iter().any(|scope| scope == SELF_SERVICE_SCOPE);
        let has_id = !is_from_page || self.scopes.iter().any(|scope| scope == "openid");
        let refresh = with_refresh.then(|| self.refresh()).transpose()?;
        let expires_in = i32::try_from(self.app.validity_s("AccessToken"));
        let id_token = if has_id {
            Some(sign(self.home, claims.id).await?)
        } else {
            None
        };
        Ok(AuthenticationResultType {
            access_token: Some(sign(self.home, claims.access).await?),
            id_token,
            refresh_token: refresh,
            expires_in: Some(expires_in.unwrap_or(i32::MAX)),
            token_type: Some("Bearer".to_owned()),
            new_device_metadata: None,
        })
    }

    /// Returns the refresh token of the session.
    pub(crate) fn refresh(&self) -> Result<String, Error> {
        let now_s = self.home.now_ms() / 1_000;
        let token = RefreshClaims {
            session: self.session.clone(),
            client: self.app.id().to_owned(),
            user: self.home.document(&self.user.username),
            sub: self.user.attribute("sub").to_owned(),
            signed_in_s: self.signed_in_s,
            until_s: now_s.saturating_add(self.app.validity_s("RefreshToken")),
            scopes: self.scopes.clone(),
        };
        let encrypted = encryption::encrypt(self.home, REFRESH, &token)?;
        Ok(URL_SAFE_NO_PAD.encode(encrypted))
    }
}

/// The user of a valid access token.
#[derive(Debug)]
pub(crate) struct TokenBearer {
    pub(crate) home: PoolContext,
    pub(crate) app: AppClient,
    pub(crate) user: StoredDocument<User>,
    pub(crate) claims: JsonObject,
}

impl TokenBearer {
    /// Finds the user of an access token, which must have the given scope.
    pub(crate) async fn from_access_token(
        cx: &Context,
        token: &str,
        scope: &str,
    ) -> Result<Self, Error> {
        let rejected = || unauthorized("Invalid Access Token");
        let claimed = unchecked(token).ok_or_else(rejected)?;
        let (_, pool) = text(&claimed, "iss")
            .rsplit_once('/')
            .ok_or_else(rejected)?;
        let home = PoolContext::from_any_account(cx, pool).await;
        let home = home.map_err(|error| match error.code() {
            codes::RESOURCE_NOT_FOUND => rejected(),
            _ => error,
        })?;
        let claims = claims(&home.pool.value, token).ok_or_else(rejected)?;
        if text(&claims, "token_use") != "access" {
            return Err(rejected());
        }
        let now_s = home.now_ms() / 1_000;
        let until_s = claims.get("exp").and_then(Value::as_u64);
        if until_s.is_none_or(|until_s| until_s <= now_s) {
            return Err(unauthorized("Access Token has expired"));
        }
        if !text(&claims, "scope").split(' ').any(|one| one == scope) {
            return Err(unauthorized("Access Token does not have required scopes"));
        }
        let app = home.client(text(&claims, "client_id")).await?;
        let name = home.document(text(&claims, "username"));
        let user = home.cx.get::<User>(&name).await?;
        let same =
            |user: &StoredDocument<User>| user.value.attribute("sub") == text(&claims, "sub");
        let user = user.filter(same).ok_or_else(crate::users::no_user)?;
        if user.value.ended.is_revoked(text(&claims, "origin_jti")) {
            return Err(unauthorized("Access Token has been revoked"));
        }
        if user.value.is_disabled {
            return Err(unauthorized("User is disabled."));
        }
        Ok(Self {
            home,
            app,
            user,
            claims,
        })
    }

    /// Finds the user who calls a self-service operation with an access token.
    pub(crate) async fn for_self_service(cx: &Context, token: &str) -> Result<Self, Error> {
        Self::from_access_token(cx, token, SELF_SERVICE_SCOPE).await
    }
}

/// Whether an app client's tokens can be revoked individually. They can, unless
/// `EnableTokenRevocation` is explicitly `false`.
pub(crate) fn is_revocable(app: &AppClient) -> bool {
    read_setting::<Option<bool>>(app.settings(), "EnableTokenRevocation") != Some(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revoked_sessions_are_recorded_within_a_limit() {
        let id = |ms: u64| {
            format!(
                "{:08x}-{:04x}-7000-8000-000000000000",
                ms >> 16,
                ms & 0xffff
            )
        };
        let mut revoked = RevokedSessions::default();
        for ms in 1_000..1_000 + REVOKED_MAX as u64 {
            revoked.revoke(&id(ms));
        }
        assert!(
            revoked.is_revoked(&id(1_000))
                && !revoked.is_revoked(&id(999))
                && revoked.until_ms == 0
        );
        revoked.revoke(&id(5_000));
        // The oldest revoked session was evicted from the full list, so all sessions that started
        // up to its time now count as revoked.
        assert!(
            revoked.is_revoked(&id(999))
                && revoked.is_revoked(&id(1_000))
                && revoked.is_revoked(&id(5_000))
        );
        assert!(!revoked.is_revoked(&id(4_999)));
        assert_eq!(revoked.sessions.len(), REVOKED_MAX);
    }
}
