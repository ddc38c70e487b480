//! The event that a function receives for a request at its URL: "the same schema as the Amazon API
//! Gateway payload format version 2.0". All data from the client becomes text, and bytes that are
//! not UTF-8 are replaced. Source:
//! <https://docs.aws.amazon.com/lambda/latest/dg/urls-invocation.html>

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;
use hearth_aws_protocol::proxy::request::{self, Connection};
use hearth_kit::Caller;
use http::header::{AUTHORIZATION, USER_AGENT};
use http::request::Parts;
use serde::Serialize;

use super::address::FunctionUrlTarget;

/// The constant value of the event fields of which AWS says: "Function URLs don't use this
/// parameter."
const DEFAULT: &str = "$default";

/// The IAM identity that signed a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signer {
    pub caller: Caller,
    pub access_key_id: String,
}

/// A request to a function URL.
#[derive(Clone, Copy, Debug)]
pub struct UrlRequestInfo<'a> {
    pub address: &'a FunctionUrlTarget,
    pub parts: &'a Parts,
    pub body: &'a [u8],
    /// The id of the invocation.
    pub request_id: &'a str,
    /// "The source IP address of the immediate TCP connection making the request."
    pub source: IpAddr,
    pub unix_ms: u64,
    /// The signer, if the URL requires signatures.
    pub signer: Option<&'a Signer>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Event<'a> {
    version: &'static str,
    route_key: &'static str,
    raw_path: &'a str,
    raw_query_string: &'a str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    cookies: Vec<String>,
    headers: BTreeMap<&'a str, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    query_string_parameters: BTreeMap<String, String>,
    request_context: EventRequestContext<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<Cow<'a, str>>,
    is_base64_encoded: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct EventRequestContext<'a> {
    account_id: &'a str,
    api_id: &'a str,
    /// Null for a URL that requires signatures ("Lambda sets this to null"), and omitted for other
    /// URLs.
    #[serde(skip_serializing_if = "Option::is_none")]
    authentication: Option<()>,
    #[serde(skip_serializing_if = "Option::is_none")]
    authorizer: Option<Authorizer<'a>>,
    domain_name: &'a str,
    domain_prefix: &'a str,
    http: HttpDescription<'a>,
    request_id: &'a str,
    route_key: &'static str,
    stage: &'static str,
    time: String,
    time_epoch: u64,
}

#[derive(Serialize)]
struct Authorizer<'a> {
    iam: IamAuthorizerInfo<'a>,
}

/// The signer's identity as it appears in the event. For the root user, the ids are the account id,
/// as on AWS.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct IamAuthorizerInfo<'a> {
    access_key: &'a str,
    account_id: &'a str,
    caller_id: String,
    cognito_identity: (),
    principal_org_id: (),
    user_arn: String,
    user_id: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct HttpDescription<'a> {
    method: &'a str,
    /// The percent-decoded path with exactly one leading slash. `rawPath` has the path as it was
    /// sent.
    path: String,
    protocol: &'static str,
    source_ip: String,
    user_agent: String,
}

/// Builds the JSON event that the function receives for a request.
pub fn document(request: &UrlRequestInfo<'_>) -> Bytes {
    let UrlRequestInfo { address, parts, .. } = request;
    let query = parts.uri.query().unwrap_or_default();
    let (body, is_base64_encoded) = request::body(&parts.headers, request.body);
    let event = Event {
        version: "2.0",
        route_key: DEFAULT,
        raw_path: &address.path,
        raw_query_string: query,
        cookies: request::cookies(&parts.headers),
        headers: headers(request),
        query_string_parameters: request::parameters(query),
        request_context: context(request),
        body,
        is_base64_encoded,
    };
    let text = serde_json::to_vec(&event);
    text.expect("maps with text as keys can be written").into()
}

fn context<'a>(request: &UrlRequestInfo<'a>) -> EventRequestContext<'a> {
    let UrlRequestInfo {
        address,
        parts,
        signer,
        ..
    } = request;
    EventRequestContext {
        account_id: signer.map_or("anonymous", |signer| signer.caller.account.as_str()),
        api_id: &address.id,
        authentication: signer.map(|_| ()),
        authorizer: signer.map(|signer| Authorizer { iam: iam(signer) }),
        domain_name: &address.domain,
        domain_prefix: &address.id,
        http: HttpDescription {
            method: parts.method.as_str(),
            path: request::decoded_path(&address.path),
            protocol: request::protocol(parts.version),
            source_ip: request.source.to_canonical().to_string(),
            user_agent: request::joined(&parts.headers, &USER_AGENT),
        },
        request_id: request.request_id,
        route_key: DEFAULT,
        stage: DEFAULT,
        time: request::format_request_time(request.unix_ms),
        time_epoch: request.unix_ms,
    }
}

fn iam(signer: &Signer) -> IamAuthorizerInfo<'_> {
    let caller = &signer.caller;
    IamAuthorizerInfo {
        access_key: &signer.access_key_id,
        account_id: caller.account.as_str(),
        caller_id: caller.user_id(),
        cognito_identity: (),
        principal_org_id: (),
        user_arn: caller.arn(),
        user_id: caller.user_id(),
    }
}

/// Returns the event's headers: the request's headers without the verified signature, plus those
/// that AWS's proxy adds. Cookies stay in the headers although the event has a separate member for
/// them, because AWS's `lambdaurl` package for Go reads them from the headers.
fn headers<'a>(request: &UrlRequestInfo<'a>) -> BTreeMap<&'a str, String> {
    let connection = Connection {
        domain: &request.address.domain,
        port: request.address.port,
        source: request.source,
    };
    let verified = request.signer.map(|_| AUTHORIZATION);
    request::headers(&request.parts.headers, connection, verified.as_slice())
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use http::{HeaderValue, Request};
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn parts(request: http::request::Builder) -> Parts {
        request.body(()).unwrap().into_parts().0
    }

    fn event(parts: &Parts, body: &[u8], signer: Option<&Signer>) -> Value {
        event_from([192, 0, 2, 7].into(), parts, body, signer)
    }

    fn event_from(source: IpAddr, parts: &Parts, body: &[u8], signer: Option<&Signer>) -> Value {
        let host = parts
            .headers
            .get("host")
            .map_or("a.lambda-url.r.d", |host| host.to_str().unwrap());
        let address = crate::function_url::address::from_host(&parts.uri, host, "r", "")
            .or_else(|| crate::function_url::address::from_path(&parts.uri, host))
            .unwrap();
        let request = UrlRequestInfo {
            address: &address,
            parts,
            body,
            request_id: "id-1",
            source,
            unix_ms: 1_659_687_267_312,
            signer,
        };
        serde_json::from_slice(&document(&request)).unwrap()
    }

    /// An IPv6 socket reports an IPv4 client as an IPv4-mapped IPv6 address, but the event must
    /// show the plain IPv4 address.
    #[test]
    fn a_mapped_address_is_written_as_the_ipv4_address_that_it_is() {
        let source = "::ffff:192.0.2.7".parse().unwrap();
        let event = event_from(source, &parts(Request::get("/")), b"", None);
        assert_eq!(event["requestContext"]["http"]["sourceIp"], "192.0.2.7");
        assert_eq!(event["headers"]["x-forwarded-for"], "192.0.2.7");
    }

    #[test]
    fn a_request_becomes_the_documented_event() {
        let request = Request::post("/my/p%20ath?b=2&a=1&a=x%2Fy+z&c")
            .header("Host", "a.lambda-url.r.d:9100")
            .header("Cookie", "one=1; two=2")
            .header("Cookie", "three=3")
            .header("X-A", "1")
            .header("X-A", "2")
            .header("Content-Type", "application/json; charset=utf-8")
            .header("User-Agent", "agent")
            .header("Connection", "keep-alive");
        assert_eq!(
            event(&parts(request), "{\"ä\":1}".as_bytes(), None),
            json!({
                "version": "2.0",
                "routeKey": "$default",
                "rawPath": "/my/p%20ath",
                "rawQueryString": "b=2&a=1&a=x%2Fy+z&c",
                "cookies": ["one=1", "two=2", "three=3"],
                "headers": {
                    "host": "a.lambda-url.r.d:9100",
                    "cookie": "one=1; two=2; three=3",
                    "x-a": "1,2",
                    "content-type": "application/json; charset=utf-8",
                    "user-agent": "agent",
                    "x-forwarded-for": "192.0.2.7",
                    "x-forwarded-port": "9100",
                    "x-forwarded-proto": "http",
                },
                "queryStringParameters": { "a": "1,x/y z", "b": "2", "c": "" },
                "requestContext": {
                    "accountId": "anonymous",
                    "apiId": "a",
                    "domainName": "a.lambda-url.r.d",
                    "domainPrefix": "a",
                    "http": {
                        "method": "POST",
                        "path": "/my/p ath",
                        "protocol": "HTTP/1.1",
                        "sourceIp": "192.0.2.7",
                        "userAgent": "agent",
                    },
                    "requestId": "id-1",
                    "routeKey": "$default",
                    "stage": "$default",
                    "time": "05/Aug/2022:08:14:27 +0000",
                    "timeEpoch": 1_659_687_267_312_u64,
                },
                "body": "{\"ä\":1}",
                "isBase64Encoded": false,
            })
        );
    }

    /// Only the path in the request context is normalized. `rawPath` stays as it was sent.
    #[test]
    fn the_path_of_the_context_is_decoded_and_has_one_slash_in_front() {
        for (sent, path) in [
            ("/", "/"),
            ("//", "/"),
            ("//pa2%25Fth/1", "/pa2%Fth/1"),
            ("/a//b%2Fc/", "/a//b/c/"),
            ("/a+b", "/a+b"),
            ("/%FF", "/\u{FFFD}"),
        ] {
            let event = event(&parts(Request::get(sent)), b"", None);
            assert_eq!(event["rawPath"], sent);
            assert_eq!(event["requestContext"]["http"]["path"], path, "{sent}");
        }
    }

    #[test]
    fn missing_parts_are_absent_and_addresses_of_proxies_are_kept() {
        let request = Request::get("/")
            .header("x-forwarded-for", "203.0.113.9")
            .header("x-forwarded-proto", "https");
        let event = event(&parts(request), b"", None);
        for absent in ["cookies", "queryStringParameters", "body"] {
            assert!(event.get(absent).is_none(), "{absent}");
        }
        assert_eq!(
            (&event["rawQueryString"], &event["isBase64Encoded"]),
            (&json!(""), &json!(false))
        );
        let headers = json!({
            "host": "a.lambda-url.r.d",
            "x-forwarded-for": "203.0.113.9, 192.0.2.7",
            "x-forwarded-port": "443",
            "x-forwarded-proto": "https",
        });
        assert_eq!(event["headers"], headers);
    }

    #[test]
    fn the_event_names_the_signer() {
        let signer = Signer {
            caller: hearth_kit::Caller::root("123456789012".parse().unwrap()),
            access_key_id: "AKID".into(),
        };
        let event = event(&parts(Request::get("/")), b"", Some(&signer));
        let context = &event["requestContext"];
        assert_eq!(context["accountId"], "123456789012");
        assert_eq!(context.get("authentication"), Some(&Value::Null));
        let iam = json!({
            "accessKey": "AKID",
            "accountId": "123456789012",
            "callerId": "123456789012",
            "cognitoIdentity": null,
            "principalOrgId": null,
            "userArn": "arn:aws:iam::123456789012:root",
            "userId": "123456789012",
        });
        assert_eq!(context["authorizer"], json!({ "iam": iam }));
    }

    #[test]
    fn bodies_are_text_only_where_their_type_says_so_and_they_are() {
        for (kind, body, encoded) in [
            (Some("text/plain"), &b"a"[..], false),
            (Some("TEXT/HTML;charset=utf-8"), b"a", false),
            (Some("application/json"), b"{}", false),
            (Some("application/problem+json"), b"{}", false),
            (Some("image/svg+xml"), b"<a/>", false),
            (Some("application/xml"), b"<a/>", false),
            (Some("application/x-www-form-urlencoded"), b"a=1", true),
            (Some("application/octet-stream"), b"a", true),
            (Some("text/plain"), b"\xff\x00", true),
            (None, b"a", true),
        ] {
            let mut request = Request::post("/");
            if let Some(kind) = kind {
                request = request.header("content-type", kind);
            }
            let event = event(&parts(request), body, None);
            assert_eq!(event["isBase64Encoded"], encoded, "{kind:?} {body:?}");
            let got = event["body"].as_str().unwrap();
            if encoded {
                assert_eq!(STANDARD.decode(got).unwrap(), body);
            } else {
                assert_eq!(got.as_bytes(), body);
            }
        }
    }

    proptest! {
        #[test]
        fn nothing_that_a_client_sends_is_too_much(
            value in proptest::collection::vec(any::<u8>().prop_filter("of a header", |b| *b == 9 || *b >= 32 && *b != 127), 0..40),
            query in "[ -~&&[^#\"<>`{}\\\\^| ]]{0,40}",
            body in proptest::collection::vec(any::<u8>(), 0..40),
        ) {
            let value = HeaderValue::from_bytes(&value).unwrap();
            let mut parts = parts(Request::post(format!("/x?{query}")));
            for name in ["cookie", "user-agent", "x-a", "content-type", "x-forwarded-for", "x-forwarded-proto"] {
                parts.headers.append(name, value.clone());
                parts.headers.append(name, value.clone());
            }
            let event = event(&parts, &body, None);
            prop_assert_eq!(&event["rawQueryString"], &json!(query));
        }
    }
}
