//! The event that a function receives for a request at its URL: "the same schema as the Amazon API
//! Gateway payload format version 2.0". All data from the client becomes text, and bytes that are
//! not UTF-8 are replaced. Source:
//! <https://docs.aws.amazon.com/lambda/latest/dg/urls-invocation.html>

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;
use hearth_aws_protocol::proxy::request::{self, Connection};
use http::header::{AUTHORIZATION, USER_AGENT};
use http::request::Parts;
use serde::Serialize;

use super::address::FunctionUrlTarget;
use hearth_kit::Caller;

/// A placeholder: "Function URLs don't use this parameter."
const DEFAULT: &str = "$default";

/// The signer of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Signer {
    pub(crate) caller: Caller,
    pub(crate) access_key_id: String,
}

/// A request to a function URL.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UrlRequestInfo<'a> {
    pub(crate) address: &'a FunctionUrlTarget,
    pub(crate) parts: &'a Parts,
    pub(crate) body: &'a [u8],
    /// The id of the invocation.
    pub(crate) request_id: &'a str,
    /// "The source IP address of the immediate TCP connection making the request."
    pub(crate) source: IpAddr,
    pub(crate) unix_ms: u64,
    /// The signer, if the URL requires signatures.
    pub(crate) signer: Option<&'a Signer>,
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
    /// "Lambda sets this to null". It is absent where no signature is required.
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

/// The signer in the event. For the root, the ids are the account's number, as on AWS.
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
    /// The decoded path with one slash in front, unlike `rawPath`.
    path: String,
    protocol: &'static str,
    source_ip: String,
    user_agent: String,
}

/// Returns the event.
pub(crate) fn document(asked: &UrlRequestInfo<'_>) -> Bytes {
    let UrlRequestInfo { address, parts, .. } = asked;
    let query = parts.uri.query().unwrap_or_default();
    let (body, is_base64_encoded) = request::body(&parts.headers, asked.body);
    let event = Event {
        version: "2.0",
        route_key: DEFAULT,
        raw_path: &address.path,
        raw_query_string: query,
        cookies: request::cookies(&parts.headers),
        headers: headers(asked),
        query_string_parameters: request::parameters(query),
        request_context: context(asked),
        body,
        is_base64_encoded,
    };
    let text = serde_json::to_vec(&event);
    text.expect("maps with text as keys can be written").into()
}

fn context<'a>(asked: &UrlRequestInfo<'a>) -> EventRequestContext<'a> {
    let UrlRequestInfo {
        address,
        parts,
        signer,
        ..
    } = asked;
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
            source_ip: asked.source.to_canonical().to_string(),
            user_agent: request::joined(&parts.headers, &USER_AGENT),
        },
        request_id: asked.request_id,
        route_key: DEFAULT,
        stage: DEFAULT,
        time: request::format_request_time(asked.unix_ms),
        time_epoch: asked.unix_ms,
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

/// Returns all headers but the verified signature, with the headers that an AWS proxy adds. Cookies
/// are here as well as in their own member, because AWS's `lambdaurl` for Go reads them here.
fn headers<'a>(asked: &UrlRequestInfo<'a>) -> BTreeMap<&'a str, String> {
    let connection = Connection {
        domain: &asked.address.domain,
        port: asked.address.port,
        source: asked.source,
    };
    let verified = asked.signer.map(|_| AUTHORIZATION);
    request::headers(&asked.parts.headers, connection, verified.as_slice())
}

#[cfg(test)]
#[path = "event_tests.rs"]
mod tests;
