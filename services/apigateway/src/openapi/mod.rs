//! APIs as OpenAPI documents, version 2 (Swagger) and 3, with AWS's extensions. AWS SAM describes
//! each REST API by such a document.
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-swagger-extensions.html>
//!
//! - `methods` creates methods from operations.
//! - `security` creates authorizers, and assigns them to methods.
//! - `schemas` creates models.
//! - `export` writes documents.

pub(crate) mod export;
mod methods;
mod schemas;
mod security;

use std::collections::BTreeMap;

use hearth_apigateway_shared::openapi::{
    base_path, disables_default_endpoint, endpoint_configuration, parse, resolve,
};
use hearth_kit::{Context, Error};
use serde_json::{Map, Value, json};

use crate::apis::{self, checked_policy, new_api, requested_endpoint_config, to_response_entity};
use crate::definition::{Resource, RestApiDefinition, change};
use crate::documentation;
use crate::entity::{Entity, new_id};
use crate::errors::{bad_request, no_api, too_many};
use crate::model::{ImportRestApiRequest, PutRestApiRequest};
use crate::resources::RESOURCES_MAX;

/// Reads a document, which is JSON or YAML.
pub(crate) fn read(body: &[u8]) -> Result<Value, Error> {
    let invalid = || bad_request("Invalid OpenAPI input.");
    let text = std::str::from_utf8(body).map_err(|_| invalid())?;
    parse(text).ok_or_else(invalid)
}

/// Returns the document of a request.
fn document(body: &[u8]) -> Result<Value, Error> {
    let document = read(body)?;
    match document.get("openapi").or_else(|| document.get("swagger")) {
        Some(_) => Ok(document),
        None => Err(bad_request("Invalid OpenAPI input.")),
    }
}

/// The parameters of an import, such as `basepath`.
type Parameters = BTreeMap<String, String>;

pub(crate) async fn import_rest_api(
    cx: &Context,
    input: ImportRestApiRequest,
) -> Result<Entity, Error> {
    let document = document(&input.body)?;
    let parameters = input.parameters.unwrap_or_default();
    let id = new_id(cx, 10);
    let (mut api, mut definition) = new_api(cx, &id);
    definition.models.clear();
    let importing = OpenApiImporter {
        cx,
        document: &document,
        parameters: &parameters,
    };
    let warnings = importing.import_all(&id, &mut api, &mut definition)?;
    reject(&warnings, input.fail_on_warnings)?;
    let mut created = apis::create(cx, api, definition, &BTreeMap::new()).await?;
    created.set("warnings", some(warnings));
    Ok(created)
}

pub(crate) async fn put_rest_api(cx: &Context, input: PutRestApiRequest) -> Result<Entity, Error> {
    let document = document(&input.body)?;
    let parameters = input.parameters.unwrap_or_default();
    let is_whole = input.mode.as_deref() == Some("overwrite");
    let importing = OpenApiImporter {
        cx,
        document: &document,
        parameters: &parameters,
    };
    change(cx, &input.rest_api_id, no_api, |api| {
        let id = api.id().to_owned();
        let settings = &mut api.found.value.api;
        let definition = &mut api.definition;
        if is_whole {
            let root = settings
                .text("rootResourceId")
                .unwrap_or_default()
                .to_owned();
            *definition = RestApiDefinition::default();
            definition.resources.insert(root, Resource::default());
            for member in [
                "binaryMediaTypes",
                "description",
                "policy",
                "minimumCompressionSize",
            ] {
                settings.remove(member);
            }
        }
        let warnings = importing.import_all(&id, settings, definition)?;
        reject(&warnings, input.fail_on_warnings)?;
        let mut shown = to_response_entity(settings).with_tags(&api.found.tags, true);
        shown.set("warnings", some(warnings));
        Ok(shown)
    })
    .await
}

fn some(warnings: Vec<String>) -> Value {
    if warnings.is_empty() {
        Value::Null
    } else {
        json!(warnings)
    }
}

fn reject(warnings: &[String], fails: Option<bool>) -> Result<(), Error> {
    if warnings.is_empty() || fails != Some(true) {
        Ok(())
    } else {
        let text = "Warnings found during import:";
        Err(bad_request(format!("{text}\n\t{}", warnings.join("\n\t"))))
    }
}

/// An import of one document.
pub(crate) struct OpenApiImporter<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) document: &'a Value,
    parameters: &'a Parameters,
}

/// Maps the names that a document's operations refer to, to the ids of the imported entities.
#[derive(Debug, Default)]
pub(crate) struct ImportState {
    /// The ids of the imported request validators, by their names in the document.
    pub(crate) validators: BTreeMap<String, String>,
    /// The ids of the imported authorizers, by their names in the document.
    pub(crate) authorizers: BTreeMap<String, String>,
    /// The warnings for the client.
    pub(crate) warnings: Vec<String>,
}

impl OpenApiImporter<'_> {
    /// Adds everything in the document to an API, and returns the warnings.
    fn import_all(
        &self,
        id: &str,
        api: &mut Entity,
        definition: &mut RestApiDefinition,
    ) -> Result<Vec<String>, Error> {
        self.settings(id, api)?;
        let mut known = ImportState::default();
        self.models(id, definition);
        self.validators(definition, &mut known);
        self.authorizers(definition, &mut known);
        self.responses(definition);
        documentation::import(self.cx, definition, self.document, Some("/"));
        let mode = self.parameters.get("basepath");
        let base = base_path(self.document, mode.map_or("ignore", String::as_str));
        let paths = self.document["paths"].as_object();
        for (path, item) in paths.into_iter().flatten() {
            let item = resolve(self.document, item).map_err(bad_request)?;
            let resource = self.resource(definition, &format!("{base}{path}"))?;
            self.path_methods(id, &resource, item, definition, &mut known)?;
        }
        Ok(known.warnings)
    }

    /// Returns the part of the document that a value refers to by `$ref`, or the value itself.
    /// A broken reference to a parameter, a body or a response describes nothing, and is ignored.
    pub(crate) fn resolve_ref<'a>(&'a self, value: &'a Value) -> &'a Value {
        resolve(self.document, value).unwrap_or(value)
    }

    fn settings(&self, id: &str, api: &mut Entity) -> Result<(), Error> {
        let document = self.document;
        let info = &document["info"];
        let text = |value: &Value| match value {
            Value::String(text) if !text.is_empty() => Some(text.clone()),
            Value::Number(number) => Some(number.to_string()),
            _ => None,
        };
        for (member, value) in [
            ("name", text(&info["title"])),
            ("description", text(&info["description"])),
            ("version", text(&info["version"])),
        ] {
            if value.is_some() {
                api.set(member, value);
            }
        }
        let of = |name: &str| document.get(format!("x-amazon-apigateway-{name}"));
        if let Some(source) = of("api-key-source").and_then(Value::as_str) {
            api.set("apiKeySource", source.to_ascii_uppercase());
        }
        if let Some(size) = of("minimum-compression-size") {
            api.set("minimumCompressionSize", size.clone());
        }
        if let Some(Value::Array(types)) = of("binary-media-types") {
            let old = api
                .get("binaryMediaTypes")
                .and_then(Value::as_array)
                .cloned();
            let mut all = old.unwrap_or_default();
            all.retain(|one| !types.contains(one));
            all.extend(types.iter().cloned());
            api.set("binaryMediaTypes", all);
        }
        if let Some(policy) = of("policy") {
            let text = match policy {
                Value::String(text) => text.clone(),
                other => other.to_string(),
            };
            api.set("policy", checked_policy(self.cx, id, &text)?);
        }
        self.endpoint(api)?;
        apis::check(api)
    }

    /// Sets the endpoint configuration that the document or the request's parameters specify.
    fn endpoint(&self, api: &mut Entity) -> Result<(), Error> {
        let mut endpoint = Map::new();
        if let Some(is_disabled) = disables_default_endpoint(self.document) {
            api.set("disableExecuteApiEndpoint", is_disabled);
        }
        let request = endpoint_configuration(self.document);
        if let Some(ids) = request.and_then(|request| request.get("vpcEndpointIds")) {
            endpoint.insert("vpcEndpointIds".to_owned(), ids.clone());
            endpoint.insert("types".to_owned(), json!(["PRIVATE"]));
        }
        if let Some(kind) = self.parameters.get("endpointConfigurationTypes") {
            endpoint.insert("types".to_owned(), json!([kind]));
        }
        if !endpoint.is_empty() {
            api.set(
                "endpointConfiguration",
                requested_endpoint_config(Some(&endpoint))?,
            );
        }
        Ok(())
    }

    fn validators(&self, definition: &mut RestApiDefinition, known: &mut ImportState) {
        let all = &self.document["x-amazon-apigateway-request-validators"];
        for (name, request) in all.as_object().into_iter().flatten() {
            let mut old = definition.validators.iter();
            let old = old.find(|(_, validator)| validator.text("name") == Some(name));
            let id = old.map_or_else(|| new_id(self.cx, 6), |(id, _)| id.clone());
            let is = |member: &str| request[member] == true;
            let validator = json!({
                "id": id, "name": name, "validateRequestBody": is("validateRequestBody"),
                "validateRequestParameters": is("validateRequestParameters"),
            });
            definition.validators.insert(id.clone(), validator.into());
            known.validators.insert(name.clone(), id);
        }
    }

    fn responses(&self, definition: &mut RestApiDefinition) {
        let all = &self.document["x-amazon-apigateway-gateway-responses"];
        for (kind, request) in all.as_object().into_iter().flatten() {
            let status = match &request["statusCode"] {
                Value::Number(number) => number.to_string().into(),
                other => other.clone(),
            };
            let of = |member: &str| match &request[member] {
                Value::Null => json!({}),
                provided => provided.clone(),
            };
            let response = json!({
                "statusCode": status, "responseParameters": of("responseParameters"),
                "responseTemplates": of("responseTemplates"), "defaultResponse": false,
            });
            definition.responses.insert(kind.clone(), response.into());
        }
    }

    /// Returns the id of the resource with a path. Creates the resource and its ancestors if they
    /// are missing.
    fn resource(&self, definition: &mut RestApiDefinition, path: &str) -> Result<String, Error> {
        let root = definition
            .resources
            .iter()
            .find(|(_, resource)| resource.parent.is_none());
        let mut id = root.map(|(id, _)| id.clone()).unwrap_or_default();
        for part in path.split('/').filter(|part| !part.is_empty()) {
            let found = definition
                .children(&id)
                .find(|child| definition.resources[*child].part == part);
            if let Some(found) = found {
                id = found.to_owned();
                continue;
            }
            if definition.resources.len() >= RESOURCES_MAX {
                return Err(too_many(
                    "Maximum number of resources for this API has been reached.",
                ));
            }
            let resource = Resource {
                parent: Some(id),
                part: part.to_owned(),
                ..Resource::default()
            };
            id = new_id(self.cx, 6);
            definition.resources.insert(id.clone(), resource);
        }
        Ok(id)
    }
}
