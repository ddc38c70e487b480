//! The rehearsal (smoke test) of a new pack. The runtime is started once, in the pack's root, with
//! a Runtime API that serves the recipe's events. A pack is never put in place if its runtime does
//! not start.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::process::Output;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::build_dir::BuildDir;
use super::chroot;
use super::install::InstallError;
use super::recipe::{BuildTree, Recipe, Rehearsal};

/// The maximum time from the start to the last response. The limit is Hearth-specific: a start
/// takes seconds even on a slow machine.
const RESPONSES_LIMIT: Duration = Duration::from_secs(120);

/// The time limit for the runtime to exit after the smoke test. It includes the time for writing
/// files that are kept in the pack.
const END_LIMIT: Duration = Duration::from_secs(120);

/// The memory size in the environment of the rehearsed function, in MiB.
const MEMORY_MIB: u32 = 1_024;

/// The maximum number of characters of the runtime's output in a report.
const OUTPUT_MAX: usize = 2_000;

/// Starts the runtime, waits until it has responded to every event, and terminates it with SIGTERM.
pub(super) async fn run(
    work: &BuildDir,
    recipe: &Recipe,
    plan: &Rehearsal,
) -> Result<(), InstallError> {
    let failed = |output: String| InstallError::Step {
        step: "starting the runtime once".to_owned(),
        output,
    };
    let listener = TcpListener::bind("127.0.0.1:0")
        .await
        .map_err(|e| failed(e.to_string()))?;
    let address = listener.local_addr().map_err(|e| failed(e.to_string()))?;
    let _marker = hearth_node::own_ports::PortMarker::new(address.port());
    let api = Arc::new(RehearsalApi::new(plan));
    let serving = tokio::spawn(serve(listener, Arc::clone(&api)));
    let task = work.work().join(&plan.task);
    let mut command = chroot::command(work, BuildTree::Root, Some(&task));
    command.args(["/usr/bin/env", "--chdir=/var/task"]);
    let mut manifest = recipe.manifest();
    for arg in &mut manifest.argv {
        if let Some(other) = plan.replace.get(arg) {
            arg.clone_from(other);
        }
    }
    command.args(manifest.fill(&plan.handler, "", MEMORY_MIB));
    // `LC_ALL` is set only for the programs that build packs. Remove it, so that `LANG` applies as
    // in a real sandbox.
    command.env_remove("LC_ALL");
    command.envs(environment(recipe, plan, &address.to_string()));
    command
        .process_group(0)
        .kill_on_drop(true)
        .stdin(std::process::Stdio::null());
    let child = command.spawn().map_err(|source| InstallError::NoProgram {
        program: "unshare".to_owned(),
        advice: "it is part of util-linux",
        source,
    })?;
    let group = child.id().and_then(|id| i32::try_from(id).ok());
    let ending = async {
        // If the runtime fails, its exit ends this wait before the limit.
        let responded = tokio::time::timeout(RESPONSES_LIMIT, api.done.notified()).await;
        if let Some(group) = group {
            // Harmless: An error means that the runtime has exited.
            let _ = killpg(Pid::from_raw(group), Signal::SIGTERM);
        }
        responded.is_ok()
    };
    let limit = RESPONSES_LIMIT + END_LIMIT;
    let ended = tokio::time::timeout(limit, async {
        tokio::join!(async { output_or_done(child, &api).await }, ending).0
    });
    let output = ended.await;
    serving.abort();
    let message = |output: &Output| {
        let text = [&output.stdout[..], &output.stderr[..]].concat();
        let text = String::from_utf8_lossy(&text).into_owned();
        let skipped = text.chars().count().saturating_sub(OUTPUT_MAX);
        text.chars().skip(skipped).collect::<String>()
    };
    let output = match output {
        Ok(Ok(output)) => output,
        Ok(Err(error)) => return Err(failed(error.to_string())),
        Err(_) => return Err(failed("it did not end".to_owned())),
    };
    if let Some(problem) = api.problem() {
        return Err(failed(format!("{problem}\n{}", message(&output))));
    }
    chroot::reclaim(work).await?;
    match &plan.makes {
        Some(path) if !work.root().join(path).is_file() => {
            Err(failed(format!("it left no {path}\n{}", message(&output))))
        }
        _ => Ok(()),
    }
}

/// Waits for the process. Its exit also ends the wait for responses.
async fn output_or_done(
    child: tokio::process::Child,
    api: &RehearsalApi,
) -> std::io::Result<Output> {
    let output = child.wait_with_output().await;
    api.done.notify_one();
    output
}

fn environment(recipe: &Recipe, plan: &Rehearsal, api: &str) -> Vec<(String, String)> {
    let mut env: Vec<(String, String)> = [
        ("_HANDLER", plan.handler.as_str()),
        ("AWS_LAMBDA_RUNTIME_API", api),
        ("AWS_LAMBDA_FUNCTION_NAME", "rehearsal"),
        ("AWS_LAMBDA_FUNCTION_VERSION", "$LATEST"),
        ("AWS_LAMBDA_FUNCTION_MEMORY_SIZE", "1024"),
        ("AWS_LAMBDA_INITIALIZATION_TYPE", "on-demand"),
        ("AWS_LAMBDA_LOG_GROUP_NAME", "/aws/lambda/rehearsal"),
        ("AWS_LAMBDA_LOG_STREAM_NAME", "rehearsal"),
        ("AWS_REGION", "us-east-1"),
        ("LAMBDA_TASK_ROOT", "/var/task"),
        ("LAMBDA_RUNTIME_DIR", "/var/runtime"),
        ("LANG", "en_US.UTF-8"),
        ("TZ", ":UTC"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .into();
    env.push((
        "AWS_EXECUTION_ENV".to_owned(),
        format!("AWS_Lambda_{}", recipe.name),
    ));
    let own = recipe.env.iter();
    env.extend(own.map(|(name, value)| (name.clone(), value.clone())));
    env
}

/// The Runtime API of a rehearsal: it serves events and counts responses.
struct RehearsalApi {
    state: Mutex<State>,
    /// Signals that all events have responses, or that one of them can no longer get one.
    done: Notify,
}

struct State {
    events: VecDeque<String>,
    sent: usize,
    responded: usize,
    problem: Option<String>,
}

impl RehearsalApi {
    fn new(plan: &Rehearsal) -> Self {
        Self {
            state: Mutex::new(State {
                events: plan.events.iter().cloned().collect(),
                sent: 0,
                responded: 0,
                problem: None,
            }),
            done: Notify::new(),
        }
    }

    fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        change(&mut self.state.lock())
    }

    /// Returns the first problem, if there was one.
    fn problem(&self) -> Option<String> {
        self.with(|state| {
            let pending = state.events.len() + state.sent - state.responded;
            let silent = || (pending > 0).then(|| format!("{pending} events got no response"));
            state.problem.take().or_else(silent)
        })
    }

    async fn respond(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        let path = request.uri().path().to_owned();
        let is_get = request.method() == Method::GET;
        let body = request
            .into_body()
            .collect()
            .await
            .map(|body| body.to_bytes());
        if is_get && path.ends_with("/invocation/next") {
            return self.next().await;
        }
        if path.ends_with("/response") {
            self.with(|state| state.responded += 1);
        } else if path.ends_with("/error") {
            let body = body.unwrap_or_else(|error| Bytes::from(error.to_string()));
            let text = format!("it reported an error: {}", String::from_utf8_lossy(&body));
            self.with(|state| state.problem = Some(text));
            self.done.notify_one();
        }
        let mut response = Response::new(Full::new(Bytes::from_static(b"{\"status\":\"OK\"}\n")));
        *response.status_mut() = StatusCode::ACCEPTED;
        response
    }

    async fn next(&self) -> Response<Full<Bytes>> {
        let event = self.with(|state| {
            let event = state.events.pop_front();
            state.sent += usize::from(event.is_some());
            event
        });
        let Some(event) = event else {
            self.done.notify_one();
            // As in real use, the runtime waits here until it is terminated.
            return std::future::pending().await;
        };
        let response = Response::builder()
            .header("Content-Type", "application/json")
            .header(
                "Lambda-Runtime-Aws-Request-Id",
                "8476a536-e9f4-11e8-9739-2dfe598c3fcd",
            )
            .header("Lambda-Runtime-Deadline-Ms", "4102444800000")
            .header(
                "Lambda-Runtime-Trace-Id",
                "Root=1-5bef4de7-ad49b0e87f6ef6c87fc2e700;Sampled=0",
            )
            .header(
                "Lambda-Runtime-Invoked-Function-Arn",
                "arn:aws:lambda:us-east-1:000000000000:function:rehearsal",
            );
        response
            .body(Full::new(event.into()))
            .expect("the headers are valid constants")
    }
}

// Harmless: The runtime notices a failed connection too, and then the test fails.
async fn serve(listener: TcpListener, api: Arc<RehearsalApi>) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let api = Arc::clone(&api);
        connections.spawn(async move {
            let service = service_fn(|request| {
                let api = Arc::clone(&api);
                async move { Ok::<_, Infallible>(api.respond(request).await) }
            });
            let _ = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service)
                .await;
        });
        // Closed connections are removed from the set.
        while connections.try_join_next().is_some() {}
    }
}
