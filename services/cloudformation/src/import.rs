//! Resources that exist already and become part of a stack. Source:
//! <https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/import-resources.html>

use std::collections::BTreeMap;

use hearth_kit::{Context, Error, Failure};
use serde_json::{Map, Value};

use crate::documents::Physical;
use crate::invalid;
use crate::model::ResourceToImport;
use crate::preview::Change;
use crate::template::Template;
use crate::types::reading::{read, readable};
use crate::types::schema::Schema;
use crate::types::{Doing, Job};

/// Reads the resource that the properties of a job identify.
pub(crate) fn adopt<'a>(job: &'a Job<'a>) -> Doing<'a, Physical> {
    Box::pin(async move {
        let of = readable(job.kind).ok_or_else(|| unsupported(job.kind))?;
        let identifier = identifier(of.0, &job.properties);
        let found = read(job.cx, of, &identifier).await?;
        let missing = || {
            let text = format!(
                "Resource of type '{}' with identifier '{}' was not found.",
                job.kind,
                of.0.identifier(&identifier)
            );
            Failure::new("NotFound", text, 404)
        };
        Ok(found.ok_or_else(missing)?.physical)
    })
}

/// Returns the properties that identify a resource, as far as they are given.
fn identifier(schema: &Schema, properties: &Map<String, Value>) -> Map<String, Value> {
    let parts = schema.identifier.iter();
    let given = parts.filter_map(|name| Some((name.clone(), properties.get(name)?.clone())));
    given.filter(|(_, value)| !value.is_null()).collect()
}

/// The types whose services may make a resource for a gateway that dies before it learns of that. The
/// journal knows what the other services made.
const CLAIMED: [&str; 4] = [
    "AWS::DynamoDB::Table",
    "AWS::Kinesis::Stream",
    "AWS::Lambda::Function",
    "AWS::S3::Bucket",
];

/// Whether no resource has the name that a template gives to a new one.
pub(crate) async fn is_free(cx: &Context, kind: &str, properties: &Map<String, Value>) -> bool {
    let claimed = readable(kind).filter(|_| CLAIMED.contains(&kind));
    let Some(of) = claimed else {
        return false;
    };
    let identifier = identifier(of.0, properties);
    !identifier.is_empty() && matches!(read(cx, of, &identifier).await, Ok(None))
}

/// Checks that no new resource of a change set exists already under the name in the template.
///
/// # Errors
/// One exists. The request must name it, because the other resources of the template are new.
pub(crate) async fn check_free(cx: &Context, changes: &[Change]) -> Result<(), Error> {
    for change in changes.iter().filter(|change| change.action == "Add") {
        let properties = change.after.as_ref().and_then(Value::as_object);
        let named = readable(&change.kind).zip(properties);
        let Some((of, properties)) = named else {
            continue;
        };
        let identifier = identifier(of.0, properties);
        let is_named = identifier.len() == of.0.identifier.len();
        if is_named && matches!(read(cx, of, &identifier).await, Ok(Some(_))) {
            return Err(invalid(format!(
                "The resource {} exists already. Import it first, by a change set of the type IMPORT with ResourcesToImport.",
                change.name
            )));
        }
    }
    Ok(())
}

fn unsupported(kind: &str) -> Failure {
    let text = format!("ResourceTypes [{kind}] are not supported for Import");
    Failure::new("ValidationError", text, 400)
}

/// Returns the identifiers of the resources that a request names, by logical id.
///
/// # Errors
/// The template has no such resource, or its type cannot be imported.
pub(crate) fn identifiers(
    template: &Template,
    given: Vec<ResourceToImport>,
) -> Result<BTreeMap<String, Map<String, Value>>, Error> {
    let mut found = BTreeMap::new();
    for one in given {
        let kind = one.resource_type;
        let name = one.logical_resource_id;
        let declared = template.resource(&name).filter(|known| known.kind == kind);
        let declared = declared.ok_or_else(|| {
            let text =
                format!("Resources [{name}] are missing in the template or have another type");
            invalid(text)
        })?;
        let (schema, _) = readable(&kind).ok_or_else(|| invalid(unsupported(&kind).message))?;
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
        let Some((of, identifier)) = readable(&change.kind).zip(imports.get(&change.name)) else {
            continue;
        };
        let found = read(cx, of, identifier).await;
        let found = found.map_err(|failure| invalid(failure.message))?;
        let found = found.ok_or_else(|| {
            let text = format!(
                "Resource of type '{}' with identifier '{}' was not found.",
                change.kind,
                of.0.identifier(identifier)
            );
            invalid(text)
        })?;
        "Import".clone_into(&mut change.action);
        change.physical_id = Some(found.physical.id);
    }
    Ok(())
}
