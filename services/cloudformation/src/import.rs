//! Importing existing resources into a stack. Source:
//! <https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/import-resources.html>

use std::collections::BTreeMap;

use hearth_kit::cloudformation::{ResourceFuture, ResourceJob, ResourceType, Schema};
use hearth_kit::{CallError, Context, Error, StoredDocument};
use serde_json::{Map, Value};

use crate::documents::{PhysicalResource, Resource, Stack};
use crate::invalid;
use crate::model::ResourceToImport;
use crate::preview::Change;
use crate::template::Template;

/// Returns the resource type if it supports import, which requires that its resources can be read
/// without a stack.
pub(crate) fn importable(cx: &Context, kind: &str) -> Option<&'static ResourceType> {
    let kind = cx.platform.resource_types().get(kind);
    kind.filter(|kind| kind.is_importable())
}

/// Reads the resource that the properties of a job identify.
pub(crate) fn adopt<'a>(job: &'a ResourceJob<'a>) -> ResourceFuture<'a, PhysicalResource> {
    Box::pin(async move {
        let of = importable(job.cx, job.kind).ok_or_else(|| unsupported(job.kind))?;
        let identifier = identifier(&of.schema, &job.properties);
        let found = of.read(job.cx, &identifier).await?;
        let missing = || {
            let text = format!(
                "Resource of type '{}' with identifier '{}' was not found.",
                job.kind,
                of.schema.identifier(&identifier)
            );
            CallError::new("NotFound", text, 404)
        };
        Ok(found.ok_or_else(missing)?.physical)
    })
}

/// Returns the properties that identify a resource, as far as they are given.
fn identifier(schema: &Schema, properties: &Map<String, Value>) -> Map<String, Value> {
    let parts = schema.identifier.iter();
    let provided = parts.filter_map(|name| Some((name.clone(), properties.get(name)?.clone())));
    provided.filter(|(_, value)| !value.is_null()).collect()
}

/// Whether no resource has the name that a template gives to a new one. Only the types whose
/// creation may go unrecorded are looked up. For all others, the journal records what was created.
pub(crate) async fn is_free(cx: &Context, kind: &str, properties: &Map<String, Value>) -> bool {
    let (kind, names): (&str, &[&str]) = match kind {
        "AWS::DynamoDB::GlobalTable" | "AWS::DynamoDB::Table" => {
            ("AWS::DynamoDB::Table", &["TableName"])
        }
        "AWS::Kinesis::Stream" => (kind, &["Name"]),
        "AWS::Kinesis::StreamConsumer" => (kind, &["StreamARN", "ConsumerName"]),
        "AWS::Lambda::Function" => (kind, &["FunctionName"]),
        "AWS::S3::Bucket" => (kind, &["BucketName"]),
        _ => return false,
    };
    let Some(of) = importable(cx, kind) else {
        return false;
    };
    let mut identifier = properties.clone();
    identifier.retain(|name, value| names.contains(&name.as_str()) && !value.is_null());
    identifier.len() == names.len() && matches!(of.read(cx, &identifier).await, Ok(None))
}

/// Checks that no new resource of a change set exists already under the name in the template.
///
/// # Errors
/// One exists. The request must list it for import, because the other resources of the template are
/// new.
pub(crate) async fn check_free(cx: &Context, changes: &[Change]) -> Result<(), Error> {
    for change in changes.iter().filter(|change| change.action == "Add") {
        let properties = change.after.as_ref().and_then(Value::as_object);
        let named = importable(cx, &change.kind).zip(properties);
        let Some((of, properties)) = named else {
            continue;
        };
        let identifier = identifier(&of.schema, properties);
        let is_named = identifier.len() == of.schema.identifier.len();
        if is_named && matches!(of.read(cx, &identifier).await, Ok(Some(_))) {
            return Err(invalid(format!(
                "The resource {} exists already. Import it first, by a change set of the type IMPORT with ResourcesToImport.",
                change.name
            )));
        }
    }
    Ok(())
}

fn unsupported(kind: &str) -> CallError {
    let text = format!("ResourceTypes [{kind}] are not supported for Import");
    CallError::new("ValidationError", text, 400)
}

/// Returns the identifiers of the resources that a request names, by logical id.
///
/// # Errors
/// The template has no such resource, or its type cannot be imported.
pub(crate) fn identifiers(
    cx: &Context,
    template: &Template,
    provided: Vec<ResourceToImport>,
) -> Result<BTreeMap<String, Map<String, Value>>, Error> {
    let mut found = BTreeMap::new();
    for one in provided {
        let kind = one.resource_type;
        let name = one.logical_resource_id;
        let declared = template.resource(&name).filter(|known| known.kind == kind);
        let declared = declared.ok_or_else(|| {
            let text =
                format!("Resources [{name}] are missing in the template or have another type");
            invalid(text)
        })?;
        let of = importable(cx, &kind).ok_or_else(|| invalid(unsupported(&kind).message))?;
        let schema = &of.schema;
        if !declared.has("DeletionPolicy") {
            let text =
                format!("Resources [{name}] must have a DeletionPolicy attribute to be imported");
            return Err(invalid(text));
        }
        let identifier = one.resource_identifier;
        let is_whole = schema
            .identifier
            .iter()
            .all(|part| identifier.contains_key(part));
        if !is_whole || identifier.len() != schema.identifier.len() {
            let text = format!(
                "Invalid resource identifier for {name}: [{}] are needed",
                schema.identifier.join(", ")
            );
            return Err(invalid(text));
        }
        let identifier = identifier
            .into_iter()
            .map(|(part, value)| (part, value.into()));
        found.insert(name, identifier.collect());
    }
    if found.is_empty() {
        return Err(invalid(
            "ResourcesToImport must be specified for the type IMPORT.",
        ));
    }
    Ok(found)
}

/// Checks that a resource belongs to no stack.
async fn check_unowned(cx: &Context, kind: &str, id: &str) -> Result<(), Error> {
    let mut owners = Vec::new();
    cx.each("", |found: StoredDocument<Resource>| {
        if found.value.kind == kind && found.value.physical.is_some_and(|one| one.id == id) {
            owners.push(found.name);
        }
    })
    .await?;
    let is_owner = |stack: &Stack| {
        stack.request.is_none() && owners.iter().any(|name| name.starts_with(stack.unique()))
    };
    let stacks = cx.platform.mirror().all::<Stack>(cx.account(), "");
    match stacks.iter().find(|(_, stack)| is_owner(stack)) {
        Some((_, stack)) => Err(invalid(format!(
            "{id} already exists in stack {}",
            stack.id
        ))),
        None => Ok(()),
    }
}

/// Checks that a change set imports resources and changes nothing else, and that the resources exist.
///
/// # Errors
/// There is another change, or no such resource.
pub(crate) async fn check(
    cx: &Context,
    changes: &mut [Change],
    imports: &BTreeMap<String, Map<String, Value>>,
) -> Result<(), Error> {
    let is_other = |change: &&Change| change.action != "Add" || !imports.contains_key(&change.name);
    let others: Vec<&str> = changes
        .iter()
        .filter(is_other)
        .map(|one| one.name.as_str())
        .collect();
    if !others.is_empty() {
        let text = format!(
            "As part of the import operation, you cannot modify or add [{}]",
            others.join(", ")
        );
        return Err(invalid(text));
    }
    for change in changes {
        let Some((of, identifier)) = importable(cx, &change.kind).zip(imports.get(&change.name))
        else {
            continue;
        };
        let found = of.read(cx, identifier).await;
        let found = found.map_err(|failure| invalid(failure.message))?;
        let found = found.ok_or_else(|| {
            let text = format!(
                "Resource of type '{}' with identifier '{}' was not found.",
                change.kind,
                of.schema.identifier(identifier)
            );
            invalid(text)
        })?;
        check_unowned(cx, &change.kind, &found.physical.id).await?;
        "Import".clone_into(&mut change.action);
        change.physical_id = Some(found.physical.id);
    }
    Ok(())
}
