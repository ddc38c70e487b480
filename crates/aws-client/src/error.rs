//! Errors from service requests. Operators read these messages, so each names the setting to check.
//! None contains a payload.

use crate::retry;
use crate::service::Service;

/// The reason why a request to a service failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServiceError {
    /// The operator configured no endpoint for the service. Nothing was sent.
    #[error(
        "no endpoint of {service} is configured. Set url in the table {} of the options",
        service.table()
    )]
    NotConfigured {
        /// The service without an endpoint.
        service: Service,
    },
    /// The text is not an ARN, or it is the ARN of something else. Nothing was sent.
    #[error("{arn:?} is not the ARN of {expected}")]
    BadArn {
        /// The text that was given.
        arn: String,
        /// The kind of target that the ARN should name, such as "a queue".
        expected: &'static str,
    },
    /// The target belongs to another account than the function. That is not allowed, because the
    /// request would use the operator's key, so the service could not check the function's
    /// permissions. Nothing was sent.
    #[error(
        "{arn} is of another account than the function. That takes as_role in the table {} of the options",
        service.table()
    )]
    Foreign {
        service: Service,
        /// The ARN of the target.
        arn: String,
    },
    /// The function does not belong to the operator's account. It may not use the service, because
    /// the request would use the operator's key and not the function's identity. Nothing was sent.
    #[error(
        "{service} keeps the resources of account {owner} alone. A function of another account needs as_role in the table {} of the options",
        service.table()
    )]
    ForeignFunction {
        service: Service,
        /// The operator's account.
        owner: String,
    },
    /// The object key cannot be expressed in a URL. Nothing was sent.
    #[error("an object {key:?} in a bucket {bucket:?} cannot be addressed")]
    BadKey {
        bucket: String,
        /// The object's key.
        key: String,
    },
    /// The endpoint requires the credentials of the function's role, but the function has no
    /// identity token to exchange for them. Nothing was sent.
    #[error(
        "there is no identity of {role} for the request: the role must be there and trust lambda.amazonaws.com, and the gateways need iam.issuer"
    )]
    NoIdentity {
        /// The role's ARN.
        role: String,
    },
    /// The request could not be built, because of a local failure or invalid options.
    #[error("a request to {service} cannot be built: {reason}")]
    Unsendable {
        /// The service that the request was for.
        service: Service,
        /// A human-readable reason.
        reason: String,
    },
    /// The service could not be reached, or did not respond in time. It may still have executed the
    /// request.
    #[error(
        "{service} cannot be reached: {reason}. Check url in the table {} of the options, and that a server is there",
        service.table()
    )]
    Unreachable {
        service: Service,
        /// A human-readable description of the failure.
        reason: String,
    },
    /// The storage node could not be reached, did not respond in time, or does not serve this
    /// gateway. It may still have executed the request.
    #[error(
        "{service} is unavailable, because the cluster's storage node cannot be used: {reason}. Try again, or check the node at address in the table storage of the options"
    )]
    StorageNode {
        service: Service,
        /// A human-readable description of the failure.
        reason: String,
    },
    /// The storage node is of an earlier build, and did not get the request.
    #[error("the storage node has an earlier build")]
    EarlierNode,
    /// The service rejected the request.
    #[error(
        "{service} rejected the request with {status}{}",
        details(code, message)
    )]
    Rejected {
        service: Service,
        /// The HTTP status. It is 200 if EventBridge accepted the request but rejected the event in
        /// it.
        status: u16,
        /// The service's error code. Empty if the response has none.
        code: String,
        /// The service's error message. Empty if the response has none.
        message: String,
    },
    /// The response does not follow this service's protocol, so the endpoint is probably another
    /// server. The request may still have had an effect.
    #[error(
        "the endpoint of {service} does not respond as {service}: {reason}. Check url in the table {} of the options",
        service.table()
    )]
    Protocol {
        service: Service,
        /// The problem with the response.
        reason: String,
    },
    /// The response to an accepted request is too large. The service may still have executed the
    /// request.
    #[error("{service} responded with more than {limit_bytes} bytes")]
    TooLarge {
        service: Service,
        /// The response size limit, in bytes.
        limit_bytes: usize,
    },
}

impl ServiceError {
    /// Whether the error means that the SQS queue does not exist. Both the JSON protocol's error
    /// code and that of the older query protocol are recognized.
    pub fn is_queue_not_found(&self) -> bool {
        matches!(self, Self::Rejected { code, .. }
            if code == "QueueDoesNotExist" || code.ends_with("NonExistentQueue"))
    }

    /// Whether the service has no such table, stream or shard.
    pub fn is_resource_not_found(&self) -> bool {
        matches!(self, Self::Rejected { code, .. } if code == "ResourceNotFoundException")
    }

    /// Whether the error means that the shard has no record with the sequence number to read after.
    /// Either the record has expired, or the stream was recreated under the same name.
    pub fn is_position_not_found(&self) -> bool {
        let codes = [
            "InvalidArgumentException",
            "TrimmedDataAccessException",
            "ValidationException",
        ];
        matches!(self, Self::Rejected { code, .. } if codes.contains(&code.as_str()))
    }

    /// Whether the error means that the caller lacks a permission. The HTTP status alone does not
    /// tell, because not all services use 403 for that, and SQS also uses 403 for throttling.
    pub fn is_access_denied(&self) -> bool {
        let is_denied = matches!(self, Self::Rejected { status, code, .. }
            if *status == 403 || code.starts_with("AccessDenied"));
        is_denied && !self.is_retryable()
    }

    /// Whether the request may have failed because of its size, so that a smaller one may succeed.
    /// Servers differ in their size limits and in the errors that they return.
    pub fn may_accept_smaller(&self) -> bool {
        let is_of_request =
            matches!(self, Self::Rejected { status, .. } if [200, 400, 413].contains(status));
        is_of_request && !self.is_retryable() && !self.is_queue_not_found()
    }

    /// Whether the same request may succeed a moment later.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::StorageNode { .. } | Self::EarlierNode => true,
            Self::Rejected { status, code, .. } => retry::is_retryable_error(*status, code),
            Self::NotConfigured { .. }
            | Self::BadArn { .. }
            | Self::BadKey { .. }
            | Self::Foreign { .. }
            | Self::ForeignFunction { .. }
            | Self::NoIdentity { .. }
            | Self::Unsendable { .. }
            | Self::Protocol { .. }
            | Self::TooLarge { .. } => false,
        }
    }
}

fn details(code: &str, message: &str) -> String {
    match (code.is_empty(), message.is_empty()) {
        (true, true) => String::new(),
        (true, false) => format!(": {message}"),
        (false, true) => format!(" {code}"),
        (false, false) => format!(" {code}: {message}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_say_what_to_look_at() {
        let service = Service::EventBridge;
        assert_eq!(
            ServiceError::NotConfigured { service }.to_string(),
            "no endpoint of EventBridge is configured. Set url in the table endpoints.events of the options"
        );
        let rejected = |code: &str, message: &str| {
            let rejected = ServiceError::Rejected {
                service: Service::Sqs,
                status: 400,
                code: code.into(),
                message: message.into(),
            };
            rejected.to_string()
        };
        assert_eq!(rejected("", ""), "SQS rejected the request with 400");
        assert_eq!(
            rejected("", "No."),
            "SQS rejected the request with 400: No."
        );
        assert_eq!(rejected("No", ""), "SQS rejected the request with 400 No");
        assert_eq!(
            rejected("No", "Not you."),
            "SQS rejected the request with 400 No: Not you."
        );
    }

    #[test]
    fn only_rejections_that_may_be_about_size_allow_a_smaller_try() {
        let table = [
            (400, "InvalidParameterValue", true),
            (400, "InvalidParameter", true),
            (200, "ValidationException", true),
            (413, "", true),
            (400, "ThrottlingException", false),
            (400, "QueueDoesNotExist", false),
            (403, "AccessDenied", false),
            (404, "NotFound", false),
        ];
        for (status, code, expected) in table {
            let error = ServiceError::Rejected {
                service: Service::Sqs,
                status,
                code: code.into(),
                message: String::new(),
            };
            assert_eq!(error.may_accept_smaller(), expected, "{error}");
        }
        let service = Service::Sqs;
        assert!(!ServiceError::NotConfigured { service }.may_accept_smaller());
    }

    #[test]
    fn throttled_requests_are_not_denied() {
        for (status, code, expected) in [
            (403, "", true),
            (400, "AccessDeniedException", true),
            (403, "RequestThrottled", false),
            (400, "QueueDoesNotExist", false),
        ] {
            let error = crate::error_response::rejected(Service::Sqs, status, code, "");
            assert_eq!(error.is_access_denied(), expected, "{error}");
        }
    }

    #[test]
    fn only_what_may_pass_is_retryable() {
        let service = Service::S3;
        let reason = || "x".to_owned();
        let rejected = |status, code: &str| ServiceError::Rejected {
            service,
            status,
            code: code.into(),
            message: String::new(),
        };
        let table = [
            (ServiceError::NotConfigured { service }, false),
            (rejected(503, "SlowDown"), true),
            (rejected(400, "ThrottlingException"), true),
            (rejected(403, "AccessDenied"), false),
            (
                ServiceError::Unreachable {
                    service,
                    reason: reason(),
                },
                true,
            ),
            (
                ServiceError::Unsendable {
                    service,
                    reason: reason(),
                },
                false,
            ),
            (
                ServiceError::Protocol {
                    service,
                    reason: reason(),
                },
                false,
            ),
            (
                ServiceError::TooLarge {
                    service,
                    limit_bytes: 1,
                },
                false,
            ),
        ];
        for (error, expected) in table {
            assert_eq!(error.is_retryable(), expected, "{error}");
        }
    }
}
