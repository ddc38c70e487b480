//! The stored documents of user pools and of the resources in them. Each document name begins with
//! the pool's id, except for the names of domains.

use std::collections::{BTreeMap, BTreeSet};

use hearth_aws_protocol::types::Blob;
use hearth_kit::{DocumentType, Error, StoredDocument, WatchedDocument};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::model::codes;

/// A JSON object whose keys are the member names of AWS's API.
pub(crate) type JsonObject = Map<String, Value>;

/// Reads one setting of a pool or app client. Returns the type's default if the setting is missing.
pub(crate) fn read_setting<T: DeserializeOwned + Default>(settings: &JsonObject, name: &str) -> T {
    let part = settings.get(name).cloned();
    // Harmless: settings are validated against the API model before they are stored.
    let part = part.and_then(|part| hearth_aws_protocol::from_member(part).ok());
    part.unwrap_or_default()
}

/// Whether the setting `name` is a list that contains the string `text`.
pub(crate) fn list_contains(settings: &JsonObject, name: &str, text: &str) -> bool {
    let list = settings.get(name).and_then(Value::as_array);
    list.is_some_and(|list| list.iter().any(|one| one == text))
}

/// Returns a value as text.
pub(crate) fn text_of(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

/// A user pool. Its document has the pool's id and tags. The secret part is [`PoolKeys`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Pool {
    pub(crate) created_ms: u64,
    pub(crate) modified_ms: u64,
    /// The pool's configuration: the members of AWS's `UserPoolType` that requests can set.
    pub(crate) settings: JsonObject,
    /// The id of the key that signs tokens.
    pub(crate) key_id: String,
    /// The public key, in DER (PKCS #1).
    pub(crate) public: Blob,
    /// The pool's prefix domain and its custom domain.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) domains: BTreeSet<String>,
}

impl DocumentType for Pool {
    const KIND: &'static str = "cognito/pool";
}

impl WatchedDocument for Pool {
    type View = (String, Self);

    fn view(found: StoredDocument<Self>) -> Self::View {
        (found.name, found.value)
    }

    fn ids(view: &Self::View) -> Vec<String> {
        vec![view.0.clone()]
    }
}

/// The secret keys of a pool. They have no `Debug` form.
#[derive(Serialize, Deserialize)]
pub(crate) struct PoolKeys {
    /// The private key that signs tokens, in DER (PKCS #8).
    pub(crate) signing: Blob,
    /// The key that encrypts the state that the pool gives clients to hold, such as sessions and
    /// refresh tokens.
    pub(crate) sealing: Blob,
}

/// An app client of a pool. The secret part of its document is the client secret.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Client {
    pub(crate) created_ms: u64,
    pub(crate) modified_ms: u64,
    /// The app client's configuration: the members of AWS's `UserPoolClientType` that requests can
    /// set.
    pub(crate) settings: JsonObject,
}

impl DocumentType for Client {
    const KIND: &'static str = "cognito/client";
}

impl WatchedDocument for Client {
    /// The gateway's mirror keeps only the name of the app client's document.
    type View = String;

    fn view(found: StoredDocument<Self>) -> String {
        found.name
    }

    fn ids(view: &String) -> Vec<String> {
        let id = view.split_once('/').map(|(_, id)| id.to_owned());
        id.into_iter().collect()
    }
}

/// A domain that hosts a pool's sign-in pages. Its document has the domain's name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Domain {
    pub(crate) pool: String,
    /// The domain's configuration: the members that requests can set.
    pub(crate) settings: JsonObject,
}

impl DocumentType for Domain {
    const KIND: &'static str = "cognito/domain";
}

impl WatchedDocument for Domain {
    /// The domain's name and the pool's id.
    type View = (String, String);

    fn view(found: StoredDocument<Self>) -> Self::View {
        (found.name, found.value.pool)
    }

    fn ids(view: &Self::View) -> Vec<String> {
        vec![view.0.clone()]
    }
}

/// A group of users.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Group {
    /// A random id, so that a new group with the name of a deleted group does not inherit the old
    /// group's members.
    pub(crate) id: String,
    pub(crate) created_ms: u64,
    pub(crate) modified_ms: u64,
    pub(crate) description: Option<String>,
    pub(crate) role_arn: Option<String>,
    pub(crate) precedence: Option<i32>,
}

impl DocumentType for Group {
    const KIND: &'static str = "cognito/group";
}

/// A resource server, which groups custom OAuth scopes under one name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ResourceServer {
    pub(crate) name: String,
    /// The description of each scope, keyed by the scope's name.
    pub(crate) scopes: BTreeMap<String, String>,
}

impl DocumentType for ResourceServer {
    const KIND: &'static str = "cognito/server";
}

/// An index entry that maps an attribute value, with which a user can sign in, to that user. The
/// document name is like `POOL/email/a@example.com`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SignInAlias {
    /// The name of the user's document.
    pub(crate) user: String,
}

impl DocumentType for SignInAlias {
    const KIND: &'static str = "cognito/alias";
}

/// The state of a user, as AWS names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum UserState {
    Unconfirmed,
    Confirmed,
    ResetRequired,
    ForceChangePassword,
}

impl UserState {
    /// Returns AWS's name of the state.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Unconfirmed => "UNCONFIRMED",
            Self::Confirmed => "CONFIRMED",
            Self::ResetRequired => "RESET_REQUIRED",
            Self::ForceChangePassword => "FORCE_CHANGE_PASSWORD",
        }
    }
}

/// A user of a pool. The secret part of its document is [`UserSecrets`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct User {
    pub(crate) username: String,
    pub(crate) created_ms: u64,
    pub(crate) modified_ms: u64,
    pub(crate) status: UserState,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_disabled: bool,
    /// All attributes of the user, including `sub` (the user's unique id).
    pub(crate) attributes: BTreeMap<String, String>,
    /// The groups that the user belongs to, as a map from group name to group id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) groups: BTreeMap<String, String>,
    /// Whether signing in requires a code from an authenticator app as the second factor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_mfa: bool,
    pub(crate) ended: RevokedSessions,
    pub(crate) failures: FailedAttempts,
}

impl DocumentType for User {
    const KIND: &'static str = "cognito/user";
}

impl User {
    /// Returns an attribute. A missing one is an empty string.
    pub(crate) fn attribute(&self, name: &str) -> &str {
        self.attributes.get(name).map_or("", String::as_str)
    }

    /// Whether an e-mail address or a telephone number is verified.
    pub(crate) fn is_verified(&self, name: &str) -> bool {
        self.attribute(&format!("{name}_verified")) == "true"
    }
}

/// Sessions whose tokens are no longer valid.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RevokedSessions {
    /// All sessions that started up to this time are revoked.
    pub(crate) until_ms: u64,
    /// Individually revoked sessions.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) sessions: BTreeSet<String>,
}

/// A record of a user's wrong passwords and codes since the last correct one.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct FailedAttempts {
    pub(crate) count: u32,
    pub(crate) last_ms: u64,
}

/// The secrets of a user. They have no `Debug` form.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct UserSecrets {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) password: Option<StoredPassword>,
    /// The expiry time of a temporary password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) password_until_ms: Option<u64>,
    /// Codes that were sent to the user, by their purpose.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) codes: BTreeMap<String, VerificationCode>,
    /// The secret of the user's authenticator app.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) app: Option<Blob>,
    /// The secret of an app that has not been verified with a code yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) new_app: Option<Blob>,
    /// The 30-second time step of the last accepted authenticator code, so that a code cannot be
    /// reused.
    #[serde(default)]
    pub(crate) app_step: u64,
}

impl UserSecrets {
    /// Reads the secret part of a user's document.
    pub(crate) fn from_document(found: &StoredDocument<User>) -> Result<Self, Error> {
        let text = found.secret.as_deref().unwrap_or("{}");
        // Discard the JSON parser's error, because it may quote part of the secret.
        hearth_core::json::from_str(text)
            .map_err(|_| internal_error("The secrets of a user cannot be read."))
    }

    /// Serializes the secrets for the secret part of the user's document.
    pub(crate) fn text(&self) -> Result<String, Error> {
        serde_json::to_string(self)
            .map_err(|_| internal_error("The secrets of a user cannot be written."))
    }
}

/// The forms in which a password is stored.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct StoredPassword {
    pub(crate) salt: Blob,
    /// The slow hash (scrypt).
    pub(crate) hash: Blob,
    /// The password verifier for the Secure Remote Password (SRP) protocol.
    pub(crate) verifier: Blob,
}

/// A code that was sent to a user.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct VerificationCode {
    pub(crate) text: String,
    pub(crate) until_ms: u64,
    /// The number of consecutive codes sent to the user for this purpose, including this code.
    pub(crate) sent: u32,
}

pub(crate) fn internal_error(text: &str) -> Error {
    Error::new(codes::INTERNAL_ERROR, text)
}
