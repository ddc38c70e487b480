//! Tests of the operations on the in-memory platform, with JSON as clients send it.

use bytes::Bytes;
use hearth_kit::testing::TestClient;
use hearth_kit::{InMemoryPlatform, run};
use http::{Request, Response};
use serde_json::{Value, json};

use crate::model::codes;

/// The time of the first request.
const NOW_MS: u64 = 1_700_000_000_000;

/// A cluster with only API Gateway.
#[derive(derive_more::Deref)]
pub(crate) struct Cluster {
    client: TestClient,
}

impl Cluster {
    pub(crate) fn new() -> Self {
        Self::with(|_, _| Response::new(Bytes::new()))
    }

    /// Creates a cluster with external servers.
    pub(crate) fn with(
        external_service: impl Fn(&str, Request<Bytes>) -> Response<Bytes> + Send + Sync + 'static,
    ) -> Self {
        let memory = InMemoryPlatform::serving(NOW_MS, vec![crate::service()], external_service);
        let client = TestClient::new(crate::service(), memory);
        Self { client }
    }

    pub(crate) fn api(&self) -> String {
        let api = self.ok("CreateApi", json!({"Name": "a", "ProtocolType": "HTTP"}));
        api["ApiId"].as_str().unwrap().to_owned()
    }
}

const FUNCTION: &str = "arn:aws:lambda:us-east-1:123456789012:function:f";

#[test]
fn an_api_is_built_of_single_parts() {
    let cluster = Cluster::new();
    let api = cluster.api();
    let integration = cluster.ok(
        "CreateIntegration",
        json!({
            "ApiId": api, "IntegrationType": "AWS_PROXY", "IntegrationUri": FUNCTION,
            "PayloadFormatVersion": "2.0",
        }),
    );
    let id = integration["IntegrationId"].as_str().unwrap();
    assert_eq!(
        integration,
        json!({
            "ConnectionType": "INTERNET", "IntegrationId": id, "IntegrationMethod": "POST",
            "IntegrationType": "AWS_PROXY", "IntegrationUri": FUNCTION,
            "PayloadFormatVersion": "2.0", "TimeoutInMillis": 30_000,
        })
    );
    let target = format!("integrations/{id}");
    let requested = json!({"ApiId": api, "RouteKey": "GET /a/{b}", "Target": target});
    let route = cluster.ok("CreateRoute", requested.clone());
    let route_id = &route["RouteId"];
    let expected = json!({
        "ApiKeyRequired": false, "AuthorizationType": "NONE", "RouteId": route_id,
        "RouteKey": "GET /a/{b}", "Target": target,
    });
    assert_eq!(route, expected);
    let (code, text) = cluster.call("CreateRoute", requested).unwrap_err();
    assert_eq!(code, codes::CONFLICT);
    assert_eq!(
        text,
        "Route with key GET /a/{b} already exists for this API"
    );
    let one = json!({"ApiId": api, "RouteId": route_id});
    assert_eq!(cluster.ok("GetRoute", one.clone()), expected);
    let change = json!({"ApiId": api, "RouteId": route_id, "RouteKey": "ANY /a"});
    assert_eq!(cluster.ok("UpdateRoute", change)["RouteKey"], "ANY /a");
    let listed = cluster.ok("GetRoutes", json!({"ApiId": api}));
    assert_eq!(listed["Items"].as_array().unwrap().len(), 1);
    let used = json!({"ApiId": api, "IntegrationId": id});
    let (code, _) = cluster.call("DeleteIntegration", used.clone()).unwrap_err();
    assert_eq!(code, codes::CONFLICT);
    cluster.ok("DeleteRoute", one.clone());
    cluster.ok("DeleteIntegration", used);
    assert_eq!(
        cluster.call("GetRoute", one).unwrap_err().0,
        codes::NOT_FOUND
    );
}

#[test]
fn parts_that_aws_rejects_are_rejected() {
    let cluster = Cluster::new();
    let api = cluster.api();
    for (operation, input) in [
        ("CreateRoute", json!({"RouteKey": "GET a"})),
        (
            "CreateRoute",
            json!({"RouteKey": "GET /", "Target": "integrations/x"}),
        ),
        (
            "CreateRoute",
            json!({"RouteKey": "GET /", "AuthorizationType": "JWT", "AuthorizerId": "x"}),
        ),
        ("CreateIntegration", json!({"IntegrationType": "MOCK"})),
        (
            "CreateIntegration",
            json!({"IntegrationType": "HTTP_PROXY"}),
        ),
        (
            "CreateAuthorizer",
            json!({"Name": "a", "AuthorizerType": "JWT", "IdentitySource": ["a"]}),
        ),
        ("CreateStage", json!({"StageName": "a b"})),
        ("CreateDeployment", json!({})),
    ] {
        let mut input = input;
        input["ApiId"] = api.clone().into();
        let (code, text) = cluster.call(operation, input.clone()).unwrap_err();
        assert_eq!(code, codes::BAD_REQUEST, "{operation} {input} {text}");
    }
    let (code, text) = cluster
        .call("GetRoutes", json!({"ApiId": "none"}))
        .unwrap_err();
    let expected = "Invalid API identifier specified none".to_owned();
    assert_eq!((code, text), (codes::NOT_FOUND, expected));
}

#[test]
fn automatic_stages_follow_the_api_and_others_wait_for_a_deployment() {
    let cluster = Cluster::new();
    let api = cluster.api();
    let stage = |name: &str| cluster.ok("GetStage", json!({"ApiId": api, "StageName": name}));
    let automatic = json!({"ApiId": api, "StageName": "$default", "AutoDeploy": true});
    let created = cluster.ok("CreateStage", automatic);
    assert_eq!(created["CreatedDate"], "2023-11-14T22:13:20Z");
    cluster.ok("CreateStage", json!({"ApiId": api, "StageName": "prod"}));
    cluster.ok("CreateRoute", json!({"ApiId": api, "RouteKey": "GET /"}));
    let first = stage("$default")["DeploymentId"].clone();
    assert!(first.is_string() && first != created["DeploymentId"]);
    assert!(stage("prod")["DeploymentId"].is_null());
    let deployed = json!({"ApiId": api, "StageName": "prod", "Description": "one"});
    let deployment = cluster.ok("CreateDeployment", deployed);
    assert_eq!(stage("prod")["DeploymentId"], deployment["DeploymentId"]);
    let all = cluster.ok("GetDeployments", json!({"ApiId": api}));
    assert_eq!(
        all["Items"].as_array().unwrap().len(),
        2,
        "the older automatic one is gone"
    );
    let used = json!({"ApiId": api, "DeploymentId": deployment["DeploymentId"]});
    assert_eq!(
        cluster.call("DeleteDeployment", used).unwrap_err().0,
        codes::BAD_REQUEST
    );
    cluster.ok("DeleteApi", json!({"ApiId": api}));
    assert!(
        cluster.ok("GetApis", json!({}))["Items"]
            .as_array()
            .unwrap()
            .is_empty()
    );
    assert!(cluster.call("GetStages", json!({"ApiId": api})).is_err());
}

#[test]
fn tags_belong_to_apis_stages_and_domains() {
    let cluster = Cluster::new();
    let api = cluster.api();
    cluster.ok("CreateStage", json!({"ApiId": api, "StageName": "s"}));
    let domain = json!({"DomainName": "A.example", "Tags": {"k": "v"}});
    assert_eq!(
        cluster.ok("CreateDomainName", domain)["DomainName"],
        "a.example"
    );
    for path in [
        format!("apis/{api}"),
        format!("apis/{api}/stages/s"),
        "domainnames/a.example".to_owned(),
    ] {
        let arn = format!("arn:aws:apigateway:us-east-1::/{path}");
        cluster.ok(
            "TagResource",
            json!({"ResourceArn": arn, "Tags": {"a": "1", "b": "2"}}),
        );
        cluster.ok(
            "UntagResource",
            json!({"ResourceArn": arn, "TagKeys": ["b", "k"]}),
        );
        let tags = cluster.ok("GetTags", json!({"ResourceArn": arn}));
        assert_eq!(tags, json!({"Tags": {"a": "1"}}), "{path}");
    }
}

/// Returns a document that AWS SAM generates from three function events.
fn document_of_sam() -> Value {
    let uri = format!(
        "arn:aws:apigateway:us-east-1:lambda:path/2015-03-31/functions/{FUNCTION}/invocations"
    );
    let integration = json!({
        "type": "aws_proxy", "httpMethod": "POST", "payloadFormatVersion": "2.0", "uri": uri,
    });
    let operation = |security: Value| {
        json!({
            "x-amazon-apigateway-integration": integration, "responses": {}, "security": security,
        })
    };
    json!({
        "openapi": "3.0.1",
        "info": {"title": "shop", "version": "1.0"},
        "paths": {
            "/orders/{id}": {"get": operation(json!([{"Issuer": ["read"]}]))},
            "/orders": {"x-amazon-apigateway-any-method": operation(json!([{"Function": []}]))},
            "$default": {"x-amazon-apigateway-any-method": operation(json!([{"NONE": []}]))},
        },
        "tags": [{"name": "httpapi:createdBy", "x-amazon-apigateway-tag-value": "SAM"}],
        "components": {"securitySchemes": {
            "Issuer": {"type": "oauth2", "x-amazon-apigateway-authorizer": {
                "type": "jwt", "identitySource": "$request.header.Authorization",
                "jwtConfiguration": {"audience": ["me"], "issuer": "https://issuer.example"},
            }},
            "Function": {"type": "apiKey", "name": "Unused", "in": "header",
                "x-amazon-apigateway-authorizer": {
                    "type": "request", "authorizerUri": uri, "enableSimpleResponses": true,
                    "authorizerPayloadFormatVersion": "2.0",
                    "identitySource": "$request.header.A, $request.querystring.b",
                }},
        }},
        "x-amazon-apigateway-cors": {"allowOrigins": ["https://a.example"]},
        "x-amazon-apigateway-importexport-version": "1.0",
    })
}

#[test]
fn a_document_of_sam_is_imported_and_exported() {
    let cluster = Cluster::new();
    let document = document_of_sam();
    let api = cluster.ok(
        "ImportApi",
        json!({"Body": document.to_string(), "FailOnWarnings": true}),
    );
    assert_eq!(api["Name"], "shop");
    assert_eq!(api["Tags"], json!({"httpapi:createdBy": "SAM"}));
    assert_eq!(
        api["CorsConfiguration"],
        json!({"AllowOrigins": ["https://a.example"]})
    );
    let of = |operation: &str| {
        let all = cluster.ok(operation, json!({"ApiId": api["ApiId"]}));
        all["Items"].as_array().unwrap().clone()
    };
    assert_eq!(of("GetIntegrations").len(), 1, "equal integrations are one");
    assert_eq!(of("GetAuthorizers").len(), 2);
    let mut routes: Vec<_> = of("GetRoutes")
        .into_iter()
        .map(|route| format!("{} {}", route["AuthorizationType"], route["RouteKey"]))
        .collect();
    routes.sort();
    let expected = [
        r#""CUSTOM" "ANY /orders""#,
        r#""JWT" "GET /orders/{id}""#,
        r#""NONE" "$default""#,
    ];
    assert_eq!(routes, expected);
    for output in ["JSON", "YAML"] {
        let export = json!({"ApiId": api["ApiId"], "Specification": "OAS30", "OutputType": output});
        let members = export.as_object().unwrap().clone().into();
        let response = run(crate::service().call(
            &cluster.cx,
            &hearth_kit::Admission::grant(),
            "ExportApi",
            members,
        ))
        .unwrap();
        let body = String::from_utf8(response.payload.unwrap().to_vec()).unwrap();
        let again = json!({"ApiId": api["ApiId"], "Body": body});
        assert_eq!(
            cluster.ok("ReimportApi", again)["Tags"],
            api["Tags"],
            "{output}"
        );
        assert_eq!(of("GetRoutes").len(), 3);
    }
    let unknown = json!({"openapi": "3.0.1", "info": {}, "paths": {"/": {"get": {
        "security": [{"Other": []}],
    }}}});
    let rejected = cluster.call("ImportApi", json!({"Body": unknown.to_string()}));
    assert_eq!(
        rejected.unwrap_err().0,
        codes::BAD_REQUEST,
        "a route is never open by mistake"
    );
}

#[test]
fn a_referenced_route_keeps_the_iam_authorization_that_exports_write() {
    let cluster = Cluster::new();
    let document = json!({
        "openapi": "3.0.1", "paths": {"/a": {"$ref": "#/x-item"}},
        "x-item": {"get": {"x-amazon-apigateway-auth": {"type": "AWS_IAM"}}},
    });
    let api = cluster.ok("ImportApi", json!({"Body": document.to_string()}));
    let routes = cluster.ok("GetRoutes", json!({"ApiId": api["ApiId"]}));
    assert_eq!(routes["Items"][0]["AuthorizationType"], "AWS_IAM");
}

/// AWS's quota of 300 routes must fit, although all routes are in one document, and a transaction
/// contains that document twice.
#[test]
fn an_api_has_three_hundred_routes() {
    let cluster = Cluster::new();
    let operation = |number: usize| {
        let uri = format!("{FUNCTION}-of-the-route-with-the-number-{number}");
        json!({"get": {"x-amazon-apigateway-integration": {
            "type": "aws_proxy", "payloadFormatVersion": "2.0", "uri": uri,
        }}})
    };
    let paths = (0..300).map(|number| (format!("/things/{number}/{{id}}"), operation(number)));
    let paths: Value = paths.collect::<serde_json::Map<_, _>>().into();
    let document = json!({"openapi": "3.0.1", "info": {"title": "large"}, "paths": paths});
    let api = cluster.ok("ImportApi", json!({"Body": document.to_string()}));
    let stage = json!({"ApiId": api["ApiId"], "StageName": "$default", "AutoDeploy": true});
    cluster.ok("CreateStage", stage);
    let again = json!({"ApiId": api["ApiId"], "Body": document.to_string()});
    cluster.ok("ReimportApi", again);
    let one_more = json!({"ApiId": api["ApiId"], "RouteKey": "GET /more"});
    let rejected = cluster.call("CreateRoute", one_more).unwrap_err();
    assert_eq!(rejected.0, codes::TOO_MANY_REQUESTS);
}
