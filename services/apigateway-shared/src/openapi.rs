//! The parts of OpenAPI documents that both versions of API Gateway read and write. Source:
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-swagger-extensions.html>

use hearth_core::bounded::yaml::{self, Dialect};
use serde_json::Value;

/// The longest chain of references. The limit ends cycles.
const REFERENCES_MAX: usize = 16;
const ANY_METHOD: &str = "x-amazon-apigateway-any-method";
const ENDPOINT: &str = "x-amazon-apigateway-endpoint-configuration";

/// Parses a document in JSON or YAML. Returns `None` if it is malformed or not an object.
pub fn parse(text: &str) -> Option<Value> {
    let document = yaml::parse(text, Dialect::OpenApi).ok()?.root;
    document.is_object().then_some(document)
}

/// Returns the part of a document that a value refers to by `$ref`, or else the value itself.
///
/// # Errors
/// The reference leads to nothing. The error is the message for the client.
pub fn resolve<'a>(document: &'a Value, value: &'a Value) -> Result<&'a Value, String> {
    let broken = || format!("The reference {} leads to nothing.", value["$ref"]);
    let mut found = value;
    for _ in 0..REFERENCES_MAX {
        let Some(reference) = found["$ref"].as_str() else {
            return Ok(found);
        };
        let pointer = reference.strip_prefix('#');
        found = pointer
            .and_then(|pointer| document.pointer(pointer))
            .ok_or_else(broken)?;
    }
    Err(broken())
}

/// Replaces everything before the name in each reference of a schema by `prefix`.
pub fn rewrite_refs(schema: &mut Value, prefix: &str) {
    match schema {
        Value::Object(members) => {
            for (name, value) in members {
                match value {
                    Value::String(to) if name == "$ref" => {
                        let model = to.rsplit_once('/').map_or(to.as_str(), |(_, model)| model);
                        *to = format!("{prefix}{model}");
                    }
                    other => rewrite_refs(other, prefix),
                }
            }
        }
        Value::Array(all) => all.iter_mut().for_each(|one| rewrite_refs(one, prefix)),
        _ => {}
    }
}

/// Returns the method for a key of a path item. Returns `None` if the key is not an operation.
pub fn method_name(key: &str) -> Option<String> {
    match key {
        ANY_METHOD => Some("ANY".to_owned()),
        "get" | "put" | "post" | "delete" | "options" | "head" | "patch" => {
            Some(key.to_ascii_uppercase())
        }
        _ => None,
    }
}

/// Returns the key of a method in a path item.
pub fn operation_key(method: &str) -> String {
    match method {
        "ANY" => ANY_METHOD.to_owned(),
        method => method.to_ascii_lowercase(),
    }
}

/// Returns the prefix of all paths. `mode` is `prepend`, `split` or `ignore`. A `basePath` variable
/// takes precedence over the paths of the servers' URLs. Source:
/// <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-import-api-basePath.html>
pub fn base_path(document: &Value, mode: &str) -> String {
    let servers = || document["servers"].as_array().into_iter().flatten();
    let variables =
        servers().filter_map(|server| server["variables"]["basePath"]["default"].as_str());
    let paths = servers().filter_map(|server| {
        let url = server["url"].as_str()?;
        let (_, path) = url
            .split_once("://")
            .map_or(url, |(_, rest)| rest)
            .split_once('/')?;
        Some(path).filter(|path| !path.is_empty())
    });
    let mut all = document["basePath"]
        .as_str()
        .into_iter()
        .chain(variables)
        .chain(paths);
    let base = all.next().map(|base| base.trim_matches('/'));
    let base = base.and_then(|base| match mode {
        "prepend" => Some(base),
        "split" => base.split_once('/').map(|(_, rest)| rest),
        _ => None,
    });
    base.filter(|base| !base.is_empty())
        .map_or_else(String::new, |base| format!("/{base}"))
}

/// Returns the names and scopes of an operation's security schemes, or else of the document's.
pub fn security<'a>(
    document: &'a Value,
    operation: &'a Value,
) -> impl Iterator<Item = (&'a String, &'a Value)> {
    let all = operation
        .get("security")
        .or_else(|| document.get("security"));
    let all = all.and_then(Value::as_array).into_iter().flatten();
    all.filter_map(Value::as_object).flatten()
}

/// Whether a security scheme requires IAM signatures.
pub fn is_sigv4(scheme: &Value) -> bool {
    let kind = scheme["x-amazon-apigateway-authtype"].as_str();
    kind.is_some_and(|kind| kind.eq_ignore_ascii_case("awsSigv4"))
}

/// Returns the authorization type that an operation names itself, such as `AWS_IAM`.
pub fn authorization_type(operation: &Value) -> Option<String> {
    operation["x-amazon-apigateway-auth"]["type"]
        .as_str()
        .map(str::to_ascii_uppercase)
}

/// Returns the endpoint configuration of a document. Swagger has it at the top, and OpenAPI 3 in a
/// server. Source:
/// <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-swagger-extensions-endpoint-configuration.html>
pub fn endpoint_configuration(document: &Value) -> Option<&Value> {
    let servers = document["servers"].as_array().into_iter().flatten();
    let mut candidates = std::iter::once(document).chain(servers);
    candidates.find_map(|candidate| candidate.get(ENDPOINT))
}

/// Returns the `disableExecuteApiEndpoint` flag of an OpenAPI document, if present. Templates may
/// write the flag as a string, so any value other than `false` or `"false"` disables the endpoint.
pub fn disables_default_endpoint(document: &Value) -> Option<bool> {
    let value = endpoint_configuration(document)?.get("disableExecuteApiEndpoint")?;
    let is_false = |text: &str| text.eq_ignore_ascii_case("false");
    Some(value.as_bool() != Some(false) && !value.as_str().is_some_and(is_false))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn references_are_followed_to_their_end() {
        let document = json!({"a": {"$ref": "#/b"}, "b": 1, "c": {"$ref": "#/c"}});
        for (reference, expected) in [("#/a", Some(1)), ("#/c", None), ("#/d", None), ("b", None)] {
            let value = json!({"$ref": reference});
            let found = resolve(&document, &value).map(Value::as_u64);
            assert_eq!(found.ok(), expected.map(Some), "{reference}");
        }
    }

    #[test]
    fn a_variable_is_the_base_path_before_any_url() {
        let url = json!({"url": "https://h/a/b/"});
        let variable = json!({"url": "/", "variables": {"basePath": {"default": "/v"}}});
        for (servers, mode, expected) in [
            (json!([{"url": "https://h/"}, url]), "prepend", "/a/b"),
            (json!([url]), "split", "/b"),
            (json!([url]), "ignore", ""),
            (json!([url, variable]), "prepend", "/v"),
        ] {
            assert_eq!(base_path(&json!({"servers": servers}), mode), expected);
        }
    }
}
