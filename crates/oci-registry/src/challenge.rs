//! The authentication that a registry asks for in `WWW-Authenticate` (RFC 9110, Docker's "Token
//! Authentication Specification").

/// The authentication scheme that a registry demands.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Challenge {
    /// The name and password are sent with the request itself.
    Basic,
    /// A token is needed, which another server issues.
    Bearer {
        /// The URL of the token server.
        realm: String,
        /// The registry's name at the token server.
        service: Option<String>,
    },
}

/// Returns the first challenge of a header that this client supports.
pub(crate) fn parse(header: &str) -> Option<Challenge> {
    let header = header.trim();
    let (scheme, rest) = header.split_once(' ').unwrap_or((header, ""));
    if scheme.eq_ignore_ascii_case("basic") {
        return Some(Challenge::Basic);
    }
    if !scheme.eq_ignore_ascii_case("bearer") {
        return None;
    }
    let find = |expected: &str| {
        let found = ChallengeParams(rest).find(|(name, _)| name.eq_ignore_ascii_case(expected));
        found.map(|(_, value)| value)
    };
    Some(Challenge::Bearer {
        realm: find("realm")?,
        service: find("service"),
    })
}

/// An iterator over parameters such as `name="value", name=value`.
struct ChallengeParams<'a>(&'a str);

impl Iterator for ChallengeParams<'_> {
    type Item = (String, String);

    fn next(&mut self) -> Option<Self::Item> {
        let text = self.0.trim_start_matches([' ', ',', '\t']);
        let (name, rest) = text.split_once('=')?;
        let (value, rest) = match rest.strip_prefix('"') {
            Some(quoted) => unquote(quoted)?,
            None => {
                let end = rest.find(',').unwrap_or(rest.len());
                (rest[..end].trim().to_owned(), &rest[end..])
            }
        };
        self.0 = rest;
        Some((name.trim().to_owned(), value))
    }
}

/// Returns the text up to the closing quote, and the rest after it. Returns `None` if there is no
/// closing quote.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '"' => return Some((value, &text[at + 1..])),
            '\\' => value.push(chars.next()?.1),
            c => value.push(c),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bearer(realm: &str, service: Option<&str>) -> Option<Challenge> {
        Some(Challenge::Bearer {
            realm: realm.into(),
            service: service.map(Into::into),
        })
    }

    #[test]
    fn challenges_of_registries_are_understood() {
        assert_eq!(parse("Basic realm=\"r\""), Some(Challenge::Basic));
        assert_eq!(parse("basic"), Some(Challenge::Basic));
        let docker =
            "Bearer realm=\"https://a.io/token\",service=\"s, t\",scope=\"repository:a/b:pull\"";
        assert_eq!(parse(docker), bearer("https://a.io/token", Some("s, t")));
        assert_eq!(
            parse("bearer scope=x , Realm=https://a.io"),
            bearer("https://a.io", None)
        );
        assert_eq!(parse(r#"Bearer realm="a\"b""#), bearer("a\"b", None));
        for none in [
            "",
            "Negotiate",
            "Bearer",
            "Bearer service=\"x\"",
            "Bearer realm=\"x",
        ] {
            assert_eq!(parse(none), None, "{none}");
        }
    }
}
