//! The input of a request: the text from another process, or the members that the gateway of this
//! process has parsed and authorized.

use bytes::Bytes;
use serde_json::{Map, Value};

use crate::limits::check_json;

/// The extension of a request whose body is parsed already. The body itself is not read. DynamoDB's
/// operations on items use [`Storage::execute`](crate::Storage::execute) instead.
#[derive(Clone, Debug)]
pub struct ParsedInput {
    pub members: Map<String, Value>,
    /// The size of the body that they came from.
    pub body_bytes: usize,
}

#[derive(Clone, Debug)]
pub(crate) enum JsonInput {
    Text(Bytes),
    Parsed(ParsedInput),
}

impl JsonInput {
    /// Returns the size of the text, in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Text(body) => body.len(),
            Self::Parsed(parsed) => parsed.body_bytes,
        }
    }

    /// Returns the members. The error is a message for the client.
    pub(crate) fn into_members(self) -> Result<Map<String, Value>, String> {
        match self {
            Self::Text(body) => {
                check_json(&body).map_err(|error| error.to_string())?;
                hearth_bounded::json::from_slice(&body).map_err(|error| error.to_string())
            }
            Self::Parsed(parsed) => Ok(parsed.members),
        }
    }
}
