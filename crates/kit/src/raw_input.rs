//! A typed input together with its raw members.

use bytes::Bytes;
use hearth_aws_protocol::model::Input;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

/// A typed input and its raw members by name, for handlers that store members unchanged.
#[derive(Clone, Debug)]
pub struct InputWithMembers<T> {
    /// The typed input.
    pub input: T,
    /// The members by their names.
    pub members: Map<String, Value>,
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for InputWithMembers<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let members = Map::deserialize(deserializer)?;
        let input = hearth_aws_protocol::from_member(Value::Object(members.clone()));
        Ok(Self {
            input: input.map_err(D::Error::custom)?,
            members,
        })
    }
}

impl<T: Input> Input for InputWithMembers<T> {
    const SHAPE: &'static str = T::SHAPE;

    fn set_payload(&mut self, payload: Bytes) {
        self.input.set_payload(payload);
    }
}
