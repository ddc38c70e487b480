//! The body of a response with items. A stored item goes into it as text, without being parsed.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

/// A JSON object.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Response(BTreeMap<&'static str, Box<RawValue>>);

impl Response {
    pub(crate) fn with(mut self, member: &'static str, value: impl Serialize) -> Self {
        self.0.insert(member, to_raw(&value));
        self
    }

    pub(crate) fn with_optional(self, member: &'static str, value: Option<impl Serialize>) -> Self {
        match value {
            Some(value) => self.with(member, value),
            None => self,
        }
    }

    pub(crate) fn to_json(&self) -> String {
        Box::<str>::from(to_raw(self)).into()
    }
}

pub(crate) fn to_raw(value: &impl Serialize) -> Box<RawValue> {
    to_raw_value(value).expect("all maps have text as their keys")
}
