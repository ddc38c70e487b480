//! Sign-in links. A signed request creates one, and the console's page exchanges its code for a
//! session of the same caller. This is not a service's operation, because it needs the caller's
//! session token, which handlers do not see.

use std::net::IpAddr;
use std::sync::Arc;

use hearth_api::sign_in;
use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::proxy::reply::json_response;
use hearth_core::limits::SESSION_MAX_S;
use hearth_kit::{BodyLimit, Caller, Identity, RequestInfo};
use hearth_lambda::codes;
use hearth_node::credentials::{Session, SessionOwner, TemporaryCredentials};
use hearth_routing::client_address;
use http::StatusCode;
use http::request::Parts;
use hyper::body::Incoming;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Console, error_response};
use crate::app::App;
use crate::endpoint::PublicEndpoint;
use crate::http::audit::AuditRecord;
use crate::http::handler::{Client, HandledResponse, full};
use crate::http::signed::{self, Signer};
use crate::{platform, services, session};

/// The path at which a POST, signed for the service `hearth`, creates a link to the console.
pub const SIGN_IN_LINK_PATH: &str = "/_hearth/console/links";
pub(super) const REDEEM_PATH: &str = "/_console/signin";
const BODY_LIMIT: BodyLimit = BodyLimit::new(1 << 10);

#[derive(Clone, Copy, Debug)]
pub(in crate::http) enum SignInStep {
    CreateLink,
    Redeem,
}

impl SignInStep {
    /// Returns the name in the audit log.
    fn operation(self) -> &'static str {
        match self {
            Self::CreateLink => "CreateSignInLink",
            Self::Redeem => "ConsoleLogin",
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RedeemRequest {
    code: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SessionCredentials {
    access_key_id: String,
    secret_access_key: String,
    session_token: String,
    /// Seconds since 1970.
    expiration: u64,
}

pub(in crate::http) async fn handle(
    app: &Arc<App>,
    step: SignInStep,
    client: Client<'_>,
    parts: &Parts,
    body: &mut Incoming,
    audit: &mut AuditRecord,
) -> HandledResponse {
    (audit.service, audit.operation) = ("hearth", Some(step.operation()));
    let mut must_close = false;
    let reject = |rejection: signed::SignedRequestRejection| {
        must_close = rejection.must_close;
        rejection.error
    };
    let mut record = |signer: &Signer| {
        audit.set_caller(&signer.caller);
        audit.begin_call(signer, step.operation(), parts);
    };
    let handled = async {
        match step {
            SignInStep::CreateLink => {
                let read = signed::read(app, "hearth", client, parts, body, || Ok(BODY_LIMIT));
                let signer = read.await.map_err(reject)?.signer;
                record(&signer);
                create_link(app, &signer, parts).await
            }
            SignInStep::Redeem => {
                let read = signed::read_body(app, client, parts, body, BODY_LIMIT);
                let sent = read.await.map_err(reject)?;
                let (mut caller, credentials) = redeem(app, client.source.ip, &sent).await?;
                caller.source = Some(client.source);
                let access_key_id = credentials.access_key_id.clone();
                record(&Signer {
                    caller,
                    access_key_id,
                });
                Ok(json!(credentials))
            }
        }
    };
    let response = match handled.await {
        Ok(output) => json_response(StatusCode::OK, &output),
        Err(error) => {
            audit.set_error(&error);
            error_response(error.status(), error.message())
        }
    };
    HandledResponse {
        response: response.map(full),
        must_close,
    }
}

fn console(app: &App) -> Result<&Console, ApiError> {
    let text = "This gateway serves no console: see the table [console] of its options.";
    let console = PublicEndpoint::from_app(app).console.as_ref();
    console.ok_or_else(|| ApiError::new(codes::RESOURCE_NOT_FOUND, text))
}

/// Needs no permission, like `sts:GetSessionToken`, because it grants none.
async fn create_link(app: &Arc<App>, signer: &Signer, parts: &Parts) -> Result<Value, ApiError> {
    let url = console(app)?.url(app, parts);
    let session = issue_session(app, signer, parts)
        .ok_or_else(|| ApiError::access_denied("These credentials cannot sign in."))?;
    let expires_ms = session
        .expires_ms
        .min(app.unix_ms() + sign_in::CODE_LIFETIME_MS);
    let credentials = SessionCredentials {
        access_key_id: session.access_key_id,
        secret_access_key: session.secret,
        session_token: session.token,
        expiration: session.expires_ms / 1_000,
    };
    let content = json!(credentials).to_string();
    let cx = platform::context(app, &signer.caller, RequestInfo::default());
    let code = sign_in::create(&cx, content.as_bytes(), expires_ms, &app.node_env.random).await?;
    let url = format!("{url}/#signin={code}");
    Ok(json!({"Url": url, "Arn": signer.caller.arn(), "Expiration": expires_ms / 1_000}))
}

/// Issues a session of the signer. One that comes from another session keeps its policies, its
/// expiry and its issue time, so that a revocation by `aws:TokenIssueTime` applies to both.
fn issue_session(app: &App, signer: &Signer, parts: &Parts) -> Option<TemporaryCredentials> {
    let (caller, vault) = (&signer.caller, &app.iam.vaults.sessions);
    let mut issued_ms = app.unix_ms();
    let mut expires_ms = issued_ms + u64::from(SESSION_MAX_S) * 1_000;
    let owner = match (caller.identity.clone(), caller.issued_ms) {
        (Identity::Root, None) => SessionOwner::Console { user: None },
        (Identity::User { name, id, .. }, None) => SessionOwner::Console {
            user: Some((name, id)),
        },
        _ => {
            let token = parts.headers.get("x-amz-security-token")?.to_str().ok()?;
            let parent = Session::open(&signer.access_key_id, token, vault)?;
            (issued_ms, expires_ms) = (parent.issued_ms, parent.expires_ms.min(expires_ms));
            parent.owner
        }
    };
    let (account, random) = (caller.account.to_string(), &app.node_env.random);
    let root_key_id = caller.root_key_id();
    Session::issue(
        account,
        owner,
        root_key_id,
        issued_ms,
        expires_ms,
        vault,
        random,
    )
}

async fn redeem(
    app: &Arc<App>,
    ip: IpAddr,
    body: &[u8],
) -> Result<(Caller, SessionCredentials), ApiError> {
    let invalid = || {
        let text = "This link has expired or was already used. `hearth console` prints a new one.";
        ApiError::access_denied(text)
    };
    let request: RedeemRequest = serde_json::from_slice(body).map_err(|_| invalid())?;
    services::check_started(app)?;
    let address = client_address(ip).to_string();
    let permit = console(app)?.sign_ins.acquire(&address);
    let permit = tokio::time::timeout(app.options.control_timeout.0, permit).await;
    let _permit = permit.map_err(|_| hearth_lambda::errors::too_busy())?;
    let anonymous = Caller::anonymous(app.auth.root().clone());
    let cx = platform::context(app, &anonymous, RequestInfo::default());
    let content = sign_in::redeem(&cx, &request.code).await?;
    let found = content.and_then(|content| {
        // Harmless: unreadable credentials are rejected like an expired link. The parser's error
        // could quote them.
        let found: SessionCredentials = serde_json::from_slice(&content).ok()?;
        let vault = &app.iam.vaults.sessions;
        let session = Session::open(&found.access_key_id, &found.session_token, vault)?;
        Some((session::caller(&session, &app.iam.directory)?, found))
    });
    found.ok_or_else(invalid)
}
