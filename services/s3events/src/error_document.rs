//! S3 errors as XML documents.

use bytes::Bytes;
use hearth_aws_protocol::xml::{Element, malformed};
use hearth_kit::{CallError, Error};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct S3ErrorDocument {
    status: u16,
    code: String,
    message: String,
    /// The other elements of the document, such as `ArgumentName`.
    more: Vec<(String, String)>,
}

impl S3ErrorDocument {
    /// Returns the error for an invalid argument.
    pub(crate) fn invalid(message: &str, name: &str, value: &str) -> Self {
        let more = [("ArgumentName", name), ("ArgumentValue", value)];
        Self {
            more: more.map(|(name, text)| (name.into(), text.into())).into(),
            ..Self::new(400, "InvalidArgument", message)
        }
    }

    /// Returns the error for invalid targets, each with its reason.
    pub(crate) fn invalid_targets(targets: Vec<(String, String)>) -> Self {
        let more = targets.into_iter().zip(1..);
        let more = more.flat_map(|((name, reason), number)| {
            let name = (format!("ArgumentName{number}"), name);
            [name, (format!("ArgumentValue{number}"), reason)]
        });
        let text = "Unable to validate the following destination configurations";
        Self {
            more: more.collect(),
            ..Self::new(400, "InvalidArgument", text)
        }
    }

    pub(crate) fn malformed() -> Self {
        malformed().into()
    }

    fn new(status: u16, code: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            status,
            code: code.into(),
            message: message.into(),
            more: Vec::new(),
        }
    }

    pub(crate) fn to_response(&self, request_id: &str) -> Response<Bytes> {
        let own = [("Code", &self.code), ("Message", &self.message)];
        let own = own.into_iter().map(|(name, text)| (name, text.as_str()));
        let more = self.more.iter();
        let more = more.map(|(name, text)| (name.as_str(), text.as_str()));
        let all = own.chain(more).chain([("RequestId", request_id)]);
        let mut error = Element::leaf("Error", "");
        error.children = all.map(|(name, text)| Element::leaf(name, text)).collect();
        let mut response = document(error.plain_document());
        *response.status_mut() =
            StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        response
    }
}

impl From<CallError> for S3ErrorDocument {
    fn from(failure: CallError) -> Self {
        Self::new(failure.status, failure.code, failure.message)
    }
}

impl From<Error> for S3ErrorDocument {
    fn from(error: Error) -> Self {
        CallError::from(error).into()
    }
}

/// Returns a response with an XML document.
pub(crate) fn document(text: String) -> Response<Bytes> {
    let declaration = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";
    let mut response = Response::new(Bytes::from(format!("{declaration}{text}")));
    let xml = HeaderValue::from_static("application/xml");
    response.headers_mut().insert(CONTENT_TYPE, xml);
    response
}
