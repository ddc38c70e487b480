//! Large values in the store. The OpenAPI document of a large API does not fit in one transaction,
//! so such a value is compressed and split across several documents.

use std::collections::BTreeMap;
use std::io::Read as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use flate2::read::DeflateDecoder;
use hearth_apigateway_shared::deflate::deflate;
use hearth_kit::{Context, DocumentType, Error, NewDocument, TransactionBuilder};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::errors::too_many;
use crate::model::codes;

/// The chunk size, in characters. A transaction has room for two chunks
/// (`hearth_core::limits::COMMAND_MAX_BYTES`).
const PART_CHARS: usize = 60_000;
/// The maximum number of chunks per value, so that one transaction can delete them.
const PARTS_MAX: usize = 80;
/// The maximum size of a value. It bounds the memory that a value takes when it is read.
const VALUE_MAX_BYTES: u64 = 64 << 20;

/// A chunk of a large value. Its document is `API/VALUE/NUMBER`, and it never changes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ValueChunk {
    /// The number of chunks that the value has.
    pub(crate) of: usize,
    /// A chunk of the compressed value in base64.
    pub(crate) text: String,
}

impl DocumentType for ValueChunk {
    const KIND: &'static str = "apigateway/part";
}

/// The reference to a large value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChunkedValueRef {
    /// The prefix of the chunk names: `API/VALUE/`.
    pub(crate) prefix: String,
    /// The number of chunks.
    pub(crate) parts: usize,
}

impl ChunkedValueRef {
    fn names(&self) -> Vec<String> {
        (0..self.parts)
            .map(|number| name(&self.prefix, number))
            .collect()
    }

    /// Reads the value. Returns `None` if a writer replaced it since the reference was read.
    pub(crate) async fn read<T: DeserializeOwned>(&self, cx: &Context) -> Result<Option<T>, Error> {
        let names = self.names();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let found = cx.get_all::<ValueChunk>(&names).await?;
        if found.len() != self.parts {
            return Ok(None);
        }
        unpack(found.iter().map(|part| part.value.text.as_str())).map(Some)
    }

    /// Deletes the chunks in a transaction.
    pub(crate) fn remove(&self, plan: &mut TransactionBuilder) {
        for name in self.names() {
            plan.remove::<ValueChunk>(&name);
        }
    }

    /// Deletes the chunks of a value that no document refers to, because its write lost a conflict
    /// or its API was deleted.
    pub(crate) async fn discard(&self, cx: &Context) -> Result<(), Error> {
        let mut plan = cx.plan();
        self.remove(&mut plan);
        cx.commit(plan).await.map(|_| ())
    }
}

fn name(prefix: &str, number: usize) -> String {
    format!("{prefix}{number:03}")
}

/// Stores a value. The last chunk joins the transaction, together with the document that refers to
/// the value. Earlier chunks are written immediately.
pub(crate) async fn write<T: Serialize>(
    cx: &Context,
    plan: &mut TransactionBuilder,
    prefix: String,
    value: &T,
) -> Result<ChunkedValueRef, Error> {
    let texts = pack(value)?;
    let of = texts.len();
    for (number, text) in texts.into_iter().enumerate() {
        let is_last = number + 1 == of;
        let part = ValueChunk { of, text };
        let new = NewDocument {
            name: &name(&prefix, number),
            value: &part,
            tags: &BTreeMap::new(),
            secret: None,
        };
        if is_last {
            plan.write(new)?;
        } else {
            let mut part_plan = cx.plan();
            part_plan.write(new)?;
            cx.commit(part_plan).await?;
        }
    }
    Ok(ChunkedValueRef { prefix, parts: of })
}

/// Compresses a value and splits it into chunks.
fn pack<T: Serialize>(value: &T) -> Result<Vec<String>, Error> {
    let broken = |error: std::io::Error| {
        Error::new(codes::INTERNAL_FAILURE, "The API cannot be stored.").with_source(error)
    };
    let json = serde_json::to_vec(value).map_err(|error| broken(error.into()))?;
    let mut text = STANDARD_NO_PAD.encode(deflate(&json).map_err(broken)?);
    let mut parts = Vec::new();
    while text.len() > PART_CHARS {
        let rest = text.split_off(PART_CHARS);
        parts.push(std::mem::replace(&mut text, rest));
    }
    parts.push(text);
    if parts.len() > PARTS_MAX {
        return Err(too_many("The API is too large."));
    }
    Ok(parts)
}

/// Reassembles a value from its chunks.
pub(crate) fn unpack<'a, T: DeserializeOwned>(
    parts: impl Iterator<Item = &'a str>,
) -> Result<T, Error> {
    let text: String = parts.collect();
    let broken = |error: Box<dyn std::error::Error + Send + Sync>| {
        Error::new(codes::INTERNAL_FAILURE, "A stored API cannot be read.").with_source(error)
    };
    let bytes = STANDARD_NO_PAD
        .decode(text)
        .map_err(|error| broken(error.into()))?;
    let reader = DeflateDecoder::new(&*bytes).take(VALUE_MAX_BYTES);
    serde_json::from_reader(std::io::BufReader::new(reader)).map_err(|error| broken(error.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_has_as_many_parts_as_it_needs() {
        // Generate pseudo-random data, so that the value does not shrink when it is compressed.
        let mut state = 1_u64;
        let mut draw = || {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            state >> 40
        };
        for (length, least) in [(10, 1), (60_000, 3)] {
            let value: Vec<u64> = (0..length).map(|_| draw()).collect();
            let parts = pack(&value).unwrap();
            assert!(parts.len() >= least && parts.iter().all(|part| part.len() <= PART_CHARS));
            let read: Vec<u64> = unpack(parts.iter().map(String::as_str)).unwrap();
            assert_eq!(read, value);
            assert!(unpack::<Vec<u64>>(parts.iter().skip(1).map(String::as_str)).is_err());
        }
    }
}
