//! APIs as OpenAPI 3 documents with AWS's extensions: import, reimport and export. Source:
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/http-api-open-api.html>

mod export;
mod import;

use hearth_apigateway_shared::openapi::parse;
use hearth_aws_protocol::wire::{InputMembers, SerializedOutput};
use hearth_kit::{Context, Error, HandlerResult, StoredDocument, transact};
use serde_json::{Value, json};

use crate::apis;
use crate::change::{ApiUpdate, id};
use crate::documents::{Api, Definition, Deployment, MemberMap, Stage, text};
use crate::responses::{bad_request, build_response, not_found};

/// The members of extensions, from their names in OpenAPI to those of AWS's API.
const AUTHORIZER: [(&str, &str); 7] = [
    ("authorizerUri", "AuthorizerUri"),
    ("authorizerCredentials", "AuthorizerCredentialsArn"),
    (
        "authorizerPayloadFormatVersion",
        "AuthorizerPayloadFormatVersion",
    ),
    (
        "authorizerResultTtlInSeconds",
        "AuthorizerResultTtlInSeconds",
    ),
    ("enableSimpleResponses", "EnableSimpleResponses"),
    (
        "identityValidationExpression",
        "IdentityValidationExpression",
    ),
    ("identitySource", "IdentitySource"),
];
const CORS: [(&str, &str); 6] = [
    ("allowCredentials", "AllowCredentials"),
    ("allowHeaders", "AllowHeaders"),
    ("allowMethods", "AllowMethods"),
    ("allowOrigins", "AllowOrigins"),
    ("exposeHeaders", "ExposeHeaders"),
    ("maxAge", "MaxAge"),
];
const INTEGRATION: [(&str, &str); 13] = [
    ("type", "IntegrationType"),
    ("httpMethod", "IntegrationMethod"),
    ("uri", "IntegrationUri"),
    ("integrationSubtype", "IntegrationSubtype"),
    ("payloadFormatVersion", "PayloadFormatVersion"),
    ("credentials", "CredentialsArn"),
    ("connectionType", "ConnectionType"),
    ("connectionId", "ConnectionId"),
    ("requestParameters", "RequestParameters"),
    ("responseParameters", "ResponseParameters"),
    ("timeoutInMillis", "TimeoutInMillis"),
    ("tlsConfig", "TlsConfig"),
    ("description", "Description"),
];

/// Returns the document in the body of a request, which is JSON or YAML.
fn document(members: &MemberMap) -> Result<Value, Error> {
    let body = text(members, "Body").unwrap_or_default();
    parse(body)
        .ok_or_else(|| bad_request("Unable to parse API definition because of a malformed input."))
}

/// Parses the API in a request's document.
fn imported(cx: &Context, members: &MemberMap) -> Result<import::ImportedApi, Error> {
    let base = text(members, "Basepath").unwrap_or("ignore");
    let imported = import::read(&document(members)?, base, || id(cx, 7))?;
    let fails = members.get("FailOnWarnings") == Some(&Value::Bool(true));
    if imported.warnings.is_empty() || !fails {
        Ok(imported)
    } else {
        Err(bad_request(format!(
            "Warnings found during import: {}",
            imported.warnings.join("; ")
        )))
    }
}

fn with_warnings(mut shown: MemberMap, warnings: Vec<String>) -> MemberMap {
    if !warnings.is_empty() {
        shown.insert("Warnings".to_owned(), warnings.into());
    }
    shown
}

pub(crate) async fn import(cx: &Context, operation: &str, members: InputMembers) -> HandlerResult {
    let imported = imported(cx, &members.named)?;
    let found = apis::store_new_api(cx, imported.api, imported.definition).await?;
    build_response(
        operation,
        with_warnings(apis::response_members(cx, found), imported.warnings),
    )
}

/// Replaces the whole definition of an API.
pub(crate) async fn reimport(
    cx: &Context,
    operation: &str,
    members: InputMembers,
) -> HandlerResult {
    let imported = imported(cx, &members.named)?;
    let id = text(&members.named, "ApiId").unwrap_or_default();
    let changing = transact!(cx, |plan| {
        let mut changing = ApiUpdate::read(cx, id).await?;
        if changing.is_websocket() {
            return Err(bad_request("Import is supported only for HTTP APIs"));
        }
        let api_members = &mut changing.api.value.0;
        // Members that the document does not name are unset, as with a new API.
        for member in ["CorsConfiguration", "Description", "Version"] {
            api_members.remove(member);
        }
        api_members.extend(imported.api.clone());
        let tags = api_members.remove("Tags");
        crate::apis::TAGS.add(
            &mut changing.api.tags,
            crate::documents::pairs(tags.as_ref()),
        )?;
        changing.definition.value = imported.definition.clone();
        changing.write(cx, &mut plan)?;
        plan.replace(&changing.api)?;
        changing
    })?;
    let shown = apis::response_members(cx, changing.api);
    build_response(operation, with_warnings(shown, imported.warnings))
}

/// Exports the API as a document, either its current state or as deployed to a stage.
pub(crate) async fn export(cx: &Context, _: &str, members: InputMembers) -> HandlerResult {
    let members = members.named;
    let id = text(&members, "ApiId").unwrap_or_default();
    if text(&members, "Specification") != Some("OAS30") {
        return Err(bad_request(
            "Invalid specification specified. It must be OAS30",
        ));
    }
    let found = cx
        .get::<Api>(id)
        .await?
        .ok_or_else(|| not_found("API", id))?;
    let definition = match text(&members, "StageName") {
        Some(stage) => staged(cx, id, stage).await?,
        None => {
            let definition = cx.get::<Definition>(id).await?;
            definition.ok_or_else(|| not_found("API", id))?.value
        }
    };
    let is_whole = members.get("IncludeExtensions") != Some(&Value::Bool(false));
    let document = export::document(&exported(found), &definition, is_whole);
    let written = match text(&members, "OutputType") {
        Some("YAML") => serde_saphyr::to_string(&document)
            .map_err(|_| bad_request("The API has no form in YAML."))?,
        Some("JSON") => document.to_string(),
        _ => return Err(bad_request("Invalid output type specified")),
    };
    Ok(SerializedOutput {
        json: json!({}).to_string().into(),
        payload: Some(written.into()),
    })
}

fn exported(found: StoredDocument<Api>) -> MemberMap {
    let mut api = found.value.0;
    api.insert("Tags".to_owned(), json!(found.tags));
    api
}

async fn staged(cx: &Context, api: &str, stage: &str) -> Result<Definition, Error> {
    let found = cx.get::<Stage>(&format!("{api}/{stage}")).await?;
    let found = found.ok_or_else(|| not_found("Stage", stage))?;
    let id = text(&found.value.0, "DeploymentId").unwrap_or_default();
    let deployment = cx.get::<Deployment>(&format!("{api}/{id}")).await?;
    let deployment = deployment.ok_or_else(|| not_found("Deployment", id))?;
    Ok(deployment.value.definition)
}
