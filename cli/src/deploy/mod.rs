//! `hearth deploy`: from a server's directory to a URL. It follows `aws lambda-web deploy`, and uses
//! only public APIs. `project` builds the code, `archive` copies and packs files, and `api` has the calls.

mod api;
mod archive;
mod project;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use hearth_core::web::{
    COMMAND, DEFAULT_PORT, ENTRY_POINT, IMAGE_BUCKET, IMAGE_RUNTIME, MEMORY_SIZE, REQUIRE_START,
    ServerSettings, is_free_port,
};
use http::Method;
use serde_json::{Value, json};

use self::api::WebFunctionClient;
use crate::inspect::ConnectionArgs;
use crate::inspect::text::escape;

const EXAMPLES: &str = "\
Examples:
  hearth deploy .
  hearth deploy shop --env LOG_LEVEL=debug --auth-type IamAuth
  hearth deploy blog --runtime ruby3.4 --command 'ruby server.rb'
  hearth deploy --name wiki --image registry.example.com/wiki:3 --port 8080

A later deployment keeps the settings that you omit.";

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The number of polls between two lines of progress.
const POLLS_PER_NOTICE: u32 = 240;

/// The variable that says that a revision's command or entry point was found in its project, and is
/// not the user's choice. The next deployment looks again.
const DETECTED: &str = "HEARTH_DEPLOY_DETECTED_START";

type Variables = BTreeMap<String, String>;

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DeployArgs {
    /// The directory of the server. Hidden files such as .env are not deployed.
    #[arg(required_unless_present = "image", conflicts_with = "image")]
    directory: Option<PathBuf>,
    /// The name of the web function. [default: the directory's name]
    #[arg(long)]
    name: Option<String>,
    /// Run a container image instead of a directory.
    #[arg(long, value_name = "URI", requires = "name", conflicts_with_all = ["runtime", "entry_point"])]
    image: Option<String>,
    /// The runtime, such as python3.12. [default: nodejs24.x, python3.13 or provided.al2023, by the files]
    #[arg(long)]
    runtime: Option<String>,
    /// The file that starts a Node.js server, or the package of a Go server.
    #[arg(long, value_name = "PATH", conflicts_with = "command")]
    entry_point: Option<String>,
    /// The shell command that starts the server. It may use $PORT. [default: from a Procfile, package.json or the sources]
    #[arg(long)]
    command: Option<String>,
    /// Deploy the files as they are, without installing dependencies or compiling.
    #[arg(long)]
    no_build: bool,
    /// Set an environment variable, also for the build. You can repeat this option.
    #[arg(long, value_name = "KEY=VALUE", value_parser = variable)]
    env: Vec<(String, String)>,
    /// Remove an environment variable of an earlier deployment.
    #[arg(long, value_name = "KEY")]
    unset_env: Vec<String>,
    /// The port of a server that ignores PORT. [default: 3000]
    #[arg(long)]
    port: Option<u16>,
    /// The memory of a sandbox, which gets one CPU for each 1,024 MB. [default: 2048]
    #[arg(long, value_name = "MB")]
    memory_size: Option<u32>,
    /// The time limit of a request. [default: 30]
    #[arg(long, value_name = "SECONDS")]
    timeout_seconds: Option<u32>,
    /// The number of requests that one sandbox serves at a time. [default: 64]
    #[arg(long, value_name = "COUNT")]
    max_concurrency_per_environment: Option<u32>,
    /// The server's role. [default: a new role hearth-web-NAME, which may only write logs]
    #[arg(long, value_name = "ARN")]
    execution_role_arn: Option<String>,
    /// An existing bucket for the upload. [default: hearth-web-ACCOUNT, which is created]
    #[arg(long, value_name = "NAME")]
    bucket_name: Option<String>,
    /// The endpoint to create or update.
    #[arg(long, value_name = "NAME", default_value = "dev")]
    endpoint_name: String,
    /// Whether the endpoint is public, or needs signed requests. [default: ApplicationManaged, which is public]
    #[arg(long, value_parser = ["ApplicationManaged", "IamAuth"])]
    auth_type: Option<String>,
    /// The maximum number of sandboxes of the endpoint.
    #[arg(long, value_name = "COUNT")]
    max_environments: Option<u32>,
    /// The maximum number of requests in a second: 100, 200 and so on.
    #[arg(long, value_name = "COUNT")]
    rate_limit: Option<u32>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

fn variable(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

impl DeployArgs {
    fn function_name(&self) -> anyhow::Result<String> {
        let name = match (&self.name, &self.directory) {
            (None, Some(directory)) => {
                let path = directory.canonicalize();
                let path = path.with_context(|| format!("reading {}", directory.display()))?;
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                name.replace(['.', ' '], "-")
            }
            (name, _) => name.clone().unwrap_or_default(),
        };
        for text in [&name, &self.endpoint_name] {
            let is_valid = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
            ensure!(
                (1..=64).contains(&text.len()) && text.chars().all(is_valid),
                "the name {text:?} must have 1 to 64 letters, digits, hyphens and underscores: choose one with --name"
            );
        }
        Ok(name)
    }

    /// Returns the variables of the previous revision, with this command's changes.
    fn variables(&self, previous: &Value) -> anyhow::Result<Variables> {
        let old = previous["serviceConfig"]["environmentVariables"].as_object();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let old = old.into_iter().flatten();
        let mut all: Variables = old
            .map(|(name, value)| (name.clone(), text(value)))
            .collect();
        all.insert(REQUIRE_START.to_owned(), "true".to_owned());
        all.retain(|name, _| !self.unset_env.contains(name));
        if all.remove(DETECTED).is_some() || self.entry_point.is_some() || self.command.is_some() {
            all.remove(COMMAND);
            all.remove(ENTRY_POINT);
        }
        all.extend(self.env.iter().cloned());
        let options = [
            (COMMAND, self.command.clone()),
            (MEMORY_SIZE, self.memory_size.map(|mib| mib.to_string())),
            ("PORT", self.port.map(|port| port.to_string())),
        ];
        all.extend(
            options
                .into_iter()
                .filter_map(|(name, value)| Some((name.to_owned(), value?))),
        );

        let port = all
            .entry("PORT".to_owned())
            .or_insert_with(|| DEFAULT_PORT.to_string());
        ensure!(
            port.parse().is_ok_and(is_free_port),
            "a server cannot listen on port {port} in a sandbox: choose another one from 1024 on, such as 8080"
        );
        ServerSettings::from_variables(&all).map_err(anyhow::Error::msg)?;
        Ok(all)
    }

    /// Returns the members of the endpoint that the options set.
    fn endpoint_changes(&self) -> Value {
        let changes = [
            ("authType", self.auth_type.as_ref().map(|auth| json!(auth))),
            (
                "scalingConfig",
                self.max_environments
                    .map(|max| json!({ "maxEnvironments": max })),
            ),
            (
                "throttleConfig",
                self.rate_limit.map(|rate| json!({ "rateLimit": rate })),
            ),
        ];
        changes
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .collect()
    }
}

pub(crate) async fn run(args: DeployArgs) -> anyhow::Result<()> {
    let name = args.function_name()?;
    let client = args.connection.connect().await?.in_cluster_region();
    let api = WebFunctionClient::new(client, &name).await?;
    let previous = api.newest_revision().await?;
    let mut variables = args.variables(&previous)?;

    let has_start = |all: &Variables| all.contains_key(COMMAND) || all.contains_key(ENTRY_POINT);
    let is_chosen = has_start(&variables) || args.entry_point.is_some();
    let (runtime, zip) = match &args.directory {
        Some(directory) => {
            let old_runtime = previous["buildConfig"]["runtimeConfig"]["runtime"].as_str();
            let (runtime, zip) =
                project::build(directory, &args, old_runtime, &mut variables).await?;
            (runtime, Some(zip))
        }
        None => (IMAGE_RUNTIME.to_owned(), None),
    };
    if !is_chosen && has_start(&variables) {
        variables.insert(DETECTED.to_owned(), "true".to_owned());
    }
    if let Some(start) = variables
        .get(COMMAND)
        .or_else(|| variables.get(ENTRY_POINT))
    {
        eprintln!(
            "The server runs on {runtime}, and starts with: {}",
            escape(start)
        );
    }

    // New code is never public by mistake, and neither is the old code if the new one fails.
    let path = format!("/endpoints/{}", args.endpoint_name);
    let (has_endpoint, changes) = (api.get(&path).await?.is_some(), args.endpoint_changes());
    if has_endpoint && changes["authType"] == "IamAuth" {
        api.call(Method::PATCH, &path, &json!({ "authType": "IamAuth" }))
            .await?;
    }
    if !previous.is_null() {
        for other in api
            .following_endpoints()
            .await?
            .iter()
            .filter(|one| **one != args.endpoint_name)
        {
            eprintln!(
                "warning: the endpoint {other} follows the newest revision, so it gets this code too"
            );
        }
    }
    let service = service_config(&api, &args, &previous, variables).await?;
    let revision = create_revision(&api, &args, &runtime, zip, service).await?;
    wait_until_active(&api, &revision).await?;
    if has_endpoint && changes != json!({}) {
        api.call(Method::PATCH, &path, &changes).await?;
    } else if !has_endpoint {
        let mut endpoint = changes;
        endpoint["endpointName"] = args.endpoint_name.as_str().into();
        endpoint["endpointType"] = "HomeRegion".into();
        endpoint["autoDeploymentMode"] = "LatestRevision".into();
        endpoint["authType"] = args
            .auth_type
            .as_deref()
            .unwrap_or("ApplicationManaged")
            .into();
        api.call(Method::PUT, "/endpoints", &endpoint).await?;
    }
    report(
        &api,
        &api.call(Method::GET, &path, &Value::Null).await?,
        &name,
        &revision,
    );
    Ok(())
}

/// Returns the previous revision's `serviceConfig`, with this command's changes.
async fn service_config(
    api: &WebFunctionClient,
    args: &DeployArgs,
    previous: &Value,
    variables: Variables,
) -> anyhow::Result<Value> {
    let mut service = previous["serviceConfig"].clone();
    service["environmentVariables"] = json!(variables);
    for (member, option) in [
        ("timeoutSeconds", json!(args.timeout_seconds)),
        (
            "maxConcurrencyPerEnvironment",
            json!(args.max_concurrency_per_environment),
        ),
        ("executionRoleArn", json!(args.execution_role_arn)),
    ] {
        if !option.is_null() {
            service[member] = option;
        }
    }
    if service["executionRoleArn"].is_null() {
        service["executionRoleArn"] = api.create_role().await?.into();
    }
    let mut revision = json!({ "serviceConfig": service });
    if let Some(key) = previous.get("kmsKeyArn") {
        revision["kmsKeyArn"] = key.clone();
    }
    Ok(revision)
}

/// Uploads the code, creates a revision and, if necessary, its function. Returns the revision's id.
async fn create_revision(
    api: &WebFunctionClient,
    args: &DeployArgs,
    runtime: &str,
    zip: Option<Vec<u8>>,
    mut revision: Value,
) -> anyhow::Result<String> {
    let (bucket, key) = match zip {
        Some(zip) => api.upload(args.bucket_name.as_deref(), zip).await?,
        None => (
            IMAGE_BUCKET.to_owned(),
            args.image.clone().unwrap_or_default(),
        ),
    };
    revision["buildConfig"] = json!({
        "codeConfig": { "s3Object": { "bucket": bucket, "key": key } },
        "runtimeConfig": { "runtime": runtime },
    });
    let created = api.create_revision(revision).await;
    // The revision has its own copy of the code.
    if args.image.is_none() && args.bucket_name.is_none() {
        api.delete_upload(&bucket, &key).await;
    }
    created
}

/// Waits for a revision's final state. The cluster limits the time in which it is pending.
async fn wait_until_active(api: &WebFunctionClient, id: &str) -> anyhow::Result<()> {
    eprintln!("Starting the server of revision {id}");
    let path = format!("/revisions/{id}");
    for poll in 1_u32.. {
        let revision = api.call(Method::GET, &path, &Value::Null).await?;
        if revision["state"] == "Active" {
            break;
        }
        if revision["state"] != "Pending" {
            let reason = revision["stateReason"].as_str().unwrap_or_default();
            let (summary, log) = reason.split_once('\n').unwrap_or((reason, ""));
            log.lines().for_each(|line| eprintln!("  {}", escape(line)));
            if summary.contains("did not listen") {
                eprintln!("If the server ignores PORT, give its port with --port");
            }
            bail!(
                "revision {id} failed, and gets no requests. {}",
                escape(summary)
            );
        }
        if poll % POLLS_PER_NOTICE == POLLS_PER_NOTICE / 2 {
            eprintln!(
                "Still waiting. The first use of a runtime or an image installs it, which can take minutes"
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Prints the URL on standard output, and all else on standard error.
fn report(api: &WebFunctionClient, endpoint: &Value, name: &str, revision: &str) {
    let url = api.url(endpoint["domainName"].as_str().unwrap_or_default());
    if endpoint["autoDeploymentMode"] != "LatestRevision" {
        eprintln!(
            "The endpoint has fixed weights. To send it requests, add {revision} with `aws lambda-web update-web-function-endpoint`"
        );
    }
    if url.ends_with(".on.aws") {
        eprintln!(
            "The cluster has no domain, so only its DNS server and `hearth exec` resolve this name"
        );
    }
    let access = if endpoint["authType"] == "IamAuth" {
        "needs signed requests"
    } else {
        "is public"
    };
    eprintln!("{name} is deployed, and {access}. Its log group is /aws/lambda/web/{name}");
    println!("{url}");
}
