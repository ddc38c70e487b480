//! CORS for function URLs that have a CORS configuration. Preflight requests are handled without
//! invoking the function.

use hearth_aws_protocol::cors::{CorsRequest, CorsRule};
use hearth_core::attached::Cors;
use http::HeaderMap;

/// Adds the configured CORS headers to a response.
pub fn apply(cors: &Cors, request: &CorsRequest, response: &mut HeaderMap) {
    let list = |list: &Option<Vec<String>>| list.iter().flatten().cloned().collect();
    let rule = CorsRule {
        origins: list(&cors.origins),
        methods: list(&cors.methods),
        headers: list(&cors.headers),
        exposed: list(&cors.exposed),
        has_credentials: cors.credentials == Some(true),
        max_age_s: cors.max_age_s.map(i64::from),
    };
    rule.apply_to_function_url(request, response);
}
