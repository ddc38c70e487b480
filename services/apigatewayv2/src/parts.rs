//! The operations on routes, integrations, authorizers, models and responses.

use hearth_aws_protocol::wire::{InputMembers, SerializedOutput};
use hearth_kit::{Context, Error, HandlerResult, page};
use serde_json::Value;

use crate::change::{ApiUpdate, change, id};
use crate::documents::{Definition, MemberMap, PartKind, text};
use crate::families::{self, PartFamily};
use crate::responses::{bad_request, build_response, list, not_found};
use crate::rules;

/// The length of generated IDs of routes, integrations and other parts, in characters.
const ID: usize = 7;
/// The default page size, as on AWS.
const PAGE: usize = 500;

/// A request about a part of an API.
struct PartRequest {
    operation: &'static str,
    family: &'static PartFamily,
    api: String,
    /// The parent part's ID, with a slash. Empty for a part that belongs to the API itself.
    parent: String,
    /// The ID of the part. Empty if the request has none.
    id: String,
    members: MemberMap,
}

impl PartRequest {
    fn new(operation: &'static str, members: InputMembers) -> Result<Self, Error> {
        let family = families::family_of_operation(operation);
        let family = family.ok_or_else(|| bad_request("The operation is unknown."))?;
        let mut members = members.named;
        let mut take = |name: &str| match members.remove(name) {
            Some(Value::String(text)) => text,
            _ => String::new(),
        };
        let api = take("ApiId");
        let parent = match family.parent {
            Some((_, member)) => format!("{}/", take(member)),
            None => String::new(),
        };
        let id = take(family.id);
        Ok(Self {
            operation,
            family,
            api,
            parent,
            id,
            members,
        })
    }

    /// Returns the key in the definition.
    fn key(&self) -> String {
        format!("{}{}", self.parent, self.id)
    }

    /// Checks that the parent part exists.
    fn check_parent(&self, definition: &Definition) -> Result<(), Error> {
        let Some((kind, _)) = self.family.parent else {
            return Ok(());
        };
        let id = self.parent.trim_end_matches('/');
        match definition.part(kind, id) {
            Some(_) => Ok(()),
            None => Err(not_found(&format!("{kind:?}"), id)),
        }
    }

    fn missing(&self) -> Error {
        not_found(self.family.name, &self.id)
    }

    async fn definition(&self, cx: &Context) -> Result<Definition, Error> {
        let found = cx.get::<Definition>(&self.api).await?;
        let found = found.ok_or_else(|| not_found("API", &self.api))?;
        self.check_parent(&found.value)?;
        Ok(found.value)
    }
}

pub(crate) async fn create(
    cx: &Context,
    operation: &'static str,
    members: InputMembers,
) -> HandlerResult {
    let mut request = PartRequest::new(operation, members)?;
    request.id = id(cx, ID);
    let part = change(cx, &request.api, |api| {
        request.check_parent(&api.definition.value)?;
        let mut part = request.members.clone();
        part.insert(request.family.id.to_owned(), request.id.clone().into());
        put(api, &request, part)
    });
    build_response(operation, part.await?)
}

pub(crate) async fn update(
    cx: &Context,
    operation: &'static str,
    members: InputMembers,
) -> HandlerResult {
    let request = PartRequest::new(operation, members)?;
    let part = change(cx, &request.api, |api| {
        request.check_parent(&api.definition.value)?;
        let found = api
            .definition
            .value
            .part(request.family.kind, &request.key());
        let mut part = found.ok_or_else(|| request.missing())?.clone();
        part.extend(request.members.clone());
        put(api, &request, part)
    });
    build_response(operation, part.await?)
}

/// Applies defaults to a part, validates it, and adds it to the definition.
fn put(
    api: &mut ApiUpdate,
    request: &PartRequest,
    mut part: MemberMap,
) -> Result<MemberMap, Error> {
    let is_websocket = api.is_websocket();
    let definition = &mut api.definition.value;
    rules::apply_defaults(request.family.kind, &mut part, is_websocket);
    rules::check(request.family.kind, &part, definition, is_websocket)?;
    let parts = definition.parts(request.family.kind);
    parts.insert(request.key(), part.clone());
    Ok(part)
}

pub(crate) async fn get(
    cx: &Context,
    operation: &'static str,
    members: InputMembers,
) -> HandlerResult {
    let request = PartRequest::new(operation, members)?;
    let definition = request.definition(cx).await?;
    let part = definition.part(request.family.kind, &request.key());
    build_response(operation, part.ok_or_else(|| request.missing())?.clone())
}

pub(crate) async fn get_all(
    cx: &Context,
    operation: &'static str,
    members: InputMembers,
) -> HandlerResult {
    let request = PartRequest::new(operation, members)?;
    let definition = request.definition(cx).await?;
    let matching = definition.all(request.family.kind);
    let matching = matching.filter(|(key, _)| key.starts_with(&request.parent));
    paged(&request, matching)
}

fn paged<'d>(
    request: &PartRequest,
    parts: impl Iterator<Item = (&'d String, &'d MemberMap)>,
) -> Result<SerializedOutput, Error> {
    let (limit, token) = limits(&request.members)?;
    let after = token.map(|token| format!("{}{token}", request.parent));
    let mut rest = parts.filter(|(key, _)| after.as_ref().is_none_or(|after| *key > after));
    let items: Vec<_> = rest.by_ref().take(limit).collect();
    let last = items.last().filter(|_| rest.next().is_some());
    let next = last.map(|(key, _)| page::token(key.rsplit('/').next().unwrap_or_default()));
    let items = items.into_iter().map(|(_, part)| part.clone());
    list(request.operation, items, next)
}

/// Returns the page size and the last name on the previous page. In this API, `MaxResults` is a
/// string.
pub(crate) fn limits(members: &MemberMap) -> Result<(usize, Option<String>), Error> {
    let limit = match text(members, "MaxResults") {
        None => PAGE,
        Some(text) => match text.parse() {
            Ok(limit) if limit > 0 => PAGE.min(limit),
            _ => return Err(bad_request("MaxResults must be a positive number.")),
        },
    };
    let token = text(members, "NextToken");
    let after = page::start(token, || bad_request("Invalid next token."))?;
    Ok((limit, after))
}

pub(crate) async fn delete(
    cx: &Context,
    operation: &'static str,
    members: InputMembers,
) -> HandlerResult {
    let request = PartRequest::new(operation, members)?;
    let deleted = change(cx, &request.api, |api| {
        let definition = &mut api.definition.value;
        request.check_parent(definition)?;
        rules::check_unused(request.family.kind, &request.id, definition)?;
        let removed = definition.parts(request.family.kind).remove(&request.key());
        removed.ok_or_else(|| request.missing())?;
        let below = format!("{}/", request.id);
        let children = families::FAMILIES.iter().filter(|family| {
            let parent = family.parent.map(|(kind, _)| kind);
            parent == Some(request.family.kind)
        });
        for family in children {
            let parts = definition.parts(family.kind);
            parts.retain(|key, _| !key.starts_with(&below));
        }
        Ok(())
    });
    deleted.await?;
    Ok(SerializedOutput::default())
}

/// Deletes one parameter that a route requires.
pub(crate) async fn delete_parameter(
    cx: &Context,
    _: &str,
    members: InputMembers,
) -> HandlerResult {
    let member = |name: &str| text(&members.named, name).unwrap_or_default().to_owned();
    let (id, key) = (member("RouteId"), member("RequestParameterKey"));
    let api = member("ApiId");
    let deleted = change(cx, &api, |api| {
        let routes = api.definition.value.parts(PartKind::Route);
        let route = routes.get_mut(&id).ok_or_else(|| not_found("Route", &id))?;
        let parameters = route
            .get_mut("RequestParameters")
            .and_then(Value::as_object_mut);
        let removed = parameters.and_then(|parameters| parameters.remove(&key));
        removed
            .map(drop)
            .ok_or_else(|| not_found("request parameter", &key))
    });
    deleted.await?;
    Ok(SerializedOutput::default())
}
