//! The Lambda Runtime API 2018-06-01 of one sandbox, over HTTP/1.1 on the driver's listener. The
//! effects of the calls on the sandbox are in [`crate::pool::sandbox`]. The platform's error
//! documents are in [`fault`].

mod extensions;
pub(crate) mod fault;
mod serve;
mod snap_start;
pub(crate) mod web;

use std::sync::Arc;

use hearth_node::random::SharedRandom;
pub(crate) use snap_start::{CREDENTIALS_PATH, ContainerCredentials};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tracing::debug;

use crate::pool::sandbox::WeakSandbox;
use crate::sandbox::driver::RuntimeApiListener;

/// The maximum number of connections per sandbox. The limit is Hearth-specific. A runtime uses one
/// or two connections, and so does each of ten extensions. A hostile function must not exhaust the
/// worker.
const CONNECTIONS_MAX: usize = 32;
/// The further connections for each further slot: one for a request, and one for a response.
const CONNECTIONS_PER_SLOT: usize = 2;

/// Serves until the listener closes. Dropping the future closes the connections.
pub(crate) async fn serve(
    mut listener: Box<dyn RuntimeApiListener>,
    sandbox: WeakSandbox,
    random: SharedRandom,
) {
    let slots = sandbox.upgrade().map_or(1, |one| one.slots as usize);
    let permits = Arc::new(Semaphore::new(
        CONNECTIONS_MAX + CONNECTIONS_PER_SLOT * (slots - 1),
    ));
    // Only the usual number of connections may send large heads, which take the worker's memory.
    let large_heads = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let permit = Arc::clone(&permits)
            .acquire_owned()
            .await
            .expect("the semaphore is never closed");
        match listener.accept_with_port().await {
            Ok((stream, port)) => {
                let (sandbox, random) = (sandbox.clone(), Arc::clone(&random));
                let large_head = Arc::clone(&large_heads).try_acquire_owned();
                connections.spawn(async move {
                    serve::connection(stream, port, large_head.is_ok(), sandbox, random).await;
                    drop((large_head, permit));
                });
            }
            Err(error) => {
                debug!(%error, "the runtime api listener stopped");
                // Open connections may still carry a last response.
                while connections.join_next().await.is_some() {}
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
    use tokio::sync::oneshot;

    use crate::sandbox::driver::ExitStatus;
    use crate::sandbox::fake::{FakeRuntimeApi, FakeSandbox};
    use crate::test_support::Client;
    use crate::worker::tests::{run_function, run_streamed};

    type ContractStep = (&'static str, &'static str, u16, &'static str);

    const ACCEPTED: &str = "{\"status\":\"OK\"}\n";
    const INVALID_ID: &str =
        r#"{"errorType":"InvalidRequestID","errorMessage":"Invalid request ID"}"#;
    const INVALID_STATE: &str =
        r#"{"errorType":"InvalidStateTransition","errorMessage":"Transition is not allowed"}"#;

    const BEFORE_NEXT: &[ContractStep] = &[
        ("POST", "invocation/r1/response", 400, INVALID_ID),
        ("POST", "invocation/r1/error", 400, INVALID_ID),
        ("POST", "invocation/next", 405, ""),
        ("GET", "init/error", 405, ""),
        ("GET", "invocation/r1/response", 405, ""),
        ("GET", "invocation", 404, ""),
        ("GET", "invocation/next/", 404, ""),
        ("GET", "restore/next", 404, ""),
    ];

    const WITH_EVENT: &[ContractStep] = &[
        ("GET", "invocation/next", 200, "{\"k\":1}"),
        ("POST", "init/error", 403, INVALID_STATE),
        ("POST", "invocation/other/response", 400, INVALID_ID),
        ("POST", "invocation/r1/response", 202, ACCEPTED),
        ("POST", "invocation/r1/response", 403, INVALID_STATE),
        ("POST", "invocation/r1/error", 403, INVALID_STATE),
        ("POST", "invocation/other/error", 400, INVALID_ID),
        ("POST", "init/error", 403, INVALID_STATE),
    ];

    async fn walk(client: &mut Client, steps: &[ContractStep]) {
        for (method, path, status, body) in steps {
            let response = client.send(method, path, b"\"x\"".to_vec()).await;
            let got = (
                response.status,
                String::from_utf8_lossy(&response.body).into_owned(),
            );
            assert_eq!(got, (*status, (*body).to_owned()), "{method} {path}");
        }
    }

    #[tokio::test]
    async fn every_call_responds_as_aws_documents_it() {
        let (done, checked) = oneshot::channel();
        let done = Arc::new(Mutex::new(Some(done)));
        let script = move |inside: FakeSandbox| {
            let done = done.lock().take();
            async move {
                let mut client = Client::connect(&inside.runtime_api).await;
                walk(&mut client, BEFORE_NEXT).await;
                let event = client.next().await;
                assert_eq!(event.status, 200);
                assert_eq!(event.body, "{\"k\":1}");
                for (name, value) in [
                    ("content-type", "application/json"),
                    ("lambda-runtime-aws-request-id", "r1"),
                    ("lambda-runtime-invoked-function-arn", "arn"),
                    ("lambda-runtime-trace-id", "Root=1"),
                    ("lambda-runtime-client-context", "{\"custom\":{}}"),
                ] {
                    assert_eq!(event.header(name), value, "{name}");
                }
                assert!(
                    event
                        .header("lambda-runtime-deadline-ms")
                        .parse::<u64>()
                        .is_ok()
                );
                walk(&mut client, WITH_EVENT).await;
                done.expect("one sandbox").send(()).unwrap();
                client.next().await;
                ExitStatus::Exited(0)
            }
        };
        let payload = run_function(script, b"{\"k\":1}").await;
        assert_eq!(payload, b"\"x\"");
        checked.await.expect("the script reached its end");
    }

    /// Some `bootstrap` programs have a client that treats header names as case-sensitive.
    #[tokio::test]
    async fn headers_are_written_as_aws_writes_them() {
        const NEXT: &str = "GET /2018-06-01/runtime/invocation/next HTTP/1.1\r\nhost: h\r\n\r\n";
        const EVENT: &[u8] = b"\"the event\"";
        let script = |inside: FakeSandbox| async move {
            let mut plain = inside.runtime_api.connect().await.unwrap();
            plain.write_all(NEXT.as_bytes()).await.unwrap();
            let mut received = Vec::<u8>::new();
            while !received.ends_with(EVENT) {
                assert_ne!(plain.read_buf(&mut received).await.unwrap(), 0);
            }
            let mut client = Client::connect(&inside.runtime_api).await;
            client
                .send("POST", "invocation/r1/response", received)
                .await;
            client.next().await;
            ExitStatus::Exited(0)
        };
        let received = String::from_utf8(run_function(script, EVENT).await).unwrap();
        for line in [
            "\r\nContent-Type: application/json\r\n",
            "\r\nLambda-Runtime-Aws-Request-Id: r1\r\n",
        ] {
            assert!(received.contains(line), "{received}");
        }
    }

    /// AWS's runtime clients send an X-Ray error cause of up to 1 MiB in a header. The test uses
    /// the longest one.
    #[tokio::test]
    async fn an_error_may_have_its_cause_in_a_header_of_a_mebibyte() {
        const CAUSE: &str = "lambda-runtime-function-xray-error-cause";
        const PATH: &str = "/2018-06-01/runtime/invocation/r1/error";
        let script = |inside: FakeSandbox| async move {
            let mut client = Client::connect(&inside.runtime_api).await;
            client.next().await;
            let cause = "x".repeat((1 << 20) - 1);
            client
                .call("POST", PATH, CAUSE, &cause, b"oops".to_vec())
                .await;
            client.next().await;
            ExitStatus::Exited(0)
        };
        assert_eq!(run_function(script, b"{}").await, b"oops");
    }

    #[tokio::test]
    async fn an_internal_extension_is_waited_for_and_gets_the_event() {
        const REGISTER: &str = "/2020-01-01/extension/register";
        const NEXT: &str = "/2020-01-01/extension/event/next";
        let script = |inside: FakeSandbox| async move {
            let mut runtime = Client::connect(&inside.runtime_api).await;
            let mut extension = Client::connect(&inside.runtime_api).await;
            let header = "lambda-extension-name";
            let body = br#"{"events": ["INVOKE"]}"#.to_vec();
            let registered = extension
                .call("POST", REGISTER, header, "inner", body.clone())
                .await;
            let id = registered.header("lambda-extension-identifier").to_owned();
            let notified = async {
                extension
                    .call("GET", NEXT, "lambda-extension-identifier", &id, Vec::new())
                    .await
            };
            let (event, notified) = tokio::join!(runtime.next(), notified);
            let late = runtime.call("POST", REGISTER, header, "inner", body).await;
            let seen = serde_json::json!({
                "registered": registered.status,
                "event": event.status,
                "extension": serde_json::from_slice::<serde_json::Value>(&notified.body).unwrap(),
                "late": [late.status.to_string(), String::from_utf8_lossy(&late.body)],
            });
            let posted = seen.to_string().into_bytes();
            runtime.send("POST", "invocation/r1/response", posted).await;
            // Until the extension asks for its next event, the worker's shutdown waits for it.
            let done = extension.call("GET", NEXT, "lambda-extension-identifier", &id, Vec::new());
            tokio::join!(runtime.next(), done);
            ExitStatus::Exited(0)
        };
        let payload = run_function(script, b"{}").await;
        let seen: serde_json::Value = serde_json::from_slice(&payload).unwrap();
        assert_eq!(seen["registered"], 200);
        assert_eq!(seen["event"], 200);
        assert_eq!(seen["extension"]["eventType"], "INVOKE");
        assert_eq!(seen["extension"]["requestId"], "r1");
        assert_eq!(seen["late"][0], "403");
        let text = seen["late"][1].as_str().unwrap();
        assert!(text.contains("Extension.RegistrationClosed"), "{text}");
    }

    /// Opens a connection on which a response body is expected.
    async fn begin_response(api: &FakeRuntimeApi, mode: &str) -> DuplexStream {
        let head = format!(
            "POST /2018-06-01/runtime/invocation/r1/response HTTP/1.1\r\nhost: h\r\ncontent-length: 4\r\n\
            lambda-runtime-function-response-mode: {mode}\r\nexpect: 100-continue\r\n\r\n"
        );
        let mut slow = api.connect().await.unwrap();
        slow.write_all(head.as_bytes()).await.unwrap();
        let mut received = [0; "HTTP/1.1 100 Continue\r\n\r\n".len()];
        slow.read_exact(&mut received).await.unwrap();
        assert!(
            received.starts_with(b"HTTP/1.1 100"),
            "its body is being read"
        );
        slow
    }

    /// A function may open many connections. The worker buffers only one response at a time,
    /// because each would use the worker's memory.
    #[tokio::test]
    async fn one_response_is_kept_at_a_time() {
        let script = |inside: FakeSandbox| async move {
            let mut client = Client::connect(&inside.runtime_api).await;
            client.next().await;
            let mut slow = begin_response(&inside.runtime_api, "buffered").await;
            let beside = [
                ("GET", "invocation/next", 403, INVALID_STATE),
                ("POST", "invocation/r1/response", 403, INVALID_STATE),
            ];
            walk(&mut client, &beside).await;
            slow.write_all(b"slow").await.unwrap();
            let mut received = [0; "HTTP/1.1 202".len()];
            slow.read_exact(&mut received).await.unwrap();
            assert_eq!(&received, b"HTTP/1.1 202");
            client.next().await;
            ExitStatus::Exited(0)
        };
        assert_eq!(run_function(script, b"{}").await, b"slow");
    }

    /// A runtime may abandon a response and post an error on another connection. The worker may
    /// read that error before it sees the first connection close.
    #[tokio::test]
    async fn an_error_takes_the_place_of_a_response_that_was_given_up() {
        const ERROR: &str = "POST /2018-06-01/runtime/invocation/r1/error HTTP/1.1\r\n\
            host: h\r\ncontent-length: 4\r\n\r\noops";
        let script = |inside: FakeSandbox| async move {
            let mut client = Client::connect(&inside.runtime_api).await;
            client.next().await;
            let mut other = inside.runtime_api.connect().await.unwrap();
            let slow = begin_response(&inside.runtime_api, "buffered").await;
            other.write_all(ERROR.as_bytes()).await.unwrap();
            drop(slow);
            let mut received = [0; "HTTP/1.1 202".len()];
            other.read_exact(&mut received).await.unwrap();
            assert_eq!(&received, b"HTTP/1.1 202");
            client.next().await;
            ExitStatus::Exited(0)
        };
        assert_eq!(run_function(script, b"{}").await, b"oops");
    }

    /// The runtime keeps running and requests its next event, and the request is not rejected.
    #[tokio::test]
    async fn a_streamed_response_that_breaks_off_ends_its_invocation() {
        let script = |inside: FakeSandbox| async move {
            let mut client = Client::connect(&inside.runtime_api).await;
            client.next().await;
            drop(begin_response(&inside.runtime_api, "streaming").await);
            client.next().await;
            ExitStatus::Exited(0)
        };
        // Test both ways for the caller to receive the response: buffered (window 0) and streamed.
        for window in [0, 1 << 20] {
            let payload = run_streamed(script, b"{}", window).await;
            let text = String::from_utf8_lossy(&payload);
            assert!(text.contains("Runtime.TruncatedResponse"), "{text}");
        }
    }
}
