//! Signed requests from CLI commands to a gateway's AWS APIs.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use hearth_aws_protocol::sigv4::{self, SecretKey, Signer};
use hearth_core::names::{ENDPOINT_INFO_PATH, EndpointInfo};
use hearth_node::NodeEnv;
use http::{Method, Request, StatusCode};
use time::OffsetDateTime;

use crate::credentials::Credentials;
use crate::trial;

/// Timeout for a gateway's response. It is long because a Cost Explorer request makes the gateway
/// query all workers, and an invocation may wait for a sandbox.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The region for which requests to global services are signed.
const REGION: &str = "us-east-1";

/// A client for a gateway's AWS APIs, which signs its requests.
pub(crate) struct AwsClient {
    http: reqwest::Client,
    url: String,
    access_key_id: String,
    secret: String,
    session_token: Option<String>,
    region: String,
    pub(crate) node_env: NodeEnv,
}

impl AwsClient {
    /// Creates a client with the root user's credentials.
    pub(crate) fn new(gateway: &str) -> anyhow::Result<Self> {
        let root = trial::root_credentials(gateway)?;
        Self::at(&format!("http://{gateway}"), root, None, None)
    }

    /// Creates a client for a URL. With HTTPS, it trusts `ca_bundle` besides the system's CAs.
    pub(crate) fn at(
        url: &str,
        key: Credentials,
        session_token: Option<String>,
        ca_bundle: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let mut http = reqwest::Client::builder()
            .no_proxy()
            // Each request has a new connection, so that a load balancer spreads them.
            .pool_max_idle_per_host(0)
            .timeout(TIMEOUT);
        if url.starts_with("http://") {
            http = http.tls_certs_only(Vec::new());
        } else if let Some(file) = ca_bundle {
            let pem = std::fs::read(file).with_context(|| format!("reading {}", file.display()))?;
            http = http.tls_certs_merge(reqwest::Certificate::from_pem_bundle(&pem)?);
        }
        Ok(Self {
            http: http.build()?,
            url: url.trim_end_matches('/').to_owned(),
            access_key_id: key.access_key_id,
            secret: key.secret_access_key,
            session_token,
            region: REGION.to_owned(),
            node_env: NodeEnv::system(),
        })
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Asks the gateway for the cluster's region, which the requests to regional services need.
    pub(crate) async fn in_cluster_region(mut self) -> anyhow::Result<Self> {
        let request = self.http.get(format!("{}{ENDPOINT_INFO_PATH}", self.url));
        let response = request
            .send()
            .await
            .and_then(reqwest::Response::error_for_status);
        let response = response.with_context(|| format!("asking {}", self.url))?;
        let info = serde_json::from_slice::<EndpointInfo>(&response.bytes().await?);
        self.region = info
            .with_context(|| format!("{} is not a gateway", self.url))?
            .region;
        Ok(self)
    }

    /// Sends a POST, and returns the status and the body of the response.
    pub(crate) async fn post(
        &self,
        service: &str,
        headers: &[(&str, &str)],
        body: String,
    ) -> anyhow::Result<(StatusCode, String)> {
        let mut request = Request::post(format!("{}/", self.url));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        self.send(service, request.body(body)?).await
    }

    /// Sends a request to Lambda's API, and returns the status and the body of the response.
    pub(crate) async fn lambda(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> anyhow::Result<(StatusCode, String)> {
        self.request("lambda", method, path, body).await
    }

    /// Sends a request to a path, and returns the status and the body of the response.
    pub(crate) async fn request(
        &self,
        service: &str,
        method: Method,
        path: &str,
        body: String,
    ) -> anyhow::Result<(StatusCode, String)> {
        let request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.url));
        self.send(service, request.body(body)?).await
    }

    async fn send(
        &self,
        service: &str,
        request: Request<String>,
    ) -> anyhow::Result<(StatusCode, String)> {
        let (mut parts, body) = request.into_parts();
        let signer = Signer {
            access_key_id: &self.access_key_id,
            secret: &SecretKey::new(self.secret.clone()),
            session_token: self.session_token.as_deref(),
            region: &self.region,
            service,
        };
        let now_s = i64::try_from(self.node_env.clock.unix_ms() / 1_000)?;
        let now = OffsetDateTime::from_unix_timestamp(now_s)?;
        sigv4::sign(&mut parts, body.as_bytes(), signer, now)?;
        let request = reqwest::Request::try_from(Request::from_parts(parts, body))?;
        let response = self.http.execute(request).await;
        let response = response.with_context(|| format!("asking {}", self.url))?;
        let (status, body) = (response.status(), response.bytes().await?);
        Ok((status, String::from_utf8_lossy(&body).into_owned()))
    }
}
