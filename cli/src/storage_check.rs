//! `hearth storage check`: tests external servers of S3, DynamoDB and Kinesis for the features that
//! Hearth needs. `features` has the requests of each feature, and this file runs them.

mod features;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{ArgGroup, Args};
use hearth_aws_client::{Body, EndpointOptions, Service, Services, ServicesOptions};
use hearth_aws_protocol::sigv4::{CONTENT_SHA256, digest};
use hearth_node::NodeEnv;
use hearth_node::config::{self, Secret};
use http::Request;
use http_body_util::{BodyExt as _, Limited};
use serde::Deserialize;

use self::features::{Expected, Feature, Step};
use crate::show;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_MAX_BYTES: usize = 1 << 20;
/// A new table or stream may take this many polls to become active.
const POLLS_MAX: usize = 120;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The values that a step takes from earlier responses, by their names in a header or a body.
const VARIABLES: [&str; 8] = [
    "LatestStreamArn",
    "NextShardIterator",
    "ShardId",
    "ShardIterator",
    "TableArn",
    "UploadId",
    "etag",
    "x-amz-version-id",
];

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("servers").required(true).multiple(true))]
pub(crate) struct CheckArgs {
    /// TOML file of a gateway, or of `hearth up --options`. Checks the servers in its `endpoints`.
    #[arg(long, value_name = "FILE", group = "servers")]
    #[arg(conflicts_with_all = ["s3", "dynamodb", "kinesis", "ca", "region", "account_id"])]
    config: Option<PathBuf>,
    /// URL of an S3 server. Its key comes from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
    #[arg(long, value_name = "URL", group = "servers")]
    s3: Option<String>,
    /// URL of a DynamoDB server, with the same key.
    #[arg(long, value_name = "URL", group = "servers")]
    dynamodb: Option<String>,
    /// URL of a Kinesis server, with the same key.
    #[arg(long, value_name = "URL", group = "servers")]
    kinesis: Option<String>,
    /// PEM file of the private CA that issued the servers' certificates.
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Region of the cluster. [default: us-east-1]
    #[arg(long)]
    region: Option<String>,
    /// Account of the cluster's root credentials. [default: 000000000000]
    #[arg(long)]
    account_id: Option<String>,
}

/// The part of a gateway's options that concerns the servers.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Servers {
    region: Option<String>,
    account_id: Option<String>,
    endpoints: ServicesOptions,
    /// The table in which the file of `hearth up --options` has these options.
    gateway: Option<Box<Servers>>,
}

impl Servers {
    fn from_args(args: CheckArgs) -> anyhow::Result<Self> {
        if let Some(path) = &args.config {
            let mut file: Self = config::load(path)?;
            return Ok(file.gateway.take().map_or(file, |table| *table));
        }
        let variable = |name: &str| crate::variable(name).unwrap_or_default();
        let (id, secret) = (
            variable("AWS_ACCESS_KEY_ID"),
            variable("AWS_SECRET_ACCESS_KEY"),
        );
        ensure!(
            !id.is_empty() && !secret.is_empty(),
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY to the server's key, or use --config"
        );
        let endpoint = |url: Option<String>| {
            url.map_or_else(EndpointOptions::default, |url| EndpointOptions {
                url,
                access_key_id: id.clone(),
                secret_access_key: Secret(secret.clone()),
                ca: args.ca.clone().unwrap_or_default(),
                ..EndpointOptions::default()
            })
        };
        let endpoints = ServicesOptions {
            s3: endpoint(args.s3),
            dynamodb: endpoint(args.dynamodb),
            kinesis: endpoint(args.kinesis),
            ..ServicesOptions::default()
        };
        Ok(Self {
            region: args.region,
            account_id: args.account_id,
            endpoints,
            gateway: None,
        })
    }
}

/// Prints one line for each feature of each server.
///
/// # Errors
/// A server lacks a required feature, or a temporary resource remains.
pub(crate) async fn run(args: CheckArgs) -> anyhow::Result<()> {
    let (mut servers, node_env) = (Servers::from_args(args)?, NodeEnv::system());
    let defaults = hearth_gateway::Options::default();
    let region = servers.region.unwrap_or(defaults.region);
    let account = servers.account_id.unwrap_or(defaults.account_id);
    let clients = Services::new(&servers.endpoints, &region, &account, &node_env)?;
    let all = &mut servers.endpoints;
    for endpoint in [&mut all.s3, &mut all.dynamodb, &mut all.kinesis] {
        if !endpoint.access_key_id.is_empty() {
            endpoint.secret_access_key = Secret("not-the-secret".to_owned());
        }
    }
    let forger = Services::new(all, &region, &account, &node_env)?;
    let (mut checked, mut problems) = (0, Vec::new());
    for (service, features) in features::ALL {
        if !clients.is_external(service) {
            continue;
        }
        checked += 1;
        let name = format!("hearth-check-{}", node_env.random.uuid());
        let variables = [("Name", &name), ("Region", &region), ("Account", &account)];
        let mut session = Session {
            service,
            clients: &clients,
            forger: &forger,
            variables: variables.map(|(key, value)| (key, value.clone())).into(),
            is_created: false,
        };
        let missing = tokio::select! {
            missing = session.check_all(features) => Some(missing),
            _ = tokio::signal::ctrl_c() => None,
        };
        if let Err(error) = session.clean_up().await {
            problems.push(format!("delete {name} at {service} by hand ({error})"));
        }
        match missing {
            Some(missing) => problems.extend(missing?),
            None => {
                problems.push("interrupted".to_owned());
                break;
            }
        }
    }
    ensure!(
        checked > 0,
        "the file has no url in endpoints.s3, endpoints.dynamodb or endpoints.kinesis"
    );
    ensure!(problems.is_empty(), "{}", problems.join("; "));
    Ok(())
}

/// The requests to one server.
struct Session<'a> {
    service: Service,
    clients: &'a Services,
    /// Clients with a wrong secret.
    forger: &'a Services,
    /// The values that replace `${NAME}` in steps.
    variables: BTreeMap<&'static str, String>,
    /// Whether the temporary bucket, table or stream may exist.
    is_created: bool,
}

impl Session<'_> {
    /// Checks the features in order. Returns the problem, if required ones are missing.
    async fn check_all(&mut self, features: &[Feature]) -> anyhow::Result<Option<String>> {
        let (service, mut missing) = (self.service, Vec::new());
        for (index, feature) in features.iter().enumerate() {
            let outcome = self.run_steps(feature.steps).await;
            let (verdict, detail) = match (&outcome, feature.is_required) {
                (Ok(()), _) => ("ok", String::new()),
                (Err(error), true) => ("FAILED", format!(": {} ({error})", feature.without)),
                (Err(error), false) => ("warning", format!(": {} ({error})", feature.without)),
            };
            let line = format!("{verdict:<8} {service} {}{detail}\n", feature.name);
            show(std::io::stdout(), &line)?;
            // Harmless: the error was printed above.
            match outcome {
                // All other features need the connection and the temporary resource.
                Err(_) if index < features::PREREQUISITES => {
                    return Ok(Some(format!(
                        "{service} cannot be used: check its URL, key, region and CA"
                    )));
                }
                Err(_) if feature.is_required => missing.push(feature.name),
                _ => self.is_created = true,
            }
        }
        let text = format!("{service} lacks required features: {}", missing.join(", "));
        Ok((!missing.is_empty()).then_some(text))
    }

    async fn run_steps(&mut self, steps: &[Step]) -> anyhow::Result<()> {
        for step in steps {
            let mut outcome = self.run_step(step).await?;
            if matches!(step.expected, Expected::Eventually(_)) {
                for _ in 0..POLLS_MAX {
                    if outcome.is_expected || outcome.status != 200 {
                        break;
                    }
                    tokio::time::sleep(POLL_INTERVAL).await;
                    outcome = self.run_step(step).await?;
                }
            }
            if !outcome.is_expected {
                let code = ["Code", "__type"].map(|name| values(&outcome.body, name).next());
                let code = code.into_iter().flatten().next();
                let code = code.and_then(|code| code.rsplit('#').next());
                let code = code.unwrap_or("with an unexpected result");
                let code: String = code.escape_debug().take(80).collect();
                let request = step.request.replace("${Name}", "BUCKET");
                bail!("{request}: status {} {code}", outcome.status);
            }
        }
        Ok(())
    }

    fn expand(&self, text: &str) -> String {
        let all = self.variables.iter();
        all.fold(text.to_owned(), |text, (name, value)| {
            text.replace(&format!("${{{name}}}"), value)
        })
    }

    fn request(&self, step: &Step) -> anyhow::Result<Request<Body>> {
        let (line, body) = (self.expand(step.request), self.expand(step.body));
        let mut request = match line.split_once(' ') {
            Some((method, path)) => Request::builder()
                .method(method)
                .uri(path)
                .header("content-md5", STANDARD.encode(md5::compute(&body).0)),
            None => {
                let (version, prefix) = match self.service {
                    Service::Kinesis => ("1.1", "Kinesis_20131202"),
                    _ if features::OF_STREAMS.contains(&step.request) => {
                        ("1.0", "DynamoDBStreams_20120810")
                    }
                    _ => ("1.0", "DynamoDB_20120810"),
                };
                Request::post("/")
                    .header("content-type", format!("application/x-amz-json-{version}"))
                    .header("x-amz-target", format!("{prefix}.{line}"))
            }
        };
        if let Some((name, value)) = step.header.split_once(": ") {
            request = request.header(name, self.expand(value));
        }
        let request = request.header(CONTENT_SHA256, hex::encode(digest(body.as_bytes())));
        let request = request.header("content-length", body.len());
        Ok(request.body(Body::from(body))?)
    }

    async fn run_step(&mut self, step: &Step) -> anyhow::Result<Outcome> {
        let clients = match step.expected {
            Expected::DeniedIfForged => self.forger,
            _ => self.clients,
        };
        let exchange = async {
            let response = clients.pass(self.service, self.request(step)?).await?;
            let (head, body) = response.into_parts();
            let body = Limited::new(body, RESPONSE_MAX_BYTES).collect().await;
            anyhow::Ok((head, body.map_err(|error| anyhow!(error))?.to_bytes()))
        };
        let response = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
        let (head, body) = response.context("no response within 30 s")??;
        let body = String::from_utf8_lossy(&body).into_owned();
        for name in VARIABLES {
            let header = head.headers.get(name).and_then(|value| value.to_str().ok());
            if let Some(value) = header.or_else(|| values(&body, name).next()) {
                let name = name.trim_start_matches("Next");
                self.variables.insert(name, value.to_owned());
            }
        }
        let is_expected = match step.expected {
            Expected::Text(text) | Expected::Eventually(text) => {
                let whole = format!("{:?}{body}", head.headers);
                head.status.is_success() && whole.contains(&self.expand(text))
            }
            Expected::Status(status) => head.status == status,
            Expected::DeniedIfForged => matches!(head.status.as_u16(), 400 | 401 | 403),
        };
        Ok(Outcome {
            status: head.status.as_u16(),
            body,
            is_expected,
        })
    }

    /// Deletes the temporary resource, if it exists.
    async fn clean_up(&mut self) -> anyhow::Result<()> {
        if !self.is_created {
            return Ok(());
        }
        let (probe, deletion) = features::cleanup(self.service);
        let found = self.run_step(&probe).await?;
        if matches!(found.status, 400 | 404) {
            return Ok(());
        }
        if self.service == Service::S3 {
            for (list, deletion) in features::BUCKET_CONTENTS {
                let list = self.run_step(&list).await?.body;
                let ids = values(&list, "VersionId").chain(values(&list, "UploadId"));
                let ids = ids.chain(std::iter::repeat(""));
                for (key, id) in values(&list, "Key").zip(ids) {
                    let entry = [("Key", key.to_owned()), ("Id", id.to_owned())];
                    self.variables.extend(entry);
                    for step in deletion {
                        // Only the deletion of the bucket has to succeed.
                        self.run_step(step).await?;
                    }
                }
            }
        }
        self.run_steps(&[deletion]).await
    }
}

struct Outcome {
    status: u16,
    body: String,
    is_expected: bool,
}

/// Returns the texts of the XML elements, or of the JSON members, with a name.
fn values<'a>(body: &'a str, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let is_json = body.trim_start().starts_with('{');
    let (start, end) = if is_json {
        (format!("\"{name}\""), '"')
    } else {
        (format!("<{name}>"), '<')
    };
    let all: Vec<&str> = body.split(&start).skip(1).collect();
    all.into_iter().filter_map(move |mut rest| {
        if is_json {
            rest = rest.trim_start_matches([':', ' ']).strip_prefix('"')?;
        }
        Some(rest.split_once(end)?.0)
    })
}

#[cfg(test)]
mod tests {
    use super::values;

    #[test]
    fn values_are_found_in_xml_and_in_json() {
        let xml = "<L><KeyMarker>m</KeyMarker><Key>a</Key><Key>b</Key></L>";
        assert_eq!(values(xml, "Key").collect::<Vec<_>>(), ["a", "b"]);
        let json = r#"{"NextId": "n", "Id": null, "All": [{"Id": "a"}, {"Id":"b"}]}"#;
        assert_eq!(values(json, "Id").collect::<Vec<_>>(), ["a", "b"]);
    }
}
