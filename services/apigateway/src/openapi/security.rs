//! Imports an OpenAPI document's security schemes as authorizers.

use hearth_apigateway_shared::openapi::{authorization_type, is_sigv4, security};
use hearth_kit::Error;
use serde_json::{Value, json};

use super::{ImportState, OpenApiImporter};
use crate::definition::RestApiDefinition;
use crate::entity::{Entity, new_id};
use crate::errors::bad_request;

const AUTHORIZER: &str = "x-amazon-apigateway-authorizer";
const AUTH_TYPE: &str = "x-amazon-apigateway-authtype";
/// The undefined schemes with which SAM exempts a method from the API's default security.
const OPT_OUTS: [&str; 2] = ["NONE", "api_key_false"];

impl OpenApiImporter<'_> {
    fn schemes(&self) -> &Value {
        let document = self.document;
        match document.get("securityDefinitions") {
            Some(schemes) => schemes,
            None => &document["components"]["securitySchemes"],
        }
    }

    /// Creates the authorizers.
    pub(super) fn authorizers(&self, definition: &mut RestApiDefinition, known: &mut ImportState) {
        for (name, scheme) in self.schemes().as_object().into_iter().flatten() {
            let Some(request) = scheme.get(AUTHORIZER) else {
                continue;
            };
            let mut old = definition.authorizers.iter();
            let old = old.find(|(_, authorizer)| authorizer.text("name") == Some(name));
            let id = old.map_or_else(|| new_id(self.cx, 6), |(id, _)| id.clone());
            let kind = request["type"]
                .as_str()
                .unwrap_or("token")
                .to_ascii_uppercase();
            let header = scheme["name"].as_str().unwrap_or("Authorization");
            let source = match kind.as_str() {
                "REQUEST" => request["identitySource"].clone(),
                _ => format!("method.request.header.{header}").into(),
            };
            let authorizer = Entity::from(json!({
                "id": id, "name": name, "type": kind, "identitySource": source,
                "authType": scheme[AUTH_TYPE], "providerARNs": request["providerARNs"],
                "authorizerUri": request["authorizerUri"],
                "authorizerCredentials": request["authorizerCredentials"],
                "authorizerResultTtlInSeconds": request["authorizerResultTtlInSeconds"],
                "identityValidationExpression": request["identityValidationExpression"],
            }));
            definition.authorizers.insert(id.clone(), authorizer);
            known.authorizers.insert(name.clone(), id);
        }
    }

    /// Sets how a method authorizes its requests: by its own `security`, or by that of the
    /// document.
    pub(super) fn authorize(
        &self,
        operation: &Value,
        method: &mut Entity,
        definition: &RestApiDefinition,
        known: &ImportState,
    ) -> Result<(), Error> {
        method.set("authorizationType", "NONE");
        method.set("apiKeyRequired", false);
        for (name, scopes) in security(self.document, operation) {
            let scheme = &self.schemes()[name];
            if let Some(id) = known.authorizers.get(name) {
                let authorizer = definition.authorizers.get(id);
                let kind = authorizer.and_then(|authorizer| authorizer.text("type"));
                let is_pool = kind == Some("COGNITO_USER_POOLS");
                method.set(
                    "authorizationType",
                    if is_pool {
                        "COGNITO_USER_POOLS"
                    } else {
                        "CUSTOM"
                    },
                );
                method.set("authorizerId", id.as_str());
                if scopes.as_array().is_some_and(|scopes| !scopes.is_empty()) {
                    method.set("authorizationScopes", scopes.clone());
                }
            } else if is_sigv4(scheme) {
                method.set("authorizationType", "AWS_IAM");
            } else if scheme["type"] == "apiKey" {
                let header = scheme["name"].as_str().unwrap_or_default();
                let is_key = header.eq_ignore_ascii_case("x-api-key");
                method.set("apiKeyRequired", is_key || method.is("apiKeyRequired"));
            } else if !scheme["type"].is_string() && !OPT_OUTS.contains(&name.as_str()) {
                // Fail the import, because ignoring the scheme would leave the method open.
                return Err(bad_request(format!(
                    "The security scheme {name} is not defined. Define it in the document, with a type."
                )));
            }
        }
        let configured = authorization_type(operation);
        if let Some(kind @ ("NONE" | "AWS_IAM")) = configured.as_deref() {
            method.set("authorizationType", kind);
            method.set("authorizerId", Value::Null);
        }
        Ok(())
    }
}
