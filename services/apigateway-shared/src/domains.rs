//! The custom domains that an account may create. The gateway decides which requests reach them
//! (`gateway/src/http/hosts.rs`).

use hearth_kit::Context;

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
    if cx.is_domain_taken(kind, name) {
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
            assert_eq!(
                check_name(&cx, "apigateway/domain", name),
                expected,
                "{name}"
            );
        }
    }
}
