//! Converts request and response bodies between their wire format, JSON or CBOR, and the JSON that
//! the backends use.

use bytes::Bytes;
use hearth_aws_protocol::cbor;
use hearth_node::blocking;
use http::HeaderMap;
use serde_json::Value;
use tracing::error;

use super::Backend;
use crate::store::from_stored;

/// The format of the documents in a request and its response.
#[derive(Clone, Copy, Debug)]
pub(super) struct WireFormat {
    pub(super) content_type: &'static str,
    /// The name of the members that hold binary data, if the format is CBOR. `None` for JSON.
    blob: Option<&'static str>,
}

impl WireFormat {
    pub(super) fn of<B: Backend>(headers: &HeaderMap) -> Self {
        let blob = B::BLOB.filter(|_| cbor::is_cbor_request(headers));
        let content_type = blob.map_or(B::CONTENT_TYPE, |_| cbor::CONTENT_TYPE);
        Self { content_type, blob }
    }

    /// Returns a document in JSON, if it can be read.
    pub(super) async fn read(self, body: Bytes) -> Option<Bytes> {
        if self.blob.is_none() {
            return Some(body);
        }
        let read = blocking::run(move || Some(Bytes::from(cbor::read(&body)?.to_string())));
        // Harmless: the panic hook reports a panic, and the caller rejects the request.
        read.await.ok()?
    }

    /// Converts a JSON document to this format. An empty response stays empty. A failure is
    /// logged.
    pub(super) async fn write(self, text: String) -> Option<Bytes> {
        let Some(blob) = self.blob.filter(|_| !text.is_empty()) else {
            return Some(text.into());
        };
        let written = blocking::run(move || {
            from_stored::<Value>(&text).map(|document| cbor::write(&document, blob))
        });
        let error = match written.await {
            Ok(Ok(body)) => return Some(body.into()),
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        error!(error, "a response cannot be converted to CBOR");
        None
    }
}
