//! The authentication of callers. HTTP requests carry AWS signatures. gRPC calls carry the secret
//! itself (`basic`), and use the same lookup of keys. On a development machine, the gateway can be
//! set to accept every caller. This module does not decide a caller's permissions.

pub(crate) mod basic;
mod form;
pub(crate) mod legacy;
mod unsigned;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::sigv4::{
    self, PendingVerification, Scope, SecretKey, StreamedBody, Verifier,
};
use hearth_core::account::ManagementRootKey;
use hearth_core::ids::AccountId;
use hearth_iam::access_key_purpose;
use hearth_kit::{Caller, Identity, LongTermKey};
use hearth_lambda::codes;
use hearth_node::credentials::Session;
use http::Uri;
use http::header::{AUTHORIZATION, HeaderValue, ORIGIN, USER_AGENT};
use http::request::Parts;
use subtle::ConstantTimeEq as _;
use time::OffsetDateTime;

use self::basic::BasicCredentials;
use crate::iam::Iam;
use crate::options::{Auth, Options};
use crate::{proxy, session};

const FORMER_ROOT_KEY: &str = "The security token included in the request is invalid. This root key was \
    replaced: the operator gets the current one with `hearth root-key show`.";

/// The authenticator of all requests and gRPC calls.
#[derive(Debug)]
pub(crate) struct Authenticator {
    mode: Auth,
    root: AccountId,
    /// The root key of the options. It applies until the first rotation.
    initial_key: Arc<ManagementRootKey>,
    iam: Arc<Iam>,
    /// The names of the cluster's own services in credential scopes.
    services: Vec<&'static str>,
    /// One verifier for each service by its name, also for external services.
    verifiers: HashMap<&'static str, Verifier>,
}

/// The result of looking up an access key.
#[expect(
    clippy::large_enum_variant,
    reason = "nearly every lookup finds a caller"
)]
enum AccessKeyLookup {
    /// The credentials are missing or not valid.
    Invalid,
    /// The access key was not found, but it may exist, because this gateway has not received all
    /// keys yet.
    Unknown,
    /// The session has expired.
    Expired,
    Caller(Caller),
}

/// A caller whose request body has not been verified yet.
#[derive(Debug)]
#[must_use = "a caller is one when the body was checked"]
pub(crate) struct UnverifiedCaller {
    caller: Caller,
    access_key_id: String,
    pending: Option<PendingVerification>,
}

impl UnverifiedCaller {
    /// Returns the access key id that the request names. It is empty for a request that needs no
    /// key.
    pub(crate) fn access_key_id(&self) -> &str {
        &self.access_key_id
    }

    /// Returns the account of that access key.
    pub(crate) fn account(&self) -> &AccountId {
        &self.caller.account
    }

    /// Returns the caller without waiting for the body, together with the instructions for
    /// forwarding the body as a stream.
    pub(crate) fn streamed(self, parts: &Parts) -> Result<(Caller, StreamedBody), ApiError> {
        let body = match self.pending {
            Some(pending) => pending.streamed()?.1,
            None => StreamedBody::unchecked(parts),
        };
        Ok((self.caller, body))
    }

    /// Verifies the body against the request's signature, and returns the caller.
    pub(crate) fn finish(self, body: &[u8]) -> Result<Caller, ApiError> {
        if let Some(pending) = self.pending {
            let digest = if pending.needs_body_digest() {
                sigv4::digest(body)
            } else {
                Default::default()
            };
            pending.finish(&digest)?;
        }
        Ok(self.caller)
    }
}

impl Authenticator {
    /// Creates the authenticator from validated options. `services` are the names of the services
    /// that this cluster implements.
    pub(crate) fn new(
        options: &Options,
        root: AccountId,
        iam: Arc<Iam>,
        services: impl Iterator<Item = &'static str>,
    ) -> Self {
        let mut services: Vec<_> = services.collect();
        services.sort_unstable();
        services.dedup();
        let verifier = |name: &'static str| {
            // Accept any signing region for these services. Most of them are global, so
            // clients sign for a region of their own choice. STS is in all regions, and a bucket
            // may be in any.
            let is_global = ["ce", "hearth", "iam", "organizations", "s3", "sts"].contains(&name);
            let scope = Scope {
                service: name.to_owned(),
                region: (!is_global).then(|| options.region.clone()),
            };
            (name, Verifier::new(scope))
        };
        let external = proxy::SERVICES.iter().map(|(name, _)| *name);
        // Clients sign requests to deployed API Gateway APIs with the separate service name
        // `execute-api`.
        let local = services.iter().copied().chain(["execute-api"]);
        let verifiers = local.chain(external).map(verifier);
        Self {
            mode: options.auth,
            root,
            initial_key: Arc::new(ManagementRootKey {
                id: options.access_key_id.clone(),
                secret: options.secret_access_key.0.clone(),
            }),
            iam,
            verifiers: verifiers.collect(),
            services,
        }
    }

    /// Returns the account that the operator's credentials belong to.
    pub(crate) fn root(&self) -> &AccountId {
        &self.root
    }

    /// Returns the names of the cluster's own services in credential scopes.
    pub(crate) fn services(&self) -> &[&'static str] {
        &self.services
    }

    /// Starts authenticating a request by checking its head. Credentials of the platform's own
    /// account are always rejected, even those of its functions.
    pub(crate) fn begin(
        &self,
        service: &str,
        parts: &Parts,
        unix_ms: u64,
    ) -> Result<UnverifiedCaller, ApiError> {
        let claimed = self.identify(service, parts, unix_ms)?;
        if claimed.caller.account.is_platform() {
            return Err(ApiError::access_denied(
                "This account is reserved for the platform.",
            ));
        }
        if self.mode == Auth::Any
            && !self
                .iam
                .directory
                .is_account_active(&claimed.caller.account)
        {
            return Err(ApiError::access_denied("This account is suspended."));
        }
        Ok(claimed)
    }

    fn identify(
        &self,
        service: &str,
        parts: &Parts,
        unix_ms: u64,
    ) -> Result<UnverifiedCaller, ApiError> {
        if self.mode == Auth::Any {
            // Reject requests from non-local web pages. Otherwise every web site that a developer
            // visits could use the developer's rights through the browser.
            if is_from_foreign_page(service, parts) {
                return Err(ApiError::access_denied(
                    "This cluster does not check signatures, so it accepts browser requests only from localhost.",
                ));
            }
            let access_key_id = named_key(parts);
            return Ok(UnverifiedCaller {
                caller: self.unchecked(service, access_key_id, parts),
                access_key_id: access_key_id.to_owned(),
                pending: None,
            });
        }
        let nanos = i128::from(unix_ms) * 1_000_000;
        let now =
            OffsetDateTime::from_unix_timestamp_nanos(nanos).unwrap_or(OffsetDateTime::UNIX_EPOCH);
        let (mut found, mut access_key_id) = (AccessKeyLookup::Invalid, String::new());
        let mut lookup = |key: &str, token: Option<&str>| {
            key.clone_into(&mut access_key_id);
            let secret;
            (found, secret) = self.find(key, token, unix_ms);
            secret
        };
        let verifier = self.verifiers.get(service).ok_or_else(|| {
            ApiError::access_denied(format!("Hearth does not have the service {service}."))
        })?;
        let pending = match parts.extensions.get::<BasicCredentials>() {
            Some(sent) => sent.verify(lookup).map(|()| None),
            None => {
                let lookup =
                    |key: &str, token: Option<&str>| lookup(key, token).map(SecretKey::new);
                verifier.begin(parts, lookup, now).map(Some)
            }
        };
        let pending = pending.map_err(|error| match found {
            AccessKeyLookup::Expired => ApiError::new(
                codes::EXPIRED_TOKEN,
                "The security token included in the request is expired",
            ),
            // Return an error that SDKs retry, because the key may just not have reached this
            // gateway yet. SDKs do not retry "the token is invalid".
            AccessKeyLookup::Unknown => {
                let text = "The gateway is still loading access keys and roles. Try again.";
                ApiError::service_unavailable(text).with_retry_after(1)
            }
            AccessKeyLookup::Invalid if self.is_former_root_key(&access_key_id) => {
                ApiError::new(codes::UNRECOGNIZED_CLIENT, FORMER_ROOT_KEY)
            }
            AccessKeyLookup::Invalid | AccessKeyLookup::Caller(_) => error,
        })?;
        if service == "s3" {
            unsigned::reject(parts)?;
        }
        match found {
            AccessKeyLookup::Caller(caller) => Ok(UnverifiedCaller {
                caller,
                access_key_id,
                pending,
            }),
            AccessKeyLookup::Invalid | AccessKeyLookup::Unknown | AccessKeyLookup::Expired => {
                Err(ApiError::new(
                    codes::UNRECOGNIZED_CLIENT,
                    "The security token included in the request is invalid.",
                ))
            }
        }
    }

    /// Returns the caller with these credentials, and the secret. The credentials of a suspended or
    /// deleted account are not found.
    fn find(
        &self,
        key: &str,
        token: Option<&str>,
        unix_ms: u64,
    ) -> (AccessKeyLookup, Option<String>) {
        let (found, secret) = self.find_in_any_account(key, token, unix_ms);
        match &found {
            AccessKeyLookup::Caller(caller) if caller.account != self.root => {
                let directory = &self.iam.directory;
                if directory.is_complete() && directory.is_account_active(&caller.account) {
                    (found, secret)
                } else {
                    (self.missing(), None)
                }
            }
            _ => (found, secret),
        }
    }

    fn find_in_any_account(
        &self,
        key: &str,
        token: Option<&str>,
        unix_ms: u64,
    ) -> (AccessKeyLookup, Option<String>) {
        let (directory, vault) = (&self.iam.directory, &self.iam.vaults.keys);
        if let Some(token) = token {
            let Some(session) = Session::open(key, token, &self.iam.vaults.sessions) else {
                return (AccessKeyLookup::Invalid, None);
            };
            if session.expires_ms <= unix_ms {
                return (AccessKeyLookup::Expired, None);
            }
            let origin = session.root_key_id.as_deref();
            if origin.is_some_and(|id| !self.is_root_key(id)) {
                return (self.missing(), None);
            }
            let secret = session.secret().to_owned();
            return match session::caller(&session, directory) {
                Some(caller) => (AccessKeyLookup::Caller(caller), Some(secret)),
                None => (self.missing(), None),
            };
        }
        let root_of = |account: AccountId| {
            AccessKeyLookup::Caller(Caller {
                key: Some(LongTermKey::Root(key.to_owned())),
                ..Caller::root(account)
            })
        };
        if let Some(own) = self.management_key(key) {
            return (root_of(self.root.clone()), Some(own.secret.clone()));
        }
        let decrypt = |account: &AccountId, encrypted: &str| {
            String::from_utf8(vault.open(&access_key_purpose(account, key), encrypted)?).ok()
        };
        if let Some((account, encrypted)) = directory.root_of(key) {
            return match decrypt(&account, &encrypted) {
                None => (AccessKeyLookup::Invalid, None),
                secret => (root_of(account), secret),
            };
        }
        let Some((account, user, encrypted)) = directory.user_of(key) else {
            return (self.missing(), None);
        };
        let Some(secret) = decrypt(&account, &encrypted) else {
            return (AccessKeyLookup::Invalid, None);
        };
        let caller = Caller {
            account,
            identity: Identity::User {
                name: user.entity.name.clone(),
                path: user.entity.path.clone(),
                id: user.entity.id.clone(),
            },
            source: None,
            issued_ms: None,
            lacks_mfa: false,
            key: Some(LongTermKey::User(key.to_owned())),
        };
        (AccessKeyLookup::Caller(caller), Some(secret))
    }

    /// Returns the management account's root key, if it has this id. No key is accepted before the
    /// directory is complete, because a restart would otherwise revive a replaced one.
    fn management_key(&self, id: &str) -> Option<Arc<ManagementRootKey>> {
        let directory = &self.iam.directory;
        if !directory.is_complete() {
            return None;
        }
        let rotated = directory.management_root_key();
        let current = rotated.as_ref().unwrap_or(&self.initial_key);
        bool::from(id.as_bytes().ct_eq(current.id.as_bytes())).then(|| Arc::clone(current))
    }

    /// Whether an id is that of the current root key of any account.
    pub(crate) fn is_root_key(&self, id: &str) -> bool {
        self.management_key(id).is_some() || self.iam.directory.root_of(id).is_some()
    }

    fn is_former_root_key(&self, id: &str) -> bool {
        let was_root = id == self.initial_key.id || id.starts_with(ManagementRootKey::ID_PREFIX);
        was_root && self.management_key(id).is_none()
    }

    /// Returns the lookup result for an access key whose owner is not in the IAM directory.
    fn missing(&self) -> AccessKeyLookup {
        if self.iam.directory.is_complete() {
            AccessKeyLookup::Invalid
        } else {
            AccessKeyLookup::Unknown
        }
    }

    /// Returns the caller of a request whose signature is not checked. This is normally the root
    /// user of the access key's account. For STS, it is the request's role session, if that is one
    /// of this cluster, because STS must propagate the session's tags.
    fn unchecked(&self, service: &str, key: &str, parts: &Parts) -> Caller {
        let token = parts.headers.get("x-amz-security-token");
        let token = token.and_then(|token| token.to_str().ok());
        let session = token.and_then(|token| Session::open(key, token, &self.iam.vaults.sessions));
        let known = session.as_ref().filter(|_| service == "sts");
        let known = known.and_then(|session| session::caller(session, &self.iam.directory));
        let account = session.and_then(|session| session.account.parse().ok());
        let account = || account.map_or_else(|| self.account_of(key), Caller::root);
        known.unwrap_or_else(account)
    }

    /// Returns the root caller of the account that an access key names. As in AWS emulators, an
    /// access key of 12 digits is taken as the account id.
    fn account_of(&self, key: &str) -> Caller {
        let member = || Some(self.iam.directory.root_of(key)?.0);
        let account = key.parse().ok().or_else(member);
        Caller::root(account.unwrap_or_else(|| self.root.clone()))
    }
}

/// Whether a page of another machine has caused a request. Links and images send no `Origin`, and
/// the query protocol runs any operation for a `GET`. Objects, APIs and function URLs may be linked.
fn is_from_foreign_page(service: &str, parts: &Parts) -> bool {
    if parts.headers.contains_key(ORIGIN) {
        return !parts.headers.get_all(ORIGIN).iter().all(is_local_origin);
    }
    let is_foreign = if let Some(site) = parts.headers.get("sec-fetch-site") {
        site == "cross-site"
    } else {
        // Browsers omit that header for plain HTTP to other names than `localhost`, and anyone can
        // register a name with a loopback address.
        let agent = parts.headers.get(USER_AGENT);
        parts.method.is_safe() && agent.is_some_and(|one| one.as_bytes().starts_with(b"Mozilla/"))
    };
    is_foreign && !["execute-api", "lambda", "s3"].contains(&service)
}

/// Whether a page with this origin was served from this machine: from `localhost`, a subdomain of
/// it, or a loopback address.
fn is_local_origin(origin: &HeaderValue) -> bool {
    // Harmless: an origin that is not a URL is not local, so it is denied.
    let Ok(origin) = Uri::try_from(origin.as_bytes()) else {
        return false;
    };
    let host = origin.host().unwrap_or_default();
    let address = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost"
        || host.ends_with(".localhost")
        || address.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Extracts the access key id from a request, without verifying its signature.
fn named_key(parts: &Parts) -> &str {
    if let Some(sent) = parts.extensions.get::<BasicCredentials>() {
        return sent.access_key_id();
    }
    let header = parts
        .headers
        .get(AUTHORIZATION)
        .and_then(|value| value.to_str().ok());
    let of_header = header
        .and_then(|text| text.split_once("Credential="))
        .map(|(_, rest)| rest);
    let query = parts.uri.query().unwrap_or_default();
    let of_query = query.split_once("X-Amz-Credential=").map(|(_, rest)| rest);
    let credential = of_header.or(of_query).unwrap_or_default();
    credential.split(['/', '%']).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use hearth_core::iam::IamEntity;
    use hearth_iam::Vaults;
    use hearth_kit::{Directory, Mirror, Update, WatchedKind};
    use hearth_node::NodeEnv;
    use hearth_node::config::Secret;
    use hearth_node::credentials::{ClusterKey, SessionOwner, Vault};

    use super::*;

    pub(super) fn authenticator(auth: Auth) -> Authenticator {
        let (authenticator, mirror) = with_mirror(auth);
        mirror.apply(Update {
            begins: true,
            completes: true,
            ..Update::default()
        });
        authenticator
    }

    fn with_mirror(auth: Auth) -> (Authenticator, Arc<Mirror>) {
        let mirror = Arc::new(Mirror::new([WatchedKind::of::<IamEntity>()]));
        let options = Options {
            auth,
            access_key_id: "AKID".into(),
            secret_access_key: Secret("hush".into()),
            ..Options::default()
        };
        let root = "000000000000".parse().unwrap();
        let iam = Arc::new(Iam {
            directory: Directory::new(Arc::clone(&mirror)),
            vaults: Arc::new(Vaults {
                keys: Vault::new(["k"], "c"),
                sessions: Vault::new(["k"], "c"),
                node_env: NodeEnv::system(),
            }),
            discovery: Default::default(),
        });
        let services = ["lambda"].into_iter();
        (Authenticator::new(&options, root, iam, services), mirror)
    }

    fn parts(authorization: &str) -> Parts {
        http::Request::builder()
            .header(AUTHORIZATION, authorization)
            .body(())
            .unwrap()
            .into_parts()
            .0
    }

    #[test]
    fn access_keys_of_users_open_in_a_cluster_with_another_id_and_root_secret() {
        let node_env = NodeEnv::system();
        let cluster_key = ClusterKey::generate(&node_env.random);
        let vaults = |cluster_id: &str| {
            let options = Options {
                cluster_id: cluster_id.into(),
                secret_access_key: Secret(format!("the root secret of {cluster_id}")),
                ..Options::default()
            };
            crate::iam(
                &options,
                &cluster_key,
                &node_env,
                &Arc::new(Mirror::new([])),
            )
            .0
        };
        let (old, restored) = (vaults("old"), vaults("restored"));
        let encrypted = old
            .vaults
            .keys
            .encrypt("p", b"key", &node_env.random)
            .unwrap();
        assert_eq!(restored.vaults.keys.open("p", &encrypted).unwrap(), b"key");
    }

    #[test]
    fn any_takes_twelve_digits_as_the_account() {
        let auth = authenticator(Auth::Any);
        let account = |text: &str| {
            let claimed = auth.begin("lambda", &parts(text), 0).unwrap();
            claimed.finish(b"").unwrap().account.to_string()
        };
        assert_eq!(
            account("AWS4-HMAC-SHA256 Credential=123456789012/2026/x, S=1"),
            "123456789012"
        );
        assert_eq!(
            account("AWS4-HMAC-SHA256 Credential=test/2026/x"),
            "000000000000"
        );
        assert_eq!(account("nothing"), "000000000000");
    }

    #[test]
    fn any_takes_a_session_of_this_cluster_for_its_account() {
        let auth = authenticator(Auth::Any);
        let random = NodeEnv::system().random;
        let issued = Session::issue(
            "123456789012".to_owned(),
            SessionOwner::Root,
            None,
            1,
            2,
            &auth.iam.vaults.sessions,
            &random,
        )
        .unwrap();
        let key = &issued.access_key_id;
        let mut request = parts(&format!("AWS4-HMAC-SHA256 Credential={key}/2030/x"));
        let account = |request: &Parts| {
            let claimed = auth.begin("lambda", request, 0).unwrap();
            claimed.finish(b"").unwrap().account.to_string()
        };
        assert_eq!(account(&request), "000000000000");
        let token = issued.token.parse().unwrap();
        request.headers.insert("x-amz-security-token", token);
        assert_eq!(account(&request), "123456789012");
    }

    #[test]
    fn any_lets_no_pages_of_other_machines_call() {
        let auth = authenticator(Auth::Any);
        let is_taken = |origin: &'static str| {
            let mut request = parts("nothing");
            request
                .headers
                .insert(ORIGIN, HeaderValue::from_static(origin));
            auth.begin("lambda", &request, 0).is_ok()
        };
        for local in [
            "http://localhost:3000",
            "https://app.localhost",
            "http://127.0.0.1:9000",
            "http://[::1]:80",
        ] {
            assert!(is_taken(local), "{local}");
        }
        for other in [
            "https://a.example",
            "https://localhost.a.example",
            "http://notlocalhost",
            "http://192.168.1.1",
            "null",
            "",
        ] {
            assert!(!is_taken(other), "{other}");
        }
    }

    #[test]
    fn the_root_key_of_the_options_is_not_accepted_while_a_rotation_could_be_unknown() {
        let (starting, _) = with_mirror(Auth::Sigv4);
        let found = starting.find("AKID", None, 0);
        assert!(matches!(found, (AccessKeyLookup::Unknown, None)));
        let found = authenticator(Auth::Sigv4).find("AKID", None, 0);
        assert!(matches!(found, (AccessKeyLookup::Caller(_), Some(_))));
    }

    #[test]
    fn a_session_of_another_root_key_is_invalid_whenever_it_was_issued() {
        let (auth, random) = (authenticator(Auth::Sigv4), NodeEnv::system().random);
        let is_valid = |root_key_id: &str| {
            let (account, origin) = (auth.root.to_string(), Some(root_key_id.to_owned()));
            let vault = &auth.iam.vaults.sessions;
            let issued = Session::issue(account, SessionOwner::Root, origin, 8, 9, vault, &random);
            let issued = issued.unwrap();
            let (_, secret) = auth.find(&issued.access_key_id, Some(&issued.token), 8);
            secret.is_some()
        };
        assert!(is_valid("AKID") && !is_valid("AKIAFORMER"));
    }

    #[test]
    fn a_link_to_a_foreign_name_cannot_call_an_operation() {
        for (service, agent, site, expected) in [
            ("iam", "Mozilla/5.0", None, true),
            ("iam", "Mozilla/5.0", Some("cross-site"), true),
            ("iam", "Mozilla/5.0", Some("same-origin"), false),
            ("iam", "Boto3/1.40", None, false),
            ("s3", "Mozilla/5.0", None, false),
        ] {
            let mut request = http::Request::get("/").header(USER_AGENT, agent);
            if let Some(site) = site {
                request = request.header("sec-fetch-site", site);
            }
            let (head, ()) = request.body(()).unwrap().into_parts();
            let found = is_from_foreign_page(service, &head);
            assert_eq!(found, expected, "{service} {agent} {site:?}");
        }
    }

    #[test]
    fn an_access_key_is_invalid_only_once_all_users_are_known() {
        let (auth, mirror) = with_mirror(Auth::Sigv4);
        let mut request = parts(
            "AWS4-HMAC-SHA256 Credential=AKIAU/20300102/us-east-1/lambda/aws4_request, SignedHeaders=host, Signature=0",
        );
        let date = "20300102T000000Z".parse().unwrap();
        request.headers.insert("x-amz-date", date);
        let status = || {
            let rejected = auth.begin("lambda", &request, 1_893_542_400_000);
            rejected.unwrap_err().status().as_u16()
        };
        assert_eq!(status(), 503);
        mirror.apply(Update {
            begins: true,
            completes: true,
            ..Update::default()
        });
        assert_eq!(status(), 403);
    }
}
