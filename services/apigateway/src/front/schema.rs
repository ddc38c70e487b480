//! The check of a request's body by a model.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use hearth_core::bounded::schema::Schema;
use jsonschema::{Draft, PatternOptions, Validator};
use serde_json::{Map, Value};

use crate::entity::Entity;

/// The models of an API. A validator is made when a request needs it first.
#[derive(Debug, Default)]
pub(super) struct Schemas {
    /// The schemas by the names of the models.
    definitions: Value,
    validators: BTreeMap<String, OnceLock<Option<(Schema, Validator)>>>,
}

impl Schemas {
    /// Reads the models of an API.
    pub(super) fn new(models: &BTreeMap<String, Entity>) -> Self {
        let read = models.iter().filter_map(|(name, model)| {
            let mut schema: Value = hearth_core::json::from_str(model.text("schema")?).ok()?;
            refer(&mut schema);
            Some((name.clone(), schema))
        });
        let definitions: Map<String, Value> = read.collect();
        Self {
            validators: definitions
                .keys()
                .map(|name| (name.clone(), OnceLock::new()))
                .collect(),
            definitions: definitions.into(),
        }
    }

    /// Whether a body is as a model says. A model that cannot be read allows nothing, and a
    /// body whose validation would exceed the limits is rejected.
    pub(super) fn allow(&self, model: &str, body: &Value) -> bool {
        let validator = self.validators.get(model);
        let validator = validator.map(|made| made.get_or_init(|| self.validator(model)));
        validator
            .and_then(Option::as_ref)
            .is_some_and(|(schema, made)| schema.check_work(body).is_ok() && made.is_valid(body))
    }

    fn validator(&self, model: &str) -> Option<(Schema, Validator)> {
        let mut schema = self.definitions.get(model)?.clone();
        // Beside a reference other members have no effect, so that it gets a level of its own.
        if schema.get("$ref").is_some() {
            schema = serde_json::json!({ "allOf": [schema] });
        }
        schema
            .as_object_mut()?
            .insert("definitions".to_owned(), self.definitions.clone());
        // API Gateway's models are in "JSON schema draft 4". Patterns take linear time.
        let options = jsonschema::options();
        let options = options.with_draft(Draft::Draft4);
        let options = options.with_pattern_options(PatternOptions::regex());
        let schema = Schema::new(schema).ok()?;
        let validator = options.build(schema.root()).ok()?;
        Some((schema, validator))
    }
}

/// Makes references to other models references within one document.
fn refer(schema: &mut Value) {
    match schema {
        Value::Object(members) => {
            // The definitions of all models are in one place, where addresses have no base.
            members
                .retain(|name, value| !(value.is_string() && (name == "$schema" || name == "id")));
            for (name, value) in members {
                match value {
                    Value::String(to) if name == "$ref" && to.contains("/models/") => {
                        let model = to.rsplit('/').next().unwrap_or_default();
                        *to = format!("#/definitions/{model}");
                    }
                    other => refer(other),
                }
            }
        }
        Value::Array(all) => all.iter_mut().for_each(refer),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn models_refer_to_each_other_and_to_themselves() {
        let pet = json!({
            "$schema": "http://json-schema.org/draft-04/schema#", "type": "object",
            "properties": {
                "name": { "type": "string", "pattern": "^[a-z]+$" },
                "child": { "$ref": "https://apigateway.amazonaws.com/restapis/a/models/Pet" },
            },
            "required": ["name"], "id": "http://example.com/pet",
        });
        let pets = json!({
            "type": "array",
            "items": { "$ref": "https://apigateway.amazonaws.com/restapis/a/models/Pet" },
        });
        let model = |schema: Value| Entity::from(json!({ "schema": schema.to_string() }));
        let models = [("Pet", model(pet)), ("Pets", model(pets))];
        let models = models.map(|(name, model)| (name.to_owned(), model)).into();
        let schemas = Schemas::new(&models);
        for (name, body, is_allowed) in [
            (
                "Pet",
                json!({ "name": "a", "child": { "name": "b" } }),
                true,
            ),
            ("Pet", json!({ "name": "a", "child": {} }), false),
            ("Pet", json!({ "name": "A" }), false),
            ("Pets", json!([{ "name": "a" }]), true),
            ("Pets", json!([{}]), false),
            ("Toy", json!({}), false),
        ] {
            assert_eq!(schemas.allow(name, &body), is_allowed, "{name} {body}");
        }
    }
}
