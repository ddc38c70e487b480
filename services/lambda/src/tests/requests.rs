//! Tests of whole requests and responses: bindings, routing, wrong types, garbage.

use hearth_aws_protocol::router;
use http::{Request, StatusCode};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

fn escape(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
}

fn routed(method: &str, uri: &str) -> Result<Route, ApiError> {
    let request = Request::builder().method(method).uri(uri).body(());
    route(&request.unwrap().into_parts().0)
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of cases")]
fn labels_are_decoded_and_the_template_s_query_decides() {
    let find = |method: &str, uri: &str| {
        let route = routed(method, uri).unwrap();
        let labels: Vec<String> = route.labels.into_iter().map(|(_, value)| value).collect();
        (route.operation.name, labels)
    };
    let arn = "arn:aws:lambda:us-east-1:1:function:f:$LATEST/durable-execution/n/i";
    let cases = [
        (
            "GET",
            "/2015-03-31/functions".to_owned(),
            "ListFunctions",
            vec![],
        ),
        (
            "GET",
            "/2015-03-31/functions/".to_owned(),
            "ListFunctions",
            vec![],
        ),
        ("GET", "/2018-10-31/layers".to_owned(), "ListLayers", vec![]),
        (
            "GET",
            "/2018-10-31/layers?Arn=a&find=LayerVersion".to_owned(),
            "GetLayerVersionByArn",
            vec![],
        ),
        (
            "GET",
            "/2019-09-30/functions/f/provisioned-concurrency?Qualifier=1".to_owned(),
            "GetProvisionedConcurrencyConfig",
            vec!["f"],
        ),
        (
            "GET",
            "/2019-09-30/functions/f/provisioned-concurrency?List=ALL".to_owned(),
            "ListProvisionedConcurrencyConfigs",
            vec!["f"],
        ),
        (
            "GET",
            "/2019-09-25/functions/f/event-invoke-config/list".to_owned(),
            "ListFunctionEventInvokeConfigs",
            vec!["f"],
        ),
        (
            "GET",
            "/2015-03-31/functions/arn%3Aaws%3Alambda%3A%24LATEST".to_owned(),
            "GetFunction",
            vec!["arn:aws:lambda:$LATEST"],
        ),
        (
            "GET",
            format!("/2025-12-01/durable-executions/{}/history", escape(arn)),
            "GetDurableExecutionHistory",
            vec![arn],
        ),
        (
            "GET",
            format!("/2025-12-01/durable-executions/{arn}/history"),
            "GetDurableExecutionHistory",
            vec![arn],
        ),
        (
            "GET",
            format!("/2025-12-01/durable-executions/{arn}"),
            "GetDurableExecution",
            vec![arn],
        ),
    ];
    for (method, uri, operation, labels) in cases {
        let labels = labels.into_iter().map(str::to_owned).collect();
        assert_eq!(find(method, &uri), (operation, labels), "{uri}");
    }
    for (method, path) in [
        ("GET", "/"),
        ("PATCH", "/2015-03-31/functions"),
        ("GET", "/2015-03-31/functions//code"),
    ] {
        let error = routed(method, path).unwrap_err();
        assert_eq!(error.code(), codes::UNKNOWN_OPERATION, "{path}");
    }
}

#[test]
fn invocations_are_routed_as_by_the_table() {
    let arn = "arn:aws:lambda:us-east-1:123456789012:function:f:$LATEST";
    let mut count = 0;
    for name in ["f", "1:f:PROD", arn, "a+b", "f%3A1", "", "a/b", "f/"] {
        for (method, end) in [
            ("POST", "/invocations"),
            ("GET", "/invocations"),
            ("POST", "/invocations/"),
        ] {
            let path = format!("/2015-03-31/functions/{name}{end}");
            if let Some(found) = invocation(&method.parse().unwrap(), &path) {
                let (operation, labels) =
                    router::find(MODEL.operations, method, &path, None).unwrap();
                assert_eq!(found.operation.name, operation.name, "{path}");
                assert_eq!(found.labels, labels, "{path}");
                count += 1;
            }
        }
    }
    assert_eq!(count, 4);
}

fn create(body: &str) -> Result<CreateFunctionRequest, ApiError> {
    let (parts, ()) = Request::post("/2015-03-31/functions")
        .body(())
        .unwrap()
        .into_parts();
    let route = route(&parts)?;
    decode(&route, &parts, &Bytes::copy_from_slice(body.as_bytes()))
}

#[test]
fn malformed_bodies_wrong_types_and_missing_members_differ() {
    let cases = [
        ("{", codes::INVALID_REQUEST_CONTENT),
        ("nonsense", codes::INVALID_REQUEST_CONTENT),
        ("[]", codes::SERIALIZATION),
        (r#"{"FunctionName":1}"#, codes::SERIALIZATION),
        (r#"{"Timeout":"3"}"#, codes::SERIALIZATION),
        (r#"{"Timeout":3000000000}"#, codes::SERIALIZATION),
        (r#"{"Layers":{}}"#, codes::SERIALIZATION),
        (
            r#"{"Code":{"ZipFile":"*"},"FunctionName":"f","Role":"arn:aws:iam::123456789012:role/r"}"#,
            codes::SERIALIZATION,
        ),
        ("", codes::VALIDATION),
        ("{}", codes::VALIDATION),
    ];
    for (body, code) in cases {
        assert_eq!(create(body).unwrap_err().code(), code, "{body}");
    }
    assert_eq!(
        create(r#"{"FunctionName":1}"#).unwrap_err().message(),
        "NUMBER_VALUE can not be converted to a String"
    );
}

/// A null member counts as absent, unknown members are ignored, and an absent member differs from
/// an empty one.
#[test]
fn absent_null_and_empty_members_are_kept_apart() {
    let body = |environment: &str| {
        format!(
            r#"{{"FunctionName":"f","Role":"arn:aws:iam::123456789012:role/r","Code":{{"ZipFile":"UEs="}},"Future":1{environment}}}"#
        )
    };
    assert_eq!(create(&body("")).unwrap().environment, None);
    assert_eq!(
        create(&body(r#","Environment":null"#)).unwrap().environment,
        None
    );
    let empty = create(&body(r#","Environment":{"Variables":{}}"#)).unwrap();
    assert_eq!(empty.environment.unwrap().variables, Some([].into()));
    let code = empty.code;
    assert_eq!(code.zip_file.as_deref().map(|b| &b[..]), Some(&b"PK"[..]));
    assert!(format!("{code:?}").contains("zip_file: Some(***)"));
}

/// A JSON body with very many values is rejected, because parsing it takes far more memory than its
/// size. Large function code is accepted, because it is a single string.
#[test]
fn documents_of_very_many_values_are_rejected() {
    let code = "A".repeat(1 << 20);
    let body = format!(
        r#"{{"FunctionName":"f","Role":"arn:aws:iam::123456789012:role/r","Code":{{"ZipFile":"{code}"}}}}"#
    );
    assert!(create(&body).is_ok());
    let body = format!(
        r#"{{"FunctionName":"f","Future":[{}0]}}"#,
        "[0],".repeat(1 << 19)
    );
    assert_eq!(
        create(&body).unwrap_err().code(),
        codes::REQUEST_ENTITY_TOO_LARGE
    );
}

#[test]
fn invoke_takes_its_payload_raw_and_responds_with_bound_headers() {
    let (parts, ()) = Request::post("/2015-03-31/functions/f/invocations?Qualifier=PROD")
        .header("x-amz-invocation-type", "RequestResponse")
        .body(())
        .unwrap()
        .into_parts();
    let route = route(&parts).unwrap();
    let payload = Bytes::from_static(b"not json");
    let input: InvocationRequest = decode(&route, &parts, &payload).unwrap();
    assert_eq!(input.function_name, "f");
    assert_eq!(input.qualifier.as_deref(), Some("PROD"));
    assert_eq!(input.payload, Some(payload));

    let output = InvocationResponse {
        executed_version: Some("$LATEST".to_owned()),
        function_error: Some("Unhandled".to_owned()),
        payload: Some(Bytes::from_static(b"{}")),
        ..InvocationResponse::default()
    };
    let response = encode_output(MODEL.operation("Invoke").unwrap(), &output, "r");
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(response.headers()["x-amz-executed-version"], "$LATEST");
    assert_eq!(response.headers()["x-amz-function-error"], "Unhandled");
    assert_eq!(response.headers()["content-type"], "application/json");
    assert_eq!(response.headers()["x-amzn-requestid"], "r");
    assert_eq!(&response.body()[..], b"{}");

    let accepted = InvocationResponse {
        status_code: Some(202),
        ..InvocationResponse::default()
    };
    let response = encode_output(MODEL.operation("Invoke").unwrap(), &accepted, "r");
    assert_eq!(response.status(), StatusCode::ACCEPTED);
    assert!(response.body().is_empty());
    assert!(!response.headers().contains_key("content-type"));
}

#[test]
fn output_skips_absent_members_and_has_the_operation_s_status() {
    let output = FunctionConfiguration {
        function_name: Some("f".to_owned()),
        code_sha256: Some("x".to_owned()),
        environment: Some(EnvironmentResponse {
            variables: Some([].into()),
            error: None,
        }),
        ..FunctionConfiguration::default()
    };
    let response = encode_output(MODEL.operation("CreateFunction").unwrap(), &output, "r");
    assert_eq!(response.status(), StatusCode::CREATED);
    assert_eq!(
        &response.body()[..],
        br#"{"FunctionName":"f","CodeSha256":"x","Environment":{"Variables":{}}}"#
    );
    let response = encode_empty(MODEL.operation("DeleteFunctionConcurrency").unwrap(), "r");
    assert_eq!(response.status(), StatusCode::NO_CONTENT);
}

/// Sends a body to every operation, with `text` in each path parameter. Any response is acceptable,
/// and only a panic fails the test.
fn send_to_all_operations(text: &str, body: &Bytes) {
    for operation in MODEL.operations {
        let mut uri = operation.uri.to_owned();
        for (from, _) in operation.uri.match_indices('{') {
            let label = operation.uri[from..].split_inclusive('}').next().unwrap();
            uri = uri.replace(label, &escape(text));
        }
        let request = Request::builder()
            .method(operation.method)
            .uri(uri)
            .body(());
        let (parts, ()) = request.unwrap().into_parts();
        if let Ok(route) = route(&parts) {
            let members = MODEL.members(&route, &parts, body);
            let _ = members.and_then(|members| check(route.operation, &members));
        }
    }
}

fn any_json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(|v| json!(v)),
        "[ -~]{0,12}".prop_map(Value::from),
    ];
    leaf.prop_recursive(3, 16, 4, |inner| {
        let name = prop_oneof![
            Just("Code"),
            Just("Environment"),
            Just("Variables"),
            Just("Tags"),
            Just("Layers")
        ];
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::btree_map(name, inner, 0..4)
                .prop_map(|m| m.into_iter().map(|(k, v)| (k.to_owned(), v)).collect()),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn decoding_never_panics(body in prop::collection::vec(any::<u8>(), 0..64), value in any_json()) {
        let text = value.as_str().unwrap_or("x").to_owned();
        send_to_all_operations(&text, &body.into());
        send_to_all_operations(&text, &value.to_string().into());
    }

    #[test]
    fn routing_never_panics(path in "(/[ -~é]{0,8}){0,8}", query in "[a-zA-Z%&=+]{0,20}") {
        for method in ["GET", "POST", "PUT", "DELETE"] {
            let _ = router::find(MODEL.operations, method, &path, Some(&query));
        }
    }
}
