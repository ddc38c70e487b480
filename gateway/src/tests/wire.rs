//! Tests of HTTP with correct and faulty clients.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_core::attached::LATEST;
use hearth_core::function::{Function, State};
use hearth_core::policy::Policy;
use hearth_node::config::HumanDuration;
use http_body_util::Full;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::cluster::{Cluster, TestResponse, cluster, cluster_with};
use super::worker::FakeWorker;
use super::zip_with;
use crate::options::Auth;
use crate::testing::function;

async fn plain(functions: &[&str]) -> Cluster {
    cluster(functions, vec![FakeWorker::new(1, 9, &[])], Some(9)).await
}

fn create_body(name: &str, zip: &[u8]) -> String {
    json!({
        "FunctionName": name,
        "Runtime": "python3.11",
        "Handler": "main.handler",
        "Role": "arn:aws:iam::000000000000:role/r",
        "Code": { "ZipFile": STANDARD.encode(zip) },
        "Tags": { "a": "b" },
    })
    .to_string()
}

#[tokio::test]
async fn a_function_is_made_read_listed_and_deleted() {
    let cluster = plain(&["z"]).await;
    let zip = zip_with("main.py", b"x = 1");
    let created = cluster
        .send("POST", "/2015-03-31/functions", create_body("f", &zip))
        .await;
    assert_eq!(
        (created.status, created.json()["FunctionName"].as_str()),
        (201, Some("f"))
    );
    let found = cluster.send("GET", "/2015-03-31/functions/f", "").await;
    let document = found.json();
    assert_eq!(document["Tags"], json!({ "a": "b" }));
    assert_eq!(document["Code"]["RepositoryType"], "S3");
    let link = document["Code"]["Location"].as_str().unwrap();
    let code = cluster
        .request(http::Request::get(link).body(Full::default()).unwrap())
        .await;
    assert_eq!((code.status, code.body), (200, zip));
    let forged = link.replace("signature=", "signature=00");
    let forged = cluster
        .request(http::Request::get(forged).body(Full::default()).unwrap())
        .await;
    assert_eq!(forged.status, 403);
    let page = cluster
        .send("GET", "/2015-03-31/functions/?MaxItems=1", "")
        .await
        .json();
    assert_eq!(page["Functions"][0]["FunctionName"], "f");
    let next = format!(
        "/2015-03-31/functions/?Marker={}",
        page["NextMarker"].as_str().unwrap()
    );
    let page = cluster.send("GET", &next, "").await.json();
    assert_eq!(
        (
            &page["Functions"][0]["FunctionName"],
            page.get("NextMarker")
        ),
        (&json!("z"), None)
    );
    assert_eq!(
        cluster
            .send("DELETE", "/2015-03-31/functions/f", "")
            .await
            .status,
        204
    );
    let missing = cluster.send("GET", "/2015-03-31/functions/f", "").await;
    assert_eq!(
        missing.json(),
        json!({
            "Type": "User",
            "Message": "Function not found: arn:aws:lambda:us-east-1:000000000000:function:f",
        })
    );
    assert_eq!(
        (missing.status, missing.header("x-amzn-errortype")),
        (404, "ResourceNotFoundException")
    );
}

/// The first attempt succeeds, but its response is lost. The retry has the same idempotency token,
/// so it gets the same response.
#[tokio::test]
async fn a_write_whose_response_was_lost_succeeds() {
    let cluster = plain(&[]).await;
    let body = create_body("f", &zip_with("main.py", b"x = 1"));
    let lose = || cluster.controller.lost_responses.store(1, SeqCst);
    lose();
    let created = cluster
        .send("POST", "/2015-03-31/functions", body.clone())
        .await;
    assert_eq!(created.status, 201);
    let twice = cluster.send("POST", "/2015-03-31/functions", body).await;
    assert_eq!(
        (twice.status, twice.json()["message"].as_str()),
        (409, Some("Function already exist: f"))
    );
    lose();
    assert_eq!(update(&cluster).await.status, 200);
    lose();
    let deleted = cluster.send("DELETE", "/2015-03-31/functions/f", "").await;
    assert_eq!(deleted.status, 204);
}

async fn update(cluster: &Cluster) -> TestResponse {
    let path = "/2015-03-31/functions/f/configuration";
    cluster.send("PUT", path, r#"{"Timeout": 7}"#).await
}

/// A retry is safe here, because the controller reports with certainty that it did not execute the
/// write.
#[tokio::test]
async fn a_write_that_a_controller_did_not_do_is_asked_again() {
    let cluster = plain(&["f"]).await;
    cluster.controller.not_done.store(3, SeqCst);
    let updated = update(&cluster).await;
    assert_eq!(
        (updated.status, updated.json()["Timeout"].as_i64()),
        (200, Some(7))
    );
}

/// A function created at another gateway is found before its catalog update arrives. A missing
/// function is looked up once and then cached as missing.
#[tokio::test]
async fn functions_the_catalog_lacks_are_asked_for_once() {
    let cluster = cluster(&[], vec![FakeWorker::new(1, 9, &[("late", 1)])], Some(9)).await;
    let missing = futures::future::join_all((0..5).map(|_| cluster.invoke("late", "1"))).await;
    assert!(missing.iter().all(|response| response.status == 404));
    let request = cluster.controller.gets.load(SeqCst);
    assert!((1..5).contains(&request), "{request}");
    let late = crate::testing::function("late", 1);
    cluster
        .controller
        .functions
        .lock()
        .insert("late".into(), late);
    let found = async { while cluster.invoke("late", "1").await.status != 200 {} };
    tokio::time::timeout(Duration::from_secs(20), found)
        .await
        .expect("found in time");
}

/// A client that saw the function become active at another gateway can invoke it at this one before
/// the catalog update arrives.
#[tokio::test]
async fn a_function_that_became_active_elsewhere_is_invocable() {
    let cluster = plain(&[]).await;
    let functions = &cluster.controller.functions;
    let pending = Function {
        state: State::Pending,
        ..function("f", 1)
    };
    functions.lock().insert("f".into(), pending);
    let path = "/2015-03-31/functions/f";
    assert_eq!(cluster.send("GET", path, "").await.status, 200);
    let clock = hearth_node::NodeEnv::system().clock;
    let began = clock.monotonic_ms();
    for _ in 0..4 {
        assert_eq!(cluster.invoke("f", "1").await.status, 409);
    }
    // Two lookups are at least 50 ms apart, however often the function is invoked.
    assert!(clock.monotonic_ms() - began >= 100);
    let active = function("f", 1);
    functions.lock().insert("f".into(), active);
    assert_eq!(dry_run(&cluster, "f").await.status, 204);
}

async fn dry_run(cluster: &Cluster, function: &str) -> TestResponse {
    let path = format!("/2015-03-31/functions/{function}/invocations");
    let dry = [("x-amz-invocation-type", "DryRun")];
    cluster
        .send_with("POST", &path, "1", &dry, super::cluster::SECRET)
        .await
}

/// Another gateway recreated the function, and the update has not arrived here.
#[tokio::test]
async fn a_function_that_was_deleted_here_and_made_elsewhere_is_found() {
    let cluster = plain(&["f"]).await;
    let path = "/2015-03-31/functions/f";
    assert_eq!(cluster.send("DELETE", path, "").await.status, 204);
    let again = function("f", 2);
    let functions = &cluster.controller.functions;
    functions.lock().insert("f".into(), again);
    assert_eq!(dry_run(&cluster, "f").await.status, 204);
}

/// The gateway must move its catalog watch to the next controller. This cluster has only one, so
/// the test expects a new watch at the same controller.
#[tokio::test]
async fn a_controller_that_no_longer_gets_the_log_is_left_for_the_next() {
    let cluster = plain(&["f"]).await;
    let controller = &cluster.controller;
    let before = controller.catalog.watches.load(SeqCst);
    controller.catalog.is_behind.store(true, SeqCst);
    let left = async {
        while controller.catalog.watches.load(SeqCst) == before {
            tokio::task::yield_now().await;
        }
    };
    let left = tokio::time::timeout(Duration::from_secs(20), left).await;
    left.expect("another watch");
    assert_eq!(dry_run(&cluster, "f").await.status, 204);
}

#[tokio::test]
async fn reserved_concurrency_and_account_are_shown() {
    let cluster = plain(&["f"]).await;
    let path = "/2017-10-31/functions/f/concurrency";
    let put = cluster
        .send("PUT", path, "{\"ReservedConcurrentExecutions\":5}")
        .await;
    assert_eq!(
        (put.status, put.json()),
        (200, json!({ "ReservedConcurrentExecutions": 5 }))
    );
    let get = cluster
        .send("GET", "/2019-09-30/functions/f/concurrency", "")
        .await;
    assert_eq!(get.json(), json!({ "ReservedConcurrentExecutions": 5 }));
    assert_eq!(cluster.send("DELETE", path, "").await.status, 204);
    let missing = cluster
        .send(
            "PUT",
            &path.replace("/f/", "/g/"),
            "{\"ReservedConcurrentExecutions\":5}",
        )
        .await;
    assert!(
        missing.json()["Message"]
            .as_str()
            .unwrap()
            .ends_with("function:g:$LATEST")
    );
    let account = cluster
        .send("GET", "/2016-08-19/account-settings", "")
        .await
        .json();
    assert_eq!(account["AccountLimit"]["ConcurrentExecutions"], 1_000);
}

#[tokio::test]
async fn bad_requests_are_answered_as_aws_answers_them() {
    let cluster = plain(&["f"]).await;
    let invoke = "/2015-03-31/functions/f/invocations";
    let functions = "/2015-03-31/functions";
    let seven_mb = "x".repeat(7 << 20);
    let broken = create_body("g", b"no zip");
    for (method, path, body, status, code) in [
        (
            "GET",
            "/2015-03-31/nothing",
            "",
            404,
            "UnknownOperationException",
        ),
        ("GET", "/2018-10-31/layers/l", "", 501, "NotImplemented"),
        ("POST", invoke, "{", 400, "InvalidRequestContentException"),
        (
            "POST",
            invoke,
            &seven_mb,
            413,
            "RequestEntityTooLargeException",
        ),
        (
            "POST",
            "/2015-03-31/functions/g/invocations",
            "1",
            404,
            "ResourceNotFoundException",
        ),
        (
            "POST",
            functions,
            &broken,
            400,
            "InvalidParameterValueException",
        ),
        ("POST", functions, "{}", 400, "ValidationException"),
        (
            "PUT",
            "/2015-03-31/functions/f/configuration",
            &seven_mb,
            413,
            "RequestEntityTooLargeException",
        ),
    ] {
        let response = cluster.send(method, path, body.to_owned()).await;
        let got = (response.status, response.header("x-amzn-errortype"));
        assert_eq!(got, (status, code), "{method} {path}: {response:?}");
    }
}

#[tokio::test]
async fn events_need_a_log_and_a_dry_run_runs_nothing() {
    let cluster = plain(&["f"]).await;
    let invoke = "/2015-03-31/functions/f/invocations";
    let event = [("x-amz-invocation-type", "Event")];
    let event = cluster
        .send_with("POST", invoke, "1", &event, super::cluster::SECRET)
        .await;
    assert_eq!(event.status, 503);
    let dry = dry_run(&cluster, "f").await;
    assert_eq!(
        (
            dry.status,
            dry.header("x-amz-executed-version"),
            dry.body.len()
        ),
        (204, "", 0)
    );
}

#[tokio::test]
async fn unauthenticated_are_rejected_before_their_body_is_read() {
    let cluster = plain(&["f"]).await;
    let path = "/2015-03-31/functions/f/invocations";
    let wrong = cluster
        .send_with("POST", path, "1", &[], "not the secret")
        .await;
    assert_eq!(
        (wrong.status, wrong.header("x-amzn-errortype")),
        (403, "InvalidSignatureException")
    );
    let url = format!("http://{}{path}", cluster.gateway.addr);
    let unsigned = cluster
        .request(http::Request::post(url).body(Full::default()).unwrap())
        .await;
    assert_eq!(unsigned.status, 403);
    // The gateway does not wait for a declared body that never arrives.
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: h\r\ncontent-length: 100000000\r\nconnection: close\r\n\r\n"
    );
    let response = raw(&cluster, &[head.as_bytes()], false).await;
    assert!(response.starts_with("HTTP/1.1 403"), "{response}");
}

/// Sends raw bytes in pieces, and returns all that the gateway sends until it closes the
/// connection. If `end` is true, the client closes its side first.
async fn raw(cluster: &Cluster, pieces: &[&[u8]], end: bool) -> String {
    let mut stream = TcpStream::connect(cluster.gateway.addr).await.unwrap();
    for piece in pieces {
        stream.write_all(piece).await.unwrap();
    }
    if end {
        stream.shutdown().await.unwrap();
    }
    let mut response = Vec::new();
    let reading = stream.read_to_end(&mut response);
    let read = tokio::time::timeout(Duration::from_secs(20), reading).await;
    let _ = read.expect("the gateway closes in time");
    String::from_utf8_lossy(&response).into_owned()
}

async fn with_short_timeouts() -> Cluster {
    cluster_with(
        &["f"],
        vec![FakeWorker::new(1, 9, &[])],
        Some(9),
        |options| {
            options.auth = Auth::Any;
            // Use a generous timeout, because on a busy host the gateway may read data a second
            // after it was sent.
            options.header_timeout = HumanDuration::from_secs(2);
            options.body_idle_timeout = HumanDuration::from_secs(2);
        },
    )
    .await
}

const HEAD: &str =
    "POST /2015-03-31/functions/f/invocations HTTP/1.1\r\nhost: h\r\ncontent-length: 50\r\n\r\n";

#[tokio::test]
async fn slow_clients_are_cut_off() {
    let cluster = with_short_timeouts().await;
    // The last client speaks HTTP/2 and sends no request.
    let silent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let heads = [&b""[..], b"POST / HT", b"PRI * HT", silent];
    let responses = heads.map(async |head| (head, raw(&cluster, &[head], false).await));
    for (head, response) in futures::future::join_all(responses).await {
        assert!(!response.contains("200"), "{response}");
        // The client gets a GOAWAY, so its next request uses another connection.
        let has_goaway = response.contains("\0\0\x08\x07\0\0\0\0\0");
        assert_eq!(has_goaway, head == silent, "{response:?}");
    }
    let response = raw(&cluster, &[HEAD.as_bytes(), b"{"], false).await;
    assert!(response.starts_with("HTTP/1.1 408"), "{response}");
    assert!(response.contains("connection: close"), "{response}");
}

#[tokio::test]
async fn truncated_bodies_are_not_invocations() {
    let cluster = with_short_timeouts().await;
    let response = raw(&cluster, &[HEAD.as_bytes(), b"{}"], true).await;
    assert!(
        response.is_empty() || response.starts_with("HTTP/1.1 400"),
        "{response}"
    );
    assert_eq!(cluster.worker(0).seen.lock().invokes, 0);
}

#[tokio::test]
async fn a_flood_is_rejected_at_the_door() {
    let mut worker = FakeWorker::new(1, 9, &[]);
    worker.starts_work = false;
    let cluster = cluster_with(&["f"], vec![worker], Some(9), |options| {
        options.max_requests = 1
    })
    .await;
    let waiting = cluster.invoke("f", "1");
    let other = async {
        // Wait until the worker is asked to start a sandbox, which shows that the first request
        // holds its in-flight slot.
        while cluster.worker(0).seen.lock().starts.is_empty() {
            tokio::task::yield_now().await;
        }
        let rejected = cluster.invoke("f", "1").await;
        cluster.worker(0).set_idle("f").await;
        rejected
    };
    let (first, second) = tokio::join!(waiting, other);
    assert_eq!((first.status, second.status), (200, 503));
    assert_eq!(
        second.header("x-amzn-errortype"),
        "ServiceUnavailableException"
    );
}

#[tokio::test]
async fn a_policy_lets_others_read_a_function_that_was_not_pushed_yet() {
    let workers = vec![FakeWorker::new(1, 9, &[])];
    let cluster = cluster_with(&[], workers, Some(9), |options| options.auth = Auth::Any).await;
    let arn = "arn:aws:lambda:us-east-1:000000000000:function:late";
    let statement = json!({
        "Effect": "Allow",
        "Principal": "*",
        "Action": "lambda:GetFunctionConfiguration",
        "Resource": arn,
    });
    let text = json!({ "Statement": statement }).to_string();
    let mut late = function("late", 2);
    let policy = Policy::parse(&text, arn).unwrap();
    late.attached.policies.insert(LATEST, policy);
    let functions = &cluster.controller.functions;
    functions.lock().insert("late".into(), late);
    let addr = cluster.gateway.addr;
    let url = format!("http://{addr}/2015-03-31/functions/{arn}/configuration");
    let signed = "AWS4-HMAC-SHA256 Credential=222222222222/x";
    let request = http::Request::get(url).header("authorization", signed);
    let response = cluster
        .request(request.body(Full::default()).unwrap())
        .await;
    assert_eq!(response.status, 200, "{response:?}");
}
