//! Reads the actual state of resources from their services. Resource imports and the Cloud Control
//! API use this for resources that no stack created.

use hearth_aws_protocol::shape::{Shape, ShapeKind};
use hearth_aws_protocol::validate::upper_camel;
use serde_json::{Map, Value, json};

use super::job::{call, member};
use super::schema::Schema;
use super::{PhysicalResource, ResourceFuture, ResourceType, text};
use crate::{CallError, Context};

/// The operations that read the resources of a type.
#[derive(Clone, Copy, Debug)]
pub struct ReadOperations {
    pub(super) kind: &'static str,
    service: &'static str,
    /// The operation that reads one resource. If it is empty, the resource is searched for in the
    /// results of the list operation.
    get: &'static str,
    list: &'static str,
    /// The members of the response that contain the resource's properties. Nested members use dot
    /// notation.
    inside: &'static [&'static str],
    /// Identifier properties whose names differ in operation inputs, as pairs of property and
    /// member name. Two member names joined by a colon receive the parts of an ARN before and after
    /// its last colon.
    input: &'static [(&'static str, &'static str)],
    /// The properties that have other names in responses.
    output: &'static [(&'static str, &'static str)],
    /// How to read the resource's tags: the operation that lists them, its input member that names
    /// the resource, and the property that supplies that member's value.
    tags: Option<(&'static str, &'static str, &'static str)>,
    /// Adds the properties that need other calls.
    complete: Option<CompletePropertiesFn>,
    /// A function that lists the resources, for types without a list operation.
    list_all: Option<ListResourcesFn>,
}

/// A function that adds properties to those that were read.
type CompletePropertiesFn =
    for<'a> fn(&'a Context, &'a mut Map<String, Value>) -> ResourceFuture<'a, ()>;
/// A function that lists the identifiers of all resources.
type ListResourcesFn = for<'a> fn(&'a Context) -> ResourceFuture<'a, Vec<Map<String, Value>>>;
/// Pairs of a property and its name in an operation.
type NameMappings = &'static [(&'static str, &'static str)];

/// The names of the pagination tokens: in responses, and in inputs.
const TOKENS: [(&str, &str); 4] = [
    ("NextToken", "NextToken"),
    ("NextMarker", "Marker"),
    ("Marker", "Marker"),
    ("LastEvaluatedTableName", "ExclusiveStartTableName"),
];
/// The name suffixes of properties that are JSON documents. Responses return them as strings, which
/// must be parsed.
const DOCUMENTS: [&str; 3] = ["Document", "Pattern", "Policy"];
/// The maximum number of pages that are searched for one resource.
const PAGES_MAX: usize = 1_000;

/// A resource as its service has it.
#[derive(Clone, Debug, Default)]
pub struct ResourceState {
    /// The properties that can be read.
    pub properties: Map<String, Value>,
    /// The record of the resource, as if a stack had created it.
    pub physical: PhysicalResource,
}

impl ResourceType {
    /// Whether resources can be read and listed without a stack.
    pub fn is_importable(&self) -> bool {
        self.reading.is_some()
    }

    /// Reads a resource. `identifier` has the properties of its identifier.
    ///
    /// # Errors
    /// The service's errors. A missing resource is `None`.
    pub async fn read(
        &self,
        cx: &Context,
        identifier: &Map<String, Value>,
    ) -> Result<Option<ResourceState>, CallError> {
        match self.reading {
            Some(reading) => read(cx, &self.schema, reading, identifier).await,
            None => Ok(None),
        }
    }

    /// Lists one page of resources, and returns the token of the next page too. `model` has the
    /// properties that scope the listing, such as the id of the parent API.
    ///
    /// # Errors
    /// The service's errors.
    pub async fn list(
        &self,
        cx: &Context,
        model: &Map<String, Value>,
        token: Option<&str>,
    ) -> Result<(Vec<Map<String, Value>>, Option<String>), CallError> {
        match self.reading {
            Some(reading) => list(cx, &self.schema, reading, model, token).await,
            None => Ok((Vec::new(), None)),
        }
    }
}

async fn read(
    cx: &Context,
    schema: &Schema,
    reading: &ReadOperations,
    identifier: &Map<String, Value>,
) -> Result<Option<ResourceState>, CallError> {
    let input = reading.input(identifier);
    let mut properties = if reading.list.is_empty() {
        // This type has no read operations, so start empty. Its `complete` function reads all
        // properties.
        Map::new()
    } else if reading.get.is_empty() {
        match search(cx, schema, reading, identifier).await? {
            Some(properties) => properties,
            None => return Ok(None),
        }
    } else {
        match call(
            cx,
            reading.service,
            reading.get,
            Value::Object(input.clone()),
        )
        .await
        {
            Ok(response) => {
                let shape = output(cx, reading, reading.get);
                reading.properties(schema, response, shape)
            }
            Err(failure) if failure.is_not_found() => return Ok(None),
            Err(failure) => return Err(failure),
        }
    };
    for (name, value) in identifier {
        properties
            .entry(name.clone())
            .or_insert_with(|| value.clone());
    }
    if let Some((operation, name, property)) = reading.tags {
        let of = properties.get(property).cloned().unwrap_or_default();
        let input = json!({ name: of, "ResourceType": "Parameter" });
        let response = call(cx, reading.service, operation, input).await?;
        if let Some(tags) = response
            .into_iter()
            .map(|(_, tags)| tags)
            .find(is_non_empty)
        {
            properties.insert("Tags".to_owned(), tags);
        }
    }
    if let Some(complete) = reading.complete {
        match complete(cx, &mut properties).await {
            Err(failure) if failure.is_not_found() => return Ok(None),
            completed => completed?,
        }
    }
    if let Some(tags) = properties.remove("Tags") {
        let tags = as_tags(&tags, schema.has_tag_map);
        properties.extend(Some(("Tags".to_owned(), tags)).filter(|(_, tags)| is_non_empty(tags)));
    }
    let physical = physical(schema, &input, &properties);
    Ok(Some(ResourceState {
        properties,
        physical,
    }))
}

async fn list(
    cx: &Context,
    schema: &Schema,
    reading: &ReadOperations,
    model: &Map<String, Value>,
    token: Option<&str>,
) -> Result<(Vec<Map<String, Value>>, Option<String>), CallError> {
    if let Some(list_all) = reading.list_all {
        return Ok((list_all(cx).await?, None));
    }
    let mut input = reading.input(model);
    input.extend(token.and_then(|token| {
        let (name, token) = token.split_once(' ')?;
        Some((name.to_owned(), token.into()))
    }));
    let response = call(cx, reading.service, reading.list, Value::Object(input)).await?;
    let next = TOKENS.iter().find_map(|(name, input)| {
        let token = Some(member(&response, name)).filter(|token| !token.is_empty())?;
        Some(format!("{input} {token}"))
    });
    let shape = output(cx, reading, reading.list);
    let items = response.into_iter().find(|(_, value)| value.is_array());
    let Some((name, Value::Array(items))) = items else {
        return Ok((Vec::new(), next));
    };
    let shape = shape.and_then(|shape| match &member_of(shape, &name)?.kind {
        ShapeKind::List { member, .. } => Some(*member),
        _ => None,
    });
    let found = items.into_iter().map(|item| {
        let mut properties = match item {
            Value::Object(members) => reading.properties(schema, members, shape),
            name => {
                let of = schema.identifier.first().cloned().unwrap_or_default();
                Map::from_iter([(of, name)])
            }
        };
        for (name, value) in model {
            properties
                .entry(name.clone())
                .or_insert_with(|| value.clone());
        }
        properties
    });
    Ok((found.collect(), next))
}

/// Finds a resource in the list of its type.
async fn search(
    cx: &Context,
    schema: &Schema,
    reading: &ReadOperations,
    identifier: &Map<String, Value>,
) -> Result<Option<Map<String, Value>>, CallError> {
    let mut token: Option<String> = None;
    for _ in 0..PAGES_MAX {
        let (found, next) = list(cx, schema, reading, identifier, token.as_deref()).await?;
        let is_same =
            |one: &Map<String, Value>| schema.identifier(one) == schema.identifier(identifier);
        if let Some(found) = found.into_iter().find(is_same) {
            return Ok(Some(found));
        }
        if next.is_none() {
            return Ok(None);
        }
        token = next;
    }
    Ok(None)
}

fn output(cx: &Context, reading: &ReadOperations, operation: &str) -> Option<&'static Shape> {
    cx.platform.operation(reading.service, operation)?.output
}

pub(super) fn member_of(shape: &'static Shape, name: &str) -> Option<&'static Shape> {
    let ShapeKind::Structure { members } = &shape.kind else {
        return None;
    };
    let mut members = members.iter();
    members
        .find(|member| member.name.eq_ignore_ascii_case(name))
        .map(|member| member.shape)
}

impl ReadOperations {
    /// Creates the read operations of a type whose API members have the same names as its
    /// properties. If `get` is empty, a resource is searched for in the results of the list
    /// operation.
    pub const fn new(
        kind: &'static str,
        service: &'static str,
        get: &'static str,
        list: &'static str,
    ) -> Self {
        Self {
            kind,
            service,
            get,
            list,
            inside: &[],
            input: &[],
            output: &[],
            tags: None,
            complete: None,
            list_all: None,
        }
    }

    /// Sets the members of the response that have the properties. Nested members use dot notation.
    #[must_use]
    pub const fn inside(mut self, inside: &'static [&'static str]) -> Self {
        self.inside = inside;
        self
    }

    /// Sets the properties that have other names in inputs, and in responses.
    #[must_use]
    pub const fn with_renames(mut self, input: NameMappings, output: NameMappings) -> Self {
        (self.input, self.output) = (input, output);
        self
    }

    /// Sets how tags are read: the operation that lists them, its input member that names the
    /// resource, and the property that supplies that member's value.
    #[must_use]
    pub const fn with_tag_operation(
        mut self,
        operation: &'static str,
        member: &'static str,
        property: &'static str,
    ) -> Self {
        self.tags = Some((operation, member, property));
        self
    }

    /// Sets the function that adds the properties that need other calls.
    #[must_use]
    pub const fn with_extra_properties(mut self, complete: CompletePropertiesFn) -> Self {
        self.complete = Some(complete);
        self
    }

    /// Sets the function that lists the resources.
    #[must_use]
    pub const fn with_list_fn(mut self, list_all: ListResourcesFn) -> Self {
        self.list_all = Some(list_all);
        self
    }

    /// Returns the input of an operation about a resource.
    fn input(&self, identifier: &Map<String, Value>) -> Map<String, Value> {
        let mut input = Map::new();
        for (name, value) in identifier {
            let other = self.input.iter().find(|(known, _)| known == name);
            match other.map(|(_, other)| other.split_once(':').ok_or(*other)) {
                None => drop(input.insert(name.clone(), value.clone())),
                Some(Err(other)) => drop(input.insert(other.to_owned(), value.clone())),
                Some(Ok((first, last))) => {
                    let arn = text(value);
                    let (before, after) = arn.rsplit_once(':').unwrap_or((&arn, ""));
                    input.insert(first.to_owned(), before.into());
                    input.insert(last.to_owned(), after.into());
                }
            }
        }
        // Request all attributes, because SQS returns only the queue attributes that a request
        // names.
        if self.inside.contains(&"Attributes") {
            input.insert("AttributeNames".to_owned(), json!(["All"]));
        }
        input
    }

    /// Returns the properties in a response.
    fn properties(
        &self,
        schema: &Schema,
        response: Map<String, Value>,
        shape: Option<&'static Shape>,
    ) -> Map<String, Value> {
        let mut parts = vec![(Value::Object(response), shape)];
        for path in self.inside {
            let (mut value, mut shape) = parts[0].clone();
            for name in path.split('.') {
                shape = shape.and_then(|shape| member_of(shape, name));
                value = value.get_mut(name).map(Value::take).unwrap_or_default();
            }
            parts.push((value, shape));
        }
        let mut found = Map::new();
        for property in schema.properties.keys() {
            if Schema::lists(&schema.write_only, property) {
                continue;
            }
            let other = self.output.iter().find(|(known, _)| known == property);
            let name = other.map_or(property.as_str(), |(_, other)| other);
            let value = parts.iter().find_map(|(part, shape)| {
                let mut members = part.as_object()?.iter();
                let (known, value) = members.find(|(known, _)| known.eq_ignore_ascii_case(name))?;
                let is_attribute =
                    shape.is_none_or(|shape| matches!(shape.kind, ShapeKind::Map { .. }));
                let shape = shape.and_then(|shape| member_of(shape, known));
                let value = as_property(property, value, shape);
                Some(if is_attribute {
                    typed(property, value)
                } else {
                    value
                })
            });
            found.extend(
                value
                    .filter(is_non_empty)
                    .map(|value| (property.clone(), value)),
            );
        }
        found
    }
}

/// Whether a value is non-empty.
pub fn is_non_empty(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(members) => !members.is_empty(),
        _ => true,
    }
}

/// Returns a member of a response as templates write it: with capitalized names, and documents as
/// objects.
fn as_property(name: &str, value: &Value, shape: Option<&'static Shape>) -> Value {
    match value {
        Value::Object(members) => {
            let is_structure =
                shape.is_some_and(|shape| matches!(shape.kind, ShapeKind::Structure { .. }));
            let member = |(name, value): (&String, &Value)| {
                let of = shape.and_then(|shape| match &shape.kind {
                    ShapeKind::Map { value, .. } => Some(*value),
                    _ => member_of(shape, name),
                });
                let name = if is_structure {
                    upper_camel(name)
                } else {
                    name.clone()
                };
                (name.clone(), as_property(&name, value, of))
            };
            let members = members.iter().filter(|(_, value)| !value.is_null());
            Value::Object(members.map(member).collect())
        }
        Value::Array(items) => {
            let of = shape.and_then(|shape| match &shape.kind {
                ShapeKind::List { member, .. } => Some(*member),
                _ => None,
            });
            items
                .iter()
                .map(|item| as_property(name, item, of))
                .collect()
        }
        Value::String(text) if DOCUMENTS.iter().any(|end| name.ends_with(end)) => document(text),
        other => other.clone(),
    }
}

/// Parses a JSON document that a response returns as a string. IAM's documents are also
/// URL-encoded.
pub fn document(escaped: &str) -> Value {
    let plain = percent_encoding::percent_decode_str(escaped).decode_utf8_lossy();
    // Harmless: a text that is not JSON is returned unchanged.
    let parsed = hearth_core::json::from_str::<Value>(&plain).ok();
    parsed
        .filter(Value::is_object)
        .unwrap_or_else(|| escaped.into())
}

/// Converts a string attribute to a number or boolean if it parses as one, because SQS and SNS
/// return all attributes as strings. Attributes whose name ends in `Name` stay strings.
fn typed(name: &str, value: Value) -> Value {
    let text = value.as_str().filter(|_| !name.ends_with("Name"));
    // Harmless: a text that is not JSON is returned unchanged.
    let parsed = text.and_then(|text| hearth_core::json::from_str::<Value>(text).ok());
    let parsed = parsed.filter(|parsed| parsed.is_number() || parsed.is_boolean());
    parsed.unwrap_or(value)
}

/// Returns tags as a map, or as a list of keys and values.
pub(super) fn as_tags(tags: &Value, is_map: bool) -> Value {
    let pairs: Map<String, Value> = match tags {
        Value::Object(tags) => tags.clone(),
        Value::Array(tags) => {
            let pair = |tag: &Value| {
                let tag = tag.as_object()?;
                // KMS names the members `TagKey` and `TagValue` instead of `Key` and `Value`.
                let part = |name: &str| member(tag, name) + &member(tag, &format!("Tag{name}"));
                Some((part("Key"), part("Value").into()))
            };
            tags.iter().filter_map(pair).collect()
        }
        _ => Map::new(),
    };
    if is_map {
        return Value::Object(pairs);
    }
    let pairs = pairs.into_iter();
    pairs
        .map(|(key, value)| json!({ "Key": key, "Value": value }))
        .collect()
}

/// Returns the record of a resource, as if a stack had created it.
fn physical(
    schema: &Schema,
    input: &Map<String, Value>,
    properties: &Map<String, Value>,
) -> PhysicalResource {
    let is_set_by_service = |name: &&String| Schema::lists(&schema.read_only, name);
    // The physical id is the part of the identifier that the service sets, or else the last part.
    // The other parts only scope the resource, such as the id of its parent API.
    let own = schema.identifier.iter().find(is_set_by_service);
    let own = own.or_else(|| schema.identifier.last());
    let id = own.and_then(|name| properties.get(name)).map(text);
    let mut handle = input.clone();
    handle.remove("AttributeNames");
    let fixed = schema.create_only.iter().filter_map(|name| {
        let value = properties.get(name).filter(|value| !value.is_object())?;
        Some((name.clone(), value.clone()))
    });
    handle.extend(fixed);
    let attributes = properties.iter();
    let attributes = attributes.filter(|(name, _)| is_set_by_service(name));
    PhysicalResource {
        id: id.unwrap_or_default(),
        attributes: attributes
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect(),
        handle,
        ..PhysicalResource::default()
    }
}
