//! The API model of Amazon Kinesis Data Streams. The gateway authorizes the members that it
//! declares, and `services/storage` executes them as its types.
//!
//! Source: <https://docs.aws.amazon.com/kinesis/latest/APIReference/>

pub mod model;

use std::sync::LazyLock;

use hearth_aws_protocol::model::{Input, Model};
use hearth_aws_protocol::shape::Shape;
use hearth_aws_protocol::validate::violations;
use hearth_aws_protocol::{ApiError, from_member};
use serde_json::{Map, Value};

static MODEL: LazyLock<Model> = LazyLock::new(|| Model::read(include_str!("../model.json")));

/// Returns the shape of an operation's input, if Hearth has the operation.
pub fn input_shape(operation: &str) -> Option<&'static Shape> {
    MODEL.operation(operation)?.input
}

/// Converts the members of a request to its type. Unknown members are dropped.
///
/// # Errors
/// A member violates a constraint of the model, or has the wrong type.
pub fn decode<I: Input>(members: Map<String, Value>) -> Result<I, ApiError> {
    let shape = MODEL.shape(I::SHAPE).expect("inputs come from the model");
    MODEL.reject_violations(&violations(shape, &members, None))?;
    from_member(members.into()).map_err(|error| ApiError::serialization(error.to_string()))
}
