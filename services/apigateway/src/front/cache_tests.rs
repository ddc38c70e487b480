//! Tests of response caching, using a function that counts its invocations.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use hearth_kit::{Context, InMemoryPlatform, InvocationOutput};
use serde_json::json;

use crate::front::tests::{FUNCTION, deploy, proxy, sam, send};
use crate::tests::{call, merged, platform};

/// Adds a function that returns its invocation count.
fn counting(memory: &InMemoryPlatform) {
    let count = Arc::new(AtomicU32::new(0));
    memory.function(FUNCTION, move |_| {
        let number = count.fetch_add(1, Ordering::Relaxed);
        let payload = json!({ "statusCode": 200, "body": number.to_string() });
        InvocationOutput {
            payload: payload.to_string().into(),
            is_error: false,
        }
    });
}

fn patch(cx: &Context, api: &str, patches: &[(&str, &str)]) {
    let patches = patches.iter();
    let patches: Vec<_> = patches
        .map(|(path, value)| json!({ "op": "replace", "path": path, "value": value }))
        .collect();
    let stage = json!({ "restApiId": api, "stageName": "dev", "patchOperations": patches });
    call(cx, "UpdateStage", stage);
}

#[test]
fn responses_are_kept_for_their_time_and_their_parameters() {
    let (memory, cx) = platform();
    counting(&memory);
    let mut cached = proxy();
    cached["x-amazon-apigateway-integration"]["cacheKeyParameters"] =
        json!(["method.request.querystring.a"]);
    let path = json!({ "get": cached, "post": proxy() });
    let api = deploy(&cx, &sam(json!({ "/pets/{id}": path })));
    let request = |method: &str, path: &str, headers: &[(&str, &str)]| {
        let response = send(&cx, &api, (method, path), headers, "");
        let warning = response.headers().contains_key("warning");
        let text = String::from_utf8(response.body().to_vec()).unwrap();
        (text.parse::<u32>().unwrap_or(u32::MAX), warning)
    };
    let get = |path: &str| request("GET", path, &[]).0;
    assert_eq!((get("/dev/pets/1"), get("/dev/pets/1")), (0, 1), "no cache");
    let enabled = [
        ("/cacheClusterEnabled", "true"),
        ("/*/*/caching/enabled", "true"),
        ("/*/*/caching/ttlInSeconds", "60"),
    ];
    patch(&cx, &api, &enabled);
    for (path, number) in [
        ("/dev/pets/1", 2),
        ("/dev/pets/1", 2),
        ("/dev/pets/1?b=1", 2),
        ("/dev/pets/1?a=1", 3),
        ("/dev/pets/1?a=2&a=1", 4),
        ("/dev/pets/2", 5),
        ("/dev/pets/1", 2),
    ] {
        assert_eq!(get(path), number, "{path}");
    }
    assert_eq!(
        request("POST", "/dev/pets/1", &[]).0,
        6,
        "only GET is usual"
    );
    assert_eq!(request("POST", "/dev/pets/1", &[]).0, 7);

    // A client without the permission gets the cached response.
    let new = [("cache-control", "max-age=0")];
    assert_eq!(request("GET", "/dev/pets/1", &new), (2, true));
    let stage = json!({ "restApiId": api, "stageName": "dev" });
    call(&cx, "FlushStageCache", stage.clone());
    assert_eq!((get("/dev/pets/1"), get("/dev/pets/1")), (8, 8));
    let rejected = "/*/*/caching/unauthorizedCacheControlHeaderStrategy";
    patch(&cx, &api, &[(rejected, "FAIL_WITH_403")]);
    assert_eq!(request("GET", "/dev/pets/1", &new).0, u32::MAX);
    let open = "/*/*/caching/requireAuthorizationForCacheControl";
    patch(&cx, &api, &[(open, "false")]);
    assert_eq!(get("/dev/pets/1"), 9);
    assert_eq!(request("GET", "/dev/pets/1", &new), (10, false));
    assert_eq!(get("/dev/pets/1"), 10);
    memory.advance(60_000);
    assert_eq!(get("/dev/pets/1"), 11);

    let shown = call(&cx, "GetStage", merged(&stage, json!({})));
    assert!(shown.get("revision").is_none());
}
