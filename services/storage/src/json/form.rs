//! Converts request and response bodies between their wire format, JSON or CBOR, and the JSON that
//! the backends use.

use bytes::Bytes;
use hearth_aws_protocol::cbor;
use hearth_node::blocking;
use http::HeaderMap;

use super::Backend;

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
        read.await.ok()?
    }

    /// Converts a JSON document to this format. An empty response stays empty.
    pub(super) async fn write(self, text: String) -> Bytes {
        let Some(blob) = self.blob.filter(|_| !text.is_empty()) else {
            return text.into();
        };
        let written = blocking::run(move || {
            let document = serde_json::from_str(&text).unwrap_or_default();
            cbor::write(&document, blob)
        });
        written.await.unwrap_or_default().into()
    }
}
