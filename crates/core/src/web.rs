//! The settings of a web function's server (ADR 85). AWS's API has no members for most of them, so
//! they are environment variables, which every client and template can set.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::limits::MANAGED_MEMORY_MAX_MIB;

/// The `runtime` of a revision that runs a container image.
pub const IMAGE_RUNTIME: &str = "image";
/// The `bucket` of such a revision. Its `key` is the image's URI.
pub const IMAGE_BUCKET: &str = "registry";

/// AWS's variable for the file that starts a Node.js server.
pub const ENTRY_POINT: &str = "AWS_LAMBDA_NODEJS_ENTRYPOINT";
/// The variable for a shell command that starts the server.
pub const COMMAND: &str = "HEARTH_WEB_COMMAND";
/// The variable for the memory of a sandbox, in MB.
pub const MEMORY_SIZE: &str = "HEARTH_WEB_MEMORY_SIZE";
/// The variable for the time in which the server must listen, in seconds.
pub const START_TIMEOUT: &str = "HEARTH_WEB_START_TIMEOUT";
/// The variable that makes a revision fail, and get no requests, if its server does not start.
pub const REQUIRE_START: &str = "HEARTH_WEB_REQUIRE_START";

/// The port in `AWS_LAMBDA_HTTP_ENDPOINT` on AWS.
pub const DEFAULT_PORT: u16 = 3_000;
/// The ports from 1,024 on that Hearth uses in every sandbox.
const RESERVED_PORTS: [u16; 5] = [2_000, 4_317, 4_318, 9_001, 9_100];

/// The settings of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerSettings {
    /// The value of `PORT` if a server can listen on it, and otherwise [`DEFAULT_PORT`].
    pub port: u16,
    pub memory_mib: u32,
    pub start_timeout_s: u32,
    pub requires_start: bool,
}

/// Whether a server in a sandbox can listen on a port.
pub fn is_free_port(port: u16) -> bool {
    port >= 1_024 && !RESERVED_PORTS.contains(&port)
}

impl ServerSettings {
    /// Reads the settings from a revision's variables. The defaults are AWS's fixed values.
    ///
    /// # Errors
    /// A message about a variable `HEARTH_WEB_*` that is unknown, or has an invalid value.
    pub fn from_variables(variables: &BTreeMap<String, String>) -> Result<Self, String> {
        let known = [COMMAND, MEMORY_SIZE, START_TIMEOUT, REQUIRE_START];
        let mut own = variables
            .keys()
            .filter(|name| name.starts_with("HEARTH_WEB_"));
        if let Some(name) = own.find(|name| !known.contains(&name.as_str())) {
            return Err(format!("{name} is none of {}.", known.join(", ")));
        }

        let number = |name: &str, range: RangeInclusive<u32>, default| match variables
            .get(name)
            .map(|text| text.parse())
        {
            None => Ok(default),
            Some(Ok(value)) if range.contains(&value) => Ok(value),
            Some(Ok(_) | Err(_)) => {
                let (min, max) = range.into_inner();
                Err(format!("{name} must be a number from {min} to {max}."))
            }
        };
        let requires_start = variables.get(REQUIRE_START).map(|text| text.parse());
        let requires_start = requires_start.unwrap_or(Ok(false));
        // Harmless: AWS gives `PORT` no meaning, so any value is valid.
        let port = variables.get("PORT").and_then(|text| text.parse().ok());
        Ok(Self {
            port: port
                .filter(|port| is_free_port(*port))
                .unwrap_or(DEFAULT_PORT),
            memory_mib: number(MEMORY_SIZE, 128..=MANAGED_MEMORY_MAX_MIB, 2_048)?,
            start_timeout_s: number(START_TIMEOUT, 1..=120, 10)?,
            requires_start: requires_start
                .map_err(|_| format!("{REQUIRE_START} must be true or false."))?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name::{FunctionName, FunctionRef, NameScope};

    fn settings(name: &str, value: &str) -> Result<ServerSettings, String> {
        ServerSettings::from_variables(&[(name.to_owned(), value.to_owned())].into())
    }

    #[test]
    fn a_server_never_gets_a_port_of_the_sandbox() {
        for (text, port) in [
            ("8080", 8_080),
            ("80", 3_000),
            ("9001", 3_000),
            ("x", 3_000),
        ] {
            assert_eq!(settings("PORT", text).unwrap().port, port);
        }
    }

    #[test]
    fn a_setting_that_is_not_understood_is_rejected() {
        for (name, value) in [
            (MEMORY_SIZE, "127"),
            (MEMORY_SIZE, "1G"),
            (START_TIMEOUT, "0"),
            (REQUIRE_START, "yes"),
            ("HEARTH_WEB_MEMORY", "512"),
        ] {
            assert!(settings(name, value).unwrap_err().starts_with(name));
        }
        assert_eq!(settings(MEMORY_SIZE, "512").unwrap().memory_mib, 512);
    }

    #[test]
    fn no_request_names_the_function_of_a_revision() {
        let name: FunctionName = "shop.a1".parse().unwrap();
        assert_eq!(name.web_function(), Some("shop"));
        let scope = NameScope {
            region: "r".to_owned(),
            account: "123456789012".parse().unwrap(),
        };
        assert!(FunctionRef::resolve(name.as_str(), None, &scope).is_err());
        for invalid in [".", "..", "a.", ".a", "a.b.c"] {
            assert!(invalid.parse::<FunctionName>().is_err(), "{invalid}");
        }
    }
}
