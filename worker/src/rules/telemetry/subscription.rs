//! Parses the subscription that an extension requests with `PUT /2022-07-01/telemetry` or `PUT
//! /2020-08-15/logs`, and validates it against AWS's limits.

use serde::Deserialize;
use serde_json::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SubscriptionApi {
    Telemetry,
    /// The Logs API, which the Telemetry API supersedes: "While the Logs API remains fully
    /// functional, we recommend using only the Telemetry API". Its subscribers get fewer event
    /// types, because its clients may not understand the others.
    Logs,
}

impl SubscriptionApi {
    /// "Valid values: 2025-01-29, 2022-12-13, or 2022-07-01" (Lambda Telemetry API reference).
    fn schemas(self) -> &'static [&'static str] {
        match self {
            Self::Telemetry => &["2022-07-01", "2022-12-13", "2025-01-29"],
            Self::Logs => &["2020-08-15", "2021-03-18"],
        }
    }
}

/// Host names of the sandbox itself, where all listeners run.
const HOSTS: [&str; 3] = ["sandbox.localdomain", "sandbox.local", "sandbox"];

/// Kinds of events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum EventCategory {
    Platform,
    /// Lines that the function prints.
    Function,
    /// Lines that extensions print.
    Extension,
}

impl EventCategory {
    /// Returns the category's name in requests and events.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Platform => "platform",
            Self::Function => "function",
            Self::Extension => "extension",
        }
    }

    /// Returns the category's name in the log.
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Platform => "Platform",
            Self::Function => "Function",
            Self::Extension => "Extension",
        }
    }
}

/// The limits of a batch. The batch is sent as soon as one is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Buffering {
    /// The maximum number of events in a batch.
    pub(crate) max_items: usize,
    /// The maximum total size of a batch's events, in bytes.
    pub(crate) max_bytes: usize,
    /// The maximum time that the oldest event of a batch waits, in milliseconds.
    pub(crate) timeout_ms: u64,
}

impl Default for Buffering {
    fn default() -> Self {
        Self {
            max_items: 10_000,
            max_bytes: 256 * 1024,
            timeout_ms: 1_000,
        }
    }
}

/// The endpoint that events are sent to, on the sandbox's loopback.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    /// Each batch is a POST with a JSON array.
    Http {
        /// The listener's port.
        port: u16,
        /// The path and query.
        path: String,
    },
    /// Each event is a line of JSON.
    Tcp {
        /// The listener's port.
        port: u16,
    },
}

impl Destination {
    /// Returns the listener's port.
    pub(crate) fn port(&self) -> u16 {
        match self {
            Self::Http { port, .. } | Self::Tcp { port } => *port,
        }
    }
}

/// The criteria that select which subscribers get an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Audience {
    /// The event category that a subscriber must have subscribed to.
    pub(crate) category: EventCategory,
    /// Whether subscribers of the Logs API get the event too.
    pub(crate) has_logs: bool,
}

/// A validated subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Subscription {
    pub(crate) api: SubscriptionApi,
    /// The categories in the order of the request, each once.
    pub(crate) categories: Vec<EventCategory>,
    /// The limits of a batch.
    pub(crate) buffering: Buffering,
    /// The endpoint that events are sent to.
    pub(crate) destination: Destination,
}

impl Subscription {
    /// Whether the subscription includes events of this audience.
    pub(crate) fn wants(&self, audience: Audience) -> bool {
        let is_known = audience.has_logs || self.api == SubscriptionApi::Telemetry;
        is_known && self.categories.contains(&audience.category)
    }
}

/// The reasons why a subscription is invalid. AWS responds with 400 and the type `ValidationError`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidSubscription {
    /// The body is not a JSON object.
    #[error("Failed to parse the request body as JSON")]
    NotJson,
    /// A member is missing, or has a wrong type or value.
    #[error("Validation error: {member} {rule}")]
    Member {
        /// The member's path.
        member: &'static str,
        /// The rule that the member violates.
        rule: String,
    },
}

fn wrong(member: &'static str, rule: impl Into<String>) -> InvalidSubscription {
    let rule = rule.into();
    InvalidSubscription::Member { member, rule }
}

/// Parses a request body.
pub(crate) fn parse(
    api: SubscriptionApi,
    body: &[u8],
) -> Result<Subscription, InvalidSubscription> {
    let Ok(Value::Object(request)) = hearth_core::json::from_slice(body) else {
        return Err(InvalidSubscription::NotJson);
    };
    let schemas = api.schemas();
    let is_known = match request.get("schemaVersion") {
        Some(schema) => schema.as_str().is_some_and(|s| schemas.contains(&s)),
        None => api == SubscriptionApi::Logs,
    };
    if !is_known {
        return Err(wrong(
            "schemaVersion",
            format!("must be one of {schemas:?}"),
        ));
    }
    Ok(Subscription {
        api,
        categories: categories(request.get("types"))?,
        buffering: buffering(request.get("buffering"))?,
        destination: destination(request.get("destination"))?,
    })
}

fn categories(types: Option<&Value>) -> Result<Vec<EventCategory>, InvalidSubscription> {
    let rule = "must be a list of at least one of platform, function, extension";
    let types = types
        .and_then(Value::as_array)
        .ok_or_else(|| wrong("types", rule))?;
    let mut categories = Vec::new();
    for name in types {
        let category = EventCategory::deserialize(name).map_err(|_| wrong("types", rule))?;
        if !categories.contains(&category) {
            categories.push(category);
        }
    }
    if categories.is_empty() {
        return Err(wrong("types", rule));
    }
    Ok(categories)
}

fn buffering(provided: Option<&Value>) -> Result<Buffering, InvalidSubscription> {
    let default = Buffering::default();
    let provided = match provided {
        None | Some(Value::Null) => return Ok(default),
        Some(Value::Object(provided)) => provided,
        Some(_) => return Err(wrong("buffering", "must be an object")),
    };
    let number = |member: &'static str, name: &str, default: u64, min: u64, max: u64| {
        let Some(value) = provided.get(name) else {
            return Ok(default);
        };
        let number = value.as_u64().filter(|number| (min..=max).contains(number));
        number.ok_or_else(|| wrong(member, format!("must be from {min} to {max}")))
    };
    let size = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
    let (items, bytes) = (default.max_items as u64, default.max_bytes as u64);
    Ok(Buffering {
        max_items: size(number(
            "buffering.maxItems",
            "maxItems",
            items,
            1_000,
            10_000,
        )?),
        max_bytes: size(number(
            "buffering.maxBytes",
            "maxBytes",
            bytes,
            262_144,
            1_048_576,
        )?),
        timeout_ms: number(
            "buffering.timeoutMs",
            "timeoutMs",
            default.timeout_ms,
            25,
            30_000,
        )?,
    })
}

fn destination(provided: Option<&Value>) -> Result<Destination, InvalidSubscription> {
    let provided = provided.and_then(Value::as_object);
    let provided = provided.ok_or_else(|| wrong("destination", "must be an object"))?;
    match provided.get("protocol").and_then(Value::as_str) {
        Some("HTTP") => {
            let uri = provided
                .get("URI")
                .and_then(Value::as_str)
                .unwrap_or_default();
            http(uri)
                .ok_or_else(|| wrong("destination.URI", "must be http://sandbox.localdomain:PORT"))
        }
        Some("TCP") => {
            let port = provided
                .get("port")
                .and_then(Value::as_u64)
                .and_then(|port| u16::try_from(port).ok());
            let port = port.filter(|port| *port > 0);
            let port = port.ok_or_else(|| wrong("destination.port", "must be from 1 to 65535"))?;
            Ok(Destination::Tcp { port })
        }
        _ => Err(wrong("destination.protocol", "must be HTTP or TCP")),
    }
}

fn http(uri: &str) -> Option<Destination> {
    let rest = uri.strip_prefix("http://")?;
    let end = rest.find(['/', '?']).unwrap_or(rest.len());
    let (authority, path) = rest.split_at(end);
    let (host, port) = authority.split_once(':').unwrap_or((authority, "80"));
    let port: u16 = port.parse().ok().filter(|port| *port > 0)?;
    // The path is later written into an HTTP request line, so it must not contain spaces or control
    // characters that would end the line.
    let is_plain = path.bytes().all(|byte| byte.is_ascii_graphic());
    (HOSTS.contains(&host) && is_plain).then(|| Destination::Http {
        port,
        path: if path.starts_with('/') {
            path.to_owned()
        } else {
            format!("/{path}")
        },
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn request() -> Value {
        json!({
            "schemaVersion": "2022-12-13",
            "types": ["platform", "function", "platform"],
            "buffering": {"maxItems": 1_000, "maxBytes": 262_144, "timeoutMs": 25},
            "destination": {"protocol": "HTTP", "URI": "http://sandbox.localdomain:4243/in?x=1"},
        })
    }

    fn parsed(change: impl FnOnce(&mut Value)) -> Result<Subscription, String> {
        let mut request = request();
        change(&mut request);
        parse(SubscriptionApi::Telemetry, request.to_string().as_bytes())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn subscriptions_that_aws_accepts_are_accepted() {
        let subscription = parsed(|_| {}).unwrap();
        assert_eq!(
            subscription.categories,
            [EventCategory::Platform, EventCategory::Function]
        );
        assert_eq!(subscription.buffering.timeout_ms, 25);
        let (port, path) = (4243, "/in?x=1".to_owned());
        assert_eq!(subscription.destination, Destination::Http { port, path });
        for schema in SubscriptionApi::Telemetry.schemas() {
            parsed(|r| r["schemaVersion"] = json!(schema)).unwrap();
        }
        let bare = parsed(|r| {
            r["destination"] = json!({"protocol": "TCP", "port": 9});
            r.as_object_mut().unwrap().remove("buffering");
        });
        let bare = bare.unwrap();
        assert_eq!(bare.destination, Destination::Tcp { port: 9 });
        assert_eq!(
            bare.buffering.max_items, 10_000,
            "as many as can be asked for"
        );
        for uri in [
            "http://sandbox:80",
            "http://sandbox.local:80/",
            "http://sandbox.localdomain",
        ] {
            let taken = parsed(|r| r["destination"]["URI"] = json!(uri)).unwrap();
            let (port, path) = (80, "/".to_owned());
            assert_eq!(taken.destination, Destination::Http { port, path }, "{uri}");
        }
    }

    #[test]
    fn members_out_of_range_are_rejected_by_name() {
        for (member, value) in [
            ("/schemaVersion", json!("2021-03-18")),
            ("/types", json!([])),
            ("/types", json!(["logs"])),
            ("/buffering/maxItems", json!(999)),
            ("/buffering/maxItems", json!(10_001)),
            ("/buffering/maxBytes", json!(262_143)),
            ("/buffering/maxBytes", json!(1_048_577)),
            ("/buffering/timeoutMs", json!(24)),
            ("/buffering/timeoutMs", json!(30_001)),
            ("/buffering/timeoutMs", json!("25")),
            ("/destination/protocol", json!("UDP")),
            ("/destination/URI", json!("http://example.org:80")),
            ("/destination/URI", json!("https://sandbox.localdomain:80")),
            (
                "/destination/URI",
                json!("http://sandbox.localdomain:80/ HTTP/1.1\r\n"),
            ),
            ("/destination/URI", json!("http://sandbox.localdomain:0")),
        ] {
            let name = member.trim_start_matches('/').replace('/', ".");
            let error = parsed(|r| *r.pointer_mut(member).unwrap() = value.clone()).unwrap_err();
            assert!(error.contains(&name), "{member} = {value}: {error}");
        }
        assert_eq!(
            parse(SubscriptionApi::Telemetry, b"[]"),
            Err(InvalidSubscription::NotJson)
        );
    }

    /// New Relic's extension sends this request, which names no schema version.
    #[test]
    fn the_logs_api_has_schemas_of_its_own_and_needs_none_named() {
        let of_schema = |schema: Option<&str>| {
            let mut request = request();
            request.as_object_mut().unwrap().remove("schemaVersion");
            if let Some(schema) = schema {
                request["schemaVersion"] = schema.into();
            }
            parse(SubscriptionApi::Logs, request.to_string().as_bytes())
        };
        for schema in [None, Some("2020-08-15"), Some("2021-03-18")] {
            assert_eq!(
                of_schema(schema).unwrap().api,
                SubscriptionApi::Logs,
                "{schema:?}"
            );
        }
        assert!(of_schema(Some("2022-07-01")).is_err());
    }
}
