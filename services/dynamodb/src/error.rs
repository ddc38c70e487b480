//! The errors of requests, and their form on the wire.

use std::fmt::Display;

use serde::Serialize;
use serde_json::value::RawValue;

use crate::response::Response;

/// The start of many of AWS's validation messages.
pub(crate) const INVALID_PARAMETER: &str = "One or more parameter values were invalid";

/// The reason why DynamoDB rejects a request, or one action of it. Nothing was written for it.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RequestError {
    #[error("{0}")]
    AccessDenied(String),
    /// It has the item, if the request asked for that.
    #[error("The conditional request failed")]
    ConditionalCheckFailed(Option<Box<RawValue>>),
    #[error("Duplicate primary key exists in table")]
    DuplicateItem,
    /// A validation error that rejects a transaction. The others cancel it.
    #[error("One or more parameter values are not valid. {0}")]
    EmptyKeyValue(String),
    #[error("The ClientRequestToken was used for a transaction with other parameters.")]
    IdempotentParameterMismatch,
    /// A stored document cannot be read.
    #[error("{0}")]
    Internal(String),
    #[error("{0}")]
    LimitExceeded(String),
    /// An error of backups, restores, exports and imports: its code and its message.
    #[error("{1}")]
    Recovery(&'static str, String),
    #[error("{0}")]
    ResourceInUse(String),
    #[error("{0}")]
    ResourceNotFound(String),
    #[error("{0}")]
    Serialization(String),
    /// It has an entry for each action, with its error if it failed.
    #[error(
        "Transaction cancelled, please refer cancellation reasons for specific reasons [{}]",
        .0.iter().map(|error| Reason::new(error.as_ref()).code).collect::<Vec<_>>().join(", ")
    )]
    TransactionCanceled(Vec<Option<RequestError>>),
    #[error("{0}")]
    Validation(String),
}

/// The outcome of one action of a transaction, or the error of one statement of a batch.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Reason<'a> {
    code: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    item: Option<&'a RawValue>,
}

impl<'a> Reason<'a> {
    pub(crate) fn new(error: Option<&'a RequestError>) -> Self {
        let code = match error.map(RequestError::code) {
            None => "None",
            Some("ValidationException") => "ValidationError",
            Some(code) => code.trim_end_matches("Exception"),
        };
        Self {
            code,
            message: error.map(ToString::to_string),
            item: error.and_then(RequestError::item),
        }
    }
}

impl RequestError {
    /// Returns the error for a table that an operation on items does not find.
    pub fn resource_not_found() -> Self {
        Self::ResourceNotFound("Requested resource not found".to_owned())
    }

    /// Returns the error for a table that an operation on tables does not find.
    pub fn table_not_found(name: &str) -> Self {
        Self::ResourceNotFound(format!(
            "Requested resource not found: Table: {name} not found"
        ))
    }

    /// Returns the HTTP status.
    pub fn status(&self) -> u16 {
        if matches!(self, Self::Internal(_)) {
            500
        } else {
            400
        }
    }

    /// Returns the body of the response.
    pub fn to_json(&self) -> String {
        let namespace = match self.code() {
            "ValidationException" => "com.amazon.coral.validate",
            "SerializationException" => "com.amazon.coral.service",
            _ => "com.amazonaws.dynamodb.v20120810",
        };
        let response = Response::default()
            .with("__type", format!("{namespace}#{}", self.code()))
            .with_optional("Item", self.item());
        let response = if let Self::TransactionCanceled(errors) = self {
            let reasons = errors.iter().map(|error| Reason::new(error.as_ref()));
            response
                .with("Message", self.to_string())
                .with("CancellationReasons", reasons.collect::<Vec<_>>())
        } else {
            response.with("message", self.to_string())
        };
        response.to_json()
    }

    fn code(&self) -> &'static str {
        match self {
            Self::AccessDenied(_) => "AccessDeniedException",
            Self::ConditionalCheckFailed(_) => "ConditionalCheckFailedException",
            Self::DuplicateItem => "DuplicateItemException",
            Self::EmptyKeyValue(_) | Self::Validation(_) => "ValidationException",
            Self::IdempotentParameterMismatch => "IdempotentParameterMismatchException",
            Self::Internal(_) => "InternalServerError",
            Self::LimitExceeded(_) => "LimitExceededException",
            Self::Recovery(code, _) => code,
            Self::ResourceInUse(_) => "ResourceInUseException",
            Self::ResourceNotFound(_) => "ResourceNotFoundException",
            Self::Serialization(_) => "SerializationException",
            Self::TransactionCanceled(_) => "TransactionCanceledException",
        }
    }

    pub(crate) fn item(&self) -> Option<&RawValue> {
        match self {
            Self::ConditionalCheckFailed(item) => item.as_deref(),
            _ => None,
        }
    }
}

pub(crate) fn invalid(message: impl Into<String>) -> RequestError {
    RequestError::Validation(message.into())
}

pub(crate) fn invalid_parameter(reason: impl Display) -> RequestError {
    invalid(format!("{INVALID_PARAMETER}: {reason}"))
}
