//! The checks of a request validator: required parameters, and the model of the body.
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-method-request-validation.html>

use http::header::CONTENT_TYPE;
use serde_json::Value;

use super::exchange::Exchange;
use super::rejection::GatewayRejection;
use super::routes::Route;

/// Validates a request according to its method's validator.
pub(super) fn check(exchange: &Exchange<'_>, route: &Route) -> Result<(), GatewayRejection> {
    let (validator, method) = (&route.method.validator, &route.method.shown);
    if validator.is("validateRequestParameters") {
        let parameters = method.map("requestParameters").into_iter().flatten();
        let required = parameters.filter(|(_, is_required)| **is_required == true);
        let missing = required.filter_map(|(parameter, _)| {
            let (location, name) = parameter.strip_prefix("method.request.")?.split_once('.')?;
            let is_there = match location {
                "header" => exchange
                    .named_header(name)
                    .is_some_and(|value| !value.is_empty()),
                "querystring" => exchange.parameter(name).is_some(),
                "path" => route.parameters.contains_key(name),
                _ => true,
            };
            (!is_there).then_some(name)
        });
        let missing: Vec<&str> = missing.collect();
        if !missing.is_empty() {
            return Err(GatewayRejection::missing_parameters(&missing));
        }
    }
    if validator.is("validateRequestBody") && !is_allowed(exchange, route) {
        return Err(GatewayRejection::bad_body());
    }
    Ok(())
}

/// Whether the body conforms to the model for its content type. A body of another type is not
/// checked.
fn is_allowed(exchange: &Exchange<'_>, route: &Route) -> bool {
    let Some(models) = route.method.shown.map("requestModels") else {
        return true;
    };
    let content_type = exchange.header(&CONTENT_TYPE).unwrap_or("application/json");
    let kind = content_type.split(';').next().unwrap_or_default().trim();
    let model = models.get(kind).or_else(|| models.get("$default"));
    let Some(model) = model.and_then(Value::as_str) else {
        return true;
    };
    // An empty body is an empty object.
    let body = if exchange.body.is_empty() {
        Ok(Value::Object(serde_json::Map::new()))
    } else {
        hearth_core::json::from_slice(&exchange.body)
    };
    body.is_ok_and(|body| exchange.program.schemas.allow(model, &body))
}
