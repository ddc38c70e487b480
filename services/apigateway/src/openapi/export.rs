//! Exports deployed APIs as OpenAPI documents.
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-export-api.html>

use bytes::Bytes;
use hearth_apigateway_shared::openapi::{operation_key, rewrite_refs};
use hearth_kit::{Context, Error};
use serde_json::{Map, Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::documents::{Deployment, Stage};
use crate::entity::Entity;
use crate::errors::{bad_request, missing};
use crate::model::{ExportResponse, GetExportRequest, codes};
use crate::snapshot::Snapshot;

/// The OpenAPI version of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OpenApiVersion {
    Swagger,
    OpenApi3,
}

pub(crate) async fn get_export(
    cx: &Context,
    input: GetExportRequest,
) -> Result<ExportResponse, Error> {
    let (version, kind) = match input.export_type.as_str() {
        "swagger" => (OpenApiVersion::Swagger, "swagger"),
        "oas30" => (OpenApiVersion::OpenApi3, "oas30"),
        _ => return Err(bad_request("No API exporter for type")),
    };
    let (api, stage) = (input.rest_api_id, input.stage_name);
    let no_stage = || missing("Invalid stage identifier specified");
    let found = cx
        .get::<Stage>(&format!("{api}/{stage}"))
        .await?
        .ok_or_else(no_stage)?;
    let deployment = found.value.0.text("deploymentId").unwrap_or_default();
    let deployment = cx.get::<Deployment>(&format!("{api}/{deployment}")).await?;
    let snapshot = deployment.ok_or_else(no_stage)?.value.snapshot;
    let snapshot: Snapshot = snapshot.read(cx).await?.ok_or_else(no_stage)?;
    let parameters = input.parameters.unwrap_or_default();
    let exporting = OpenApiExporter {
        version,
        has_extensions: parameters
            .get("extensions")
            .is_some_and(|request| request != "none"),
        snapshot: &snapshot,
    };
    let host = format!("{api}.execute-api.{}.amazonaws.com", cx.region);
    let document = exporting.document(&host, &stage);
    let is_yaml = input
        .accepts
        .is_some_and(|accepts| accepts.ends_with("yaml"));
    let (end, text) = if is_yaml {
        let text = serde_saphyr::to_string(&document);
        let text = text.map_err(|error| Error::new(codes::INTERNAL_FAILURE, error.to_string()))?;
        ("yaml", text)
    } else {
        ("json", format!("{document:#}"))
    };
    let name = document["info"]["version"].as_str().unwrap_or_default();
    Ok(ExportResponse {
        content_type: Some("application/octet-stream".to_owned()),
        content_disposition: Some(format!("attachment; filename=\"{kind}_{name}.{end}\"")),
        body: Some(Bytes::from(text)),
    })
}

/// The export of one deployment.
struct OpenApiExporter<'a> {
    version: OpenApiVersion,
    has_extensions: bool,
    snapshot: &'a Snapshot,
}

impl OpenApiExporter<'_> {
    fn document(&self, host: &str, stage: &str) -> Value {
        let Snapshot { api, definition } = self.snapshot;
        let mut paths = Map::new();
        for (path, name, method) in definition.methods() {
            let item = paths.entry(path).or_insert_with(|| json!({}));
            item[operation_key(name)] = self.operation(method);
        }
        let created = api
            .get("createdDate")
            .and_then(Value::as_i64)
            .unwrap_or_default();
        let created = OffsetDateTime::from_unix_timestamp(created).ok();
        // Harmless: the creation time is always in the range of a date.
        let created = created.and_then(|created| created.format(&Rfc3339).ok());
        let version = api.text("version").map(str::to_owned).or(created);
        let info = Entity::from(json!({
            "title": api.text("name"), "description": api.text("description"), "version": version,
        }));
        let schemas = definition.models.iter().filter_map(|(name, model)| {
            // Harmless: a model is stored only if its schema is JSON.
            let mut schema: Value = hearth_core::json::from_str(model.text("schema")?).ok()?;
            rewrite_refs(&mut schema, self.schemas_location());
            // The default models of every API are not exported.
            (model.text("description") != Some("This is a default error schema model")
                && model.text("description") != Some("This is a default empty schema model"))
            .then(|| (name.clone(), schema))
        });
        let schemas: Map<String, Value> = schemas.collect();
        let security = self.security();
        let mut document = match self.version {
            OpenApiVersion::Swagger => json!({
                "swagger": "2.0", "info": info, "host": host,
                "basePath": format!("/{stage}"), "schemes": ["https"], "paths": paths,
                "definitions": schemas, "securityDefinitions": security,
            }),
            OpenApiVersion::OpenApi3 => {
                let mut components =
                    Entity::from(json!({ "schemas": schemas, "securitySchemes": security }));
                components.drop_empty("schemas");
                components.drop_empty("securitySchemes");
                json!({
                    "openapi": "3.0.1", "info": info, "paths": paths,
                    "servers": [{
                        "url": format!("https://{host}/{{basePath}}"),
                        "variables": { "basePath": { "default": stage } },
                    }],
                    "components": components,
                })
            }
        };
        if let Value::Object(members) = &mut document {
            let is_empty = |name: &str, value: &Value| {
                let is_optional = name == "definitions" || name == "securityDefinitions";
                is_optional && value.as_object().is_some_and(Map::is_empty)
            };
            members.retain(|name, value| !is_empty(name, value));
            self.extend(members);
        }
        document
    }

    /// Adds AWS's document-level extensions.
    fn extend(&self, document: &mut Map<String, Value>) {
        if !self.has_extensions {
            return;
        }
        let api = &self.snapshot.api;
        for (extension, member) in [
            ("binary-media-types", "binaryMediaTypes"),
            ("minimum-compression-size", "minimumCompressionSize"),
        ] {
            if let Some(value) = api.get(member) {
                document.insert(format!("x-amazon-apigateway-{extension}"), value.clone());
            }
        }
        // Harmless: a policy is stored only if it is JSON.
        if let Some(policy) = api
            .text("policy")
            .and_then(|text| hearth_core::json::from_str(text).ok())
        {
            document.insert("x-amazon-apigateway-policy".to_owned(), policy);
        }
        let definition = &self.snapshot.definition;
        let responses = definition.responses.iter().map(|(kind, response)| {
            let members = ["statusCode", "responseParameters", "responseTemplates"];
            (kind.clone(), Value::from(response.only(&members)))
        });
        let validators = definition.validators.values().filter_map(|validator| {
            let members = ["validateRequestBody", "validateRequestParameters"];
            Some((
                validator.text("name")?.to_owned(),
                Value::from(validator.only(&members)),
            ))
        });
        for (extension, all) in [
            ("gateway-responses", responses.collect::<Map<_, _>>()),
            ("request-validators", validators.collect()),
        ] {
            if !all.is_empty() {
                document.insert(format!("x-amazon-apigateway-{extension}"), all.into());
            }
        }
    }

    /// Returns the security schemes of the authorizers.
    fn security(&self) -> Map<String, Value> {
        let definition = &self.snapshot.definition;
        let mut schemes = Map::new();
        for authorizer in definition.authorizers.values() {
            let source = authorizer.text("identitySource").unwrap_or_default();
            let header = source.rsplit('.').next().filter(|name| !name.is_empty());
            let mut scheme = json!({
                "type": "apiKey", "name": header.unwrap_or("Unused"), "in": "header",
                "x-amazon-apigateway-authtype": authorizer.text("authType"),
            });
            if self.has_extensions {
                let mut shown = authorizer.only(&[
                    "authorizerCredentials",
                    "authorizerResultTtlInSeconds",
                    "authorizerUri",
                    "identitySource",
                    "identityValidationExpression",
                    "providerARNs",
                ]);
                shown.set("type", authorizer.text("type").map(str::to_ascii_lowercase));
                scheme["x-amazon-apigateway-authorizer"] = shown.into();
            }
            schemes.insert(
                authorizer.text("name").unwrap_or_default().to_owned(),
                scheme,
            );
        }
        if definition
            .methods()
            .any(|(_, _, method)| method.is("apiKeyRequired"))
        {
            let scheme = json!({ "type": "apiKey", "name": "x-api-key", "in": "header" });
            schemes.insert("api_key".to_owned(), scheme);
        }
        schemes
    }

    /// Returns the location of the schemas in the document.
    fn schemas_location(&self) -> &'static str {
        match self.version {
            OpenApiVersion::Swagger => "#/definitions/",
            OpenApiVersion::OpenApi3 => "#/components/schemas/",
        }
    }

    fn schema(&self, model: &Value) -> Value {
        json!({ "$ref": format!("{}{}", self.schemas_location(), model.as_str().unwrap_or_default()) })
    }

    /// Returns models by content type, as OpenAPI 3 has them.
    fn content(&self, models: Option<&Map<String, Value>>) -> Map<String, Value> {
        let models = models.into_iter().flatten();
        models
            .map(|(kind, model)| (kind.clone(), json!({ "schema": self.schema(model) })))
            .collect()
    }

    fn operation(&self, method: &Entity) -> Value {
        let is_swagger = self.version == OpenApiVersion::Swagger;
        let mut operation = Entity::from(json!({ "operationId": method.text("operationName") }));
        let mut parameters = Vec::new();
        for (parameter, is_required) in in_order(method.map("requestParameters")) {
            let parts = parameter
                .strip_prefix("method.request.")
                .and_then(|rest| rest.split_once('.'));
            let Some((location, name)) = parts else {
                continue;
            };
            let location = if location == "querystring" {
                "query"
            } else {
                location
            };
            let mut shown = json!({ "name": name, "in": location });
            if is_swagger {
                shown["type"] = "string".into();
                shown["required"] = is_required.clone();
            } else {
                shown["schema"] = json!({ "type": "string" });
                if *is_required == true {
                    shown["required"] = true.into();
                }
            }
            parameters.push(shown);
        }
        let models = method.map("requestModels");
        if is_swagger && let Some((_, model)) = models.and_then(|models| models.iter().next()) {
            let body = json!({ "in": "body", "name": model, "required": true, "schema": self.schema(model) });
            parameters.push(body);
            let types = models.into_iter().flat_map(Map::keys);
            operation.set("consumes", json!(types.collect::<Vec<_>>()));
        } else if let Some(models) = models {
            let body = json!({ "content": self.content(Some(models)), "required": true });
            operation.set("requestBody", body);
        }
        if !parameters.is_empty() {
            operation.set("parameters", parameters);
        }
        self.responses(method, &mut operation);
        self.add_security(method, &mut operation);
        if let Some(integration) = method
            .map("methodIntegration")
            .filter(|_| self.has_extensions)
        {
            let integration = Value::from(integration.clone()).into();
            operation.set(
                "x-amazon-apigateway-integration",
                export_integration(&integration),
            );
        }
        operation.into()
    }

    fn responses(&self, method: &Entity, operation: &mut Entity) {
        let is_swagger = self.version == OpenApiVersion::Swagger;
        let (mut responses, mut types) = (Map::new(), Vec::new());
        for (status, response) in method.map("methodResponses").into_iter().flatten() {
            let mut shown = Entity::from(json!({ "description": format!("{status} response") }));
            let models = response["responseModels"].as_object();
            match (is_swagger, models.and_then(|models| models.iter().next())) {
                (true, Some((kind, model))) => {
                    shown.set("schema", self.schema(model));
                    types.push(kind.clone());
                }
                (true, None) => {}
                (false, _) => shown.set("content", self.content(models)),
            }
            let headers = response["responseParameters"]
                .as_object()
                .into_iter()
                .flatten();
            let headers = headers.map(|(name, _)| {
                let name = name.trim_start_matches("method.response.header.");
                let schema = json!({ "type": "string" });
                let header = if is_swagger {
                    schema
                } else {
                    json!({ "schema": schema })
                };
                (name.to_owned(), header)
            });
            shown.set("headers", headers.collect::<Map<_, _>>());
            shown.drop_empty("headers");
            responses.insert(status.clone(), shown.into());
        }
        types.sort();
        types.dedup();
        if !types.is_empty() {
            operation.set("produces", types);
        }
        if !responses.is_empty() {
            operation.set("responses", responses);
        }
    }

    /// Adds the security schemes of a method.
    fn add_security(&self, method: &Entity, operation: &mut Entity) {
        let authorizers = &self.snapshot.definition.authorizers;
        let authorizer = method
            .text("authorizerId")
            .and_then(|id| authorizers.get(id));
        let scopes = method
            .get("authorizationScopes")
            .cloned()
            .unwrap_or_else(|| json!([]));
        let configured = authorizer.and_then(|authorizer| authorizer.text("name"));
        let configured = configured.map(|name| json!({ name: scopes }));
        let key = method
            .is("apiKeyRequired")
            .then(|| json!({ "api_key": [] }));
        let all: Vec<Value> = configured.into_iter().chain(key).collect();
        if !all.is_empty() {
            operation.set("security", all);
        }
        if method.text("authorizationType") == Some("AWS_IAM") && self.has_extensions {
            operation.set("x-amazon-apigateway-auth", json!({ "type": "AWS_IAM" }));
        }
    }
}

/// Returns an integration in OpenAPI form.
fn export_integration(integration: &Entity) -> Value {
    let lower = |member: &str| integration.text(member).map(str::to_ascii_lowercase);
    let mut shown = integration.only(&[
        "connectionId",
        "contentHandling",
        "credentials",
        "httpMethod",
        "requestParameters",
        "requestTemplates",
        "uri",
    ]);
    shown.set("type", lower("type"));
    shown.set("passthroughBehavior", lower("passthroughBehavior"));
    let responses = integration
        .map("integrationResponses")
        .into_iter()
        .flat_map(Map::values);
    let responses = responses.map(|response| {
        let mut response = Entity::from(response.clone());
        let pattern = response.remove("selectionPattern");
        let pattern = pattern
            .as_ref()
            .and_then(Value::as_str)
            .filter(|pattern| !pattern.is_empty());
        (
            pattern.unwrap_or("default").to_owned(),
            Value::from(response),
        )
    });
    shown.set("responses", responses.collect::<Map<_, _>>());
    shown.drop_empty("responses");
    shown.into()
}

/// Returns the parameters of a method in the order in which AWS exports them. Recorded exports show
/// the iteration order of a Java `HashMap`, so the names are sorted by hash bucket, in a table that
/// grows with the number of names.
fn in_order(parameters: Option<&Map<String, Value>>) -> Vec<(&String, &Value)> {
    let mut all: Vec<_> = parameters.into_iter().flatten().collect();
    let buckets = (all.len() * 4).div_ceil(3).next_power_of_two().max(16);
    all.sort_by_key(|(name, _)| {
        let add = |hash: u32, unit: u16| hash.wrapping_mul(31).wrapping_add(unit.into());
        let hash = name.encode_utf16().fold(0, add);
        ((hash ^ (hash >> 16)) as usize % buckets, *name)
    });
    all
}
