//! Tests of the operations on the in-memory platform. The expected responses are AWS's, as recorded
//! by LocalStack's tests.

use std::sync::Arc;

use bytes::Bytes;
use hearth_kit::testing::merged;
use hearth_kit::{CallError, Context, InMemoryPlatform, InputMembers, run};
use serde_json::{Map, Value, json};

/// A platform with this service, and the owner of an account.
pub(crate) fn platform() -> (Arc<InMemoryPlatform>, Context) {
    // The fake web server echoes the request's URL and body.
    let external_service = |service: &str, request: http::Request<Bytes>| {
        let text = format!("{service} {} {}", request.method(), request.uri());
        let mut response = http::Response::new(Bytes::from(text));
        *response.status_mut() = http::StatusCode::ACCEPTED;
        response
    };
    let memory =
        InMemoryPlatform::serving(1_700_000_000_000, vec![crate::service()], external_service);
    let cx = memory.context(&"123456789012".parse().unwrap());
    (memory, cx)
}

pub(crate) fn try_call(cx: &Context, operation: &str, input: Value) -> Result<Value, CallError> {
    run(cx.call("apigateway", operation, input)).map(Value::Object)
}

/// Calls an operation that succeeds.
pub(crate) fn call(cx: &Context, operation: &str, input: Value) -> Value {
    let response = try_call(cx, operation, input);
    response.unwrap_or_else(|failure| panic!("{operation}: {failure}"))
}

/// Creates an API with a method backed by a MOCK integration, and returns the members that identify
/// them.
fn api(cx: &Context) -> Map<String, Value> {
    let api = call(cx, "CreateRestApi", json!({ "name": "pets" }));
    let method_ids = json!({
        "restApiId": api["id"], "resourceId": api["rootResourceId"], "httpMethod": "GET",
    });
    let with = |more: Value| merged(&method_ids, more);
    call(
        cx,
        "PutMethod",
        with(json!({ "authorizationType": "NONE" })),
    );
    call(cx, "PutIntegration", with(json!({ "type": "MOCK" })));
    method_ids.as_object().unwrap().clone()
}

fn text(failure: Result<Value, CallError>) -> String {
    failure.unwrap_err().message
}

#[test]
fn an_api_has_defaults_and_changes_by_patches() {
    let (_, cx) = platform();
    let api = call(
        &cx,
        "CreateRestApi",
        json!({ "name": "a", "tags": { "k": "v" } }),
    );
    let expected = json!({
        "id": api["id"], "name": "a", "createdDate": 1_700_000_000, "apiKeySource": "HEADER",
        "disableExecuteApiEndpoint": false, "rootResourceId": api["rootResourceId"],
        "endpointConfiguration": { "types": ["EDGE"], "ipAddressType": "ipv4" },
        "tags": { "k": "v" },
    });
    assert_eq!(api, expected);
    let policy = json!({
        "Version": "2012-10-17",
        "Statement": [{
            "Effect": "Allow", "Principal": "*", "Action": "execute-api:Invoke",
            "Resource": "execute-api:/*",
        }],
    });
    let patches = json!([
        { "op": "replace", "path": "/endpointConfiguration/types/EDGE", "value": "REGIONAL" },
        { "op": "add", "path": "/binaryMediaTypes/image~1png" },
        { "op": "replace", "path": "/policy", "value": policy.to_string() },
    ]);
    let update = json!({ "restApiId": api["id"], "patchOperations": patches });
    let changed = call(&cx, "UpdateRestApi", update);
    assert_eq!(
        changed["endpointConfiguration"]["types"],
        json!(["REGIONAL"])
    );
    assert_eq!(changed["binaryMediaTypes"], json!(["image/png"]));
    // In the returned policy, the quotes are escaped, and `execute-api:/` is expanded to the full
    // ARN.
    let shown = changed["policy"].as_str().unwrap();
    let arn = format!(
        "arn:aws:execute-api:us-east-1:123456789012:{}/*",
        api["id"].as_str().unwrap()
    );
    assert!(
        shown.contains(&format!(r#"\"Resource\":\"{arn}\""#)),
        "{shown}"
    );
    call(&cx, "DeleteRestApi", json!({ "restApiId": api["id"] }));
    let missing = try_call(&cx, "GetRestApi", json!({ "restApiId": api["id"] }));
    let expected = format!(
        "Invalid API identifier specified 123456789012:{}",
        api["id"].as_str().unwrap()
    );
    assert_eq!(text(missing), expected);
}

#[test]
fn resources_are_a_tree_without_cycles() {
    let (_, cx) = platform();
    let api = call(&cx, "CreateRestApi", json!({ "name": "a" }));
    let of_api = json!({ "restApiId": api["id"] });
    let create = |parent: &Value, part: &str| {
        let input = json!({ "parentId": parent, "pathPart": part });
        try_call(&cx, "CreateResource", merged(&of_api, input))
    };
    let pets = create(&api["rootResourceId"], "pets").unwrap();
    let pet = create(&pets["id"], "{id}").unwrap();
    assert_eq!(pet["path"], "/pets/{id}");
    for (parent, part, rejection) in [
        (
            &pets["id"],
            "{proxy+}",
            "A sibling ({id}) of this resource already has a variable path part -- only one is allowed",
        ),
        (
            &api["rootResourceId"],
            "pets",
            "Another resource with the same parent already has this name: pets",
        ),
        (&json!("none"), "a", "Invalid Resource identifier specified"),
    ] {
        assert_eq!(text(create(parent, part)), rejection);
    }
    let patch = |id: &Value, op: &str, path: &str, value: &Value| {
        let operations = json!([{ "op": op, "path": path, "value": value }]);
        let input = json!({ "resourceId": id, "patchOperations": operations });
        try_call(&cx, "UpdateResource", merged(&of_api, input))
    };
    let cycle = patch(&pets["id"], "replace", "/parentId", &pet["id"]);
    assert_eq!(text(cycle), "Resources cannot be cyclical.");
    let removed = patch(&pets["id"], "remove", "/pathPart", &json!(""));
    let rejection = "Invalid patch path  '/pathPart' specified for op 'remove'. Please choose supported operations";
    assert_eq!(text(removed), rejection);
    let renamed = patch(&pets["id"], "replace", "/pathPart", &json!("dogs")).unwrap();
    assert_eq!(renamed["path"], "/dogs");
    let delete = merged(&of_api, json!({ "resourceId": pets["id"] }));
    call(&cx, "DeleteResource", delete);
    let left = call(&cx, "GetResources", of_api);
    assert_eq!(left["items"].as_array().unwrap().len(), 1);
}

#[test]
fn a_method_refers_to_what_exists() {
    let (_, cx) = platform();
    let method_ids = Value::from(api(&cx));
    let post = merged(
        &method_ids,
        json!({ "httpMethod": "POST", "authorizationType": "NONE" }),
    );
    for (more, rejection) in [
        (
            json!({ "httpMethod": "FETCH" }),
            "Invalid HttpMethod specified. Valid options are GET,PUT,POST,DELETE,PATCH,OPTIONS,HEAD,ANY",
        ),
        (
            json!({ "authorizationType": "CUSTOM" }),
            "Invalid authorizer ID specified. Setting the authorization type to CUSTOM or COGNITO_USER_POOLS requires a valid authorizer.",
        ),
        (
            json!({ "requestValidatorId": "x" }),
            "Invalid Request Validator identifier specified",
        ),
        (
            json!({ "requestModels": { "application/json": "Pet" } }),
            "Invalid model identifier specified: Pet",
        ),
        (
            json!({ "requestParameters": { "method.request.header.a": true, "method.request.path.a": true } }),
            "Parameter names must be unique across querystring, header and path",
        ),
        (
            json!({ "resourceId": "x" }),
            "Invalid Resource identifier specified",
        ),
    ] {
        assert_eq!(
            text(try_call(&cx, "PutMethod", merged(&post, more))),
            rejection
        );
    }
    let response = merged(
        &method_ids,
        json!({ "statusCode": "200", "responseModels": { "application/json": "Empty" } }),
    );
    call(&cx, "PutMethodResponse", response);
    let shown = call(&cx, "GetMethod", method_ids.clone());
    assert_eq!(
        shown["methodResponses"]["200"]["responseModels"]["application/json"],
        "Empty"
    );
    assert_eq!(
        shown["methodIntegration"]["passthroughBehavior"],
        "WHEN_NO_MATCH"
    );
    assert_eq!(
        shown["methodIntegration"]["cacheNamespace"],
        method_ids["resourceId"]
    );
    let broken = merged(&method_ids, json!({ "type": "HTTPS" }));
    let rejection = text(try_call(&cx, "PutIntegration", broken));
    assert!(
        rejection.contains("Value 'HTTPS' at 'putIntegrationInput.type'"),
        "{rejection}"
    );
}

#[test]
fn a_deployment_stays_while_a_stage_serves_it() {
    let (_, cx) = platform();
    let method_ids = Value::from(api(&cx));
    let of_api = json!({ "restApiId": method_ids["restApiId"] });
    let deployment = call(
        &cx,
        "CreateDeployment",
        merged(&of_api, json!({ "stageName": "dev" })),
    );
    let stage = call(
        &cx,
        "GetStage",
        merged(&of_api, json!({ "stageName": "dev" })),
    );
    let expected = json!({
        "stageName": "dev", "deploymentId": deployment["id"], "cacheClusterEnabled": false,
        "cacheClusterStatus": "NOT_AVAILABLE", "createdDate": 1_700_000_000,
        "lastUpdatedDate": 1_700_000_000, "methodSettings": {}, "tracingEnabled": false,
    });
    assert_eq!(stage, expected);
    let delete = merged(&of_api, json!({ "deploymentId": deployment["id"] }));
    let rejected = try_call(&cx, "DeleteDeployment", delete.clone());
    assert_eq!(
        text(rejected),
        "Active stages pointing to this deployment must be moved or deleted"
    );
    let canary = json!({ "canarySettings": { "percentTraffic": 50.0 } });
    let rejected = text(try_call(
        &cx,
        "CreateDeployment",
        merged(&of_api, canary.clone()),
    ));
    let expected = "Invalid deployment content specified.Non null and non empty stageName must be provided for canary deployment. Provided value is null";
    assert_eq!(rejected, expected);
    let second = call(
        &cx,
        "CreateDeployment",
        merged(&of_api, merged(&canary, json!({ "stageName": "dev" }))),
    );
    let stage = call(
        &cx,
        "GetStage",
        merged(&of_api, json!({ "stageName": "dev" })),
    );
    assert_eq!(stage["deploymentId"], deployment["id"]);
    assert_eq!(stage["canarySettings"]["deploymentId"], second["id"]);
    call(
        &cx,
        "DeleteStage",
        merged(&of_api, json!({ "stageName": "dev" })),
    );
    call(&cx, "DeleteDeployment", delete);
    call(&cx, "DeleteRestApi", of_api);
}

#[test]
fn a_deployment_keeps_the_stage_variables_that_it_does_not_name() {
    let (_, cx) = platform();
    let method_ids = Value::from(api(&cx));
    let stage = json!({ "restApiId": method_ids["restApiId"], "stageName": "dev" });
    let deploy = |settings: Value| {
        call(&cx, "CreateDeployment", merged(&stage, settings));
        call(&cx, "GetStage", stage.clone())
    };
    deploy(json!({ "variables": { "alias": "a", "table": "old" } }));
    let changed = deploy(json!({ "variables": { "table": "new", "key": "k" } }));
    let expected = json!({ "alias": "a", "table": "new", "key": "k" });
    assert_eq!(changed["variables"], expected);
    assert_eq!(deploy(json!({ "variables": {} }))["variables"], expected);
    let described = deploy(json!({ "stageDescription": "text" }));
    assert_eq!(described["variables"], expected);
    assert_eq!(described["description"], "text");
}

#[test]
fn an_authorizer_has_a_ttl_only_if_the_client_sets_one() {
    let (_, cx) = platform();
    let of_api = json!({ "restApiId": api(&cx)["restApiId"] });
    let function = "arn:aws:lambda:us-east-1:123456789012:function:f";
    let uri = format!(
        "arn:aws:apigateway:us-east-1:lambda:path/2015-03-31/functions/{function}/invocations"
    );
    let settings = json!({
        "name": "a", "type": "TOKEN", "authorizerUri": uri,
        "identitySource": "method.request.header.Authorization",
    });
    let created = call(&cx, "CreateAuthorizer", merged(&of_api, settings));
    assert_eq!(created.get("authorizerResultTtlInSeconds"), None);
    let patch = json!({ "op": "replace", "path": "/authorizerResultTtlInSeconds", "value": "5" });
    let update = json!({ "authorizerId": created["id"], "patchOperations": [patch] });
    let updated = call(&cx, "UpdateAuthorizer", merged(&of_api, update));
    assert_eq!(updated["authorizerResultTtlInSeconds"], 5);
}

#[test]
fn keys_have_one_value_and_plans_serve_stages_that_exist() {
    let (_, cx) = platform();
    let method_ids = Value::from(api(&cx));
    let api = &method_ids["restApiId"];
    call(
        &cx,
        "CreateDeployment",
        json!({ "restApiId": api, "stageName": "dev" }),
    );
    let value = "0123456789012345678901234567890";
    let key = call(
        &cx,
        "CreateApiKey",
        json!({ "name": "k", "enabled": true, "value": value }),
    );
    assert_eq!(key["value"], value);
    assert_eq!(
        text(try_call(&cx, "CreateApiKey", json!({ "value": value }))),
        "API Key already exists"
    );
    let get = json!({ "apiKey": key["id"] });
    assert_eq!(call(&cx, "GetApiKey", get.clone()).get("value"), None);
    let get = merged(&get, json!({ "includeValue": true }));
    assert_eq!(call(&cx, "GetApiKey", get)["value"], value);
    let plan = json!({ "name": "p", "apiStages": [{ "apiId": api, "stage": "dev" }] });
    let plan = call(&cx, "CreateUsagePlan", plan);
    let link = json!({ "usagePlanId": plan["id"], "keyId": key["id"], "keyType": "API_KEY" });
    let linked = call(&cx, "CreateUsagePlanKey", link);
    assert_eq!(
        linked,
        json!({ "id": key["id"], "name": "k", "type": "API_KEY", "value": value })
    );
    let patch = |op: &str, path: &str, value: Value| {
        let operations = json!([{ "op": op, "path": path, "value": value }]);
        let input = json!({ "usagePlanId": plan["id"], "patchOperations": operations });
        try_call(&cx, "UpdateUsagePlan", input)
    };
    let rejected = text(patch("add", "/apiStages", json!("x:dev")));
    let expected = format!(
        "Invalid API Stage {{api: x, stage: dev}} specified for usageplan {}",
        plan["id"].as_str().unwrap()
    );
    assert_eq!(rejected, expected);
    assert_eq!(
        patch("replace", "/throttle/rateLimit", json!("200")).unwrap()["throttle"]["rateLimit"],
        200.0
    );
    call(&cx, "DeleteApiKey", json!({ "apiKey": key["id"] }));
    let keys = call(
        &cx,
        "GetUsagePlanKeys",
        json!({ "usagePlanId": plan["id"] }),
    );
    assert_eq!(keys, json!({ "items": [] }));
}

#[test]
fn all_things_with_an_arn_have_tags() {
    let (_, cx) = platform();
    let method_ids = Value::from(api(&cx));
    let api = method_ids["restApiId"].as_str().unwrap();
    call(
        &cx,
        "CreateDeployment",
        json!({ "restApiId": api, "stageName": "dev" }),
    );
    let domain =
        json!({ "domainName": "api.example.com", "regionalCertificateArn": "arn:aws:acm:a" });
    call(&cx, "CreateDomainName", domain);
    for path in [
        format!("restapis/{api}"),
        format!("restapis/{api}/stages/dev"),
        "domainnames/api.example.com".to_owned(),
    ] {
        let arn = json!({ "resourceArn": format!("arn:aws:apigateway:us-east-1::/{path}") });
        call(
            &cx,
            "TagResource",
            merged(&arn, json!({ "tags": { "a": "1", "b": "2" } })),
        );
        call(
            &cx,
            "UntagResource",
            merged(&arn, json!({ "tagKeys": ["a"] })),
        );
        assert_eq!(call(&cx, "GetTags", arn), json!({ "tags": { "b": "2" } }));
    }
    let rejected = try_call(
        &cx,
        "GetTags",
        json!({ "resourceArn": "arn:aws:apigateway:us-east-1::/x" }),
    );
    assert_eq!(rejected.unwrap_err().code, "BadRequestException");
}

#[test]
fn an_import_rejects_an_undefined_security_scheme() {
    let (_, cx) = platform();
    let import = |scheme: &str| {
        let document = json!({
            "openapi": "3.0.1", "info": { "title": "pets" },
            "paths": { "/pets": { "get": { "security": [{ scheme: [] }] } } },
            "components": { "securitySchemes": { "key": { "type": "apiKey", "name": "x-api-key" } } },
        });
        try_call(
            &cx,
            "ImportRestApi",
            json!({ "body": document.to_string() }),
        )
    };
    assert!(text(import("typo")).contains("The security scheme typo is not defined."));
    import("key").unwrap();
    import("NONE").unwrap();
}

#[test]
fn an_exported_document_creates_the_same_api() {
    let (_, cx) = platform();
    let document = json!({
        "openapi": "3.0.1", "info": { "title": "pets", "version": "7" },
        "x-amazon-apigateway-request-validators": { "all": { "validateRequestBody": true } },
        "paths": { "/pets/{id}": { "put": {
            "operationId": "put", "x-amazon-apigateway-request-validator": "all",
            "parameters": [{ "name": "q", "in": "query", "schema": { "type": "string" } }],
            "requestBody": { "content": { "application/json": { "schema": { "$ref": "#/components/schemas/Pet" } } } },
            "responses": { "200": { "content": {}, "headers": { "X-A": {} } } },
            "x-amazon-apigateway-integration": { "$ref": "#/x-mock" },
        } } },
        "x-mock": { "type": "mock", "responses": { "default": { "statusCode": "200" } } },
        "components": { "schemas": { "Pet": { "type": "object", "properties": { "child": { "$ref": "#/components/schemas/Pet" } } } } },
    });
    let import = |document: &Value| {
        let api = call(
            &cx,
            "ImportRestApi",
            json!({ "body": document.to_string() }),
        );
        let of_api = json!({ "restApiId": api["id"], "stageName": "s" });
        call(&cx, "CreateDeployment", of_api.clone());
        let embed = merged(&of_api, json!({ "embed": ["methods"] }));
        let resources = call(&cx, "GetResources", embed);
        (
            of_api,
            resources["items"][2]["resourceMethods"]["PUT"].clone(),
        )
    };
    let (api, method) = import(&document);
    assert_eq!(
        method["requestParameters"],
        json!({
            "method.request.path.id": true, "method.request.querystring.q": false,
        })
    );
    assert_eq!(
        method["requestModels"],
        json!({ "application/json": "Pet" })
    );
    assert_eq!(
        method["methodIntegration"]["integrationResponses"],
        json!({ "200": { "statusCode": "200" } })
    );
    for kind in ["oas30", "swagger"] {
        let parameters = json!({ "extensions": "apigateway" });
        let export = merged(
            &api,
            json!({ "exportType": kind, "parameters": parameters }),
        );
        let members = InputMembers::from(export.as_object().unwrap().clone());
        let response =
            run(crate::service().call(&cx, &hearth_kit::Admission::grant(), "GetExport", members))
                .unwrap();
        let exported: Value = serde_json::from_slice(&response.payload.unwrap()).unwrap();
        let (_, again) = import(&exported);
        for member in [
            "operationName",
            "requestParameters",
            "requestModels",
            "methodResponses",
        ] {
            assert_eq!(again[member], method[member], "{kind} {member}");
        }
        assert!(again["requestValidatorId"].is_null() || kind == "oas30");
    }
}

#[test]
fn a_mapping_cannot_move_onto_another_one() {
    let (_, cx) = platform();
    let (api, domain) = (api(&cx), json!({ "domainName": "Shop.Example.com" }));
    call(&cx, "CreateDomainName", domain.clone());
    for path in ["a", "b"] {
        let mapping = json!({ "basePath": path, "restApiId": api["restApiId"] });
        call(&cx, "CreateBasePathMapping", merged(&domain, mapping));
    }
    let patch = json!({ "op": "replace", "path": "/basePath", "value": "b" });
    let moved = merged(
        &domain,
        json!({ "basePath": "a", "patchOperations": [patch] }),
    );
    assert_eq!(
        text(try_call(&cx, "UpdateBasePathMapping", moved)),
        "Base path already exists for this domain name"
    );
}
