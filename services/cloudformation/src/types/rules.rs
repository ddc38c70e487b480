//! The desired state of a resource, and the effect of a changed property. AWS's schema of the type
//! decides. `rules.json` has the facts that the schemas lack, such as most default values.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use hearth_kit::Failure;
use serde::Deserialize;
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};

use super::reading::is_filled;
use super::schema::{Schema, conform, extraneous};
use super::{Type, custom};
use crate::functions::text;

/// The digest of each property, by name. The keys of nested create-only properties begin with `/`.
pub(crate) type Digests = BTreeMap<String, String>;

/// The facts about a type that its schema lacks.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Rules {
    /// The values that removed properties return to, where that is not the empty value.
    defaults: Map<String, Value>,
    /// The properties besides the create-only ones whose change needs a new resource.
    replacing: Vec<String>,
    /// The properties that need a new resource only if they are added or removed.
    replacing_on_presence: Vec<String>,
    /// The conditional create-only properties that the type's update handles.
    in_place: Vec<String>,
    /// The properties whose change fails the update.
    immutable: Vec<String>,
    /// The properties that identify a resource together with those of the schema's identifier.
    scope: Vec<String>,
    /// The properties that restrict access or protect data, and that Hearth cannot enforce.
    unsupported: Vec<String>,
    /// The properties that have no effect in Hearth. The event about the resource names them.
    ignored: Vec<String>,
    /// Whether the physical id is only a label, and the handle names the resources that are changed.
    pub(crate) is_attachment: bool,
}

/// Returns the digest of a string.
fn digest(text: &str) -> String {
    hex::encode(&Sha256::digest(text.as_bytes())[..8])
}

/// Whether a property is set to something other than `false` or an empty value.
fn is_in_use(properties: &Map<String, Value>, name: &str) -> bool {
    let value = properties.get(name);
    value.is_some_and(|value| is_filled(value) && text(value) != "false")
}

impl Type {
    pub(crate) fn schema(&self) -> &'static Schema {
        static EMPTY: LazyLock<Schema> = LazyLock::new(Schema::default);
        Schema::of(self.name).unwrap_or(&EMPTY)
    }

    pub(crate) fn rules(&self) -> &'static Rules {
        static EMPTY: LazyLock<Rules> = LazyLock::new(Rules::default);
        static ALL: LazyLock<BTreeMap<String, Rules>> = LazyLock::new(|| {
            hearth_core::json::from_str(include_str!("../../rules.json"))
                .expect("the file is part of the crate: a test reads it")
        });
        ALL.get(self.name).unwrap_or(&EMPTY)
    }

    /// Whether the user defines the properties and the meaning of the physical id.
    pub(crate) fn is_custom(&self) -> bool {
        self.name == custom::NAME
    }

    fn default(&self, property: &str) -> Option<&'static Value> {
        let own = self.rules().defaults.get(property);
        own.or_else(|| self.schema().defaults.get(property))
    }

    /// Whether resources of the type get the tags of their stack.
    fn has_stack_tags(&self) -> bool {
        let properties = &self.schema().properties;
        let places = ["Replicas", "Tags", "UserPoolTags"];
        places.iter().any(|name| properties.contains_key(*name)) && !self.is_replaced_by("Tags")
    }

    /// Returns the digests of properties. The tags of the stack belong to the property `Tags`.
    pub(crate) fn digests(
        &self,
        properties: &Map<String, Value>,
        stack_tags: &BTreeMap<String, String>,
    ) -> Digests {
        let own = properties.iter();
        let own = own.map(|(name, value)| (name.clone(), digest(&value.to_string())));
        let mut digests: Digests = own.collect();
        if !stack_tags.is_empty() && self.has_stack_tags() {
            let own = digests.remove("Tags").unwrap_or_default();
            digests.insert("Tags".to_owned(), digest(&format!("{own}{stack_tags:?}")));
        }
        for path in &self.schema().create_only {
            let Some((first, rest)) = path.split_once('.') else {
                continue;
            };
            let outer = properties.get(first).unwrap_or(&Value::Null);
            let value = rest.split('.').fold(outer, |value, name| &value[name]);
            digests.insert(format!("/{path}"), digest(&text(value)));
        }
        digests
    }

    /// Whether a property has the same value in both, if a missing one has its default.
    fn is_equal(&self, property: &str, old: &Digests, new: &Digests) -> bool {
        let default = self.default(property);
        let default = default.map(|value| digest(&value.to_string()));
        old.get(property).or(default.as_ref()) == new.get(property).or(default.as_ref())
    }

    /// Returns the names of the properties that differ.
    pub(crate) fn changed(&self, old: &Digests, new: &Digests) -> BTreeSet<String> {
        let is_changed = |name: &&String| {
            // Earlier releases counted the stack's tags for all types.
            let has_no_tags = !self.has_stack_tags() && !self.is_custom();
            if name.starts_with('/') || *name == "Tags" && has_no_tags && !new.contains_key(*name) {
                return false;
            }
            if self.is_replaced_by(name) || self.is_immutable(name) {
                return !self.is_equal(name, old, new);
            }
            old.get(*name) != new.get(*name)
        };
        let names = old.keys().chain(new.keys());
        names.filter(is_changed).cloned().collect()
    }

    /// Whether every change of a property needs a new physical resource.
    pub(crate) fn is_replaced_by(&self, property: &str) -> bool {
        Schema::lists(&self.schema().create_only, property)
            || Schema::lists(&self.rules().replacing, property)
    }

    /// Whether this change of a property needs a new physical resource.
    pub(crate) fn needs_replacement(&self, property: &str, old: &Digests, new: &Digests) -> bool {
        let prefix = format!("/{property}.");
        // The records of earlier releases have no digests of nested properties.
        let is_nested_change = |(path, digest): (&String, &String)| {
            path.starts_with(&prefix) && old.get(path).is_some_and(|old| old != digest)
        };
        self.is_replaced_by(property)
            || new.iter().any(is_nested_change)
            || Schema::lists(&self.rules().replacing_on_presence, property)
                && old.contains_key(property) != new.contains_key(property)
    }

    /// Whether a property can neither be changed nor replace the resource.
    pub(crate) fn is_immutable(&self, property: &str) -> bool {
        Schema::lists(&self.rules().immutable, property)
    }

    /// Whether the template names both resources, and gives them the same name.
    pub(crate) fn has_same_name(&self, one: &Digests, other: &Digests) -> bool {
        let schema = self.schema();
        let is_given = |name: &String| one.contains_key(name) || self.default(name).is_some();
        let is_named = |name: &String| is_given(name) && !Schema::lists(&schema.read_only, name);
        let mut names = schema.identifier.iter().chain(&self.rules().scope);
        schema.identifier.iter().all(is_named) && names.all(|name| self.is_equal(name, one, other))
    }

    /// Converts the properties to the schema's shapes, and validates those that `is_checked` selects.
    ///
    /// # Errors
    /// A property is unknown, has the wrong type, or cannot be enforced.
    pub(crate) fn validate(
        &self,
        properties: &mut Map<String, Value>,
        is_checked: impl Fn(&str) -> bool,
    ) -> Result<(), Failure> {
        let invalid = |text: String| Failure::new("InvalidRequest", text, 400);
        for (name, value) in properties.iter_mut() {
            let checked = match self.schema().properties.get(name) {
                Some(shape) => conform(value, shape, &format!("#/{name}")),
                None if self.is_custom() => Ok(()),
                None => Err(extraneous("#", name)),
            };
            if let Some(text) = checked.err().filter(|_| is_checked(name)) {
                return Err(invalid(format!("Model validation failed ({text})")));
            }
        }
        let mut unsupported = self.rules().unsupported.iter();
        match unsupported.find(|name| is_checked(name) && is_in_use(properties, name)) {
            Some(name) => Err(invalid(format!("Hearth does not support {name}."))),
            None => Ok(()),
        }
    }

    /// Adds the defaults of the removed properties, which completes the desired state.
    pub(crate) fn add_defaults(
        &self,
        properties: &mut Map<String, Value>,
        changed: &BTreeSet<String>,
        account: &str,
    ) {
        for name in changed {
            if properties.get(name).is_some_and(|value| !value.is_null()) {
                continue;
            }
            let default = match self.default(name) {
                Some(Value::String(text)) => text
                    .replace("<partition>", "aws")
                    .replace("<account-id>", account)
                    .into(),
                Some(default) => default.clone(),
                None => continue,
            };
            properties.insert(name.clone(), default);
        }
    }

    /// Returns the warning about the properties that have no effect, if there are any.
    pub(crate) fn warning(&self, properties: &Map<String, Value>) -> Option<String> {
        let ignored = self.rules().ignored.iter().map(String::as_str);
        let names: Vec<&str> = ignored.filter(|name| is_in_use(properties, name)).collect();
        (!names.is_empty()).then(|| format!("No effect in Hearth: {}.", names.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::Types;
    use super::*;

    fn kind(name: &str) -> &'static Type {
        Types::all().get(name).unwrap()
    }

    #[test]
    fn the_rules_fit_the_schemas() {
        let all: BTreeMap<String, Rules> =
            serde_json::from_str(include_str!("../../rules.json")).unwrap();
        for (name, rules) in &all {
            let lists = [
                &rules.replacing,
                &rules.replacing_on_presence,
                &rules.in_place,
                &rules.immutable,
                &rules.scope,
                &rules.unsupported,
                &rules.ignored,
            ];
            for property in lists.into_iter().flatten().chain(rules.defaults.keys()) {
                let is_known = kind(name).schema().properties.contains_key(property);
                assert!(is_known, "{name} has no {property}");
            }
        }
        for kind in Types::all().names().map(kind) {
            for property in &kind.schema().conditional_create_only {
                let rules = kind.rules();
                let has_rule = kind.is_replaced_by(property)
                    || kind.is_immutable(property)
                    || rules.replacing_on_presence.contains(property)
                    || rules.in_place.contains(property);
                assert!(has_rule, "{} needs a rule for {property}", kind.name);
            }
        }
    }

    #[test]
    fn the_schema_decides_about_replacement() {
        let stream = |position: &str, size: u32| json!({ "SourceParameters": { "KinesisStreamParameters": { "StartingPosition": position, "BatchSize": size } } });
        let durable = |seconds: u32| json!({ "DurableConfig": { "ExecutionTimeout": seconds } });
        let (pipe, function) = ("AWS::Pipes::Pipe", "AWS::Lambda::Function");
        for (name, old, new, expected) in [
            (pipe, stream("LATEST", 1), stream("LATEST", 2), false),
            (pipe, stream("LATEST", 1), stream("TRIM_HORIZON", 1), true),
            (function, durable(1), durable(2), false),
            (function, json!({}), durable(2), true),
            (function, json!({}), json!({ "PackageType": "Zip" }), false),
            (function, json!({}), json!({ "PackageType": "Image" }), true),
            (
                "AWS::SSM::Parameter",
                json!({}),
                json!({ "DataType": "x" }),
                false,
            ),
        ] {
            let kind = kind(name);
            let [old, new] =
                [&old, &new].map(|one| kind.digests(one.as_object().unwrap(), &BTreeMap::new()));
            let changed = kind.changed(&old, &new);
            let is_replaced = changed
                .iter()
                .any(|name| kind.needs_replacement(name, &old, &new));
            assert_eq!(is_replaced, expected, "{name} {changed:?}");
        }
    }

    #[test]
    fn properties_that_are_not_understood_are_rejected() {
        let validate = |mut properties: Value| {
            let members = properties.as_object_mut().unwrap();
            let result = kind("AWS::DynamoDB::Table").validate(members, |_| true);
            result.map_or_else(|failure| failure.message, |()| properties.to_string())
        };
        for (properties, expected) in [
            (json!({ "DeletionProtectionEnabled": "True" }), ":true}"),
            (
                json!({ "DeletionProtectionEnabled": "1" }),
                "expected type: Boolean",
            ),
            (
                json!({ "DeletionProtection": true }),
                "extraneous key [DeletionProtection]",
            ),
            (
                json!({ "SSESpecification": { "Enabled": true } }),
                "extraneous key [Enabled]",
            ),
            (
                json!({ "SSESpecification": true }),
                "expected type: JSONObject",
            ),
            (
                json!({ "ProvisionedThroughput": { "ReadCapacityUnits": "x" } }),
                "expected type: Number",
            ),
            (
                json!({ "ResourcePolicy": { "PolicyDocument": {} } }),
                "does not support ResourcePolicy",
            ),
        ] {
            let found = validate(properties);
            assert!(found.contains(expected), "{found}");
        }
    }
}
