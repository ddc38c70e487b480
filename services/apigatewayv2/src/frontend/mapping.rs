//! Expressions and parameter mapping: how an integration modifies requests and responses. Source:
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/http-api-parameter-mapping.html>

use std::collections::BTreeMap;

use bytes::Bytes;
use hearth_aws_protocol::proxy::request;
use http::header::{HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode, Uri};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::request::RoutedRequest;

/// The characters left unescaped in query names and values.
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The maximum size of an expanded expression. A limit is needed because an expression may contain
/// several variables, each of which may be the whole body.
const EXPANDED_MAX_BYTES: usize = 1 << 20;

/// Returns a text with its expressions replaced: `$request.header.a`, or `a${context.stage}b`. An
/// unknown variable expands to an empty string. Returns `None` if the result is too long.
pub(crate) fn expand(text: &str, variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    if let Some(name) = text.strip_prefix('$')
        && !name.starts_with('{')
    {
        return Some(variable(name).unwrap_or_default());
    }
    let mut expanded = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("${") {
        let Some((name, after)) = after.split_once('}') else {
            break;
        };
        expanded.push_str(before);
        expanded.push_str(&variable(name).unwrap_or_default());
        if expanded.len() > EXPANDED_MAX_BYTES {
            return None;
        }
        rest = after;
    }
    Some(expanded + rest)
}

/// Returns the value at `path` in a JSON body. For the expression `$request.body.a.b[0]`, `path` is
/// `a.b[0]`.
pub(crate) fn part_of_body(body: &[u8], path: &str) -> Option<String> {
    let pointer: String = path
        .split(['.', '['])
        .map(|step| format!("/{}", step.trim_end_matches(']')))
        .collect();
    // Harmless: a body that is not JSON has no members to select.
    let body: Value = hearth_core::json::from_slice(body).ok()?;
    Some(match body.pointer(&pointer)? {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    })
}

impl RoutedRequest<'_> {
    /// Returns the value of a variable in an expression.
    pub(crate) fn variable(&self, name: &str) -> Option<String> {
        if let Some(name) = name.strip_prefix("context.") {
            return self.context(name);
        }
        if let Some(name) = name.strip_prefix("stageVariables.") {
            return self.stage.variables.get(name).cloned();
        }
        let name = name.strip_prefix("request.")?;
        if let Some(name) = name.strip_prefix("header.") {
            return self.header(&HeaderName::try_from(name).ok()?);
        }
        if let Some(name) = name.strip_prefix("querystring.") {
            let query = self.parts.uri.query().unwrap_or_default();
            return request::parameters(query).remove(name);
        }
        if let Some(name) = name.strip_prefix("path.") {
            return self.path_parameters.get(name).cloned();
        }
        if let Some(path) = name.strip_prefix("body.") {
            return part_of_body(&self.body, path);
        }
        match name {
            "path" => Some(request::percent_decoded(self.address.rest.as_bytes())),
            "body" => Some(String::from_utf8_lossy(&self.body).into_owned()),
            _ => None,
        }
    }

    /// Applies an integration's request mappings. `None` if a value is too long.
    pub(crate) fn change(&mut self, changes: &BTreeMap<String, String>) -> Option<()> {
        for (target, expression) in changes {
            let value = expand(expression, |name| self.variable(name))?;
            let Some((action, target)) = target.split_once(':') else {
                continue;
            };
            if let Some(name) = target.strip_prefix("header.") {
                change_header(&mut self.parts.headers, action, name, &value);
            } else if let Some(name) = target.strip_prefix("querystring.") {
                self.change_query(action, name, &value)?;
            } else if (action, target) == ("overwrite", "path") {
                let path = format!("/{}", value.trim_start_matches('/'));
                self.address.path.clone_from(&path);
                self.address.rest = path;
                self.address.stage_path = None;
            }
        }
        Some(())
    }

    /// Returns `None` if the URL gets too long. The request must then fail, because its query still
    /// has the client's value.
    fn change_query(&mut self, action: &str, name: &str, value: &str) -> Option<()> {
        let query = self.parts.uri.query().unwrap_or_default();
        let of = |pair: &str| {
            let name = pair.split('=').next().unwrap_or_default();
            request::percent_decoded(name.as_bytes())
        };
        let is_retained =
            |pair: &&str| !pair.is_empty() && (action == "append" || of(pair) != name);
        let mut pairs: Vec<String> = query
            .split('&')
            .filter(is_retained)
            .map(str::to_owned)
            .collect();
        if action != "remove" {
            let encoded = |text| utf8_percent_encode(text, IN_QUERY).to_string();
            pairs.push(format!("{}={}", encoded(name), encoded(value)));
        }
        let path = self.parts.uri.path();
        self.parts.uri = format!("{path}?{}", pairs.join("&")).parse::<Uri>().ok()?;
        Some(())
    }

    /// Applies an integration's response mappings. `None` if a value is too long.
    pub(crate) fn map_response(
        &self,
        response: &mut Response<Bytes>,
        changes: &BTreeMap<String, String>,
    ) -> Option<()> {
        let (sent, body) = (response.headers().clone(), response.body().clone());
        let variable = |name: &str| {
            let Some(name) = name.strip_prefix("response.") else {
                return self.variable(name);
            };
            if let Some(name) = name.strip_prefix("header.") {
                let name = HeaderName::try_from(name).ok()?;
                return sent
                    .contains_key(&name)
                    .then(|| request::joined(&sent, &name));
            }
            match name.strip_prefix("body.") {
                Some(path) => part_of_body(&body, path),
                None => (name == "body").then(|| String::from_utf8_lossy(&body).into_owned()),
            }
        };
        for (target, expression) in changes {
            let value = expand(expression, variable)?;
            let Some((action, target)) = target.split_once(':') else {
                continue;
            };
            if let Some(name) = target.strip_prefix("header.") {
                change_header(response.headers_mut(), action, name, &value);
            } else if (action, target) == ("overwrite", "statuscode") {
                let status = value.parse().ok().filter(|status| *status >= 200);
                // Harmless: a mapping to an invalid status leaves the integration's status.
                let status = status.and_then(|status: u16| StatusCode::from_u16(status).ok());
                if let Some(status) = status {
                    *response.status_mut() = status;
                }
            }
        }
        Some(())
    }
}

fn change_header(headers: &mut HeaderMap, action: &str, name: &str, value: &str) {
    let (Ok(name), Ok(value)) = (
        HeaderName::try_from(name),
        HeaderValue::from_bytes(value.as_bytes()),
    ) else {
        return;
    };
    match action {
        "append" => drop(headers.append(name, value)),
        "overwrite" => drop(headers.insert(name, value)),
        "remove" => drop(headers.remove(name)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_stand_alone_or_in_a_text() {
        let variable = |name: &str| (name == "context.a").then(|| "1".to_owned());
        for (text, expected) in [
            ("$context.a", "1"),
            ("$context.b", ""),
            ("x${context.a}y${context.b}z", "x1yz"),
            ("${context.a", "${context.a"),
            ("plain $5", "plain $5"),
        ] {
            assert_eq!(expand(text, variable).unwrap(), expected, "{text}");
        }
        let long = |_: &str| Some("a".repeat(EXPANDED_MAX_BYTES));
        assert_eq!(expand("${a}${a}", long), None);
    }

    #[test]
    fn a_part_of_a_body_is_found_by_its_path() {
        let body = br#"{"a": {"b": [{"c": "x"}, 2]}}"#;
        let part = |path| part_of_body(body, path);
        assert_eq!(part("a.b[0].c").as_deref(), Some("x"));
        assert_eq!(part("a.b[1]").as_deref(), Some("2"));
        assert_eq!(part("a.c"), None);
    }
}
