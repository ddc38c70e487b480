//! The rules of static website hosting. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/how-to-page-redirect.html>

use http::StatusCode;

use super::s3::encoded_key;
use super::xml::Element;

/// The `WebsiteConfiguration` of a bucket.
#[derive(Debug)]
pub struct Website(pub Element);

/// A request to a website.
#[derive(Clone, Copy, Debug)]
pub struct PageRequest<'a> {
    /// The scheme and the host, such as `http://b.s3-website.localhost:9000`.
    pub origin: &'a str,
    /// The decoded path without its first slash.
    pub key: &'a str,
}

fn child<'a>(parent: &'a Element, name: &str) -> Option<&'a Element> {
    parent.children.iter().find(|child| child.name == name)
}

fn text<'a>(parent: Option<&'a Element>, name: &str) -> Option<&'a str> {
    // Harmless: a malformed member of the owner's configuration counts as unset, which grants no
    // access.
    parent?.member(name).ok()?
}

impl Website {
    /// Returns the key of the object for a path. A folder has its index document.
    pub fn object_key(&self, key: &str) -> String {
        let suffix = text(child(&self.0, "IndexDocument"), "Suffix");
        let suffix = suffix.filter(|_| key.is_empty() || key.ends_with('/'));
        format!("{key}{}", suffix.unwrap_or_default())
    }

    /// Returns the key of the page for errors.
    pub fn error_key(&self) -> Option<&str> {
        text(child(&self.0, "ErrorDocument"), "Key")
    }

    /// Returns the status and the location of the first redirect rule that applies. `error` is the
    /// status with which reading the object failed, or `None` if the object has not been read yet.
    pub fn redirect(
        &self,
        request: PageRequest<'_>,
        error: Option<StatusCode>,
    ) -> Option<(StatusCode, String)> {
        let rules = child(&self.0, "RoutingRules")
            .into_iter()
            .flat_map(|rules| &rules.children);
        let mut rules = rules.filter_map(|rule| {
            let condition = child(rule, "Condition");
            let code = text(condition, "HttpErrorCodeReturnedEquals");
            let rest = request
                .key
                .strip_prefix(text(condition, "KeyPrefixEquals").unwrap_or_default())?;
            (code == error.as_ref().map(StatusCode::as_str))
                .then_some((child(rule, "Redirect")?, rest))
        });
        let all = child(&self.0, "RedirectAllRequestsTo").map(|redirect| (redirect, request.key));
        let (redirect, rest) = all.or_else(|| rules.next())?;
        let member = |name| text(Some(redirect), name);
        let key = match (member("ReplaceKeyWith"), member("ReplaceKeyPrefixWith")) {
            (Some(key), _) => key.to_owned(),
            (None, Some(prefix)) => format!("{prefix}{}", encoded_key(rest)),
            (None, None) => encoded_key(request.key),
        };
        let (scheme, host) = request.origin.split_once("://")?;
        let (scheme, host) = (
            member("Protocol").unwrap_or(scheme),
            member("HostName").unwrap_or(host),
        );
        let status = member("HttpRedirectCode").and_then(|code| code.parse().ok());
        let status = status
            .filter(StatusCode::is_redirection)
            .unwrap_or(StatusCode::MOVED_PERMANENTLY);
        Some((status, format!("{scheme}://{host}/{key}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_whose_conditions_hold_redirects() {
        let document = "<W><IndexDocument><Suffix>index.html</Suffix></IndexDocument><RoutingRules>
            <RoutingRule><Condition><KeyPrefixEquals>docs/</KeyPrefixEquals></Condition>
                <Redirect><ReplaceKeyPrefixWith>documents/</ReplaceKeyPrefixWith></Redirect></RoutingRule>
            <RoutingRule><Condition><HttpErrorCodeReturnedEquals>404</HttpErrorCodeReturnedEquals></Condition>
                <Redirect><Protocol>https</Protocol><HostName>other</HostName><HttpRedirectCode>307</HttpRedirectCode></Redirect></RoutingRule>
            </RoutingRules></W>";
        let website = Website(Element::parse(document.as_bytes()).unwrap());
        let redirect = |key, error| {
            let found = website.redirect(
                PageRequest {
                    origin: "http://own",
                    key,
                },
                error,
            );
            found.map(|(status, location)| format!("{} {location}", status.as_u16()))
        };
        assert_eq!(
            redirect("docs/a b", None).unwrap(),
            "301 http://own/documents/a%20b"
        );
        assert_eq!(redirect("a", None), None);
        assert_eq!(redirect("a", Some(StatusCode::FORBIDDEN)), None);
        assert_eq!(
            redirect("a", Some(StatusCode::NOT_FOUND)).unwrap(),
            "307 https://other/a"
        );
        assert_eq!(
            ["", "a/", "a"].map(|key| website.object_key(key)),
            ["index.html", "a/index.html", "a"]
        );
    }
}
