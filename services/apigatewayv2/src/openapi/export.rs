//! The writer of OpenAPI documents.

use std::collections::BTreeMap;

use hearth_apigateway_shared::openapi::operation_key;
use serde_json::{Map, Value, json};

use super::{AUTHORIZER, CORS, INTEGRATION};
use crate::documents::{Definition, MemberMap, PartKind, text};

/// Copies the listed members, renamed from AWS's API names to the names in OpenAPI extensions.
fn renamed(from: &MemberMap, names: &[(&str, &str)]) -> Map<String, Value> {
    let members = names.iter().filter_map(|(openapi_name, member_name)| {
        let value = from.get(*member_name)?;
        Some(((*openapi_name).to_owned(), value.clone()))
    });
    members.collect()
}

/// Builds the OpenAPI document of an API. AWS's extensions are included if `is_whole` is true.
pub(super) fn document(api: &MemberMap, definition: &Definition, is_whole: bool) -> Value {
    let names = [
        ("title", "Name"),
        ("version", "Version"),
        ("description", "Description"),
    ];
    let mut info = renamed(api, &names);
    info.entry("version").or_insert_with(|| "1.0".into());
    let mut document = json!({"openapi": "3.0.1", "info": info, "paths": {}});
    let mut paths: BTreeMap<String, Map<String, Value>> = BTreeMap::new();
    for (_, route) in definition.all(PartKind::Route) {
        let key = text(route, "RouteKey").unwrap_or_default();
        let (method, path) = key.split_once(' ').unwrap_or(("ANY", "/$default"));
        let operation = operation(route, definition, is_whole);
        paths
            .entry(path.to_owned())
            .or_default()
            .insert(operation_key(method), operation);
    }
    document["paths"] = json!(paths);
    let schemes: Map<_, _> = definition
        .all(PartKind::Authorizer)
        .map(|(_, authorizer)| scheme(authorizer))
        .collect();
    if !schemes.is_empty() && is_whole {
        document["components"] = json!({"securitySchemes": schemes});
    }
    let tags = api
        .get("Tags")
        .and_then(Value::as_object)
        .into_iter()
        .flatten();
    let tags =
        tags.map(|(name, value)| json!({"name": name, "x-amazon-apigateway-tag-value": value}));
    let tags: Vec<_> = tags.collect();
    if is_whole {
        if !tags.is_empty() {
            document["tags"] = tags.into();
        }
        if let Some(Value::Object(cors)) = api.get("CorsConfiguration") {
            document["x-amazon-apigateway-cors"] = renamed(cors, &CORS).into();
        }
        document["x-amazon-apigateway-importexport-version"] = "1.0".into();
    }
    document
}

fn operation(route: &MemberMap, definition: &Definition, is_whole: bool) -> Value {
    let key = text(route, "RouteKey").unwrap_or_default();
    let responses = json!({"default": {"description": format!("Default response for {key}")}});
    let mut operation = renamed(route, &[("operationId", "OperationName")]);
    operation.insert("responses".to_owned(), responses);
    let parameters = key.split('/').filter_map(|segment| {
        let name = segment.strip_prefix('{')?.trim_end_matches(['}', '+']);
        Some(json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}}))
    });
    let parameters: Vec<_> = parameters.collect();
    if !parameters.is_empty() {
        operation.insert("parameters".to_owned(), parameters.into());
    }
    let authorizer = text(route, "AuthorizerId").unwrap_or_default();
    let authorizer = definition.part(PartKind::Authorizer, authorizer);
    if let Some(name) = authorizer.and_then(|authorizer| text(authorizer, "Name")) {
        let scopes = route
            .get("AuthorizationScopes")
            .cloned()
            .unwrap_or_else(|| json!([]));
        operation.insert("security".to_owned(), json!([{name: scopes}]));
    }
    if !is_whole {
        return operation.into();
    }
    if text(route, "AuthorizationType") == Some("AWS_IAM") {
        let kind = json!({"type": "AWS_IAM"});
        operation.insert("x-amazon-apigateway-auth".to_owned(), kind);
    }
    if key == "$default" {
        operation.insert("isDefaultRoute".to_owned(), true.into());
    }
    let target = text(route, "Target").unwrap_or_default();
    let target = target.strip_prefix("integrations/").unwrap_or_default();
    if let Some(integration) = definition.part(PartKind::Integration, target) {
        let mut integration = renamed(integration, &INTEGRATION);
        if let Some(Value::String(kind)) = integration.get_mut("type") {
            kind.make_ascii_lowercase();
        }
        let name = "x-amazon-apigateway-integration".to_owned();
        operation.insert(name, integration.into());
    }
    operation.into()
}

fn scheme(authorizer: &MemberMap) -> (String, Value) {
    let name = text(authorizer, "Name").unwrap_or_default().to_owned();
    let mut extension = renamed(authorizer, &AUTHORIZER);
    if let Some(Value::Array(sources)) = extension.get("identitySource") {
        let sources: Vec<&str> = sources.iter().filter_map(Value::as_str).collect();
        extension.insert("identitySource".to_owned(), sources.join(", ").into());
    }
    let jwt = authorizer
        .get("JwtConfiguration")
        .and_then(Value::as_object);
    let kind = match jwt {
        Some(jwt) => {
            let names = [("issuer", "Issuer"), ("audience", "Audience")];
            extension.insert("jwtConfiguration".to_owned(), renamed(jwt, &names).into());
            extension.insert("type".to_owned(), "jwt".into());
            json!({"type": "oauth2"})
        }
        None => {
            extension.insert("type".to_owned(), "request".into());
            json!({"type": "apiKey", "name": "Unused", "in": "header"})
        }
    };
    let mut scheme = kind;
    scheme["x-amazon-apigateway-authorizer"] = extension.into();
    (name, scheme)
}
