//! Function URLs: plain HTTP endpoints that invoke a function without the Lambda API.

use serde::{Deserialize, Serialize};

use super::{ChangeContext, LATEST, not_found};
use crate::error::{Error, ErrorCode, Result};
use crate::function::Function;
use crate::ids::UnixMs;
use crate::name::Qualifier;

/// The required authentication of callers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum UrlAuth {
    /// No signature is required. The resource policy alone decides.
    None,
    /// Requests must be signed.
    #[default]
    AwsIam,
}

/// How the function returns its response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum InvokeMode {
    /// The whole response at once.
    #[default]
    Buffered,
    ResponseStream,
}

/// The CORS configuration. Fields are stored as they were sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cors {
    /// Whether browsers may send cookies or other credentials with cross-origin requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<bool>,
    /// The headers that cross-origin requests may have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub headers: Option<Vec<String>>,
    /// The HTTP methods that cross-origin requests may use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub methods: Option<Vec<String>>,
    /// The origins from which browsers may call the function URL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origins: Option<Vec<String>>,
    /// The response headers that a browser exposes to the calling script.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exposed: Option<Vec<String>>,
    /// How long browsers may cache these rules, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_age_s: Option<u32>,
}

/// The configuration of one function URL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UrlConfig {
    /// The URL's id, which is the first DNS label of its host name.
    pub id: String,
    /// The required authentication of callers.
    pub auth: UrlAuth,
    /// The CORS configuration as last set, which may have no fields. [`UrlConfig::cors`] treats
    /// such an empty one as absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cors: Option<Cors>,
    /// How the function returns its response.
    pub mode: InvokeMode,
    /// The time when the URL was created.
    pub created: UnixMs,
    /// The time of the last change.
    pub last_modified: UnixMs,
}

/// The fields of a request that creates or updates a URL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UrlFields {
    /// See [`UrlConfig::auth`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auth: Option<UrlAuth>,
    /// See [`UrlConfig::cors`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cors: Option<Cors>,
    /// See [`UrlConfig::mode`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<InvokeMode>,
}

impl UrlConfig {
    /// Returns the CORS configuration, if there is one. A configuration without fields counts as
    /// absent, because that is how an update removes it.
    #[must_use]
    pub fn cors(&self) -> Option<&Cors> {
        self.cors.as_ref().filter(|cors| **cors != Cors::default())
    }

    pub(super) fn metadata_bytes(&self) -> usize {
        let cors = self.cors.iter().flat_map(|cors| {
            let lists = [&cors.headers, &cors.methods, &cors.origins, &cors.exposed];
            lists
                .into_iter()
                .flatten()
                .flatten()
                .map(|text| text.len() + 3)
        });
        250 + cors.sum::<usize>()
    }
}

/// The message of AWS's 404 error for a URL operation on a function or alias that does not exist.
pub const NO_FUNCTION: &str = "Function does not exist";
/// The message of AWS's 404 error for a function URL that does not exist.
pub const NO_URL: &str = "The resource you requested does not exist.";

impl Function {
    fn check_url_target(&self, qualifier: Option<&Qualifier>) -> Result<()> {
        match qualifier {
            Some(Qualifier::Alias(alias)) if !self.aliases.contains_key(alias) => {
                Err(not_found(NO_FUNCTION))
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(super) fn create_url(
        &mut self,
        qualifier: Option<&Qualifier>,
        members: &UrlFields,
        stamp: &ChangeContext<'_>,
    ) -> Result<()> {
        let key = qualifier.cloned().unwrap_or(LATEST);
        if self.attached.urls.contains_key(&key) {
            let arn = self.arn_named(qualifier, stamp.region);
            return Err(Error::new(
                ErrorCode::ResourceConflict,
                format!(
                    "Failed to create function url config for [functionArn = {arn}]. Error message:  FunctionUrlConfig exists for this Lambda function"
                ),
            ));
        }
        self.check_url_target(qualifier)?;
        let url = UrlConfig {
            // Derive the URL's id from the revision id, which the proposer of the Raft command
            // chose, so that all controllers get the same id.
            id: stamp.revision_id.replace('-', ""),
            auth: members.auth.unwrap_or_default(),
            cors: members.cors.clone(),
            mode: members.mode.unwrap_or_default(),
            created: stamp.at,
            last_modified: stamp.at,
        };
        self.attached.urls.insert(key, url);
        Ok(())
    }

    pub(super) fn update_url(
        &mut self,
        qualifier: Option<&Qualifier>,
        members: &UrlFields,
        stamp: &ChangeContext<'_>,
    ) -> Result<()> {
        self.check_url_target(qualifier)?;
        let key = qualifier.unwrap_or(&LATEST);
        let url = self.attached.urls.get_mut(key);
        let url = url.ok_or_else(|| not_found(NO_URL))?;
        url.auth = members.auth.unwrap_or(url.auth);
        url.mode = members.mode.unwrap_or(url.mode);
        if members.cors.is_some() {
            url.cors.clone_from(&members.cors);
        }
        url.last_modified = stamp.at;
        Ok(())
    }

    pub(super) fn delete_url(&mut self, qualifier: Option<&Qualifier>) -> Result<()> {
        let key = qualifier.unwrap_or(&LATEST);
        match self.attached.urls.remove(key) {
            Some(_) => Ok(()),
            None => Err(not_found(NO_URL)),
        }
    }
}
