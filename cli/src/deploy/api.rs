//! The calls of `hearth deploy` to Lambda, S3, IAM and STS.

use anyhow::{Context as _, bail};
use bytes::Bytes;
use hearth_core::ids::Digest;
use http::{HeaderMap, Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use crate::aws_client::{AwsClient, json_body, read};
use crate::inspect::text::escape;

const FUNCTIONS: &str = "/2025-03-07/web-functions";
const LOGS_POLICY: &str = "arn:aws:iam::aws:policy/service-role/AWSLambdaBasicExecutionRole";

/// A client for one web function.
pub(super) struct WebFunctionClient {
    client: AwsClient,
    account: String,
    name: String,
}

/// Returns the text of the first XML element with a name.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    rest.split('<').next()
}

/// Returns the body of an XML response. The error code `tolerated` counts as a success.
fn check_xml((status, body): (StatusCode, String), tolerated: &str) -> anyhow::Result<String> {
    if status.is_success() || element(&body, "Code") == Some(tolerated) {
        return Ok(body);
    }
    bail!(element(&body, "Message").map_or_else(|| status.to_string(), escape))
}

async fn query(client: &AwsClient, service: &str, form: &[(&str, &str)]) -> anyhow::Result<String> {
    let field = |(name, value): &(_, &str)| {
        format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC))
    };
    let body = Vec::from_iter(form.iter().map(field)).join("&");
    let headers = [("content-type", "application/x-www-form-urlencoded")];
    check_xml(
        client.post(service, &headers, body).await?,
        "EntityAlreadyExists",
    )
}

impl WebFunctionClient {
    pub(super) async fn new(client: AwsClient, name: &str) -> anyhow::Result<Self> {
        let form = [("Action", "GetCallerIdentity"), ("Version", "2011-06-15")];
        let identity = query(&client, "sts", &form).await?;
        let account = element(&identity, "Account").context("STS named no account")?;
        Ok(Self {
            client,
            account: account.to_owned(),
            name: name.to_owned(),
        })
    }

    /// Returns the URL of an endpoint's domain name.
    pub(super) fn url(&self, domain: &str) -> String {
        let id = domain.split('.').next().unwrap_or_default();
        self.client.urls().web_endpoint(id)
    }

    /// Returns the response of an operation, or `None` if a GET finds nothing.
    async fn send(
        &self,
        method: Method,
        path: &str,
        input: &Value,
    ) -> anyhow::Result<Option<Value>> {
        let is_get = method == Method::GET;
        let body = if is_get {
            String::new()
        } else {
            input.to_string()
        };
        let (status, body) = self.client.request("lambda", method, path, body).await?;
        let output = json_body(status, &body)?;
        if status.is_success() || (is_get && status == StatusCode::NOT_FOUND) {
            return Ok(status.is_success().then_some(output));
        }
        let message = ["message", "Message"]
            .iter()
            .find_map(|name| output[name].as_str());
        bail!(message.map_or_else(|| format!("the gateway responded with {status}"), escape))
    }

    /// Reads the function or one of its parts. `path` is relative to the function.
    pub(super) async fn get(&self, path: &str) -> anyhow::Result<Option<Value>> {
        let path = format!("{FUNCTIONS}/{}{path}", self.name);
        self.send(Method::GET, &path, &Value::Null).await
    }

    /// Calls an operation on the function.
    pub(super) async fn call(
        &self,
        method: Method,
        path: &str,
        input: &Value,
    ) -> anyhow::Result<Value> {
        let path = format!("{FUNCTIONS}/{}{path}", self.name);
        let output = self.send(method, &path, input).await?;
        output.context("the function was deleted during the deployment")
    }

    /// Returns the revision whose settings a deployment keeps: the newest active one, or else the
    /// newest. It is null for a new function.
    pub(super) async fn newest_revision(&self) -> anyhow::Result<Value> {
        if self.get("").await?.is_none() {
            return Ok(Value::Null);
        }
        let list = self
            .call(Method::POST, "/list-revisions", &json!({}))
            .await?;
        let all = list["revisions"].as_array().map_or(&[][..], Vec::as_slice);
        let newest = all
            .iter()
            .find(|one| one["state"] == "Active")
            .or_else(|| all.first());
        match newest.and_then(|one| one["revisionId"].as_str()) {
            Some(id) => {
                self.call(Method::GET, &format!("/revisions/{id}"), &Value::Null)
                    .await
            }
            None => Ok(Value::Null),
        }
    }

    /// Returns the names of the endpoints that serve each new revision.
    pub(super) async fn following_endpoints(&self) -> anyhow::Result<Vec<String>> {
        let filter =
            json!({ "filters": [{ "name": "autoDeploymentMode", "values": ["LatestRevision"] }] });
        let list = self.call(Method::POST, "/list-endpoints", &filter).await?;
        let all = list["endpoints"].as_array().into_iter().flatten();
        Ok(all
            .filter_map(|one| one["endpointName"].as_str().map(escape))
            .collect())
    }

    /// Creates a revision, and the function if it is new. Returns the revision's id.
    pub(super) async fn create_revision(&self, config: Value) -> anyhow::Result<String> {
        let created = if self.get("").await?.is_some() {
            self.call(Method::POST, "/revisions", &config).await?
        } else {
            let input = json!({ "functionName": self.name, "revisionConfig": config });
            let function = self.send(Method::PUT, FUNCTIONS, &input).await?;
            function.unwrap_or_default()["revision"].take()
        };
        let id = created["revisionId"].as_str().map(str::to_owned);
        id.context("the response has no revision")
    }

    /// Creates the function's role unless it exists, and returns its ARN.
    pub(super) async fn create_role(&self) -> anyhow::Result<String> {
        let mut role = format!("hearth-web-{}", self.name);
        if role.len() > 64 {
            // Two long names must not share a role.
            role.replace_range(56.., &Digest::of(self.name.as_bytes()).to_string()[..8]);
        }
        let statement = json!({
            "Effect": "Allow",
            "Principal": { "Service": "lambda.amazonaws.com" },
            "Action": "sts:AssumeRole",
        });
        let trust = json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string();
        for (action, member) in [
            ("CreateRole", ("AssumeRolePolicyDocument", trust.as_str())),
            ("AttachRolePolicy", ("PolicyArn", LOGS_POLICY)),
        ] {
            let form = [
                ("Action", action),
                ("Version", "2010-05-08"),
                ("RoleName", &role),
                member,
            ];
            let done = query(&self.client, "iam", &form).await;
            done.with_context(|| {
                format!("creating the role {role} (or use --execution-role-arn)")
            })?;
        }
        Ok(format!("arn:aws:iam::{}:role/{role}", self.account))
    }

    async fn s3(&self, method: Method, path: &str, body: Bytes) -> anyhow::Result<()> {
        let response = self
            .client
            .send_to("s3", method, path, HeaderMap::new(), body);
        check_xml(read(response.await?).await?, "BucketAlreadyOwnedByYou").map(drop)
    }

    /// Uploads an archive, and returns its bucket and key.
    pub(super) async fn upload(
        &self,
        bucket: Option<&str>,
        zip: Vec<u8>,
    ) -> anyhow::Result<(String, String)> {
        let own = format!("hearth-web-{}", self.account);
        if bucket.is_none() {
            let region = self.client.region();
            let config = format!(
                "<CreateBucketConfiguration><LocationConstraint>{region}</LocationConstraint></CreateBucketConfiguration>"
            );
            let body = if region == "us-east-1" {
                String::new()
            } else {
                config
            };
            let created = self.s3(Method::PUT, &format!("/{own}"), body.into()).await;
            created.with_context(|| format!("creating the bucket {own} (or use --bucket-name)"))?;
        }
        let bucket = bucket.map_or(own, str::to_owned);
        let key = format!("{}/{}.zip", self.name, self.client.node_env.random.uuid());
        eprintln!("Uploading {} kB", zip.len().div_ceil(1_000));
        let uploaded = self
            .s3(Method::PUT, &format!("/{bucket}/{key}"), zip.into())
            .await;
        uploaded.with_context(|| format!("uploading to the bucket {bucket}"))?;
        Ok((bucket, key))
    }

    pub(super) async fn delete_upload(&self, bucket: &str, key: &str) {
        let path = format!("/{bucket}/{key}");
        if let Err(error) = self.s3(Method::DELETE, &path, Bytes::new()).await {
            eprintln!("warning: s3:/{path} is no longer needed, but was not deleted: {error:#}");
        }
    }
}
