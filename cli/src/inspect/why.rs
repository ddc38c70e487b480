//! `hearth why`: finds the record of an invocation. `explanation` prints it, and `workflow` prints an
//! execution.

use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::{Value, json};

use super::api::{self, Invocation};
use super::logical_id::{self, FunctionLookup};
use super::text::{Screen, is_control};
use super::{ConnectionArgs, explanation, workflow};
use crate::aws_client::AwsClient;
use crate::show;

/// How long to wait for a record. It appears about a second after its invocation.
const WAIT_MS: u64 = 4_000;
const PAUSE: Duration = Duration::from_millis(500);
/// The requests of one search.
const PAGES_MAX: usize = 1_000;

const EXAMPLES: &str = "\
Examples:
  hearth why 8f5e2c1a-7d3b-4e0f-9a64-1c2b3d4e5f60   one invocation
  hearth why --function checkout                    the latest failure of a function
  hearth why                                        the latest failure of any function
  hearth why arn:aws:states:...:execution:M:NAME    an execution of a workflow
  hearth why --json | jq .Invocation.Phases         for scripts

A request id is in a response's header x-amzn-RequestId, in the log's START and REPORT lines, and in
`hearth top`. API Gateway's request ids work too.

The event and the response are shown if the function has the tag hearth:record-payloads with the
value `all` or `failures`.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct WhyArgs {
    /// Request id of the invocation, or ARN of a workflow's execution. [default: the latest failure]
    request_id: Option<String>,
    /// Explain the latest failure of this function, by its name or its logical id in a stack.
    #[arg(long, short, value_name = "NAME", conflicts_with = "request_id")]
    function: Option<String>,
    /// Explain this attempt of a retried invocation, by the id under "Attempts". [default: the last]
    #[arg(long, value_name = "ID", requires = "request_id")]
    attempt: Option<String>,
    /// Number of lines to show from the end of the log.
    #[arg(long, short = 'n', value_name = "N", default_value = "20")]
    lines: usize,
    /// Print the whole response of GetInvocation as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

const LOGICAL_ID_ADVICE: &str = " To use a logical id, you need cloudformation:ListStacks, DescribeStacks and ListStackResources.";

pub(crate) async fn run(mut args: WhyArgs) -> anyhow::Result<()> {
    let client = args.connection.connect().await?.in_cluster_region();
    let mut advice = "";
    if let Some(function) = &mut args.function {
        match logical_id::look_up(&client, function).await? {
            FunctionLookup::Name => {}
            FunctionLookup::LogicalId(name) => *function = name,
            FunctionLookup::Ambiguous => advice = LOGICAL_ID_ADVICE,
        }
    }
    let mut screen = Screen::for_stdout();
    if let Some(arn) = args.request_id.take_if(|id| id.starts_with("arn:")) {
        let execution = workflow::read(&client, &arn).await?;
        if args.json {
            return Ok(show(std::io::stdout(), &escaped_json(&execution))?);
        }
        args.request_id = workflow::render(&mut screen, &execution);
        show(std::io::stdout(), &std::mem::take(&mut screen.text))?;
        if args.request_id.is_some()
            && let Some(response) = find_soon(&client, &args).await?
        {
            screen.line([]);
            explanation::render(&mut screen, &serde_json::from_value(response)?, args.lines);
        }
        return Ok(show(std::io::stdout(), &screen.text)?);
    }
    let response = find_soon(&client, &args)
        .await?
        .with_context(|| not_found(&args) + advice)?;
    if args.json {
        screen.text = escaped_json(&response);
    } else {
        explanation::render(&mut screen, &serde_json::from_value(response)?, args.lines);
    }
    Ok(show(std::io::stdout(), &screen.text)?)
}

/// Waits a little for a record that is not there yet.
async fn find_soon(client: &AwsClient, args: &WhyArgs) -> anyhow::Result<Option<Value>> {
    let clock = &client.node_env.clock;
    let deadline_ms = clock.monotonic_ms() + WAIT_MS;
    loop {
        let found = find(client, args).await?;
        if found.is_some() || clock.monotonic_ms() >= deadline_ms {
            return Ok(found);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn find(client: &AwsClient, args: &WhyArgs) -> anyhow::Result<Option<Value>> {
    let mut input = match (&args.request_id, &args.attempt) {
        (Some(id), Some(attempt)) => json!({"RequestId": id, "SpanId": attempt}),
        (Some(id), None) => json!({"RequestId": id}),
        (None, _) => {
            let Some(failure) = latest_failure(client, args.function.as_deref()).await? else {
                return Ok(None);
            };
            json!({"RequestId": failure.request_id, "SpanId": failure.span_id, "NearTimeUs": failure.start_time_us})
        }
    };
    for _ in 0..PAGES_MAX {
        match api::call::<Value>(client, "GetInvocation", &input).await {
            Ok(page) if page["NextToken"].is_string() => {
                input["NextToken"] = page["NextToken"].clone()
            }
            Err(error) if api::has_code(&error, "ResourceNotFoundException") => return Ok(None),
            response => return response.map(Some),
        }
    }
    bail!(
        "the search did not finish in {PAGES_MAX} requests: find the invocation by its time in the console"
    )
}

async fn latest_failure(
    client: &AwsClient,
    function: Option<&str>,
) -> anyhow::Result<Option<Invocation>> {
    let mut filter = json!({"Outcome": "Failed"});
    if let Some(name) = function {
        filter["FunctionNames"] = json!([name]);
    }
    let found = api::list_invocations(client, filter, 1, PAGES_MAX).await?;
    Ok(found.invocations.into_iter().next())
}

fn not_found(args: &WhyArgs) -> String {
    match (&args.request_id, &args.function) {
        (Some(id), _) => format!(
            "no record of the request {id:?}. The usual reasons:\n  \
             - It is a function's name, a trace id, or only a part of a request id.\n  \
             - An API or a function URL responded without an invocation. For a 5xx status, the\n    \
             gateway's log has the cause, in the line \"a request failed\" with this id.\n  \
             - The invocation is still queued or running.\n  \
             - It succeeded under heavy load, when only some successes are recorded.\n  \
             - It is older than the retention of its log group.\n  \
             - It belongs to another account, or your policies do not allow its function.\n\
             `hearth why --function NAME` explains the latest failure of a function."
        ),
        (None, Some(name)) => format!("no failure of a function {name:?} is recorded. To explain a success, give its request id. If it has failed, check the name: it must be complete, and a logical id works only while its stack exists."),
        (None, None) => "no failure is recorded for the functions that you may see. To explain a success, give its request id, which the function's log shows.".to_owned(),
    }
}

/// Returns JSON that also escapes the control characters outside ASCII.
fn escaped_json(value: &Value) -> String {
    let mut text = String::new();
    for c in format!("{value:#}\n").chars() {
        if c != '\n' && is_control(c) {
            text += &format!("\\u{:04x}", u32::from(c));
        } else {
            text.push(c);
        }
    }
    text
}
