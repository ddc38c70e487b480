//! The reader of OpenAPI documents.

use std::collections::BTreeMap;

use hearth_apigateway_shared::openapi::{
    authorization_type, base_path, disables_default_endpoint, is_sigv4, method_name, resolve,
    security,
};
use hearth_kit::Error;
use serde_json::{Map, Value, json};

use super::{AUTHORIZER, CORS, INTEGRATION};
use crate::documents::{Definition, MemberMap, PartKind, text};
use crate::responses::bad_request;
use crate::rules;

/// An API parsed from a document.
#[derive(Debug)]
pub(super) struct ImportedApi {
    pub(super) api: MemberMap,
    pub(super) definition: Definition,
    pub(super) warnings: Vec<String>,
}

/// The security schemes of a document: the type of authorization, and the ID of the authorizer.
type SecuritySchemes = BTreeMap<String, (&'static str, Option<String>)>;

/// Reads a document. `base` says how to treat the server's base path: `ignore`, `prepend` or `split`.
pub(super) fn read(
    document: &Value,
    base: &str,
    mut id: impl FnMut() -> String,
) -> Result<ImportedApi, Error> {
    if !document["openapi"]
        .as_str()
        .is_some_and(|version| version.starts_with('3'))
    {
        return Err(bad_request(
            "Only OpenAPI 3 definitions are supported for HTTP APIs.",
        ));
    }
    let mut imported = ImportedApi {
        api: api(document),
        definition: Definition::default(),
        warnings: Vec::new(),
    };
    let schemes = authorizers(document, &mut imported, &mut id)?;
    let prefix = base_path(document, base);
    let paths = document["paths"].as_object().into_iter().flatten();
    for (path, operations) in paths {
        let operations = resolve(document, operations).map_err(bad_request)?;
        for (method, operation) in operations.as_object().into_iter().flatten() {
            if let Some(key) = key(&prefix, path, method, operation) {
                route(document, &schemes, key, operation, &mut imported, &mut id)?;
            }
        }
    }
    Ok(imported)
}

/// Copies the listed members, renamed from the names in OpenAPI extensions to AWS's API names.
fn renamed(from: &Value, names: &[(&str, &str)]) -> MemberMap {
    let members = names.iter().filter_map(|(openapi_name, member_name)| {
        let value = from.get(openapi_name).filter(|value| !value.is_null())?;
        // YAML reads an unquoted version such as `2.0` as a number.
        let value = match value
            .as_f64()
            .filter(|_| member_name.ends_with("FormatVersion"))
        {
            Some(version) => format!("{version:.1}").into(),
            None => value.clone(),
        };
        Some(((*member_name).to_owned(), value))
    });
    members.collect()
}

fn api(document: &Value) -> MemberMap {
    let info = &document["info"];
    let names = [
        ("title", "Name"),
        ("version", "Version"),
        ("description", "Description"),
    ];
    let mut api = renamed(info, &names);
    api.entry("Name").or_insert_with(|| "imported".into());
    api.insert("ProtocolType".to_owned(), "HTTP".into());
    if let Some(is_disabled) = disables_default_endpoint(document) {
        api.insert("DisableExecuteApiEndpoint".to_owned(), is_disabled.into());
    }
    let cors = renamed(&document["x-amazon-apigateway-cors"], &CORS);
    if !cors.is_empty() {
        let lists = [
            "AllowHeaders",
            "AllowMethods",
            "AllowOrigins",
            "ExposeHeaders",
        ];
        let cors = cors.into_iter().map(|(name, value)| match value {
            Value::String(one) if lists.contains(&name.as_str()) => (name, json!([one])),
            value => (name, value),
        });
        let cors: Map<_, _> = cors.collect();
        api.insert("CorsConfiguration".to_owned(), cors.into());
    }
    let tags = document["tags"].as_array().into_iter().flatten();
    let tags = tags.filter_map(|tag| {
        let value = tag.get("x-amazon-apigateway-tag-value")?;
        Some((tag["name"].as_str()?.to_owned(), value.clone()))
    });
    let tags: Map<_, _> = tags.collect();
    if !tags.is_empty() {
        api.insert("Tags".to_owned(), tags.into());
    }
    api
}

/// Returns the key of an operation's route. Returns `None` if this member of the path item is not
/// an operation.
fn key(prefix: &str, path: &str, method: &str, operation: &Value) -> Option<String> {
    let is_default = path.trim_start_matches('/') == "$default";
    if is_default || operation["isDefaultRoute"] == Value::Bool(true) {
        return operation.is_object().then(|| "$default".to_owned());
    }
    Some(format!("{} {prefix}{path}", method_name(method)?))
}

/// Reads the security schemes, and adds their authorizers.
fn authorizers(
    document: &Value,
    imported: &mut ImportedApi,
    id: &mut impl FnMut() -> String,
) -> Result<SecuritySchemes, Error> {
    let mut schemes = SecuritySchemes::new();
    let all = document["components"]["securitySchemes"].as_object();
    for (name, scheme) in all.into_iter().flatten() {
        if is_sigv4(scheme) {
            schemes.insert(name.clone(), ("AWS_IAM", None));
            continue;
        }
        let Some(authorizer) = scheme.get("x-amazon-apigateway-authorizer") else {
            let text = format!("The security scheme {name} has no authorizer and is ignored");
            imported.warnings.push(text);
            continue;
        };
        let mut part = renamed(authorizer, &AUTHORIZER);
        part.insert("Name".to_owned(), name.clone().into());
        if let Some(sources) = text(&part, "IdentitySource") {
            let sources: Vec<&str> = sources.split(',').map(str::trim).collect();
            part.insert("IdentitySource".to_owned(), json!(sources));
        }
        let is_jwt = authorizer["type"].as_str() == Some("jwt");
        if is_jwt {
            let names = [("issuer", "Issuer"), ("audience", "Audience")];
            let jwt = renamed(&authorizer["jwtConfiguration"], &names);
            part.insert("JwtConfiguration".to_owned(), jwt.into());
        }
        let kind = if is_jwt { "JWT" } else { "REQUEST" };
        part.insert("AuthorizerType".to_owned(), kind.into());
        let created = add(imported, PartKind::Authorizer, part, id())?;
        schemes.insert(
            name.clone(),
            (if is_jwt { "JWT" } else { "CUSTOM" }, Some(created)),
        );
    }
    Ok(schemes)
}

/// Adds a part with the given ID to the imported API, with the same defaults and validation as a
/// create operation.
fn add(
    imported: &mut ImportedApi,
    kind: PartKind,
    mut part: MemberMap,
    id: String,
) -> Result<String, Error> {
    part.insert(format!("{kind:?}Id"), id.clone().into());
    rules::apply_defaults(kind, &mut part, false);
    rules::check(kind, &part, &imported.definition, false)?;
    imported.definition.parts(kind).insert(id.clone(), part);
    Ok(id)
}

fn route(
    document: &Value,
    schemes: &SecuritySchemes,
    key: String,
    operation: &Value,
    imported: &mut ImportedApi,
    id: &mut impl FnMut() -> String,
) -> Result<(), Error> {
    let mut part = renamed(operation, &[("operationId", "OperationName")]);
    if let Some(target) = integration(document, operation, imported, id)? {
        part.insert("Target".to_owned(), format!("integrations/{target}").into());
    } else {
        let text = format!("The route {key} has no integration");
        imported.warnings.push(text);
    }
    part.insert("RouteKey".to_owned(), key.into());
    let scheme = security(document, operation).find(|(name, _)| name.as_str() != "NONE");
    if authorization_type(operation).as_deref() == Some("AWS_IAM") {
        part.insert("AuthorizationType".to_owned(), "AWS_IAM".into());
    } else if let Some((name, scopes)) = scheme {
        let Some((kind, authorizer)) = schemes.get(name) else {
            // Fail the import, because ignoring an unknown security scheme would leave the route
            // open to all clients.
            return Err(bad_request(format!(
                "The security scheme {name} is not supported."
            )));
        };
        part.insert("AuthorizationType".to_owned(), (*kind).into());
        if let Some(authorizer) = authorizer {
            part.insert("AuthorizerId".to_owned(), authorizer.clone().into());
        }
        if *kind == "JWT" && scopes.as_array().is_some_and(|scopes| !scopes.is_empty()) {
            part.insert("AuthorizationScopes".to_owned(), scopes.clone());
        }
    }
    add(imported, PartKind::Route, part, id())?;
    Ok(())
}

/// Adds the integration of an operation, unless there is an equal one. Returns its ID.
fn integration(
    document: &Value,
    operation: &Value,
    imported: &mut ImportedApi,
    id: &mut impl FnMut() -> String,
) -> Result<Option<String>, Error> {
    let Some(integration) = operation.get("x-amazon-apigateway-integration") else {
        return Ok(None);
    };
    let integration = resolve(document, integration).map_err(bad_request)?;
    let mut part = renamed(integration, &INTEGRATION);
    for member in ["ConnectionType", "IntegrationType"] {
        if let Some(Value::String(value)) = part.get_mut(member) {
            value.make_ascii_uppercase();
        }
    }
    rules::apply_defaults(PartKind::Integration, &mut part, false);
    let mut others = imported.definition.all(PartKind::Integration);
    let is_same = |other: &MemberMap| {
        let other_members = other.iter().filter(|(name, _)| *name != "IntegrationId");
        other_members.eq(part.iter())
    };
    if let Some((known, _)) = others.find(|(_, other)| is_same(other)) {
        return Ok(Some(known.clone()));
    }
    drop(others);
    add(imported, PartKind::Integration, part, id()).map(Some)
}
