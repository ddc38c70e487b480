//! The operations on routes, integrations, authorizers, models and responses.

use hearth_aws_protocol::wire::{Answer, Members};
use hearth_kit::{Context, Error, Running, page};
use serde_json::Value;

use crate::answers::{answer, bad_request, list, not_found};
use crate::change::{Changing, change, id};
use crate::documents::{Definition, Kind, Object, text};
use crate::families::{self, Family};
use crate::rules;

/// The length of the IDs.
const ID: usize = 7;
/// The default page size, as on AWS.
const PAGE: usize = 500;

/// A request about a part of an API.
struct Asked {
    operation: &'static str,
    family: &'static Family,
    api: String,
    /// The parent part's ID, with a slash. Empty for a part that belongs to the API itself.
    parent: String,
    /// The ID of the part. Empty if the request has none.
    id: String,
    members: Object,
}

impl Asked {
    fn new(operation: &'static str, members: Members) -> Result<Self, Error> {
        let family = families::of(operation);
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

pub(crate) fn create<'a>(
    cx: &'a Context,
    operation: &'static str,
    members: Members,
) -> Running<'a> {
    Box::pin(async move {
        let mut asked = Asked::new(operation, members)?;
        asked.id = id(cx, ID);
        let part = change(cx, &asked.api, |api| {
            asked.check_parent(&api.definition.value)?;
            let mut part = asked.members.clone();
            part.insert(asked.family.id.to_owned(), asked.id.clone().into());
            put(api, &asked, part)
        });
        answer(operation, part.await?)
    })
}

pub(crate) fn update<'a>(
    cx: &'a Context,
    operation: &'static str,
    members: Members,
) -> Running<'a> {
    Box::pin(async move {
        let asked = Asked::new(operation, members)?;
        let part = change(cx, &asked.api, |api| {
            asked.check_parent(&api.definition.value)?;
            let found = api.definition.value.part(asked.family.kind, &asked.key());
            let mut part = found.ok_or_else(|| asked.missing())?.clone();
            part.extend(asked.members.clone());
            put(api, &asked, part)
        });
        answer(operation, part.await?)
    })
}

/// Applies defaults to a part, validates it, and adds it to the definition.
fn put(api: &mut Changing, asked: &Asked, mut part: Object) -> Result<Object, Error> {
    let is_websocket = api.is_websocket();
    let definition = &mut api.definition.value;
    rules::complete(asked.family.kind, &mut part, is_websocket);
    rules::check(asked.family.kind, &part, definition, is_websocket)?;
    let parts = definition.parts(asked.family.kind);
    parts.insert(asked.key(), part.clone());
    Ok(part)
}

pub(crate) fn get<'a>(cx: &'a Context, operation: &'static str, members: Members) -> Running<'a> {
    Box::pin(async move {
        let asked = Asked::new(operation, members)?;
        let definition = asked.definition(cx).await?;
        let part = definition.part(asked.family.kind, &asked.key());
        answer(operation, part.ok_or_else(|| asked.missing())?.clone())
    })
}

pub(crate) fn get_all<'a>(
    cx: &'a Context,
    operation: &'static str,
    members: Members,
) -> Running<'a> {
    Box::pin(async move {
        let asked = Asked::new(operation, members)?;
        let definition = asked.definition(cx).await?;
        let own = definition.all(asked.family.kind);
        let own = own.filter(|(key, _)| key.starts_with(&asked.parent));
        paged(&asked, own)
    })
}

fn paged<'d>(
    asked: &Asked,
    parts: impl Iterator<Item = (&'d String, &'d Object)>,
) -> Result<Answer, Error> {
    let (limit, token) = limits(&asked.members)?;
    let after = token.map(|token| format!("{}{token}", asked.parent));
    let mut rest = parts.filter(|(key, _)| after.as_ref().is_none_or(|after| *key > after));
    let items: Vec<_> = rest.by_ref().take(limit).collect();
    let last = items.last().filter(|_| rest.next().is_some());
    let next = last.map(|(key, _)| page::token(key.rsplit('/').next().unwrap_or_default()));
    let items = items.into_iter().map(|(_, part)| part.clone());
    list(asked.operation, items, next)
}

/// Returns the page size and the last name on the previous page. In this API, `MaxResults` is a
/// string.
pub(crate) fn limits(members: &Object) -> Result<(usize, Option<String>), Error> {
    let limit = match text(members, "MaxResults") {
        None => PAGE,
        Some(text) => match text.parse() {
            Ok(limit) if limit > 0 => PAGE.min(limit),
            _ => return Err(bad_request("MaxResults must be a positive number.")),
        },
    };
    let after = match text(members, "NextToken") {
        None => None,
        Some(token) => {
            let after = page::after(token);
            Some(after.ok_or_else(|| bad_request("Invalid next token."))?)
        }
    };
    Ok((limit, after))
}

pub(crate) fn delete<'a>(
    cx: &'a Context,
    operation: &'static str,
    members: Members,
) -> Running<'a> {
    Box::pin(async move {
        let asked = Asked::new(operation, members)?;
        let deleted = change(cx, &asked.api, |api| {
            let definition = &mut api.definition.value;
            asked.check_parent(definition)?;
            rules::check_unused(asked.family.kind, &asked.id, definition)?;
            let removed = definition.parts(asked.family.kind).remove(&asked.key());
            removed.ok_or_else(|| asked.missing())?;
            let below = format!("{}/", asked.id);
            let children = families::FAMILIES.iter().filter(|family| {
                let parent = family.parent.map(|(kind, _)| kind);
                parent == Some(asked.family.kind)
            });
            for family in children {
                let parts = definition.parts(family.kind);
                parts.retain(|key, _| !key.starts_with(&below));
            }
            Ok(())
        });
        deleted.await?;
        Ok(Answer::default())
    })
}

/// Deletes one parameter that a route requires.
pub(crate) fn delete_parameter<'a>(
    cx: &'a Context,
    _: &'static str,
    members: Members,
) -> Running<'a> {
    Box::pin(async move {
        let member = |name: &str| text(&members.named, name).unwrap_or_default().to_owned();
        let (id, key) = (member("RouteId"), member("RequestParameterKey"));
        let api = member("ApiId");
        let deleted = change(cx, &api, |api| {
            let routes = api.definition.value.parts(Kind::Route);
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
        Ok(Answer::default())
    })
}
