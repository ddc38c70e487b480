//! The rule that S3 rejects unsigned `x-amz-*` headers. Otherwise the holder of a presigned URL
//! could turn an upload into a copy. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/API/sig-v4-header-based-auth.html>

use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::sigv4::CONTENT_SHA256;
use http::header::AUTHORIZATION;
use http::request::Parts;
use percent_encoding::percent_decode_str;

/// Rejects a request with an `x-amz-*` header that its signature of version 4 does not cover.
pub(super) fn reject(parts: &Parts) -> Result<(), ApiError> {
    let lists = signed_lists(parts);
    let is_signed = |name: &str| {
        let has_name = |list: &String| list.split(';').any(|one| one.eq_ignore_ascii_case(name));
        !lists.is_empty() && lists.iter().all(has_name)
    };
    let mut names = parts.headers.keys().map(|name| name.as_str());
    // `x-amz-content-sha256` need not be among the signed headers, because every signature covers
    // the payload digest anyway.
    match names
        .find(|name| name.starts_with("x-amz-") && *name != CONTENT_SHA256 && !is_signed(name))
    {
        None => Ok(()),
        Some(name) => Err(ApiError::access_denied(format!(
            "There were headers present in the request which were not signed: {name}"
        ))),
    }
}

/// Returns every list of signed headers in a request. The verifier uses only one of the lists, so a
/// header counts as signed only if all of them name it.
fn signed_lists(parts: &Parts) -> Vec<String> {
    if let Some(header) = parts.headers.get(AUTHORIZATION) {
        // Harmless: without a list, no header counts as signed.
        let lists = header.to_str().unwrap_or("").split("SignedHeaders=");
        let lists = lists.skip(1).filter_map(|rest| rest.split(',').next());
        return lists.map(|list| list.trim().to_owned()).collect();
    }
    let decoded = |text| percent_decode_str(text).decode_utf8_lossy();
    let pairs = parts.uri.query().unwrap_or_default().split('&');
    let pairs = pairs.filter_map(|pair| pair.split_once('='));
    let lists = pairs.filter(|(name, _)| decoded(name) == "X-Amz-SignedHeaders");
    lists.map(|(_, list)| decoded(list).into_owned()).collect()
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    #[test]
    fn a_second_list_signs_nothing() {
        let both = "SignedHeaders=host;x-amz-acl";
        for (query, authorization, is_accepted) in [
            ("X-Amz-SignedHeaders=host%3Bx-amz-acl", None, true),
            ("X-Amz-SignedHeaders=host", None, false),
            ("", Some(format!("A {both}, Signature=0")), true),
            ("", Some(format!("A {both}, SignedHeaders=host")), false),
            (
                "X-Amz-SignedHeaders=x-amz-acl",
                Some("A SignedHeaders=host".to_owned()),
                false,
            ),
        ] {
            let mut request = Request::put(format!("/b/k?{query}")).header("x-amz-acl", "private");
            if let Some(value) = &authorization {
                request = request.header(AUTHORIZATION, value);
            }
            let (parts, ()) = request.body(()).unwrap().into_parts();
            assert_eq!(
                reject(&parts).is_ok(),
                is_accepted,
                "{query} {authorization:?}"
            );
        }
    }
}
