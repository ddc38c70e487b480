//! `hearth try`: creates a function, invokes it and deletes it. This shows whether a cluster works.
//!
//! `helm test` runs it in a pod, and `make test SUITE=kubernetes` uses it to generate load.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{Cursor, Write as _};
use std::time::Duration;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_aws_protocol::xml::first_text;
use hearth_node::NodeEnv;
use hearth_node::config::HumanDuration;
use http::{HeaderValue, Method, StatusCode};
use serde_json::{Value, json};
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use crate::aws_client::{AwsClient, json_body, read};
use crate::connection::Trust;
use crate::credentials::{self, Credentials};
use crate::{role, variable};

/// The number of clients that invoke at the same time.
const CLIENTS: usize = 4;
/// The longest time until a new function is active. A worker may have to prepare its code.
const ACTIVE_WITHIN: Duration = Duration::from_secs(120);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of distinct errors that are printed.
const ERRORS_SHOWN: usize = 10;
/// The ARN of a role that does not exist. It is the function's execution role on clusters that do
/// not check roles.
const UNCHECKED_ROLE: &str = "arn:aws:iam::000000000000:role/hearth-try";
const TRUST_POLICY: &str = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":{"Service":"lambda.amazonaws.com"},"Action":"sts:AssumeRole"}]}"#;
/// The maximum number of attempts to create the function. Retries are needed because a newly
/// created role may not have reached every gateway yet.
const CREATE_ATTEMPTS: usize = 50;
const EVENT: &str = r#"{"hearth":"try"}"#;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct TryArgs {
    /// Address of a gateway or a load balancer. [default: AWS_ENDPOINT_URL, then the cluster of
    /// `hearth context show`, then 127.0.0.1:9100]
    #[arg(long, value_name = "HOST:PORT")]
    gateway: Option<String>,
    /// Runtime of the function: python, nodejs or ruby, in a version that is installed.
    #[arg(long, default_value = "python3.11")]
    runtime: String,
    /// Invoke the function repeatedly for this duration, or until Ctrl-C. [default: invoke once]
    #[arg(long = "for", value_name = "TIME")]
    time: Option<HumanDuration>,
    /// Also list the resources of these services, which shows that their storage works.
    #[arg(long, value_delimiter = ',', value_name = "SERVICES")]
    storage: Vec<StorageService>,
    /// Do not verify the gateway's certificate. The secret key is not sent, but an impostor could
    /// fake the result and replay the requests.
    #[arg(long)]
    no_verify_ssl: bool,
}

/// A service whose data is not in the controllers.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum StorageService {
    S3,
    Dynamodb,
    Kinesis,
}

/// A gateway, and the credentials for it.
struct GatewayTarget {
    client: AwsClient,
}

/// The results of the invocations.
#[derive(Debug, Default)]
struct TrialResults {
    done: u64,
    /// The number of times that each error occurred.
    failed: BTreeMap<String, u64>,
}

pub(crate) async fn run(args: TryArgs) -> anyhow::Result<()> {
    let node_env = NodeEnv::system();
    let trust = if args.no_verify_ssl {
        Trust::Unverified
    } else {
        Trust::configured()?
    };
    let client = AwsClient::as_root(args.gateway, &trust).await?;
    let client = client.in_cluster_region();
    let gateway = GatewayTarget { client };
    for service in args.storage {
        gateway.list(service).await?;
    }
    let name = format!("hearth-try-{:016x}", node_env.random.u64());
    let mut has_role = false;
    let tried = Box::pin(async {
        gateway
            .create_with_role(&name, &args.runtime, &mut has_role)
            .await?;
        anyhow::Ok(gateway.run(&name, args.time).await)
    });
    let tried = tried.await;
    let mut deleted = gateway.delete(&name).await;
    if has_role {
        let request = format!("DeleteRole&RoleName={name}");
        deleted = deleted.and(gateway.call_iam(&request).await.map(drop));
    }
    let outcome = tried?;
    println!("{}", outcome.text());
    deleted.with_context(|| format!("deleting the function {name}"))?;
    if outcome.done == 0 || !outcome.failed.is_empty() {
        bail!("invocations failed");
    }
    Ok(())
}

/// An error response of Lambda's API.
#[derive(Debug, thiserror::Error)]
#[error("{message}: {status}")]
struct LambdaError {
    status: StatusCode,
    code: Option<HeaderValue>,
    message: String,
}

fn is_invalid_parameter(error: &anyhow::Error) -> bool {
    let response = error.downcast_ref::<LambdaError>();
    let code = response.and_then(|response| response.code.as_ref());
    code.is_some_and(|code| code == "InvalidParameterValueException")
}

/// Returns the root credentials from Hearth's own environment variables, or else from the `AWS_*`
/// variables that `hearth up` prints. The `AWS_*` variables may hold real AWS keys, so they are
/// used only if `gateway` is the host of `AWS_ENDPOINT_URL`, for which they were set.
pub(crate) fn root_credentials(gateway: &str) -> anyhow::Result<Credentials> {
    if let Some(root) = credentials::from_env()? {
        return Ok(root);
    }
    if endpoint().as_deref() != Some(gateway) {
        return crate::context::root_credentials_for(gateway).with_context(|| format!(
            "no credentials for {gateway}: set the variables that `hearth up` prints, AWS_ENDPOINT_URL too"
        ));
    }
    let pair = (
        variable("AWS_ACCESS_KEY_ID"),
        variable("AWS_SECRET_ACCESS_KEY"),
    );
    let (Some(access_key_id), Some(secret_access_key)) = pair else {
        bail!("no credentials: set the variables that `hearth up` prints");
    };
    Ok(Credentials {
        access_key_id,
        secret_access_key,
    })
}

/// Returns `given`, else the gateway of `AWS_ENDPOINT_URL`, of the context, or of `hearth up`.
pub(crate) fn choose_gateway(given: Option<String>) -> anyhow::Result<String> {
    if let Some(gateway) = given.or_else(endpoint) {
        return Ok(gateway);
    }
    let context = crate::context::ClusterContext::find()?;
    let gateway = context.and_then(|context| context.gateways().into_iter().next());
    Ok(gateway.unwrap_or_else(|| "127.0.0.1:9100".to_owned()))
}

/// Returns the gateway that AWS clients use: host and port of `AWS_ENDPOINT_URL`, or the whole URL
/// if it requires TLS.
fn endpoint() -> Option<String> {
    let url = variable("AWS_ENDPOINT_URL")?;
    // `hearth exec` sets an HTTPS URL also for a gateway on loopback.
    let local = url
        .strip_prefix("https://")
        .filter(|addr| addr.starts_with("127.0.0.1:"));
    let addr = local.or_else(|| url.strip_prefix("http://"));
    Some(addr.unwrap_or(&url).trim_end_matches('/').to_owned())
}

impl GatewayTarget {
    async fn run(&self, name: &str, time: Option<HumanDuration>) -> TrialResults {
        let Some(time) = time else {
            let mut outcome = TrialResults::default();
            outcome.add(self.invoke(name).await);
            return outcome;
        };
        println!("{name} is invoked by {CLIENTS} clients");
        let stopping = tokio_util::sync::CancellationToken::new();
        let client = || async {
            let mut outcome = TrialResults::default();
            while !stopping.is_cancelled() {
                outcome.add(self.invoke(name).await);
            }
            outcome
        };
        let clients = futures::future::join_all(std::iter::repeat_with(client).take(CLIENTS));
        let end = async {
            // Harmless: the time limit and the signal both complete the trial.
            let _ = tokio::time::timeout(time.0, role::stop_signal()).await;
            stopping.cancel();
        };
        let (outcomes, ()) = tokio::join!(clients, end);
        outcomes
            .into_iter()
            .fold(TrialResults::default(), TrialResults::and)
    }

    /// Calls an operation of Lambda at `/2015-03-31/functions{path}`, and returns its output.
    async fn call_lambda(&self, method: Method, path: &str, body: String) -> anyhow::Result<Value> {
        let path = format!("/2015-03-31/functions{path}");
        let response = self.client.lambda(method, &path, body).await?;
        let code = response.headers().get("x-amzn-errortype").cloned();
        let (status, body) = read(response).await?;
        let output = json_body(status, &body)?;
        if !status.is_success() {
            let message = output["message"]
                .as_str()
                .or_else(|| output["Message"].as_str());
            let message = message.unwrap_or(&body).to_owned();
            bail!(LambdaError {
                status,
                code,
                message
            });
        }
        Ok(output)
    }

    /// Lists the resources of a service.
    async fn list(&self, service: StorageService) -> anyhow::Result<()> {
        let (name, target, content_type) = match service {
            StorageService::S3 => ("s3", None, ""),
            StorageService::Dynamodb => (
                "dynamodb",
                Some("DynamoDB_20120810.ListTables"),
                "application/x-amz-json-1.0",
            ),
            StorageService::Kinesis => (
                "kinesis",
                Some("Kinesis_20131202.ListStreams"),
                "application/x-amz-json-1.1",
            ),
        };
        let response = match target {
            Some(target) => {
                let headers = [("x-amz-target", target), ("content-type", content_type)];
                self.client.post(name, &headers, "{}".to_owned()).await
            }
            None => (self.client.request(name, Method::GET, "/", String::new())).await,
        };
        let (status, body) = response.with_context(|| format!("{name} does not respond"))?;
        anyhow::ensure!(status.is_success(), "{name} returns {status}: {body}");
        println!("{name} responds");
        Ok(())
    }

    /// Calls an action of IAM. `action` includes its parameters.
    async fn call_iam(&self, action: &str) -> anyhow::Result<String> {
        let headers = [("content-type", "application/x-www-form-urlencoded")];
        let form = format!("Version=2010-05-08&Action={action}");
        let (status, body) = self.client.post("iam", &headers, form).await?;
        anyhow::ensure!(status.is_success(), "IAM returns {status}: {body}");
        Ok(body)
    }

    /// Creates the function. If the cluster enforces execution roles, this first creates a role
    /// without permissions, and sets `has_role`.
    async fn create_with_role(
        &self,
        name: &str,
        runtime: &str,
        has_role: &mut bool,
    ) -> anyhow::Result<()> {
        let mut role = UNCHECKED_ROLE.to_owned();
        for _ in 1..CREATE_ATTEMPTS {
            match self.create(name, runtime, &role).await {
                // Lambda rejects an unusable role like any invalid parameter. If the cause is another
                // one, the last attempt returns it.
                Err(error) if is_invalid_parameter(&error) => {}
                created => return created,
            }
            if !*has_role {
                let request =
                    format!("CreateRole&RoleName={name}&AssumeRolePolicyDocument={TRUST_POLICY}");
                let response = self.call_iam(&request).await?;
                *has_role = true;
                role = first_text(&response, "Arn").context("IAM returns no role")?;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        self.create(name, runtime, &role).await
    }

    /// Creates the function and waits until it can be invoked.
    async fn create(&self, name: &str, runtime: &str, role: &str) -> anyhow::Result<()> {
        let (handler, zip_file) = program(runtime)?;
        let input = json!({
            "FunctionName": name,
            "Runtime": runtime,
            "Handler": handler,
            "Role": role,
            "Code": { "ZipFile": STANDARD.encode(zip_file) },
            "Description": "Made by `hearth try`",
        });
        let created = self.call_lambda(Method::POST, "", input.to_string()).await;
        let mut function = created.context("cannot create the function")?;
        let path = format!("/{name}/configuration");
        let waiting = async {
            while function["State"] == "Pending" {
                tokio::time::sleep(CHECK_INTERVAL).await;
                let found = self.call_lambda(Method::GET, &path, String::new()).await;
                function = found.context("cannot get the function")?;
            }
            anyhow::Ok(())
        };
        let waited = tokio::time::timeout(ACTIVE_WITHIN, waiting).await;
        waited.context("the function does not become active: is a worker ready?")??;
        if function["State"] != "Active" {
            bail!(
                "the function is {}: {}",
                function["State"],
                function["StateReason"]
            );
        }
        Ok(())
    }

    /// Invokes the function once over a new connection, as a newly started client would.
    async fn invoke(&self, name: &str) -> anyhow::Result<()> {
        let path = format!("/{name}/invocations");
        let invoked = self
            .call_lambda(Method::POST, &path, EVENT.to_owned())
            .await;
        let payload = invoked.context("cannot invoke the function")?;
        if payload != serde_json::from_str::<Value>(EVENT)? {
            bail!("the function returned {payload}");
        }
        Ok(())
    }

    async fn delete(&self, name: &str) -> anyhow::Result<()> {
        let path = format!("/2015-03-31/functions/{name}");
        let deleted = self.client.lambda(Method::DELETE, &path, String::new());
        let (status, body) = read(deleted.await?).await?;
        let is_gone = status.is_success() || status == StatusCode::NOT_FOUND;
        anyhow::ensure!(is_gone, "cannot delete the function: {body}: {status}");
        Ok(())
    }
}

impl TrialResults {
    fn add(&mut self, invoked: anyhow::Result<()>) {
        match invoked {
            Ok(()) => self.done += 1,
            Err(error) => self.fail(format!("{error:#}"), 1),
        }
    }

    fn fail(&mut self, error: String, times: u64) {
        let is_known = self.failed.contains_key(&error);
        let error = if is_known || self.failed.len() < ERRORS_SHOWN {
            error
        } else {
            "other errors".to_owned()
        };
        *self.failed.entry(error).or_default() += times;
    }

    fn and(mut self, other: Self) -> Self {
        self.done += other.done;
        for (error, times) in other.failed {
            self.fail(error, times);
        }
        self
    }

    /// Formats the results for people and for scripts. The first line has the number of invocations
    /// and the number of failures.
    fn text(&self) -> String {
        let failed: u64 = self.failed.values().sum();
        let mut text = format!("{} invocations, {failed} failed", self.done + failed);
        for (error, times) in &self.failed {
            // Harmless: writing to a `String` cannot fail.
            let _ = write!(text, "\n{times} times: {error}");
        }
        text
    }
}

/// Returns the handler name and the zip archive of a function that echoes its event.
fn program(runtime: &str) -> anyhow::Result<(&'static str, Vec<u8>)> {
    let (handler, file, code) = if runtime.starts_with("python") {
        (
            "app.handler",
            "app.py",
            "def handler(event, context):\n    return event\n",
        )
    } else if runtime.starts_with("nodejs") {
        (
            "app.handler",
            "app.js",
            "exports.handler = async (event) => event;\n",
        )
    } else if runtime.starts_with("ruby") {
        (
            "app.handler",
            "app.rb",
            "def handler(event:, context:)\n  event\nend\n",
        )
    } else {
        bail!("there is no function for {runtime}: name a runtime of python, nodejs or ruby");
    };
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    archive.start_file(file, SimpleFileOptions::default().unix_permissions(0o644))?;
    archive.write_all(code.as_bytes())?;
    Ok((handler, archive.finish()?.into_inner()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_counted_and_shown() {
        let mut outcome = TrialResults::default();
        outcome.add(Ok(()));
        let mut other = TrialResults::default();
        other.add(Err(anyhow::anyhow!("refused")));
        other.add(Err(anyhow::anyhow!("refused")));
        let text = outcome.and(other).text();
        assert_eq!(text, "3 invocations, 2 failed\n2 times: refused");
    }

    #[test]
    fn errors_that_all_differ_take_no_more_room_than_some() {
        let mut outcome = TrialResults::default();
        for n in 0..100 {
            outcome.fail(format!("error {n}"), 1);
        }
        assert_eq!(outcome.failed.len(), ERRORS_SHOWN + 1);
        assert!(outcome.text().starts_with("100 invocations, 100 failed\n"));
    }

    #[test]
    fn a_runtime_without_a_function_is_rejected() {
        assert_eq!(program("nodejs22.x").unwrap().0, "app.handler");
        let rejected = program("java21").unwrap_err().to_string();
        assert!(rejected.contains("java21"), "{rejected}");
    }
}
