//! The URL of an HTTP task. Policies compare it as text, so it has one spelling, and the request is
//! sent to exactly that one.

use percent_encoding::percent_decode_str;
use url::Url;

/// An `ApiEndpoint` in the normal form of RFC 3986, section 6.2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Endpoint(String);

impl Endpoint {
    /// # Errors
    /// The end of a sentence that says why the text is no endpoint.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        // The parser lowers the case, resolves dot segments and backslashes, and drops a default port.
        let mut url = Url::parse(text).map_err(|_| "is not a URL")?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err("is not an HTTP or HTTPS URL");
        }
        if !url.username().is_empty() || url.password().is_some() {
            // `https://example.com@other.com` starts like a URL of `example.com`.
            return Err("has a user name or a password");
        }
        let host = url.host_str().unwrap_or_default();
        let host = host.trim_end_matches('.').to_owned();
        url.set_host(Some(&host)).map_err(|_| "has no host")?;
        url.set_fragment(None);
        url.set_path(&normalize_escapes(url.path()));
        // Some servers decode separators, or drop the parameters after `;`, and then resolve the path.
        let decoded = percent_decode_str(url.path()).decode_utf8_lossy();
        let mut segments = decoded.split(['/', '\\']);
        if segments.any(|segment| matches!(segment.split(';').next(), Some("." | ".."))) {
            return Err("has an encoded dot segment");
        }
        Ok(Self(url.into()))
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

/// Decodes the characters that need no escape, and writes the other escapes in capitals.
fn normalize_escapes(path: &str) -> String {
    let mut parts = path.split('%');
    let mut normal = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).unwrap_or(("", part));
        match hex::decode(digits).as_deref() {
            Ok(&[byte]) if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => {
                normal.push(byte.into());
            }
            Ok(&[byte]) => normal += &format!("%{byte:02X}"),
            // Harmless: a `%` that starts no escape stands for itself.
            Ok(_) | Err(_) => normal += &format!("%25{digits}"),
        }
        normal += rest;
    }
    normal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_url_has_one_spelling() {
        for text in [
            "https://example.com/admin",
            "https://example.com/public/../admin",
            "https://example.com/public/%2e%2E/admin",
            "https://example.com/public/.\t./admin",
            "https://example.com/public\\..\\admin",
            "HTTPS://EXAMPLE.com.:443/./%61dmin",
            "https://example.com/admin#/public/",
        ] {
            let endpoint = Endpoint::parse(text).unwrap();
            assert_eq!(endpoint.as_str(), "https://example.com/admin", "{text}");
        }
        let escaped = Endpoint::parse("http://[::1]/a%2fb/%%32%65/é?q=%2e").unwrap();
        assert_eq!(escaped.as_str(), "http://[::1]/a%2Fb/%252e/%C3%A9?q=%2e");
        assert_eq!(Endpoint::parse(escaped.as_str()), Ok(escaped));
    }

    #[test]
    fn a_url_that_servers_read_in_different_ways_is_rejected() {
        for text in [
            "https://example.com@other.com/",
            "https://example.com:443@other.com/",
            "https://example.com/public/..%2fadmin",
            "https://example.com/public/%2e%2e%5Cadmin",
            "https://example.com/public/..;/admin",
            "ftp://example.com/",
            "/public",
        ] {
            assert!(Endpoint::parse(text).is_err(), "{text}");
        }
    }
}
