//! Helpers for tests on the [`InMemoryPlatform`](crate::InMemoryPlatform): fake services, and calls
//! with JSON as clients send it.

use std::sync::Arc;

use hearth_aws_protocol::model::Model;
use serde_json::{Map, Value, json};

use crate::{
    Admission, Context, Error, ErrorCode, InMemoryPlatform, SerializedOutput, Service, run,
};

/// The members of a response, or the code and the message of an error.
pub type CallResult = Result<Value, (ErrorCode, String)>;

/// Calls an operation of a service, without authorization.
///
/// # Errors
/// The operation fails.
///
/// # Panics
/// The input or the output is not a JSON object.
pub fn call(service: &Service, cx: &Context, operation: &str, input: Value) -> CallResult {
    let Value::Object(members) = input else {
        panic!("the input of {operation} is not an object");
    };
    let response = run(service.call(cx, &Admission::grant(), operation, members.into()));
    let response = response.map_err(|error| (error.code(), error.message().to_owned()))?;
    Ok(response.members().expect("an output is an object").into())
}

/// A client of one service, which calls it as the owner of the account `123456789012`.
#[derive(Debug)]
pub struct TestClient {
    /// The service that is tested.
    pub service: Service,
    /// The platform on which the service runs.
    pub memory: Arc<InMemoryPlatform>,
    /// The context of each call.
    pub cx: Context,
}

impl TestClient {
    /// Creates a client of `service`.
    pub fn new(service: Service, memory: Arc<InMemoryPlatform>) -> Self {
        let cx = memory.context(&"123456789012".parse().expect("the id has 12 digits"));
        Self {
            service,
            memory,
            cx,
        }
    }

    /// Calls an operation, as [`call`] does.
    pub fn call(&self, operation: &str, input: Value) -> CallResult {
        call(&self.service, &self.cx, operation, input)
    }

    /// Calls an operation, and panics if it fails.
    pub fn ok(&self, operation: &str, input: Value) -> Value {
        let shown = input.to_string();
        let response = self.call(operation, input);
        response.unwrap_or_else(|error| panic!("{operation} {shown}: {error:?}"))
    }
}

/// Returns the members of two JSON objects. Those of `more` replace those of `base`.
///
/// # Panics
/// One of the values is not an object.
pub fn merged(base: &Value, more: Value) -> Value {
    let (Value::Object(mut all), Value::Object(more)) = (base.clone(), more) else {
        panic!("only objects can be merged");
    };
    all.extend(more);
    all.into()
}

/// Creates a service that declares one operation, and has no handler for it yet. The handler gets
/// only the input members that are named in `members`. They may have any type.
pub fn empty_service(name: &str, operation: &str, members: &[&str]) -> Service {
    let any = |member: &&str| ((*member).to_owned(), json!({"shape": "Any"}));
    let members: Map<String, Value> = members.iter().map(any).collect();
    let model = json!({
        "metadata": {"apiVersion": "1", "endpointPrefix": name, "jsonVersion": "1.0", "protocol": "json",
            "serviceId": name, "targetPrefix": name},
        "operations": {operation: {"input": {"shape": "Input"}}},
        "shapes": {"Any": {"type": "string"}, "Input": {"type": "structure", "members": members}},
    });
    let model: &'static Model = Box::leak(Box::new(Model::read(&model.to_string())));
    Service::new(model, |_, _, _| Vec::new()).with_validator(|_, _| Ok(()))
}

/// Creates an [`empty_service`] whose operation maps its input to its output with `respond`.
pub fn fake_service<F>(name: &str, operation: &'static str, members: &[&str], respond: F) -> Service
where
    F: Fn(Value) -> Result<Value, Error> + Send + Sync + 'static,
{
    let respond: &'static F = Box::leak(Box::new(respond));
    empty_service(name, operation, members).on_each(&[operation], move |_, _, input| {
        Box::pin(async move {
            let output = respond(Value::Object(input.named))?;
            Ok(SerializedOutput {
                json: output.to_string().into(),
                payload: None,
            })
        })
    })
}
