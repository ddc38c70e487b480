//! Resource types that follow a common pattern: one operation creates the resource and returns its
//! id, and the other operations take the properties again, with the ids.

use hearth_aws_protocol::validate::upper_camel;
use serde_json::{Map, Value};

use super::job::{member, physical};
use super::{PhysicalResource, ResourceJob};
use crate::CallError;

/// A type whose operations have the noun of the resource in their names: `CreateRoute`,
/// `UpdateRoute`, `DeleteRoute`.
#[derive(Clone, Copy, Debug)]
pub struct CrudResource {
    /// The service's signing name, as in SigV4 credential scopes.
    pub service: &'static str,
    /// The resource's noun in the operation names, such as `Route`.
    pub noun: &'static str,
    /// The request member that holds the id in later calls: `RouteId`.
    pub id: &'static str,
    /// The member of the create response that holds the id. It may be nested: `Model.Id`.
    pub id_member: &'static str,
    /// The properties that identify the resource's parent, such as `ApiId`.
    pub path: &'static [&'static str],
}

impl CrudResource {
    /// Creates the resource.
    ///
    /// # Errors
    /// The operation fails.
    pub async fn create(&self, job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
        self.create_with(job, job.properties.clone()).await
    }

    /// Creates the resource with other properties than the template's.
    ///
    /// # Errors
    /// The operation fails.
    pub async fn create_with(
        &self,
        job: &ResourceJob<'_>,
        mut input: Map<String, Value>,
    ) -> Result<PhysicalResource, CallError> {
        let operation = format!("Create{}", self.noun);
        input.insert("Tags".to_owned(), job.tag_map());
        let input = Value::Object(input);
        let response = job.call(self.service, &operation, input).await?;
        Ok(self.created_resource(job, &response))
    }

    /// Updates the resource.
    ///
    /// # Errors
    /// The operation fails.
    pub async fn update(&self, job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
        let operation = format!("Update{}", self.noun);
        let mut input = job.properties.clone();
        input.insert(self.id.to_owned(), job.id().into());
        job.update(self.service, &operation, input).await?;
        Ok(job.before.cloned().unwrap_or_default())
    }

    /// Deletes the resource.
    ///
    /// # Errors
    /// The operation fails.
    pub async fn delete(&self, job: &ResourceJob<'_>) -> Result<(), CallError> {
        let operation = format!("Delete{}", self.noun);
        job.remove(self.service, &operation, job.handle_as_input())
            .await
    }

    fn created_resource(
        &self,
        job: &ResourceJob<'_>,
        response: &Map<String, Value>,
    ) -> PhysicalResource {
        let (outer, inner) = self
            .id_member
            .split_once('.')
            .unwrap_or(("", self.id_member));
        let nested = response.get(outer).and_then(Value::as_object);
        let response = nested.unwrap_or(response);
        let id = member(response, inner);
        let path = self.path.iter();
        let path = path.map(|name| {
            (
                (*name).to_owned(),
                job.text(name).unwrap_or_default().into(),
            )
        });
        let mut handle: Map<String, Value> = path.collect();
        handle.insert(self.id.to_owned(), id.as_str().into());
        let mut attributes = handle.clone();
        let scalars = response.iter().filter(|(_, value)| !value.is_object());
        attributes.extend(scalars.map(|(name, value)| (upper_camel(name), value.clone())));
        physical(id, Value::Object(attributes), Value::Object(handle))
    }
}

/// Builds the [`ResourceHandlers`](crate::cloudformation::ResourceHandlers) of a [`CrudResource`].
/// The arguments are the type's name in templates, the `CrudResource`, and the attributes for
/// `Fn::GetAtt`.
#[macro_export]
macro_rules! row_type {
    ($name:literal, $row:expr, $attributes:expr) => {{
        const ROW: $crate::cloudformation::CrudResource = $row;
        $crate::cloudformation::ResourceHandlers {
            name: $name,
            attributes: &$attributes,
            create: |job| Box::pin(ROW.create(job)),
            update: |job| Box::pin(ROW.update(job)),
            delete: |job| Box::pin(ROW.delete(job)),
        }
    }};
}
