//! The client of an OpenID Connect provider: the authorization code flow with PKCE (RFC 7636), the
//! device flow (RFC 8628), refresh, and revocation (RFC 7009).

use std::net::Ipv4Addr;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hearth_node::NodeEnv;
use reqwest::Url;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio::net::TcpListener;

use super::profile::{LoginSettings, Tokens};
use super::{callback, form, http_client};

pub(super) const FORM: &str = "application/x-www-form-urlencoded";
/// The time that a person has to sign in.
const SIGN_IN_TIMEOUT: Duration = Duration::from_mins(10);
const TOO_LATE: &str = "the sign-in timed out after 10 minutes";

pub(super) struct IdentityProvider<'a> {
    settings: &'a LoginSettings,
    http: reqwest::Client,
    discovery: Value,
}

/// Returns the claims of a token. The gateway verifies its signature.
pub(super) fn claims(token: &str) -> anyhow::Result<Value> {
    let json = token
        .split('.')
        .nth(1)
        .and_then(|part| URL_SAFE_NO_PAD.decode(part).ok());
    // Harmless: the next line fails without the parser's text, which may quote the token.
    let claims = json.and_then(|json| serde_json::from_slice(&json).ok());
    claims.context("the provider's ID token is not a signed JWT")
}

fn random_text() -> String {
    URL_SAFE_NO_PAD.encode(NodeEnv::system().random.bytes(32))
}

/// Parses a URL that may receive tokens: one with TLS, or one of this machine.
fn secure_url(text: &str) -> anyhow::Result<Url> {
    let url = Url::parse(text).with_context(|| format!("{text:?} is not a URL"))?;
    let is_local = matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"));
    ensure!(
        url.scheme() == "https" || url.scheme() == "http" && is_local,
        "the provider's URL {url} must begin with https://"
    );
    Ok(url)
}

/// Returns a provider's text without the characters that control a terminal.
fn printable(value: &Value) -> String {
    let text = value.as_str().unwrap_or_default().chars();
    text.filter(|c| !c.is_control()).take(2_000).collect()
}

/// Returns a response, or its OAuth error.
fn success(response: Value) -> anyhow::Result<Value> {
    let (error, description) = (
        printable(&response["error"]),
        printable(&response["error_description"]),
    );
    ensure!(
        error.is_empty(),
        "the provider responded with {error} {description}"
    );
    Ok(response)
}

fn tokens(response: Value) -> anyhow::Result<Tokens> {
    let response = success(response)?;
    let text = |name: &str| response[name].as_str().map(str::to_owned);
    Ok(Tokens {
        id_token: text("id_token")
            .context("the provider sent no ID token: the scopes need openid")?,
        refresh_token: text("refresh_token"),
    })
}

fn open_browser(url: &Url) {
    let usual = if cfg!(target_os = "macos") {
        "open"
    } else {
        "xdg-open"
    };
    let program = std::env::var_os("BROWSER").unwrap_or_else(|| usual.into());
    let mut browser = tokio::process::Command::new(program);
    browser.arg(url.as_str()).stdin(Stdio::null());
    // Harmless: without a browser, the person opens the printed URL.
    let _ = browser.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
}

impl<'a> IdentityProvider<'a> {
    pub(super) async fn discover(settings: &'a LoginSettings) -> anyhow::Result<Self> {
        let issuer = settings.issuer.trim_end_matches('/');
        let url = secure_url(&format!("{issuer}/.well-known/openid-configuration"))?;
        let http = http_client(issuer, settings.ca_bundle.as_deref())?;
        let reading = async {
            let body = http
                .get(url)
                .send()
                .await?
                .error_for_status()?
                .bytes()
                .await?;
            anyhow::Ok(serde_json::from_slice::<Value>(&body)?)
        };
        let discovery = reading.await.with_context(|| {
            format!(
                "no OpenID Connect provider responds at {issuer} (a private CA needs --ca-bundle)"
            )
        })?;
        let named = printable(&discovery["issuer"]);
        ensure!(
            named.trim_end_matches('/') == issuer,
            "the provider's issuer is {named:?}, not {issuer:?}"
        );
        Ok(Self {
            settings,
            http,
            discovery,
        })
    }

    fn endpoint(&self, name: &str) -> anyhow::Result<Url> {
        let url = self.discovery[name].as_str();
        secure_url(url.with_context(|| format!("the provider has no {name}"))?)
    }

    fn scope(&self) -> String {
        let supported = self.discovery["scopes_supported"].as_array();
        let is_supported =
            |scope: &&str| supported.is_none_or(|all| all.iter().any(|one| one == scope));
        let optional = ["email", "profile", "offline_access"]
            .into_iter()
            .filter(is_supported);
        let usual = || {
            ["openid"]
                .into_iter()
                .chain(optional)
                .collect::<Vec<_>>()
                .join(" ")
        };
        self.settings.scope.clone().unwrap_or_else(usual)
    }

    /// Posts a form as this client, and returns the response, which may be an OAuth error.
    async fn post(&self, endpoint: &str, fields: &[(&str, &str)]) -> anyhow::Result<Value> {
        let (url, id) = (self.endpoint(endpoint)?, self.settings.client_id.as_str());
        let mut request = self.http.post(url.clone()).header("content-type", FORM);
        if let Some(secret) = &self.settings.client_secret {
            // RFC 6749, section 2.3.1: both parts are encoded as in a form.
            let encoded = form(&[(id, secret)])?;
            let (id, secret) = encoded.split_once('=').unwrap_or_default();
            request = request.basic_auth(id, Some(secret));
        }
        let request = request.body(form(&[fields, &[("client_id", id)]].concat())?);
        let request = request.header("accept", "application/json");
        let response = request
            .send()
            .await
            .with_context(|| format!("asking {url}"))?;
        let (status, body) = (response.status(), response.bytes().await?);
        // Harmless: a revocation has no body, and the other callers reject a missing member.
        let body: Value = serde_json::from_slice(&body).unwrap_or(Value::Null);
        ensure!(
            status.is_success() || body["error"].is_string(),
            "{url} responded with {status}"
        );
        Ok(body)
    }

    pub(super) async fn browser_flow(&self, opens_browser: bool) -> anyhow::Result<Tokens> {
        let port = self.settings.port.unwrap_or_default();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener = listener.with_context(|| format!("listening on port {port}"))?;
        let _marker = hearth_node::own_ports::PortMarker::new(listener.local_addr()?.port());
        let redirect = format!("http://{}{}", listener.local_addr()?, callback::PATH);
        let (verifier, state, nonce, scope) =
            (random_text(), random_text(), random_text(), self.scope());
        let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(&verifier));
        let mut url = self.endpoint("authorization_endpoint")?;
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", self.settings.client_id.as_str()),
            ("redirect_uri", redirect.as_str()),
            ("scope", scope.as_str()),
            ("state", state.as_str()),
            ("nonce", nonce.as_str()),
            ("code_challenge", challenge.as_str()),
            ("code_challenge_method", "S256"),
        ]);
        // OpenID Connect Core, section 11: a provider ignores `offline_access` without consent.
        if scope.contains("offline_access") {
            url.query_pairs_mut().append_pair("prompt", "consent");
        }
        eprintln!(
            "Sign in at this URL. On a machine without a browser, use --device.\n\n  {url}\n"
        );
        if opens_browser {
            open_browser(&url);
        }
        let received = tokio::time::timeout(SIGN_IN_TIMEOUT, callback::receive(listener, &state));
        let received = success(Value::from_iter(received.await.context(TOO_LATE)??))?;
        let is_own = |issuer: &Value| *issuer == self.discovery["issuer"];
        ensure!(
            received.get("iss").is_none_or(is_own),
            "another provider has responded"
        );
        let fields = [
            ("grant_type", "authorization_code"),
            (
                "code",
                received["code"]
                    .as_str()
                    .context("the provider sent no code")?,
            ),
            ("redirect_uri", redirect.as_str()),
            ("code_verifier", verifier.as_str()),
        ];
        let tokens = tokens(self.post("token_endpoint", &fields).await?)?;
        ensure!(
            claims(&tokens.id_token)?["nonce"] == nonce,
            "the ID token belongs to another sign-in"
        );
        Ok(tokens)
    }

    pub(super) async fn device_flow(&self) -> anyhow::Result<Tokens> {
        let scope = self.scope();
        let started = self
            .post(
                "device_authorization_endpoint",
                &[("scope", scope.as_str())],
            )
            .await?;
        let started = success(started)?;
        let url = [
            "verification_uri_complete",
            "verification_uri",
            "verification_url",
        ];
        let url = url.into_iter().find_map(|name| started.get(name));
        let (url, code) = (
            printable(url.context("the provider sent no URL")?),
            printable(&started["user_code"]),
        );
        eprintln!("On any device, sign in at this URL with the code {code}\n\n  {url}\n");
        let fields = [
            ("grant_type", "urn:ietf:params:oauth:grant-type:device_code"),
            (
                "device_code",
                started["device_code"].as_str().unwrap_or_default(),
            ),
        ];
        let mut interval_s = started["interval"].as_u64().unwrap_or(5).clamp(1, 60);
        let polling = async {
            loop {
                tokio::time::sleep(Duration::from_secs(interval_s)).await;
                let response = self.post("token_endpoint", &fields).await?;
                match response["error"].as_str() {
                    Some("authorization_pending") => {}
                    Some("slow_down") => interval_s += 5,
                    Some("expired_token") => bail!("the code has expired: run the command again"),
                    Some(_) | None => return tokens(response),
                }
            }
        };
        tokio::time::timeout(SIGN_IN_TIMEOUT, polling)
            .await
            .context(TOO_LATE)?
    }

    pub(super) async fn refresh(&self, refresh_token: &str) -> anyhow::Result<Tokens> {
        let fields = [
            ("grant_type", "refresh_token"),
            ("refresh_token", refresh_token),
        ];
        let mut tokens = tokens(self.post("token_endpoint", &fields).await?)?;
        tokens
            .refresh_token
            .get_or_insert_with(|| refresh_token.to_owned());
        Ok(tokens)
    }

    pub(super) async fn revoke(&self, refresh_token: &str) -> anyhow::Result<()> {
        let fields = [
            ("token", refresh_token),
            ("token_type_hint", "refresh_token"),
        ];
        success(self.post("revocation_endpoint", &fields).await?).map(drop)
    }
}
