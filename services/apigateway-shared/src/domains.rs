//! The custom domains that an account may create. The gateway decides which requests reach them
//! (`gateway/src/http/hosts.rs`).

use hearth_kit::Context;

/// The kinds of documents that hold custom domains: of REST APIs, of HTTP and WebSocket APIs, and
/// of user pools.
const KINDS: [&str; 3] = ["apigateway/domain", "apigatewayv2/domain", "cognito/domain"];
/// The longest DNS name.
const NAME_MAX: usize = 253;

/// The reason why an account cannot have a domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DomainError {
    /// The name is not a DNS name with at least two labels.
    Invalid,
    /// Clients reach the cluster itself at this name.
    Reserved,
    /// Another account or another service has the name.
    Taken,
}

/// Checks that the caller's account may store a domain as a document of `kind`. `name` is in lower
/// case, and may start with `*.`.
///
/// # Errors
/// The account cannot have the domain.
pub fn check_name(cx: &Context, kind: &str, name: &str) -> Result<(), DomainError> {
    let is_label = |label: &str| {
        !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    let host = name.strip_prefix("*.").unwrap_or(name);
    if name.len() > NAME_MAX || !host.contains('.') || !host.split('.').all(is_label) {
        return Err(DomainError::Invalid);
    }
    if cx.is_cluster_domain(name) {
        return Err(DomainError::Reserved);
    }
    // Also check for a wildcard domain that covers this name. An exact name takes precedence, so it
    // would steal requests from the wildcard's owner.
    let (_, parent) = name.split_once('.').unwrap_or_default();
    let wildcard = format!("*.{parent}");
    let mirror = cx.platform.mirror();
    let is_taken = KINDS.iter().any(|other| {
        let owner = mirror.owner(other, name);
        let is_of_other_service = *other != kind && owner.is_some();
        let mut owners = owner.into_iter().chain(mirror.owner(other, &wildcard));
        is_of_other_service || owners.any(|owner| owner != *cx.account())
    });
    if is_taken {
        Err(DomainError::Taken)
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use hearth_kit::InMemoryPlatform;

    use super::*;

    #[test]
    fn a_domain_is_a_dns_name_that_is_not_the_clusters() {
        let mut cx = InMemoryPlatform::new(1).context(&"123456789012".parse().unwrap());
        cx.request.origin = "https://cloud.example.com".to_owned();
        for (name, expected) in [
            ("shop.example.com", Ok(())),
            ("*.shop.example.com", Ok(())),
            ("*.example.com", Err(DomainError::Reserved)),
            ("cloud.example.com.", Err(DomainError::Invalid)),
            ("*.com", Err(DomainError::Invalid)),
            ("*.*.example.com", Err(DomainError::Invalid)),
            ("gateway", Err(DomainError::Invalid)),
        ] {
            assert_eq!(check_name(&cx, KINDS[0], name), expected, "{name}");
        }
    }
}
