//! Imports an OpenAPI document's operations as methods.

use hearth_apigateway_shared::openapi::{method_name, resolve};
use hearth_kit::Error;
use serde_json::{Map, Value, json};

use super::{ImportState, OpenApiImporter};
use crate::definition::RestApiDefinition;
use crate::entity::Entity;
use crate::errors::bad_request;
use crate::integrations;

const JSON: &str = "application/json";

impl OpenApiImporter<'_> {
    /// Creates the methods of a path.
    pub(super) fn path_methods(
        &self,
        api: &str,
        resource: &str,
        item: &Value,
        definition: &mut RestApiDefinition,
        known: &mut ImportState,
    ) -> Result<(), Error> {
        for (key, operation) in item.as_object().into_iter().flatten() {
            let Some(name) = method_name(key) else {
                continue;
            };
            let mut method = Entity::from(json!({
                "httpMethod": name, "operationName": operation["operationId"],
            }));
            self.authorize(operation, &mut method, definition, known)?;
            self.request(api, resource, item, operation, &mut method, definition);
            let validator = operation.get("x-amazon-apigateway-request-validator");
            let validator = validator
                .or_else(|| self.document.get("x-amazon-apigateway-request-validator"))
                .and_then(Value::as_str);
            if let Some(validator) = validator {
                let id = known.validators.get(validator);
                method.set("requestValidatorId", id.map(String::as_str));
            }
            self.method_responses(api, operation, &mut method, definition);
            if let Some(request) = operation.get("x-amazon-apigateway-integration") {
                let request = resolve(self.document, request).map_err(bad_request)?;
                let location = format!("'{}' and method '{name}'", definition.path(resource));
                let integration = integration(request, &name, resource, &location, known);
                integrations::check(&integration).map_err(|error| {
                    let text = error.message();
                    bad_request(format!("Errors found during import:\n\tUnable to put integration on '{name}' for resource at path '{}': {text}", definition.path(resource)))
                })?;
                method.set("methodIntegration", integration);
            }
            let resource = definition.resources.entry(resource.to_owned()).or_default();
            resource.methods.insert(name, method);
        }
        Ok(())
    }

    /// Sets the parameters and the models of a method's requests.
    fn request(
        &self,
        api: &str,
        resource: &str,
        item: &Value,
        operation: &Value,
        method: &mut Entity,
        definition: &mut RestApiDefinition,
    ) {
        let mut parameters = Map::new();
        let mut models = Map::new();
        let of = |value: &Value| value["parameters"].as_array().cloned().unwrap_or_default();
        for parameter in of(item).iter().chain(&of(operation)) {
            let parameter = self.resolve_ref(parameter);
            let name = parameter["name"].as_str().unwrap_or_default();
            let location = match parameter["in"].as_str() {
                Some("query") => "querystring",
                Some(location @ ("header" | "path")) => location,
                Some("body") => {
                    let model = self.model_of(api, definition, &parameter["schema"]);
                    let types = self.types(operation, "consumes");
                    let model = model.map(Value::from).into_iter();
                    models.extend(model.flat_map(|model| {
                        types.iter().map(move |kind| (kind.clone(), model.clone()))
                    }));
                    continue;
                }
                _ => continue,
            };
            let is_required = parameter["required"] == true;
            parameters.insert(
                format!("method.request.{location}.{name}"),
                is_required.into(),
            );
        }
        let body = self.resolve_ref(&operation["requestBody"]);
        for (kind, content) in body["content"].as_object().into_iter().flatten() {
            let model = self.model_of(api, definition, &content["schema"]);
            models.extend(model.map(|model| (kind.clone(), model.into())));
        }
        // If the resource's last path segment is a variable, add it as a request parameter, as AWS
        // does.
        let part = definition
            .resources
            .get(resource)
            .map(|resource| resource.part.as_str());
        let variable = part.and_then(|part| part.strip_prefix('{')?.strip_suffix('}'));
        if let Some(variable) = variable.filter(|variable| !variable.ends_with('+')) {
            parameters.insert(format!("method.request.path.{variable}"), true.into());
        }
        method.set("requestParameters", parameters);
        method.set("requestModels", models);
        method.drop_empty("requestParameters");
        method.drop_empty("requestModels");
    }

    /// Returns the content types of an operation in a Swagger document.
    fn types(&self, operation: &Value, member: &str) -> Vec<String> {
        let configured = operation.get(member).or_else(|| self.document.get(member));
        let configured = configured.and_then(Value::as_array).into_iter().flatten();
        let mut types: Vec<String> = configured
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect();
        if types.is_empty() {
            types.push(JSON.to_owned());
        }
        types
    }

    fn method_responses(
        &self,
        api: &str,
        operation: &Value,
        method: &mut Entity,
        definition: &mut RestApiDefinition,
    ) {
        let mut responses = Map::new();
        for (status, response) in operation["responses"].as_object().into_iter().flatten() {
            if status.parse::<u16>().is_err() {
                continue;
            }
            let response = self.resolve_ref(response);
            let mut models = Map::new();
            if let Some(schema) = response.get("schema")
                && let Some(model) = self.model_of(api, definition, schema)
            {
                let types = self.types(operation, "produces").into_iter();
                models.extend(types.map(|kind| (kind, Value::from(model.clone()))));
            }
            for (kind, content) in response["content"].as_object().into_iter().flatten() {
                let model = self.model_of(api, definition, &content["schema"]);
                models.extend(model.map(|model| (kind.clone(), model.into())));
            }
            let headers = response["headers"].as_object().into_iter().flatten();
            let headers = headers.map(|(name, _)| {
                let name = format!("method.response.header.{name}");
                (name, Value::from(false))
            });
            let headers: Map<String, Value> = headers.collect();
            let mut shown = Entity::from(json!({
                "statusCode": status, "responseModels": models, "responseParameters": headers,
            }));
            shown.drop_empty("responseModels");
            shown.drop_empty("responseParameters");
            responses.insert(status.clone(), shown.into());
        }
        method.set("methodResponses", responses);
        method.drop_empty("methodResponses");
    }
}

/// Returns the integration that an operation specifies.
fn integration(
    request: &Value,
    method: &str,
    resource: &str,
    location: &str,
    known: &mut ImportState,
) -> Entity {
    let upper = |member: &str| request[member].as_str().map(str::to_ascii_uppercase);
    let kind = upper("type").unwrap_or_default();
    let http_method = match kind.as_str() {
        "MOCK" => None,
        "AWS_PROXY" => Some("POST".to_owned()),
        _ => upper("httpMethod").or_else(|| Some(method.to_owned())),
    };
    let mut parameters = request["requestParameters"].clone();
    if let Value::Object(parameters) = &mut parameters {
        parameters.retain(|name, value| {
            if !value.is_string() {
                known.warnings.push(format!(
                    "Invalid format for 'requestParameters'. Expected type string for property '{name}' of resource {location} but got '{value}'"
                ));
            }
            value.is_string()
        });
    }
    let mut integration = Entity::from(json!({
        "type": kind, "httpMethod": http_method, "uri": request["uri"],
        "credentials": request["credentials"], "requestParameters": parameters,
        "requestTemplates": request["requestTemplates"],
        "passthroughBehavior": upper("passthroughBehavior"),
        "contentHandling": upper("contentHandling"), "connectionType": upper("connectionType"),
        "connectionId": request["connectionId"], "tlsConfig": request["tlsConfig"],
        "timeoutInMillis": request["timeoutInMillis"], "cacheNamespace": request["cacheNamespace"],
        "cacheKeyParameters": request["cacheKeyParameters"],
        "responseTransferMode": upper("responseTransferMode"),
    }));
    let responses = request["responses"].as_object().into_iter().flatten();
    let responses = responses.map(|(pattern, response)| {
        let status = match &response["statusCode"] {
            Value::String(status) => status.clone(),
            Value::Null => "200".to_owned(),
            other => other.to_string(),
        };
        let shown = Entity::from(json!({
            "statusCode": status, "selectionPattern": (pattern != "default").then_some(pattern),
            "responseParameters": response["responseParameters"],
            "responseTemplates": response["responseTemplates"],
            "contentHandling": response["contentHandling"],
        }));
        (status, Value::from(shown))
    });
    integration.set("integrationResponses", responses.collect::<Map<_, _>>());
    integration.drop_empty("integrationResponses");
    integrations::apply_defaults(&mut integration, resource);
    integration
}
