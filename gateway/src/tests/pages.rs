//! Tests of web pages that call the Lambda API from a browser.

use http_body_util::Full;

use super::cluster::{SECRET, cluster};
use super::worker::FakeWorker;

const INVOKE: &str = "/2015-03-31/functions/f/invocations";

#[tokio::test]
async fn a_page_may_call_and_read_the_response_but_has_to_sign() {
    let cluster = cluster(&["f"], vec![FakeWorker::new(1, 9, &[("f", 1)])], Some(9)).await;
    let url = format!("http://{}{INVOKE}", cluster.gateway.addr);
    let request = |method: &str| {
        http::Request::builder()
            .method(method)
            .uri(&url)
            .header("origin", "https://a.example")
            .header("access-control-request-method", "POST")
            .body(Full::default())
            .unwrap()
    };
    let preflight = cluster.request(request("OPTIONS")).await;
    let allowed = preflight.header("access-control-allow-methods");
    assert_eq!((preflight.status, allowed), (200, "POST"));
    let unsigned = cluster.request(request("POST")).await;
    let origin = [("origin", "https://a.example")];
    let signed = cluster
        .send_with("POST", INVOKE, "1", &origin, SECRET)
        .await;
    for (response, status) in [(unsigned, 403), (signed, 200)] {
        let allowed = response.header("access-control-allow-origin");
        assert_eq!((response.status, allowed), (status, "*"));
        let exposed = response.header("access-control-expose-headers");
        assert!(exposed.contains("x-amzn-RequestId"), "{exposed}");
    }
    let other = cluster.invoke("f", "1").await;
    assert_eq!(other.header("access-control-allow-origin"), "");
}
