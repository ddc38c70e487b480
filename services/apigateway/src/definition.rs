//! The definition of an API: its resources with their methods, and everything that they refer to.
//! Handlers change it as one value.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearth_apigateway_shared::roles::RoleUses;
use hearth_kit::{Context, Error, StoredDocument, TransactionBuilder, too_many_writers};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::documents::RestApi;
use crate::entity::{Entity, new_id};
use crate::large_values;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RestApiDefinition {
    /// The resources by id.
    pub(crate) resources: BTreeMap<String, Resource>,
    /// The models by name.
    pub(crate) models: BTreeMap<String, Entity>,
    /// The request validators by id.
    pub(crate) validators: BTreeMap<String, Entity>,
    /// The authorizers by id.
    pub(crate) authorizers: BTreeMap<String, Entity>,
    /// The gateway responses that differ from the default, by type.
    pub(crate) responses: BTreeMap<String, Entity>,
    /// The documentation parts by id.
    pub(crate) documentation: BTreeMap<String, Entity>,
    /// The versions of the documentation by name.
    pub(crate) documentation_versions: BTreeMap<String, Entity>,
}

/// A resource: one path segment and its methods.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Resource {
    /// The id of the parent resource, unless this is the root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) parent: Option<String>,
    /// The path segment. The root has none.
    pub(crate) part: String,
    /// The methods by name, with their responses and integrations.
    pub(crate) methods: BTreeMap<String, Entity>,
}

/// The maximum path depth. It bounds the work if the resources form a cycle, which no operation
/// creates.
const DEPTH_MAX: usize = 200;

impl RestApiDefinition {
    /// Returns the definition of a new API: a root without methods, and the two models that every
    /// API has.
    pub(crate) fn new(cx: &Context, root: &str) -> Self {
        let mut definition = Self::default();
        definition
            .resources
            .insert(root.to_owned(), Resource::default());
        let schema = "http://json-schema.org/draft-04/schema#";
        for (name, description, schema) in [
            (
                "Empty",
                "This is a default empty schema model",
                json!({ "$schema": schema, "title": "Empty Schema", "type": "object" }),
            ),
            (
                "Error",
                "This is a default error schema model",
                json!({
                    "$schema": schema, "title": "Error Schema", "type": "object",
                    "properties": { "message": { "type": "string" } },
                }),
            ),
        ] {
            let model = json!({
                "id": new_id(cx, 6), "name": name, "description": description,
                "schema": format!("{schema:#}"), "contentType": "application/json",
            });
            definition.models.insert(name.to_owned(), model.into());
        }
        definition
    }

    /// Returns the path of a resource: `/pets/{id}`.
    pub(crate) fn path(&self, id: &str) -> String {
        let (mut parts, mut next) = (Vec::new(), Some(id));
        while let Some(resource) = next.and_then(|id| self.resources.get(id)) {
            if !resource.part.is_empty() && parts.len() < DEPTH_MAX {
                parts.push(resource.part.as_str());
            }
            next = resource
                .parent
                .as_deref()
                .filter(|_| parts.len() < DEPTH_MAX);
        }
        parts.reverse();
        format!("/{}", parts.join("/"))
    }

    /// Returns the ids of a resource's direct children.
    pub(crate) fn children<'a>(&'a self, id: &'a str) -> impl Iterator<Item = &'a str> {
        let is_child = move |resource: &Resource| resource.parent.as_deref() == Some(id);
        let all = self.resources.iter();
        all.filter(move |(_, resource)| is_child(resource))
            .map(|(id, _)| id.as_str())
    }

    /// Returns the ids of a resource and of all its descendants.
    pub(crate) fn tree(&self, id: &str) -> BTreeSet<String> {
        let mut tree = BTreeSet::from([id.to_owned()]);
        let mut open = vec![id.to_owned()];
        while let Some(id) = open.pop() {
            for child in self.children(&id) {
                if tree.insert(child.to_owned()) {
                    open.push(child.to_owned());
                }
            }
        }
        tree
    }

    /// Returns the integrations and authorizers that have a role.
    pub(crate) fn role_uses(&self) -> RoleUses {
        let mut uses = RoleUses::default();
        for (id, authorizer) in &self.authorizers {
            uses.add(id.clone(), authorizer);
        }
        for (id, resource) in &self.resources {
            for (name, method) in &resource.methods {
                if let Some(integration) = method.map("methodIntegration") {
                    uses.add(format!("{id}/{name}"), integration);
                }
            }
        }
        uses
    }

    /// Returns the methods of all resources, with their paths.
    pub(crate) fn methods(&self) -> impl Iterator<Item = (String, &String, &Entity)> {
        self.resources.iter().flat_map(|(id, resource)| {
            let methods = resource.methods.iter();
            methods.map(|(name, method)| (self.path(id), name, method))
        })
    }
}

/// An API loaded from the store.
#[derive(Debug)]
pub(crate) struct LoadedApi {
    /// The API's stored document, with its settings.
    pub(crate) found: StoredDocument<RestApi>,
    /// The API's resources, models and other parts.
    pub(crate) definition: RestApiDefinition,
}

/// The maximum attempts to read an API while writers keep replacing it.
const READS: usize = 10;
/// The maximum backoff after the first write conflict. Tools such as CloudFormation create many
/// parts of an API concurrently.
const PAUSE_MS: u64 = 10;
/// The maximum attempts to apply a change.
const ATTEMPTS: u64 = 30;

impl LoadedApi {
    /// Reads an API. Returns `None` if there is none with this id.
    pub(crate) async fn read(cx: &Context, id: &str) -> Result<Option<Self>, Error> {
        for _ in 0..READS {
            let Some(found) = cx.get::<RestApi>(id).await? else {
                return Ok(None);
            };
            if let Some(definition) = found.value.definition.read(cx).await? {
                return Ok(Some(Self { found, definition }));
            }
        }
        Err(too_many_writers())
    }

    /// Reads an API that must exist.
    pub(crate) async fn open(
        cx: &Context,
        id: &str,
        missing: NotFoundErrorFn,
    ) -> Result<Self, Error> {
        let api = Self::read(cx, id).await?;
        api.ok_or_else(|| missing(cx, id))
    }

    pub(crate) fn id(&self) -> &str {
        &self.found.name
    }

    /// Replaces the API in a transaction. Returns the reference to the new definition.
    async fn save(
        &mut self,
        cx: &Context,
        plan: &mut TransactionBuilder,
    ) -> Result<large_values::ChunkedValueRef, Error> {
        let prefix = format!("{}/{}/", self.id(), new_id(cx, 12));
        let packed = large_values::write(cx, plan, prefix, &self.definition).await?;
        self.found.value.definition.remove(plan);
        self.found.value.definition = packed.clone();
        plan.replace(&self.found)?;
        Ok(packed)
    }
}

/// A function that builds the error for a nonexistent API.
pub(crate) type NotFoundErrorFn = fn(&Context, &str) -> Error;

/// Updates an API in one transaction. `change` computes the update, and runs again after a write
/// conflict.
pub(crate) async fn change<R>(
    cx: &Context,
    id: &str,
    missing: NotFoundErrorFn,
    mut change: impl FnMut(&mut LoadedApi) -> Result<R, Error>,
) -> Result<R, Error> {
    for attempt in 1..=ATTEMPTS {
        let mut api = LoadedApi::open(cx, id, missing).await?;
        let before = api.definition.clone();
        let result = change(&mut api)?;
        let mut plan = cx.plan();
        let written = if before == api.definition {
            plan.replace(&api.found)?;
            None
        } else {
            let uses = api.definition.role_uses();
            uses.authorize_changes(cx, &before.role_uses())?;
            Some(api.save(cx, &mut plan).await?)
        };
        if cx.commit(plan).await? {
            return Ok(result);
        }
        if let Some(written) = written {
            written.discard(cx).await?;
        }
        let mut drawn = [0; 1];
        cx.platform.fill_random(&mut drawn);
        let pause_ms = attempt * PAUSE_MS * u64::from(drawn[0]) / 255;
        cx.platform.wait(Duration::from_millis(pause_ms)).await;
    }
    Err(too_many_writers())
}
