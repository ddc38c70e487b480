//! Request fields from AWS's API model that are stored as the client sent them.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Service model fields by name, each as JSON text. Fields that were sent replace the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ModelFields(BTreeMap<String, String>);

impl ModelFields {
    /// Returns a field. A field that is absent or has another type counts as not sent.
    pub fn get<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        // Harmless: the API validated each field against the model before it was stored.
        crate::json::from_str(self.0.get(name)?).ok()
    }

    /// Whether a field is present.
    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Returns the names of the fields.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Returns the name and the JSON text of each field.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &String)> {
        self.0.iter()
    }

    /// Sets a field, unless there is no value.
    pub fn put<T: Serialize>(&mut self, name: &str, value: Option<T>) {
        if let Some(value) = value {
            let text = serde_json::to_string(&value).expect("fields have no failing serializers");
            self.0.insert(name.to_owned(), text);
        }
    }

    /// Merges the fields of `self` and `other`. If both have a field, `other` wins.
    pub fn overridden_by(mut self, other: &Self) -> Self {
        self.0
            .extend(other.0.iter().map(|(k, v)| (k.clone(), v.clone())));
        self
    }
}
