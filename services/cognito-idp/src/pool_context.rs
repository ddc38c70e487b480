//! `PoolContext`, which pairs a user pool with the context of the account that owns it, and
//! `AppClient`, an app client of a pool.

use std::collections::BTreeMap;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_kit::{Context, Error, StoredDocument};
use serde_json::Value;

use crate::documents::{
    Client, JsonObject, Pool, PoolKeys, internal_error, list_contains, read_setting,
};
use crate::model::codes;

const HOUR_S: u64 = 3_600;
const DAY_S: u64 = 24 * HOUR_S;

/// A user pool together with the context of the account that owns it.
#[derive(Clone, Debug)]
pub(crate) struct PoolContext {
    pub(crate) cx: Context,
    pub(crate) pool: StoredDocument<Pool>,
}

/// Returns the error for a pool that does not exist.
pub(crate) fn no_pool(id: &str) -> Error {
    let text = format!("User pool {id} does not exist.");
    Error::new(codes::RESOURCE_NOT_FOUND, text)
}

/// Returns the error for a client that does not exist.
pub(crate) fn no_client(id: &str) -> Error {
    let text = format!("User pool client {id} does not exist.");
    Error::new(codes::RESOURCE_NOT_FOUND, text)
}

/// Returns the error for invalid input.
pub(crate) fn invalid(text: impl Into<String>) -> Error {
    Error::new(codes::INVALID_PARAMETER, text)
}

/// Returns the error for a user or client that failed to authenticate.
pub(crate) fn unauthorized(text: impl Into<String>) -> Error {
    Error::new(codes::NOT_AUTHORIZED, text)
}

/// Returns the error for a resource that this gateway does not know. This is normally `rejection`.
/// But a gateway that has just started may not have loaded all resources yet, so it returns a
/// retryable error instead.
fn unknown(cx: &Context, rejection: Error) -> Error {
    if cx.platform.mirror().is_complete() {
        rejection
    } else {
        internal_error("The gateway is starting. Try again.")
    }
}

impl PoolContext {
    /// Returns a pool of the caller's account.
    pub(crate) async fn from_account(cx: &Context, id: &str) -> Result<Self, Error> {
        let pool = cx.get::<Pool>(id).await?.ok_or_else(|| no_pool(id))?;
        let cx = cx.clone();
        Ok(Self { cx, pool })
    }

    /// Returns any pool of the cluster, for a request that needs no signature.
    pub(crate) async fn from_any_account(cx: &Context, id: &str) -> Result<Self, Error> {
        let known = cx.platform.mirror().by_id::<Pool>(id);
        let (account, _) = known.ok_or_else(|| unknown(cx, no_pool(id)))?;
        let mut own = cx.in_account(&account);
        own.caller.source = cx.caller.source;
        Self::from_account(&own, id).await
    }

    /// Returns a client and its pool, for a request that needs no signature.
    pub(crate) async fn from_client_id(cx: &Context, id: &str) -> Result<(Self, AppClient), Error> {
        let known = cx.platform.mirror().by_id::<Client>(id);
        let (_, name) = known.ok_or_else(|| unknown(cx, no_client(id)))?;
        let (pool, _) = name.split_once('/').ok_or_else(|| no_client(id))?;
        let home = Self::from_any_account(cx, pool).await?;
        let app = home.client(id).await?;
        Ok((home, app))
    }

    pub(crate) async fn client(&self, id: &str) -> Result<AppClient, Error> {
        let found = self.cx.get::<Client>(&self.name(id)).await?;
        Ok(AppClient(found.ok_or_else(|| no_client(id))?))
    }

    pub(crate) fn id(&self) -> &str {
        &self.pool.name
    }

    /// Returns the document name of a resource in the pool.
    pub(crate) fn name(&self, own: &str) -> String {
        format!("{}/{own}", self.id())
    }

    pub(crate) fn arn(&self) -> String {
        self.cx
            .arn("cognito-idp", &format!("userpool/{}", self.id()))
    }

    pub(crate) fn settings(&self) -> &JsonObject {
        &self.pool.value.settings
    }

    /// Returns the secret keys of the pool.
    pub(crate) fn keys(&self) -> Result<PoolKeys, Error> {
        let text = self.pool.secret.as_deref().unwrap_or_default();
        // Discard the JSON parser's error, because it may quote part of the secret.
        hearth_core::json::from_str(text)
            .map_err(|_| internal_error("The keys of the pool cannot be read."))
    }

    /// Returns deterministic bytes for the simulated response about a user who does not exist.
    pub(crate) fn simulated_bytes(&self, login: &str) -> Result<[u8; 32], Error> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.keys()?.sealing);
        let tag = hmac::sign(&key, self.document(login).as_bytes());
        let bytes: &[u8] = tag.as_ref();
        bytes
            .try_into()
            .map_err(|_| internal_error("The response cannot be built."))
    }

    /// Returns the current time.
    pub(crate) fn now_ms(&self) -> u64 {
        self.cx.platform.unix_ms()
    }
}

/// An app client of a pool.
#[derive(Clone, Debug)]
pub(crate) struct AppClient(pub(crate) StoredDocument<Client>);

impl AppClient {
    pub(crate) fn id(&self) -> &str {
        self.0.name.split_once('/').map_or("", |(_, id)| id)
    }

    pub(crate) fn settings(&self) -> &JsonObject {
        &self.0.value.settings
    }

    /// Whether a request for a missing user gets the same response as one with a wrong password.
    pub(crate) fn hides_missing_users(&self) -> bool {
        let setting = self.settings().get("PreventUserExistenceErrors");
        setting.is_some_and(|setting| setting == "ENABLED")
    }

    /// Whether users can read an attribute in this client. Without a list, all attributes are
    /// readable.
    pub(crate) fn can_read(&self, name: &str) -> bool {
        let is_limited = self.settings().contains_key("ReadAttributes");
        !is_limited || name == "sub" || list_contains(self.settings(), "ReadAttributes", name)
    }

    /// Returns the lifetime, in seconds, of the app client's tokens of one `kind`, such as
    /// `AccessToken`.
    pub(crate) fn validity_s(&self, kind: &str) -> u64 {
        let units: BTreeMap<String, String> = read_setting(self.settings(), "TokenValidityUnits");
        let count: Option<u64> = read_setting(self.settings(), &format!("{kind}Validity"));
        let is_refresh = kind == "RefreshToken";
        let unit_s = match units.get(kind).map(String::as_str) {
            Some("seconds") => 1,
            Some("minutes") => 60,
            Some("days") => DAY_S,
            None if is_refresh => DAY_S,
            _ => HOUR_S,
        };
        let default_s = if is_refresh { 30 * DAY_S } else { HOUR_S };
        // "You can't set refresh token validity to 0. If you do, Amazon Cognito overrides the value
        // with the default value of 30 days."
        let count = count.filter(|count| *count > 0);
        count.map_or(default_s, |count| count.saturating_mul(unit_s))
    }

    /// Checks that the app client may use an authentication flow. A client with no configured list
    /// of flows may use those that do not send the password. In the list, names without the prefix
    /// `ALLOW_` are legacy flow names.
    pub(crate) fn check_flow(&self, flow: &str) -> Result<(), Error> {
        let has = |name: &str| list_contains(self.settings(), "ExplicitAuthFlows", name);
        let flows: Vec<String> = read_setting(self.settings(), "ExplicitAuthFlows");
        let is_older = !flows.iter().any(|flow| flow.starts_with("ALLOW_"));
        let is_allowed = match flow {
            "ADMIN_USER_PASSWORD_AUTH" => is_older && has("ADMIN_NO_SRP_AUTH"),
            "USER_PASSWORD_AUTH" => is_older && has(flow),
            "USER_SRP_AUTH" => is_older && !has("CUSTOM_AUTH_FLOW_ONLY"),
            "REFRESH_TOKEN_AUTH" | "CUSTOM_AUTH" => is_older,
            _ => false,
        };
        if is_allowed || has(&format!("ALLOW_{flow}")) {
            Ok(())
        } else {
            Err(invalid(format!("{flow} flow not enabled for this client")))
        }
    }

    /// Checks a request's secret hash, which proves that the sender knows the app client's secret.
    /// The hash may be computed over any of the user's `names`.
    pub(crate) fn check_hash(&self, hash: Option<&str>, names: &[&str]) -> Result<(), Error> {
        let (id, Some(secret)) = (self.id(), &self.0.secret) else {
            return Ok(());
        };
        let Some(hash) = hash else {
            let text =
                format!("Client {id} is configured with secret but SECRET_HASH was not received");
            return Err(unauthorized(text));
        };
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
        // Harmless: a hash that is not Base64 fails the check below.
        let hash = STANDARD.decode(hash).unwrap_or_else(|_| Vec::new());
        let is_of =
            |name: &&str| hmac::verify(&key, format!("{name}{id}").as_bytes(), &hash).is_ok();
        if names.iter().any(is_of) {
            Ok(())
        } else {
            Err(unauthorized(format!(
                "Unable to verify secret hash for client {id}"
            )))
        }
    }

    /// Whether `sent` is the app client's secret.
    pub(crate) fn check_secret(&self, sent: Option<&str>) -> bool {
        let own = self.0.secret.as_deref().unwrap_or_default().as_bytes();
        let sent = sent.unwrap_or_default().as_bytes();
        aws_lc_rs::constant_time::verify_slices_are_equal(own, sent).is_ok()
    }
}

/// Returns a random string of the given characters. The modulo bias is at most one in 2^50.
pub(crate) fn random(cx: &Context, characters: &str, length: usize) -> String {
    let characters = characters.as_bytes();
    let count = u64::try_from(characters.len().max(1)).unwrap_or(u64::MAX);
    let one = |_| {
        let mut bytes = [0; 8];
        cx.platform.fill_random(&mut bytes);
        // Harmless: the remainder is less than a `usize` length.
        let index = usize::try_from(u64::from_le_bytes(bytes) % count).unwrap_or(0);
        characters.get(index).map_or('0', |byte| char::from(*byte))
    };
    (0..length).map(one).collect()
}

/// Lowercase letters and digits.
pub(crate) const SMALL: &str = "abcdefghijklmnopqrstuvwxyz0123456789";

/// Returns a string member.
pub(crate) fn text<'a>(members: &'a JsonObject, name: &str) -> &'a str {
    members
        .get(name)
        .and_then(Value::as_str)
        .unwrap_or_default()
}
