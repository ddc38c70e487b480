//! Validates request bodies against models.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use hearth_core::bounded::java::JavaRegex;
use hearth_core::bounded::schema::Schema;
use jsonschema::{Draft, Keyword, PatternOptions, ValidationError, Validator};
use serde_json::{Map, Value};

use crate::entity::Entity;

/// The models of an API. Validators are compiled on first use.
#[derive(Debug, Default)]
pub(super) struct ModelValidators {
    /// The schemas by the names of the models.
    definitions: Value,
    validators: BTreeMap<String, OnceLock<Option<(Schema, Validator)>>>,
}

impl ModelValidators {
    /// Reads the models of an API.
    pub(super) fn new(models: &BTreeMap<String, Entity>) -> Self {
        let read = models.iter().filter_map(|(name, model)| {
            // Harmless: a model is stored only if its schema is JSON.
            let mut schema: Value = hearth_core::json::from_str(model.text("schema")?).ok()?;
            rewrite_refs(name, &mut schema);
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

    /// Whether a body conforms to a model. A model that cannot be parsed allows nothing, and a body
    /// whose validation would exceed the limits is rejected.
    pub(super) fn allow(&self, model: &str, body: &Value) -> bool {
        self.validator(model).is_some_and(|(schema, validator)| {
            schema.check_work(body).is_ok() && validator.is_valid(body)
        })
    }

    /// Returns the validator of a model, or `None` if the model cannot be compiled.
    pub(super) fn validator(&self, model: &str) -> Option<&(Schema, Validator)> {
        self.validators
            .get(model)?
            .get_or_init(|| self.compile(model))
            .as_ref()
    }

    // Harmless: a deployment is rejected if one of its models does not compile.
    fn compile(&self, model: &str) -> Option<(Schema, Validator)> {
        let root = serde_json::json!({
            "allOf": [{ "$ref": format!("#/definitions/{model}") }],
            "definitions": self.definitions,
        });
        let schema = Schema::new(root).ok()?;
        // Replace each regex pattern with its index, because the `jsonschema` crate rejects
        // patterns that are valid only in Java. A custom `pattern` keyword matches them instead.
        let (sources, patterns): (Vec<_>, Vec<_>) = schema.patterns().clone().into_iter().unzip();
        let mut root = schema.root().clone();
        number_patterns(&mut root, &sources);
        // API Gateway's models are in "JSON schema draft 4". The names in `patternProperties` are
        // matched by the library, in linear time.
        let options = jsonschema::options()
            .with_draft(Draft::Draft4)
            .with_pattern_options(PatternOptions::regex())
            .with_keyword("pattern", move |_, source, _| {
                let regex = source
                    .as_str()
                    .and_then(|number| patterns.get(number.parse::<usize>().ok()?));
                let regex = regex.ok_or_else(|| ValidationError::custom("invalid pattern"))?;
                Ok(Box::new(PatternKeyword(Arc::clone(regex))))
            });
        let validator = options.build(&root).ok()?;
        Some((schema, validator))
    }
}

/// Replaces each pattern of a schema by its index in `sources`.
fn number_patterns(schema: &mut Value, sources: &[String]) {
    match schema {
        Value::Array(items) => items
            .iter_mut()
            .for_each(|item| number_patterns(item, sources)),
        Value::Object(members) => {
            for (name, value) in members {
                match sources
                    .iter()
                    .position(|source| name == "pattern" && value == source)
                {
                    Some(index) => *value = index.to_string().into(),
                    None if name == "enum" && value.is_array() => {}
                    None => number_patterns(value, sources),
                }
            }
        }
        _ => {}
    }
}

/// The custom implementation of JSON Schema's `pattern` keyword, which uses Java's regex syntax.
struct PatternKeyword(Arc<JavaRegex>);

impl<'i> Keyword<'i> for PatternKeyword {
    fn validate(&self, instance: &'i Value) -> Result<(), ValidationError<'i>> {
        let error = || ValidationError::custom("the text does not match the pattern");
        self.is_valid(instance).then_some(()).ok_or_else(error)
    }

    fn is_valid(&self, instance: &'i Value) -> bool {
        instance
            .as_str()
            .is_none_or(|text| self.0.is_match(text) == Ok(true))
    }
}

/// Rewrites the references of a model for the document that has all models under `definitions`.
fn rewrite_refs(model: &str, schema: &mut Value) {
    match schema {
        Value::Object(members) => {
            // Remove `id` and `$schema`. An `id` would change the base URI of the references below
            // it.
            members
                .retain(|name, value| !(value.is_string() && (name == "$schema" || name == "id")));
            for (name, value) in members {
                match value {
                    Value::String(to) if name == "$ref" => {
                        let (url, pointer) = to.split_once('#').unwrap_or((to, ""));
                        let current_model = url.is_empty().then_some(model);
                        if let Some(model) =
                            current_model.or_else(|| Some(url.rsplit_once("/models/")?.1))
                        {
                            *to = format!("#/definitions/{model}{pointer}");
                        }
                    }
                    other => rewrite_refs(model, other),
                }
            }
        }
        Value::Array(all) => all.iter_mut().for_each(|item| rewrite_refs(model, item)),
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
        let login = json!({
            "definitions": { "secret": { "type": "string", "pattern": "^(?=.*[0-9]).{3,}$" } },
            "properties": { "secret": { "$ref": "#/definitions/secret" }, "previous": { "$ref": "#" } },
        });
        let secret = json!({ "$ref": "https://apigateway.amazonaws.com/restapis/a/models/Login#/definitions/secret" });
        let models = [
            ("Pet", model(pet)),
            ("Pets", model(pets)),
            ("Login", model(login)),
            ("Secret", model(secret)),
        ];
        let models = models.map(|(name, model)| (name.to_owned(), model)).into();
        let schemas = ModelValidators::new(&models);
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
            ("Login", json!({ "secret": "ab1" }), true),
            ("Login", json!({ "secret": "abc" }), false),
            ("Login", json!({ "previous": { "secret": 7 } }), false),
            ("Secret", json!("ab1"), true),
            ("Secret", json!("abc"), false),
            ("Toy", json!({}), false),
        ] {
            assert_eq!(schemas.allow(name, &body), is_allowed, "{name} {body}");
        }
    }
}
