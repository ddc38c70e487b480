//! The operator's options for each service: its URL and the key that signs requests to it.

use std::borrow::Cow;
use std::path::PathBuf;

use hearth_node::config::{HumanDuration, Secret};
use reqwest::{Certificate, Url};
use serde::{Deserialize, Serialize};

use crate::service::{self, Service};

/// The options for all services. `endpoints_sample!` is the matching sample file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ServicesOptions {
    /// SQS queues, for destinations and dead-letter queues.
    pub sqs: EndpointOptions,
    /// SNS topics, for destinations and dead-letter topics.
    pub sns: EndpointOptions,
    /// S3 buckets, for code, on-failure destinations and client requests.
    pub s3: EndpointOptions,
    /// EventBridge event buses, for destinations.
    pub events: EndpointOptions,
    /// DynamoDB tables and their streams. Gateways forward client requests.
    pub dynamodb: EndpointOptions,
    /// Kinesis data streams. Gateways forward client requests.
    pub kinesis: EndpointOptions,
    /// STS, which issues credentials for functions' roles. It is required if any other service sets
    /// `as_role`.
    pub sts: StsOptions,
}

/// The service that issues role credentials in exchange for identity tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StsOptions {
    /// URL of the service, `http://host:port` or `https://host`. Default none.
    pub url: String,
    /// Timeout per attempt. There are up to three. Default 5s.
    pub timeout: HumanDuration,
}

impl Default for StsOptions {
    fn default() -> Self {
        Self {
            url: String::new(),
            timeout: HumanDuration::from_secs(5),
        }
    }
}

/// The options for one service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct EndpointOptions {
    /// URL of the service, `http://host:port` or `https://host`. Default none: nothing is sent to
    /// the service.
    pub url: String,
    /// PEM file of the private CA that issued the server's certificate. No other CA is trusted
    /// then. Default none: the system's CAs.
    pub ca: PathBuf,
    /// Signing region. Default the cluster's.
    pub region: String,
    /// Access key id for signing requests. Default none: requests are not signed.
    pub access_key_id: String,
    /// Secret access key that belongs to `access_key_id`.
    pub secret_access_key: Secret,
    /// Whether requests on behalf of functions are signed with their roles' credentials, obtained
    /// from the STS endpoint, instead of the access key. Default false.
    pub as_role: bool,
    /// Timeout per attempt. There are up to three. Default 5s.
    pub timeout: HumanDuration,
}

impl Default for EndpointOptions {
    fn default() -> Self {
        Self {
            url: String::new(),
            ca: PathBuf::new(),
            region: String::new(),
            access_key_id: String::new(),
            secret_access_key: Secret::default(),
            as_role: false,
            timeout: HumanDuration::from_secs(5),
        }
    }
}

/// Expands to the TOML text that documents these options in the gateway's sample configuration
/// file, under `endpoints`.
#[macro_export]
macro_rules! endpoints_sample {
    () => {
        r#"# Each table under endpoints connects Hearth to an external server for one service: AWS's own, or a compatible one. Requests
# always go to its url, whatever region an ARN names. This table is for queues.
[endpoints.sqs]
# http://host:port or https://host. Default "": nothing is sent to the service.
url = ""
# PEM file of the private CA that issued the server's certificate. Default "": the system's CAs.
ca = ""
# Region that signatures are for. Default "": the cluster's.
region = ""
# Key that requests are signed with, and its secret. Default "": they are not signed.
access_key_id = ""
secret_access_key = ""
# Whether requests on behalf of functions are signed with credentials of their roles, from endpoints.sts, instead of the key.
# Default false.
as_role = false
# Longest time for one attempt of a call, of which there are up to three. Default 5s.
timeout = "5s"

# Topics.
[endpoints.sns]
url = ""
ca = ""
region = ""
access_key_id = ""
secret_access_key = ""
as_role = false
timeout = "5s"

# Buckets, whose names are part of the path: http://host:port/bucket/key.
[endpoints.s3]
url = ""
ca = ""
region = ""
access_key_id = ""
secret_access_key = ""
as_role = false
timeout = "5s"

# Event buses of EventBridge.
[endpoints.events]
url = ""
ca = ""
region = ""
access_key_id = ""
secret_access_key = ""
as_role = false
timeout = "5s"

# Tables and their streams.
[endpoints.dynamodb]
url = ""
ca = ""
region = ""
access_key_id = ""
secret_access_key = ""
as_role = false
timeout = "5s"

# Data streams of Kinesis.
[endpoints.kinesis]
url = ""
ca = ""
region = ""
access_key_id = ""
secret_access_key = ""
as_role = false
timeout = "5s"

# The service that exchanges identity tokens of functions for credentials of roles
# (AssumeRoleWithWebIdentity): an S3 server that has STS, or AWS's STS.
[endpoints.sts]
url = ""
timeout = "5s"
"#
    };
}

/// An inconsistency in the options. The message never quotes a value, because it may be a misplaced
/// secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {problem}", service.table())]
pub struct ServicesOptionsError {
    service: Service,
    problem: &'static str,
}

impl ServicesOptions {
    /// Checks the options once, at startup.
    ///
    /// # Errors
    /// The first endpoint that cannot be used.
    pub fn validate(&self) -> Result<(), ServicesOptionsError> {
        for service in service::ALL {
            let endpoint = self.for_service(service);
            endpoint.endpoint_url(service)?;
            if endpoint.as_role && self.sts.url.is_empty() {
                let problem = "as_role needs the url of endpoints.sts";
                return Err(ServicesOptionsError { service, problem });
            }
        }
        Ok(())
    }

    /// Whether an endpoint is configured for a service. `service` is the service's name as it
    /// appears in ARNs.
    pub fn names(&self, service: &str) -> bool {
        let named = service::ALL.into_iter().find(|one| one.id() == service);
        named.is_some_and(|one| !self.for_service(one).url.is_empty())
    }

    /// Returns the endpoint options of a service.
    pub(crate) fn for_service(&self, service: Service) -> Cow<'_, EndpointOptions> {
        Cow::Borrowed(match service {
            Service::DynamoDb => &self.dynamodb,
            Service::EventBridge => &self.events,
            Service::Kinesis => &self.kinesis,
            Service::Kms => return Cow::Owned(EndpointOptions::default()),
            Service::S3 => &self.s3,
            Service::Sns => &self.sns,
            Service::Sqs => &self.sqs,
            Service::Sts => {
                return Cow::Owned(EndpointOptions {
                    url: self.sts.url.clone(),
                    timeout: self.sts.timeout,
                    ..EndpointOptions::default()
                });
            }
        })
    }
}

impl EndpointOptions {
    /// Returns an HTTP client that trusts only the private CA, if there is one.
    // Harmless: a file that cannot be parsed or used is rejected at the end.
    pub(crate) fn private_client(
        &self,
        service: Service,
    ) -> Result<Option<reqwest::Client>, ServicesOptionsError> {
        if self.ca.as_os_str().is_empty() {
            return Ok(None);
        }
        let rejected = |problem| ServicesOptionsError { service, problem };
        if !self.url.starts_with("https://") {
            return Err(rejected("ca needs an https url"));
        }
        let pem = std::fs::read(&self.ca).map_err(|_| rejected("the file in ca cannot be read"))?;
        let all = Certificate::from_pem_bundle(&pem).ok();
        let all = all.filter(|all| !all.is_empty());
        let client = all.and_then(|all| crate::client::builder().tls_certs_only(all).build().ok());
        let problem = "the file in ca has no valid certificate in PEM format";
        client.map(Some).ok_or_else(|| rejected(problem))
    }

    /// Validates the options and returns the service's URL, if one is set.
    pub(crate) fn endpoint_url(
        &self,
        service: Service,
    ) -> Result<Option<Url>, ServicesOptionsError> {
        let rejected = |problem| ServicesOptionsError { service, problem };
        let has_key = !self.access_key_id.is_empty();
        let has_secret = !self.secret_access_key.0.is_empty();
        if has_key && !has_secret {
            return Err(rejected("access_key_id needs a secret_access_key"));
        }
        if has_secret && !has_key {
            return Err(rejected("secret_access_key needs an access_key_id"));
        }
        if self.timeout.0.is_zero() {
            return Err(rejected("timeout leaves no time for a response"));
        }
        if self.url.is_empty() {
            // Reject credentials or a region without a URL, because the operator has probably
            // forgotten the URL.
            if has_key || !self.region.is_empty() {
                return Err(rejected("url is missing"));
            }
            return Ok(None);
        }
        let problem = "url is not an absolute http or https URL without user, query and fragment";
        let url: Url = self.url.parse().map_err(|_| rejected(problem))?;
        let is_plain = matches!(url.scheme(), "http" | "https")
            && url.has_host()
            && url.username().is_empty()
            && url.password().is_none()
            && url.query().is_none()
            && url.fragment().is_none();
        if is_plain {
            Ok(Some(url))
        } else {
            Err(rejected(problem))
        }
    }
}

#[cfg(test)]
mod tests {
    use hearth_node::config::{DocumentedOptions, assert_documented};

    use super::*;

    #[derive(Debug, Default, Serialize, Deserialize)]
    #[serde(deny_unknown_fields, default)]
    struct Gateway {
        endpoints: ServicesOptions,
    }

    impl DocumentedOptions for Gateway {
        const SAMPLE: &'static str = endpoints_sample!();
    }

    #[test]
    fn the_sample_is_the_default() {
        assert_documented::<Gateway>();
        ServicesOptions::default().validate().unwrap();
    }

    fn rejection_of(change: impl FnOnce(&mut EndpointOptions)) -> Option<String> {
        let mut options = ServicesOptions::default();
        options.events.url = "http://127.0.0.1:1".to_owned();
        change(&mut options.events);
        options.validate().err().map(|error| error.to_string())
    }

    #[test]
    fn urls_are_absolute_and_nothing_but_an_address() {
        for url in [
            "http://127.0.0.1:4566",
            "https://sqs.eu-west-1.amazonaws.com/",
            "http://[::1]:80/below",
            "",
        ] {
            assert_eq!(rejection_of(|o| o.url = url.to_owned()), None, "{url}");
        }
        for url in [
            "127.0.0.1:4566",
            "/sqs",
            "http://",
            "ftp://h",
            "http://h/?a",
            "http://h/#a",
            "http://me:hush@h",
            "http://me@h",
        ] {
            assert_eq!(
                rejection_of(|o| o.url = url.to_owned()).as_deref(),
                Some(
                    "endpoints.events: url is not an absolute http or https URL without user, query and fragment"
                ),
                "{url}"
            );
        }
    }

    #[test]
    fn keys_and_secrets_come_together_and_with_a_url() {
        let key = |o: &mut EndpointOptions| o.access_key_id = "AKID".to_owned();
        let secret = |o: &mut EndpointOptions| o.secret_access_key = Secret("hush".to_owned());
        let text = |problem: &str| Some(format!("endpoints.events: {problem}"));
        assert_eq!(
            rejection_of(key),
            text("access_key_id needs a secret_access_key")
        );
        assert_eq!(
            rejection_of(secret),
            text("secret_access_key needs an access_key_id")
        );
        let both = |o: &mut EndpointOptions| {
            key(o);
            secret(o);
        };
        assert_eq!(rejection_of(both), None);
        let nowhere = |o: &mut EndpointOptions| {
            both(o);
            o.url.clear();
        };
        assert_eq!(rejection_of(nowhere), text("url is missing"));
        assert_eq!(
            rejection_of(|o| o.timeout = HumanDuration::from_secs(0)),
            text("timeout leaves no time for a response")
        );
        assert_eq!(
            rejection_of(|o| o.as_role = true),
            text("as_role needs the url of endpoints.sts")
        );
        let mut options = EndpointOptions::default();
        both(&mut options);
        assert!(!format!("{options:?}").contains("hush"));
    }
}
