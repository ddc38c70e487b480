//! Methods of resources, and the responses that they declare.

use hearth_kit::{Context, Error, InputWithMembers};
use serde_json::{Map, Value};

use crate::definition::{LoadedApi, RestApiDefinition, change};
use crate::entity::Entity;
use crate::errors::{bad_request, conflict, missing, no_resource};
use crate::model::{
    DeleteMethodRequest, DeleteMethodResponseRequest, GetMethodRequest, GetMethodResponseRequest,
    PutMethodRequest, PutMethodResponseRequest, UpdateMethodRequest, UpdateMethodResponseRequest,
};
use crate::patches::{self, PatchField, PatchFieldKind, field};

const METHODS: [&str; 8] = [
    "GET", "PUT", "POST", "DELETE", "PATCH", "OPTIONS", "HEAD", "ANY",
];

const FIELDS: &[PatchField] = &[
    field("apiKeyRequired", PatchFieldKind::Flag),
    field("authorizationScopes", PatchFieldKind::List),
    field("authorizationType", PatchFieldKind::Text),
    field("authorizerId", PatchFieldKind::Text),
    field("operationName", PatchFieldKind::Text),
    field("requestModels", PatchFieldKind::Texts),
    field("requestParameters", PatchFieldKind::Flags),
    field("requestValidatorId", PatchFieldKind::Text),
];

const RESPONSE_FIELDS: &[PatchField] = &[
    field("responseModels", PatchFieldKind::Texts),
    field("responseParameters", PatchFieldKind::Flags),
];

/// Returns the error for a method that does not exist.
pub(crate) fn no_method() -> Error {
    missing("Invalid Method identifier specified")
}

pub(crate) fn method<'a>(
    definition: &'a RestApiDefinition,
    resource: &str,
    name: &str,
) -> Result<&'a Entity, Error> {
    let resource = definition.resources.get(resource);
    let resource = resource.ok_or_else(|| missing("Invalid Resource identifier specified"))?;
    let method = resource.methods.get(name);
    method.ok_or_else(no_method)
}

/// Returns a method for modification.
pub(crate) fn method_mut<'a>(
    definition: &'a mut RestApiDefinition,
    resource: &str,
    name: &str,
) -> Result<&'a mut Entity, Error> {
    let resource = definition.resources.get_mut(resource);
    let resource = resource.ok_or_else(|| missing("Invalid Resource identifier specified"))?;
    let method = resource.methods.get_mut(name);
    method.ok_or_else(no_method)
}

pub(crate) async fn put_method(
    cx: &Context,
    input: InputWithMembers<PutMethodRequest>,
) -> Result<Entity, Error> {
    let InputWithMembers { input, members } = input;
    let name = input.http_method;
    let mut method = Entity::from(Value::Object(members)).only(&[
        "apiKeyRequired",
        "authorizationScopes",
        "authorizationType",
        "authorizerId",
        "httpMethod",
        "operationName",
        "requestModels",
        "requestParameters",
        "requestValidatorId",
    ]);
    method.set("apiKeyRequired", input.api_key_required == Some(true));
    change(cx, &input.rest_api_id, no_resource, |api| {
        let id = input.resource_id.as_str();
        if !api.definition.resources.contains_key(id) {
            return Err(missing("Invalid Resource identifier specified"));
        }
        if !METHODS.contains(&name.as_str()) {
            let valid = METHODS.join(",");
            let text = format!("Invalid HttpMethod specified. Valid options are {valid}");
            return Err(bad_request(text));
        }
        let mut method = method.clone();
        check(&api.definition, &mut method)?;
        let resource = api.definition.resources.entry(id.to_owned()).or_default();
        if resource.methods.contains_key(&name) {
            return Err(conflict("Method already exists for this resource"));
        }
        resource.methods.insert(name.clone(), method.clone());
        Ok(method)
    })
    .await
}

/// Checks that the entities that a method refers to exist, such as its authorizer. Also removes the
/// members that AWS does not return.
fn check(definition: &RestApiDefinition, method: &mut Entity) -> Result<(), Error> {
    let kind = method
        .text("authorizationType")
        .unwrap_or("NONE")
        .to_ascii_uppercase();
    match kind.as_str() {
        "NONE" | "AWS_IAM" => method.set("authorizerId", Value::Null),
        "CUSTOM" | "COGNITO_USER_POOLS" => {
            let id = method.text("authorizerId").unwrap_or_default();
            if !definition.authorizers.contains_key(id) {
                let text = "Invalid authorizer ID specified. Setting the authorization type to CUSTOM or COGNITO_USER_POOLS requires a valid authorizer.";
                return Err(bad_request(text));
            }
        }
        _ => {
            let valid = "NONE,AWS_IAM,CUSTOM,COGNITO_USER_POOLS";
            let text = format!("Invalid authorization type specified. Valid options are {valid}");
            return Err(bad_request(text));
        }
    }
    method.set("authorizationType", kind);
    if let Some(id) = method.text("requestValidatorId")
        && !definition.validators.contains_key(id)
    {
        return Err(bad_request(
            "Invalid Request Validator identifier specified",
        ));
    }
    check_models(definition, method.map("requestModels"))?;
    let parameters = method
        .map("requestParameters")
        .into_iter()
        .flat_map(Map::keys);
    let names = parameters.map(|parameter| parameter.rsplit('.').next().unwrap_or_default());
    let mut names: Vec<&str> = names.collect();
    let count = names.len();
    names.sort_unstable();
    names.dedup();
    if names.len() != count {
        let text = "Parameter names must be unique across querystring, header and path";
        return Err(bad_request(text));
    }
    method.drop_empty("requestModels");
    method.drop_empty("requestParameters");
    Ok(())
}

/// Checks that models exist. `models` has their names by content type.
fn check_models(
    definition: &RestApiDefinition,
    models: Option<&Map<String, Value>>,
) -> Result<(), Error> {
    let names = models.into_iter().flat_map(Map::values);
    let mut names = names.filter_map(Value::as_str);
    match names.find(|name| !definition.models.contains_key(*name)) {
        Some(name) => Err(bad_request(format!(
            "Invalid model identifier specified: {name}"
        ))),
        None => Ok(()),
    }
}

pub(crate) async fn get_method(cx: &Context, input: GetMethodRequest) -> Result<Entity, Error> {
    let api = LoadedApi::open(cx, &input.rest_api_id, no_resource).await?;
    let (resource, name) = (input.resource_id.as_str(), input.http_method.as_str());
    method(&api.definition, resource, name).cloned()
}

pub(crate) async fn update_method(
    cx: &Context,
    input: UpdateMethodRequest,
) -> Result<Entity, Error> {
    let patches = patches::read(input.patch_operations.as_ref())?;
    let (resource, name) = (input.resource_id.as_str(), input.http_method.as_str());
    change(cx, &input.rest_api_id, no_resource, |api| {
        let mut new = method(&api.definition, resource, name)?.clone();
        patches::apply(&mut new, &patches, FIELDS, no_entry)?;
        check(&api.definition, &mut new)?;
        *method_mut(&mut api.definition, resource, name)? = new.clone();
        Ok(new)
    })
    .await
}

/// Returns the error for a patch to a map entry that does not exist.
fn no_entry(member: &str) -> Error {
    missing(match member {
        "responseModels" | "requestModels" => "Content-Type specified was not found",
        _ => "Invalid parameter name specified",
    })
}

pub(crate) async fn delete_method(cx: &Context, input: DeleteMethodRequest) -> Result<(), Error> {
    let (resource, name) = (input.resource_id.as_str(), input.http_method.as_str());
    change(cx, &input.rest_api_id, no_resource, |api| {
        method(&api.definition, resource, name)?;
        let resource = api.definition.resources.entry(resource.to_owned());
        resource.or_default().methods.remove(name);
        Ok(())
    })
    .await
}

/// Returns the error for a response that does not exist.
pub(crate) fn no_status() -> Error {
    missing("Invalid Response status code specified")
}

/// Looks up a response by status in a map member.
pub(crate) fn response(of: &Entity, member: &str, status: &str) -> Result<Entity, Error> {
    let responses = of.map(member);
    let found = responses.and_then(|responses| responses.get(status));
    found.cloned().map(Entity::from).ok_or_else(no_status)
}

pub(crate) async fn put_method_response(
    cx: &Context,
    input: InputWithMembers<PutMethodResponseRequest>,
) -> Result<Entity, Error> {
    let InputWithMembers { input, members } = input;
    let (resource, name) = (input.resource_id.as_str(), input.http_method.as_str());
    let status = input.status_code;
    let response = Entity::from(Value::Object(members));
    let mut response = response.only(&["statusCode", "responseParameters", "responseModels"]);
    response.drop_empty("responseParameters");
    response.drop_empty("responseModels");
    change(cx, &input.rest_api_id, no_resource, |api| {
        check_models(&api.definition, response.map("responseModels"))?;
        let method = method_mut(&mut api.definition, resource, name)?;
        let responses = method.map_mut("methodResponses");
        if responses.contains_key(&status) {
            return Err(conflict("Response already exists for this resource"));
        }
        responses.insert(status.clone(), response.clone().into());
        Ok(response.clone())
    })
    .await
}

pub(crate) async fn get_method_response(
    cx: &Context,
    input: GetMethodResponseRequest,
) -> Result<Entity, Error> {
    let api = LoadedApi::open(cx, &input.rest_api_id, no_resource).await?;
    let (resource, name) = (input.resource_id.as_str(), input.http_method.as_str());
    let method = method(&api.definition, resource, name)?;
    response(method, "methodResponses", &input.status_code)
}

pub(crate) async fn update_method_response(
    cx: &Context,
    input: UpdateMethodResponseRequest,
) -> Result<Entity, Error> {
    let patches = patches::read(input.patch_operations.as_ref())?;
    let (resource, name) = (input.resource_id.as_str(), input.http_method.as_str());
    change(cx, &input.rest_api_id, no_resource, |api| {
        let old = method(&api.definition, resource, name)?;
        let mut new = response(old, "methodResponses", &input.status_code)?;
        patches::apply(&mut new, &patches, RESPONSE_FIELDS, no_entry)?;
        check_models(&api.definition, new.map("responseModels"))?;
        let method = method_mut(&mut api.definition, resource, name)?;
        let status = input.status_code.clone();
        method
            .map_mut("methodResponses")
            .insert(status, new.clone().into());
        Ok(new)
    })
    .await
}

pub(crate) async fn delete_method_response(
    cx: &Context,
    input: DeleteMethodResponseRequest,
) -> Result<(), Error> {
    let (resource, name) = (input.resource_id.as_str(), input.http_method.as_str());
    change(cx, &input.rest_api_id, no_resource, |api| {
        let method = method_mut(&mut api.definition, resource, name)?;
        response(method, "methodResponses", &input.status_code)?;
        let status = input.status_code.as_str();
        method.map_mut("methodResponses").remove(status);
        method.drop_empty("methodResponses");
        Ok(())
    })
    .await
}
