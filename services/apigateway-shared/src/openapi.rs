//! The OpenAPI extensions that both versions of API Gateway read.

use serde_json::Value;

const ENDPOINT: &str = "x-amazon-apigateway-endpoint-configuration";

/// Returns the endpoint configuration of a document. Swagger has it at the top, and OpenAPI 3 in a
/// server. Source:
/// <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-swagger-extensions-endpoint-configuration.html>
pub fn endpoint_configuration(document: &Value) -> Option<&Value> {
    let servers = document["servers"].as_array().into_iter().flatten();
    let mut places = std::iter::once(document).chain(servers);
    places.find_map(|place| place.get(ENDPOINT))
}

/// Returns the `disableExecuteApiEndpoint` flag of an OpenAPI document, if present. Templates may
/// write the flag as a string, so any value other than `false` or `"false"` disables the endpoint.
pub fn disables_default_endpoint(document: &Value) -> Option<bool> {
    let value = endpoint_configuration(document)?.get("disableExecuteApiEndpoint")?;
    let is_false = |text: &str| text.eq_ignore_ascii_case("false");
    Some(value.as_bool() != Some(false) && !value.as_str().is_some_and(is_false))
}
