//! Identity tokens that this gateway presents on behalf of a function to get credentials of the
//! function's role. They are like the tokens that controllers issue to the function itself, but
//! valid for only a few minutes.

use hearth_core::events::FunctionKey;
use hearth_core::iam::{
    Claims, DEFAULT_AUDIENCE, LAMBDA_SERVICE, TokenParameters, role_key_from_arn,
};
use hearth_core::ids::{AccountId, UnixMs};
use hearth_core::name::FunctionName;
use hearth_kit::Directory;
use hearth_node::credentials::IdentityKey;

use crate::events::EventRunner;

/// The lifetime of a token, in milliseconds. It is long enough to exchange the token for
/// credentials once, allowing for clock skew.
const LIFE_MS: u64 = 15 * 60_000;

/// Issues the identity tokens with which this gateway acts for a function toward external services.
#[derive(Debug)]
pub struct TokenIssuer {
    key: IdentityKey,
    issuer: String,
    region: String,
    audiences: [String; 1],
}

impl TokenIssuer {
    /// Creates the token issuer, or returns `None` if no issuer is configured.
    pub fn new(issuer: &str, secret: &str, cluster_id: &str, region: &str) -> Option<Self> {
        (!issuer.is_empty()).then(|| Self {
            key: IdentityKey::new(secret, cluster_id),
            issuer: issuer.to_owned(),
            region: region.to_owned(),
            audiences: [DEFAULT_AUDIENCE.to_owned()],
        })
    }

    /// Creates a token for a function that runs with this role. Returns `None` if the role does not
    /// exist or does not trust Lambda. Each token needs a new `id`.
    pub(crate) fn token(
        &self,
        directory: &Directory,
        account: &AccountId,
        function: &FunctionName,
        role: &str,
        id: String,
        now: UnixMs,
    ) -> Option<String> {
        let (owner, key) = role_key_from_arn(role).filter(|(owner, _)| owner == account)?;
        let record = directory.find(&owner, &key)?;
        let trust = record.trust.as_ref()?;
        if record.entity.arn(&owner) != role || !trust.trusts_service(LAMBDA_SERVICE, role, None) {
            return None;
        }
        let parameters = TokenParameters {
            issuer: &self.issuer,
            audiences: &self.audiences,
            region: &self.region,
        };
        let until = UnixMs(now.0 + LIFE_MS);
        let claims = Claims::for_function(
            parameters,
            account,
            function,
            &record.entity,
            id,
            now,
            until,
        );
        self.key.sign(&claims)
    }
}

impl EventRunner {
    /// Creates an identity token for a function that runs with this role. Returns `None` if this
    /// gateway has no issuer.
    pub fn identity(&self, function: &FunctionKey, role: &str) -> Option<String> {
        let node_env = &self.functions.node_env;
        let (id, now) = (node_env.random.uuid(), UnixMs(node_env.clock.unix_ms()));
        let token_issuer = self.token_issuer.as_ref()?;
        token_issuer.token(
            &self.directory,
            &function.account,
            &function.function,
            role,
            id,
            now,
        )
    }
}
