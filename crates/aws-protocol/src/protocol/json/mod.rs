//! The JSON protocols (awsJson1.0 and awsJson1.1). The header `X-Amz-Target` names the operation,
//! the members are a JSON body, and the response is JSON.

mod decode;
mod encode;

pub use decode::targets_service;
pub(crate) use decode::{members, operation};
pub(crate) use encode::{QUERY_ERROR, encode, encode_error, query_error};

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use crate::codes;
    use crate::error::{ApiError, ErrorCode};
    use crate::tests::model;
    use crate::wire::SerializedOutput;

    #[test]
    fn an_error_names_its_type_and_has_its_status() {
        let logs = model("logs");
        let missing = ErrorCode::new("ResourceNotFoundException", 400);
        let error = ApiError::new(missing, "The specified log group does not exist.");
        let response = logs.error_response(&error, "id-1");
        assert_eq!(response.status(), 400);
        let headers = response.headers();
        assert_eq!(headers["content-type"], "application/x-amz-json-1.1");
        assert_eq!(headers["x-amzn-requestid"], "id-1");
        assert_eq!(
            response.body(),
            r#"{"__type":"ResourceNotFoundException","message":"The specified log group does not exist."}"#
        );
        // In the JSON protocol, an invalid signature gets the same HTTP status as any other client
        // error.
        let rejected = logs.error_response(&ApiError::new(codes::INVALID_SIGNATURE, ""), "id");
        assert_eq!(rejected.status(), 400);
        assert_eq!(rejected.body(), r#"{"__type":"InvalidSignatureException"}"#);
    }

    #[test]
    fn an_output_is_sent_as_it_is() {
        let logs = model("logs");
        let operation = logs.operation("DescribeLogGroups").unwrap();
        let json = Bytes::from_static(br#"{"logGroups":[]}"#);
        let reply = SerializedOutput {
            json: json.clone(),
            payload: None,
        };
        let response = logs.success(operation, &reply, "id");
        assert_eq!((response.status().as_u16(), response.body()), (200, &json));
    }
}
