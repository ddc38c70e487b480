//! Signed requests from CLI commands to a gateway's AWS APIs.

use std::time::Duration;

use anyhow::Context as _;
use hearth_aws_protocol::sigv4::{self, SecretKey, Signer};
use hearth_node::NodeEnv;
use http::{Request, StatusCode};
use time::OffsetDateTime;

use crate::trial;

/// Timeout for a gateway's response. It is long because a Cost Explorer request makes the gateway
/// query all workers.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The region for which requests to global services are signed.
const REGION: &str = "us-east-1";

/// A client for a gateway's global AWS APIs, which signs requests with the root user's credentials.
pub(crate) struct AwsClient {
    http: reqwest::Client,
    url: String,
    access_key_id: String,
    secret: SecretKey,
    pub(crate) node_env: NodeEnv,
}

impl AwsClient {
    pub(crate) fn new(gateway: &str) -> anyhow::Result<Self> {
        let root = trial::root_credentials(gateway)?;
        Ok(Self {
            // The gateway is reached without TLS, so the client needs no CAs.
            http: reqwest::Client::builder()
                .no_proxy()
                .timeout(TIMEOUT)
                .tls_certs_only(Vec::new())
                .build()?,
            url: format!("http://{gateway}/"),
            access_key_id: root.access_key_id,
            secret: SecretKey::new(root.secret_access_key),
            node_env: NodeEnv::system(),
        })
    }

    /// Sends a POST, and returns the status and the body of the response.
    pub(crate) async fn post(
        &self,
        service: &str,
        headers: &[(&str, &str)],
        body: String,
    ) -> anyhow::Result<(StatusCode, String)> {
        let mut request = Request::post(&self.url);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let (mut parts, ()) = request.body(())?.into_parts();
        let signer = Signer {
            access_key_id: &self.access_key_id,
            secret: &self.secret,
            session_token: None,
            region: REGION,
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
