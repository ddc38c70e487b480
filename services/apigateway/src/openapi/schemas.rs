//! Imports an OpenAPI document's schemas as models.

use hearth_apigateway_shared::openapi::rewrite_refs;
use serde_json::{Value, json};

use super::OpenApiImporter;
use crate::definition::RestApiDefinition;
use crate::entity::new_id;

/// The prefix of the URLs by which models refer to each other.
const MODELS: &str = "https://apigateway.amazonaws.com/restapis";

impl OpenApiImporter<'_> {
    /// Creates a model for each schema.
    pub(super) fn models(&self, api: &str, definition: &mut RestApiDefinition) {
        let document = self.document;
        let schemas = document.get("definitions");
        let schemas = schemas.or_else(|| document.get("components")?.get("schemas"));
        let schemas = schemas.and_then(Value::as_object);
        for (name, schema) in schemas.into_iter().flatten() {
            self.model(api, definition, name, schema);
        }
    }

    fn model(&self, api: &str, definition: &mut RestApiDefinition, name: &str, schema: &Value) {
        let old = definition
            .models
            .get(name)
            .and_then(|model| model.text("id"));
        let id = old.map_or_else(|| new_id(self.cx, 6), str::to_owned);
        let mut schema = schema.clone();
        rewrite_refs(&mut schema, &format!("{MODELS}/{api}/models/"));
        let model = json!({
            "id": id, "name": name, "contentType": "application/json",
            "description": schema["description"], "schema": schema.to_string(),
        });
        definition.models.insert(name.to_owned(), model.into());
    }

    /// Returns the name of the model for a schema. For an inline schema without a name, a new model
    /// is created.
    pub(super) fn model_of(
        &self,
        api: &str,
        definition: &mut RestApiDefinition,
        schema: &Value,
    ) -> Option<String> {
        match schema.get("$ref").and_then(Value::as_str) {
            Some(name) => name.rsplit('/').next().map(str::to_owned),
            None if schema
                .as_object()
                .is_some_and(|members| !members.is_empty()) =>
            {
                let name = format!("MODEL{}", new_id(self.cx, 6));
                self.model(api, definition, &name, schema);
                Some(name)
            }
            None => None,
        }
    }
}
