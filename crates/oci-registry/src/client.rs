//! One request to a registry: its URL, its authentication and its status. The requests for images
//! are in [`crate::pull`].
//!
//! ```text
//! GET -> 200
//! GET -> 401 Basic  -> GET with name and password
//! GET -> 401 Bearer -> GET realm (with name and password, if any) -> token -> GET with the token
//! ```
//!
//! A token is cached for its repository until a registry rejects it.

use std::path::Path;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_core::bounded::cache::Cache;
use hearth_core::ids::AccountId;
use hearth_core::image::Reference;
use hearth_node::blocking;
use parking_lot::Mutex;
use reqwest::header::{ACCEPT, AUTHORIZATION, HeaderValue, WWW_AUTHENTICATE};
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, Response, StatusCode, Url};
use serde::Deserialize;

use crate::challenge::{self, Challenge};
use crate::credentials::{self, Credentials};
use crate::error::RegistryError;
use crate::options::RegistryOptions;

/// The longest wait for a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of redirects that are followed. Redirects are needed because registries send
/// clients to the storage server that holds a layer.
const REDIRECTS_MAX: usize = 5;
/// The largest response from a token server, in bytes.
const TOKEN_MAX_BYTES: usize = 256 * 1024;
/// The maximum number of cached registry tokens.
const TOKENS_MAX: usize = 256;

/// The tokens by host and repository.
type Tokens = Cache<(String, String), HeaderValue, TOKENS_MAX>;

/// The size and modification time of the CA file, used to detect that it was replaced. `None` if
/// there is no file.
type FileStamp = Option<(u64, SystemTime)>;

/// A client for registries. Each node has one.
#[derive(Debug)]
pub struct Registry {
    pub(crate) options: RegistryOptions,
    /// The HTTP client, with the stamp of the CA file that it was built from.
    ///
    /// It is created at the first request, because it reads the system's CAs, which a node without
    /// images need not have. A failure is not cached, because the operator may repair the CA file
    /// while the node runs. The client is rebuilt when that file is replaced, because a node may
    /// outlive a registry's CA.
    http: Mutex<Option<(FileStamp, Client)>>,
    /// The cache of bearer tokens. It avoids a token request for each layer of an image, because
    /// token servers limit the rate of requests.
    tokens: Tokens,
}

/// One request to one host.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RegistryRequest<'a> {
    pub(crate) host: &'a str,
    pub(crate) repository: &'a str,
    /// The path below the repository: `manifests/TAG`.
    pub(crate) path: &'a str,
    pub(crate) accept: &'static str,
}

impl RegistryRequest<'_> {
    /// Returns the host and repository that a password or a token is for.
    fn scope(&self) -> (String, String) {
        (self.host.to_owned(), self.repository.to_owned())
    }

    /// Returns the name of the requested object, for error messages.
    pub(crate) fn object_name(&self) -> String {
        let thing = match self.path.split_once('/') {
            Some(("manifests", expected)) if expected.starts_with("sha256:") => {
                format!("@{expected}")
            }
            Some(("manifests", tag)) => format!(":{tag}"),
            Some((_, digest)) => format!(" {digest}"),
            None => String::new(),
        };
        format!("{}{thing}", self.repository)
    }

    pub(crate) fn unreachable(&self, reason: impl Into<String>) -> RegistryError {
        RegistryError::Unreachable {
            host: self.host.to_owned(),
            reason: reason.into(),
        }
    }

    pub(crate) fn protocol(&self, reason: impl Into<String>) -> RegistryError {
        RegistryError::Protocol {
            host: self.host.to_owned(),
            reason: reason.into(),
        }
    }

    fn denied(&self) -> RegistryError {
        RegistryError::Denied {
            host: self.host.to_owned(),
            what: self.object_name(),
        }
    }
}

/// Reads the credentials for a host and a repository from a credentials file. Returns `None` if
/// there is no file.
async fn read(
    file: &Path,
    host: &str,
    repository: &str,
) -> Result<Option<Credentials>, RegistryError> {
    if file.as_os_str().is_empty() {
        return Ok(None);
    }
    let (file, host, repository) = (file.to_owned(), host.to_owned(), repository.to_owned());
    let read = blocking::run(move || credentials::read(&file, &host, &repository)).await;
    read.unwrap_or_else(|error| {
        Err(RegistryError::Credentials {
            reason: error.to_string(),
        })
    })
}

impl Registry {
    /// Returns a client with these options.
    #[must_use]
    pub fn new(options: RegistryOptions) -> Self {
        Self {
            options,
            http: Mutex::default(),
            tokens: Cache::default(),
        }
    }

    fn http(&self, question: &RegistryRequest<'_>) -> Result<Client, RegistryError> {
        // Record the CA file's size and modification time before reading it, so that a file that
        // changes during the read is read again next time.
        let stamp = stamp(&self.options.ca);
        let mut cached = self.http.lock();
        // If the CA file is missing, assume that it is being replaced and keep using the cached
        // client.
        if let Some((known, client)) = &*cached
            && (stamp.is_none() || *known == stamp)
        {
            return Ok(client.clone());
        }
        let created = build(&self.options).map_err(|reason| question.unreachable(reason))?;
        *cached = Some((stamp, created.clone()));
        Ok(created)
    }

    /// Sends a request, with authentication if the registry asks for it. The returned response has
    /// the status 200.
    pub(crate) async fn get(
        &self,
        question: &RegistryRequest<'_>,
    ) -> Result<Response, RegistryError> {
        let scheme = self.options.scheme(question.host);
        let RegistryRequest {
            host,
            repository,
            path,
            ..
        } = question;
        let url = format!("{scheme}://{host}/v2/{repository}/{path}");
        let url: Url = url
            .parse()
            .map_err(|_| question.protocol("its address is none"))?;
        let cached = self.tokens.get(&question.scope());
        if let Some(token) = cached {
            let response = self.send(question, url.clone(), Some(token)).await?;
            if !is_rejection(response.status()) {
                return check_status(question, response);
            }
            self.tokens.remove(&question.scope());
        }
        let first = self.send(question, url.clone(), None).await?;
        let response = if first.status() == StatusCode::UNAUTHORIZED {
            let authorization = self.authorization(question, &first).await?;
            self.send(question, url, Some(authorization)).await?
        } else {
            first
        };
        check_status(question, response)
    }

    async fn send(
        &self,
        question: &RegistryRequest<'_>,
        url: Url,
        authorization: Option<HeaderValue>,
    ) -> Result<Response, RegistryError> {
        let mut request = self
            .http(question)?
            .get(url)
            .header(ACCEPT, question.accept);
        if let Some(value) = authorization {
            request = request.header(AUTHORIZATION, value);
        }
        request
            .send()
            .await
            .map_err(|error| question.unreachable(cause(error)))
    }

    /// Returns the authorization that a registry asks for in its 401 response.
    async fn authorization(
        &self,
        question: &RegistryRequest<'_>,
        rejection: &Response,
    ) -> Result<HeaderValue, RegistryError> {
        let headers = rejection.headers().get_all(WWW_AUTHENTICATE);
        // Harmless: A challenge that is not ASCII is unusable. Without another, the pull is denied.
        let challenge = headers
            .iter()
            .filter_map(|header| header.to_str().ok())
            .find_map(challenge::parse)
            .ok_or_else(|| question.denied())?;
        let credentials = self.credentials(question).await?;
        match (challenge, credentials) {
            (Challenge::Basic, Some(credentials)) => {
                basic(&credentials).ok_or_else(|| question.denied())
            }
            (Challenge::Basic, None) => Err(question.denied()),
            (Challenge::Bearer { realm, service }, credentials) => {
                let url = self.token_url(question, &realm, service.as_deref())?;
                let token = self.token(question, url, credentials).await?;
                self.tokens.insert(question.scope(), token.clone());
                Ok(token)
            }
        }
    }

    async fn credentials(
        &self,
        question: &RegistryRequest<'_>,
    ) -> Result<Option<Credentials>, RegistryError> {
        let found = read(
            &self.options.credentials,
            question.host,
            question.repository,
        )
        .await?;
        if found.is_some() || question.host != self.options.ecr {
            return Ok(found);
        }
        read(&self.options.ecr_login, question.host, question.repository).await
    }

    /// Returns the account whose ECR repository has this image, if it is in one.
    pub fn owner(&self, reference: &Reference) -> Option<AccountId> {
        let reference = self.options.resolve_ecr(reference);
        let (account, _) = reference.repository.split_once('/')?;
        let is_ecr = reference.host.eq_ignore_ascii_case(&self.options.ecr);
        account.parse().ok().filter(|_| is_ecr)
    }

    /// Returns the login for pushes to the ECR repositories below `namespace`, as `name:password`.
    /// The empty namespace is the whole registry. `None`: the options have none.
    ///
    /// # Errors
    /// The file cannot be read.
    pub async fn login(&self, namespace: &str) -> Result<Option<String>, RegistryError> {
        let found = read(&self.options.ecr_login, &self.options.ecr, namespace).await?;
        Ok(found.map(|found| format!("{}:{}", found.name, found.password)))
    }

    /// Returns the URL that issues a token. Plain HTTP is rejected if the options do not allow it,
    /// because the request may carry a password.
    fn token_url(
        &self,
        question: &RegistryRequest<'_>,
        realm: &str,
        service: Option<&str>,
    ) -> Result<Url, RegistryError> {
        let mut url: Url = realm
            .parse()
            .map_err(|_| question.protocol("the URL of its token server is missing or invalid"))?;
        if !is_allowed(&self.options, &url) {
            let text = "its token server uses plain HTTP; add that host to registries.plain_http to allow it";
            return Err(question.protocol(text));
        }
        {
            let mut query = url.query_pairs_mut();
            if let Some(service) = service {
                query.append_pair("service", service);
            }
            query.append_pair("scope", &format!("repository:{}:pull", question.repository));
        }
        Ok(url)
    }

    async fn token(
        &self,
        question: &RegistryRequest<'_>,
        url: Url,
        credentials: Option<Credentials>,
    ) -> Result<HeaderValue, RegistryError> {
        #[derive(Deserialize)]
        struct TokenResponse {
            #[serde(default)]
            token: String,
            #[serde(default)]
            access_token: String,
        }
        let authorization = credentials.as_ref().and_then(basic);
        let response = self.send(question, url, authorization).await?;
        match response.status() {
            StatusCode::OK => {}
            status if status.is_client_error() && !is_retryable(status) => {
                return Err(question.denied());
            }
            status => {
                return Err(
                    question.unreachable(format!("its token server responded with {status}"))
                );
            }
        }
        let bytes = read_limited(question, response, TOKEN_MAX_BYTES).await?;
        let unusable = || question.protocol("its token server returned no token");
        let reply: TokenResponse = serde_json::from_slice(&bytes).map_err(|_| unusable())?;
        let token = if reply.token.is_empty() {
            reply.access_token
        } else {
            reply.token
        };
        if token.is_empty() {
            return Err(unusable());
        }
        secret(format!("Bearer {token}")).ok_or_else(unusable)
    }
}

/// Returns the response, or the error for its status.
fn check_status(
    question: &RegistryRequest<'_>,
    response: Response,
) -> Result<Response, RegistryError> {
    match response.status() {
        StatusCode::OK => Ok(response),
        status if is_rejection(status) => Err(question.denied()),
        StatusCode::NOT_FOUND => Err(RegistryError::NotFound {
            host: question.host.to_owned(),
            what: question.object_name(),
        }),
        status if is_retryable(status) => {
            Err(question.unreachable(format!("it responded with {status}")))
        }
        status => Err(question.protocol(format!("it responded with {status}"))),
    }
}

fn is_rejection(status: StatusCode) -> bool {
    status == StatusCode::UNAUTHORIZED || status == StatusCode::FORBIDDEN
}

/// Whether the same request may succeed a moment later.
fn is_retryable(status: StatusCode) -> bool {
    let is_later = status == StatusCode::REQUEST_TIMEOUT || status == StatusCode::TOO_MANY_REQUESTS;
    is_later || status.is_server_error()
}

// Harmless: The stamp only detects changes. Reading the file reports its error.
fn stamp(file: &Path) -> FileStamp {
    let metadata = std::fs::metadata(file).ok()?;
    Some((metadata.len(), metadata.modified().ok()?))
}

fn build(options: &RegistryOptions) -> Result<Client, String> {
    let rules = options.clone();
    let redirects = Policy::custom(move |attempt| {
        if attempt.previous().len() > REDIRECTS_MAX {
            return attempt.error("too many redirects");
        }
        if is_allowed(&rules, attempt.url()) {
            attempt.follow()
        } else {
            attempt.error("a redirect to plain HTTP, which registries.plain_http does not allow")
        }
    });
    let mut builder = Client::builder()
        .user_agent(concat!("hearth/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(CONNECT_TIMEOUT)
        .read_timeout(options.timeout.0)
        .redirect(redirects);
    if !options.ca.as_os_str().is_empty() {
        let failed = |reason: String| {
            format!("the file of the option registries.ca cannot be used: {reason}")
        };
        let pem = std::fs::read(&options.ca).map_err(|error| failed(error.to_string()))?;
        let certificates =
            Certificate::from_pem_bundle(&pem).map_err(|error| failed(error.to_string()))?;
        builder = builder.tls_certs_merge(certificates);
    }
    builder.build().map_err(cause)
}

/// Whether a URL may be used: HTTPS always, plain HTTP if the operator allows it for the host.
fn is_allowed(options: &RegistryOptions, url: &Url) -> bool {
    let Some(host) = url.host_str() else {
        return false;
    };
    let is_plain = |authority: &str| options.scheme(authority) == "http";
    match (url.scheme(), url.port()) {
        ("https", _) => true,
        ("http", Some(port)) => is_plain(&format!("{host}:{port}")),
        // A parsed URL omits the default port 80. Check the host with `:80` too, because the
        // options always give a port for a host name without a dot.
        ("http", None) => is_plain(host) || is_plain(&format!("{host}:80")),
        _ => false,
    }
}

fn basic(credentials: &Credentials) -> Option<HeaderValue> {
    let both = format!("{}:{}", credentials.name, credentials.password);
    secret(format!("Basic {}", STANDARD.encode(both)))
}

/// Returns a header value that is marked as sensitive, so that it is never logged.
fn secret(text: String) -> Option<HeaderValue> {
    let mut value = HeaderValue::try_from(text).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// Returns the text of the innermost cause, which is the most precise. The text has no URL, because
/// a URL may carry a signature.
pub(crate) fn cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |e| e.source());
    causes.last().map_or_else(String::new, ToString::to_string)
}

/// Reads a whole response. A response that is too long is an error.
pub(crate) async fn read_limited(
    question: &RegistryRequest<'_>,
    mut response: Response,
    max: usize,
) -> Result<Vec<u8>, RegistryError> {
    let mut bytes = Vec::new();
    while let Some(chunk) = response
        .chunk()
        .await
        .map_err(|error| question.unreachable(cause(error)))?
    {
        if bytes.len() + chunk.len() > max {
            return Err(question.protocol(format!(
                "{} is larger than {max} bytes",
                question.object_name()
            )));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_allowed_to_a_host_with_or_without_its_usual_port() {
        let options = RegistryOptions {
            plain_http: vec!["gitea:80".into(), "a.io".into(), "b.io:5000".into()],
            ..RegistryOptions::default()
        };
        for (url, allowed) in [
            ("http://gitea:80/v2/token", true),
            ("http://gitea/v2/token", true),
            ("http://gitea:5000/v2/token", false),
            ("http://a.io/token", true),
            ("http://b.io:5000/token", true),
            ("http://b.io/token", false),
            ("https://c.io/token", true),
            ("ftp://a.io/token", false),
        ] {
            let url: Url = url.parse().unwrap();
            assert_eq!(is_allowed(&options, &url), allowed, "{url}");
        }
    }
}
