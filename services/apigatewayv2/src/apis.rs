//! The operations on APIs themselves.

use hearth_apigateway_shared::roles::RoleUses;
use hearth_aws_protocol::wire::{InputMembers, SerializedOutput};
use hearth_kit::{
    Context, Error, HandlerResult, NewDocument, StoredDocument, TagError, TagRequest, TagRules,
    Tags, transact,
};
use serde_json::{Value, json};

use crate::change::{ApiUpdate, change, id};
use crate::documents::{
    Api, Definition, Deployment, Domain, MemberMap, PartKind, Stage, pairs, text,
};
use crate::parts::limits;
use crate::program::route_key;
use crate::responses::{bad_request, build_response, format_timestamp, list, not_found, too_many};
use crate::{rules, stages};

/// The length of generated API IDs, in characters.
const ID: usize = 10;
/// The maximum number of APIs per account. Source:
/// <https://docs.aws.amazon.com/apigateway/latest/developerguide/http-api-quotas.html>
const APIS_MAX: u32 = 600;
/// The number of deployments that are deleted at once.
const DELETED: usize = 50;
/// The members that CreateApi and UpdateApi use to quick-create an API from one target.
const QUICK: [&str; 3] = ["CredentialsArn", "RouteKey", "Target"];

/// Creates an API. With a `Target`, the API gets a route to the target and a stage.
pub(crate) async fn create(cx: &Context, operation: &str, members: InputMembers) -> HandlerResult {
    let mut members = members.named;
    let [credentials, key, target] = QUICK.map(|name| members.remove(name));
    let quick = match target {
        None if key.is_some() => {
            return Err(bad_request("RouteKey needs a Target."));
        }
        target => target.map(|target| (target, key, credentials)),
    };
    let mut definition = Definition::default();
    if let Some((target, key, credentials)) = quick.clone() {
        if text(&members, "ProtocolType") != Some("HTTP") {
            return Err(bad_request("Quick create is supported only for HTTP APIs"));
        }
        quick_create(cx, &mut definition, target, key, credentials)?;
    }
    let found = store_new_api(cx, members, definition).await?;
    if quick.is_some() {
        let stage = json!({
            "StageName": "$default", "AutoDeploy": true, "ApiGatewayManaged": true,
        });
        let stage = stage.as_object().cloned().unwrap_or_default();
        stages::create_stage(cx, &found.name, stage).await?;
    }
    build_response(operation, response_members(cx, found))
}

/// Adds an integration with the target, and a route to it.
fn quick_create(
    cx: &Context,
    definition: &mut Definition,
    target: Value,
    key: Option<Value>,
    credentials: Option<Value>,
) -> Result<(), Error> {
    let (integration, route) = (id(cx, 7), id(cx, 7));
    let is_function = target
        .as_str()
        .is_some_and(|target| target.starts_with("arn:"));
    let created = json!({
        "IntegrationId": integration,
        "ApiGatewayManaged": true,
        "IntegrationType": if is_function { "AWS_PROXY" } else { "HTTP_PROXY" },
        "IntegrationMethod": if is_function { "POST" } else { "ANY" },
        "IntegrationUri": target,
        "CredentialsArn": credentials,
        "PayloadFormatVersion": if is_function { "2.0" } else { "1.0" },
    });
    let way = json!({
        "RouteId": route,
        "ApiGatewayManaged": true,
        "RouteKey": key.unwrap_or_else(|| "$default".into()),
        "Target": format!("integrations/{integration}"),
    });
    for (kind, id, part) in [
        (PartKind::Integration, integration, created),
        (PartKind::Route, route, way),
    ] {
        let mut part = part.as_object().cloned().unwrap_or_default();
        rules::apply_defaults(kind, &mut part, false);
        rules::check(kind, &part, definition, false)?;
        definition.parts(kind).insert(id, part);
    }
    Ok(())
}

/// Stores a new API with its definition.
pub(crate) async fn store_new_api(
    cx: &Context,
    mut members: MemberMap,
    definition: Definition,
) -> Result<StoredDocument<Api>, Error> {
    let tags = TAGS.create(Some(pairs(members.remove("Tags").as_ref())))?;
    check(&members)?;
    let is_websocket = text(&members, "ProtocolType") == Some("WEBSOCKET");
    if is_websocket && !members.contains_key("RouteSelectionExpression") {
        let text = "RouteSelectionExpression is a required parameter for WEBSOCKET APIs";
        return Err(bad_request(text));
    }
    let defaults = json!({
        "ApiKeySelectionExpression": "$request.header.x-api-key",
        "RouteSelectionExpression": "$request.method $request.path",
        "DisableExecuteApiEndpoint": false,
        "IpAddressType": "ipv4",
        "CreatedDate": format_timestamp(cx.platform.unix_ms()),
    });
    for (name, value) in defaults.as_object().into_iter().flatten() {
        members.entry(name).or_insert_with(|| value.clone());
    }
    let uses = definition.role_uses();
    uses.authorize_changes(cx, &RoleUses::default())?;
    let name = id(cx, ID);
    members.insert("ApiId".to_owned(), name.clone().into());
    let api = Api(members);
    transact!(cx, |plan| {
        let rejection = too_many("Maximum number of APIs in this account has been reached.");
        plan.require_fewer_than::<Api>("", APIS_MAX, rejection);
        plan.create(NewDocument::new(&name, &api).with_tags(&tags))?;
        plan.create(NewDocument::new(&name, &definition))?;
    })?;
    Ok(StoredDocument {
        name,
        revision: 0,
        value: api,
        tags,
        secret: None,
    })
}

/// Checks the settings of an API.
fn check(members: &MemberMap) -> Result<(), Error> {
    let is_websocket = text(members, "ProtocolType") == Some("WEBSOCKET");
    if is_websocket && members.contains_key("CorsConfiguration") {
        return Err(bad_request("CORS is supported only for HTTP APIs"));
    }
    let cors = members.get("CorsConfiguration").and_then(Value::as_object);
    let origins = cors.map(|cors| crate::documents::texts(cors.get("AllowOrigins")));
    let is_any = origins.is_some_and(|origins| origins.iter().any(|origin| origin == "*"));
    let has_credentials = cors.and_then(|cors| cors.get("AllowCredentials"));
    if is_any && has_credentials == Some(&Value::Bool(true)) {
        let text = "allowCredentials is not supported when allowOrigin is set to *";
        return Err(bad_request(text));
    }
    let expression = text(members, "RouteSelectionExpression").unwrap_or_default();
    if is_websocket && !expression.starts_with('$') {
        Err(bad_request("Invalid route selection expression specified"))
    } else {
        Ok(())
    }
}

/// Returns the members of an API in a response.
pub(crate) fn response_members(cx: &Context, found: StoredDocument<Api>) -> MemberMap {
    let mut members = found.value.0;
    members.insert(
        "ApiEndpoint".to_owned(),
        endpoint(cx, &found.name, &members).into(),
    );
    members.insert("Tags".to_owned(), json!(found.tags));
    members
}

/// Returns the API's URL, as reachable by the client of this request.
fn endpoint(cx: &Context, id: &str, members: &MemberMap) -> String {
    let is_websocket = text(members, "ProtocolType") == Some("WEBSOCKET");
    let address = cx.urls().api(id);
    match (is_websocket, address.strip_prefix("http")) {
        (true, Some(rest)) => format!("ws{rest}"),
        _ => address,
    }
}

fn id_of(members: &InputMembers) -> String {
    text(&members.named, "ApiId").unwrap_or_default().to_owned()
}

pub(crate) async fn get(cx: &Context, operation: &str, members: InputMembers) -> HandlerResult {
    let id = id_of(&members);
    let found = cx.get::<Api>(&id).await?;
    let found = found.ok_or_else(|| not_found("API", &id))?;
    build_response(operation, response_members(cx, found))
}

pub(crate) async fn get_all(cx: &Context, operation: &str, members: InputMembers) -> HandlerResult {
    let (limit, after) = limits(&members.named)?;
    let take = |found| Some(response_members(cx, found));
    let (items, next) = cx.list::<Api, _>("", after, limit, take).await?;
    list(operation, items, next)
}

/// Changes the settings of an API. A `Target` and a `RouteKey` are for APIs that CreateApi
/// quick-created from a target.
pub(crate) async fn update(cx: &Context, operation: &str, members: InputMembers) -> HandlerResult {
    let id = id_of(&members);
    let mut members = members.named;
    // Ignore `ProtocolType` and `Tags`. CloudFormation sends all properties of an API, but
    // UpdateApi does not change these two.
    members.retain(|name, _| !["ProtocolType", "Tags"].contains(&name.as_str()));
    let quick = QUICK.map(|name| members.remove(name));
    if quick.iter().any(Option::is_some) {
        change(cx, &id, |api| retarget(api, &quick)).await?;
    }
    let change = |found: &mut StoredDocument<Api>| {
        found.value.0.extend(members.clone());
        found.value.0.retain(|_, value| value.as_str() != Some(""));
        check(&found.value.0)?;
        Ok(found.clone())
    };
    let found = cx.update::<Api, _>(&id, change).await?;
    let found = found.ok_or_else(|| not_found("API", &id))?;
    build_response(operation, response_members(cx, found))
}

fn retarget(api: &mut ApiUpdate, quick: &[Option<Value>; 3]) -> Result<(), Error> {
    let [credentials, key, target] = quick;
    let definition = &mut api.definition.value;
    let is_managed =
        |part: &&mut MemberMap| part.get("ApiGatewayManaged") == Some(&Value::Bool(true));
    let needs_quick = || bad_request("The API was not created by quick create.");
    let key_is_valid = key.as_ref().and_then(Value::as_str);
    if key_is_valid.is_some_and(|key| route_key(key).is_none()) {
        return Err(bad_request(
            "The provided route key is not formatted properly.",
        ));
    }
    for (kind, member, value) in [
        (PartKind::Integration, "IntegrationUri", target),
        (PartKind::Integration, "CredentialsArn", credentials),
        (PartKind::Route, "RouteKey", key),
    ] {
        if let Some(value) = value {
            let mut parts = definition.parts(kind).values_mut();
            let part = parts.find(is_managed).ok_or_else(needs_quick)?;
            part.insert(member.to_owned(), value.clone());
        }
    }
    Ok(())
}

pub(crate) async fn delete_cors(cx: &Context, _: &str, members: InputMembers) -> HandlerResult {
    let id = id_of(&members);
    let change = |found: &mut StoredDocument<Api>| {
        found.value.0.remove("CorsConfiguration");
        Ok(())
    };
    let changed = cx.update::<Api, _>(&id, change).await?;
    changed.ok_or_else(|| not_found("API", &id))?;
    Ok(SerializedOutput::default())
}

/// Deletes an API with all its parts.
pub(crate) async fn delete(cx: &Context, _: &str, members: InputMembers) -> HandlerResult {
    let id = id_of(&members);
    let prefix = format!("{id}/");
    // Delete the deployments in batches, one per attempt, because a transaction has at most 100
    // writes.
    for mut plan in cx.attempts() {
        let api = ApiUpdate::read(cx, &id).await?;
        let (deployments, more) = cx.scan::<Deployment>(&prefix, None, DELETED).await?;
        for deployment in &deployments {
            plan.remove::<Deployment>(&deployment.name);
        }
        if !more {
            plan.delete(&api.api);
            plan.delete(&api.definition);
            for stage in &api.stages {
                plan.remove::<Stage>(&stage.name);
            }
        }
        if cx.commit(plan).await? && !more {
            return Ok(SerializedOutput::default());
        }
    }
    Err(hearth_kit::too_many_writers())
}

pub(crate) const TAGS: TagRules = TagRules::new(|error| match error {
    TagError::TooMany => bad_request("A resource can have at most 50 tags."),
    _ => bad_request(error.to_string()),
});

/// Changes or lists the tags of a resource such as `arn:aws:apigateway:REGION::/apis/ID`.
pub(crate) async fn tags(cx: &Context, request: TagRequest) -> Result<Tags, Error> {
    let arn = &request.resource;
    let path = arn.split_once("::/").map_or("", |(_, path)| path);
    let tags = match path.split('/').collect::<Vec<_>>()[..] {
        ["apis", id] => cx.apply_tags::<Api>(id, &request).await,
        ["apis", id, "stages", stage] => {
            cx.apply_tags::<Stage>(&format!("{id}/{stage}"), &request)
                .await
        }
        ["domainnames", name] => cx.apply_tags::<Domain>(name, &request).await,
        _ => Err(bad_request(format!(
            "Invalid resource ARN specified: {arn}"
        ))),
    };
    tags?.ok_or_else(|| not_found("resource", arn))
}
