//! The validation of a bucket's CORS rules and of its website. Gateways also use it for the buckets
//! of external servers. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketWebsite.html>

use hearth_aws_protocol::xml::{Element, malformed};
use hearth_aws_protocol::{ApiError, ErrorCode};

const CORS_RULES_MAX: usize = 100;
const ROUTING_RULES_MAX: usize = 50;
const METHODS: [&str; 5] = ["DELETE", "GET", "HEAD", "POST", "PUT"];

fn children<'a>(parent: &'a Element, name: &'a str) -> impl Iterator<Item = &'a Element> {
    parent.children.iter().filter(move |one| one.name == name)
}

fn has(parent: &Element, name: &str) -> bool {
    children(parent, name).next().is_some()
}

fn reject(code: &'static str, text: impl Into<String>) -> Result<(), ApiError> {
    Err(ApiError::new(ErrorCode::new(code, 400), text))
}

/// Validates a `CORSConfiguration`.
///
/// # Errors
/// AWS's error for the first invalid rule.
pub fn validate_cors(rules: &Element) -> Result<(), ApiError> {
    rules.check_child_names(&["CORSRule"])?;
    let is_complete = |rule: &Element| has(rule, "AllowedOrigin") && has(rule, "AllowedMethod");
    let rules = &rules.children;
    if !(1..=CORS_RULES_MAX).contains(&rules.len()) || !rules.iter().all(is_complete) {
        return Err(malformed());
    }
    let mut methods = rules.iter().flat_map(|one| children(one, "AllowedMethod"));
    match methods.find(|method| !METHODS.contains(&&*method.text)) {
        Some(Element { text, .. }) => reject(
            "InvalidRequest",
            format!("Found unsupported HTTP method in CORS config. Unsupported method is {text}"),
        ),
        None => Ok(()),
    }
}

fn validate_redirect(redirect: &Element) -> Result<(), ApiError> {
    if has(redirect, "ReplaceKeyPrefixWith") && has(redirect, "ReplaceKeyWith") {
        let text = "You can only define ReplaceKeyPrefix or ReplaceKey but not both.";
        return reject("InvalidRequest", text);
    }
    match redirect.member("Protocol")? {
        None | Some("http" | "https") => Ok(()),
        Some(_) => reject(
            "InvalidRequest",
            "Invalid protocol, protocol can be http or https. If not defined the protocol will be \
             selected automatically.",
        ),
    }
}

/// Validates a `WebsiteConfiguration`.
///
/// # Errors
/// AWS's error for the first invalid member.
pub fn validate_website(website: &Element) -> Result<(), ApiError> {
    if let Some(redirect) = children(website, "RedirectAllRequestsTo").next() {
        if website.children.len() > 1 {
            let text =
                "RedirectAllRequestsTo cannot be provided in conjunction with other Routing Rules.";
            return reject("InvalidArgument", text);
        }
        return validate_redirect(redirect);
    }
    let Some(index) = children(website, "IndexDocument").next() else {
        let text =
            "A value for IndexDocument Suffix must be provided if RedirectAllRequestsTo is empty";
        return reject("InvalidArgument", text);
    };
    if index
        .member("Suffix")?
        .is_none_or(|suffix| suffix.is_empty() || suffix.contains('/'))
    {
        return reject(
            "InvalidArgument",
            "The IndexDocument Suffix is not well formed",
        );
    }

    for rules in children(website, "RoutingRules") {
        if !(1..=ROUTING_RULES_MAX).contains(&rules.children.len()) {
            return Err(malformed());
        }
        for rule in &rules.children {
            children(rule, "Redirect").try_for_each(validate_redirect)?;
            if children(rule, "Condition").any(|condition| condition.children.is_empty()) {
                let text = "Condition cannot be empty. To redirect all requests without a \
                    condition, the condition element shouldn't be present.";
                return reject("InvalidRequest", text);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(validate: fn(&Element) -> Result<(), ApiError>, content: &str) -> &'static str {
        let document = Element::parse(format!("<A>{content}</A>").as_bytes()).unwrap();
        validate(&document).map_or_else(|error| error.code().name, |()| "")
    }

    #[test]
    fn a_cors_rule_has_an_origin_and_known_methods() {
        let origin = "<AllowedOrigin>*</AllowedOrigin>";
        for (origin, method, expected) in [
            (origin, "GET", ""),
            (origin, "PATCH", "InvalidRequest"),
            ("", "GET", "MalformedXML"),
        ] {
            let rule =
                format!("<CORSRule>{origin}<AllowedMethod>{method}</AllowedMethod></CORSRule>");
            assert_eq!(code(validate_cors, &rule), expected, "{rule}");
        }
    }

    #[test]
    fn a_website_has_an_index_or_only_a_redirect() {
        let index = |suffix| format!("<IndexDocument><Suffix>{suffix}</Suffix></IndexDocument>");
        let redirect = "<RedirectAllRequestsTo><HostName>h</HostName></RedirectAllRequestsTo>";
        let rule = |content| index("i") + &format!("<RoutingRules><R>{content}</R></RoutingRules>");
        for (content, expected) in [
            (index("index.html"), ""),
            (redirect.to_owned(), ""),
            (rule("<Redirect><Protocol>https</Protocol></Redirect>"), ""),
            (String::new(), "InvalidArgument"),
            (index("/index.html"), "InvalidArgument"),
            (index("index.html") + redirect, "InvalidArgument"),
            (
                rule("<Redirect><Protocol>ftp</Protocol></Redirect>"),
                "InvalidRequest",
            ),
            (rule("<Condition/>"), "InvalidRequest"),
            (index("i") + "<RoutingRules/>", "MalformedXML"),
        ] {
            assert_eq!(code(validate_website, &content), expected, "{content}");
        }
    }
}
