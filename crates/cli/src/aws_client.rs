//! Signed requests from CLI commands to a gateway's AWS APIs.

use std::time::Duration;

use anyhow::Context as _;
use hearth_aws_protocol::sigv4::{self, SecretKey, Signer};
use hearth_core::names::{ENDPOINT_INFO_PATH, EndpointInfo};
use hearth_node::NodeEnv;
use http::{Method, Request, StatusCode};
use time::OffsetDateTime;

use crate::trial;

/// Timeout for a gateway's response. It is long because a Cost Explorer request makes the gateway
/// query all workers, and an invocation may wait for a sandbox.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The region for which requests to global services are signed.
const REGION: &str = "us-east-1";

/// A client for a gateway's AWS APIs, which signs requests with the root user's credentials.
pub(crate) struct AwsClient {
    http: reqwest::Client,
    url: String,
    access_key_id: String,
    secret: String,
    region: String,
    pub(crate) node_env: NodeEnv,
}

impl AwsClient {
    pub(crate) fn new(gateway: &str) -> anyhow::Result<Self> {
        let root = trial::root_credentials(gateway)?;
        Ok(Self {
            // The gateway is reached without TLS, so the client needs no CAs.
            http: reqwest::Client::builder()
                .no_proxy()
                // Each request has a new connection, so that a load balancer spreads them.
                .pool_max_idle_per_host(0)
                .timeout(TIMEOUT)
                .tls_certs_only(Vec::new())
                .build()?,
            url: format!("http://{gateway}"),
            access_key_id: root.access_key_id,
            secret: root.secret_access_key,
            region: REGION.to_owned(),
            node_env: NodeEnv::system(),
        })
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
        let request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.url));
        self.send("lambda", request.body(body)?).await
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
            session_token: None,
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
