//! The requests for the settings of a bucket.

use bytes::Bytes;
use hearth_aws_client::Body;
use hearth_aws_protocol::ApiError;
use hearth_s3events::BucketSettings;
use http::header::HeaderValue;
use http::request::Parts;
use http::{Method, Response, StatusCode};

use super::kinds::{self, Keeper, Kind, Unset};
use super::{Bucket, encryption, error, error_response, no_such_bucket, not_implemented, response};
use crate::buckets::{read_request_document, rewritten};
use crate::public_access;
use crate::xml::Element;

/// A header of responses about lifecycle rules. Terraform polls until it appears.
const MINIMUM_SIZE: &str = "x-amz-transition-default-minimum-object-size";

fn not_allowed() -> ApiError {
    let text = "The specified method is not allowed against this resource.";
    error("MethodNotAllowed", 405, text)
}

impl Bucket<'_> {
    pub(super) async fn serve_subresource(
        &self,
        name: &str,
        head: Parts,
        body: Body,
    ) -> Result<Response<Body>, ApiError> {
        let Some(kind) = Kind::find(name) else {
            return match (&head.method, name) {
                (&Method::GET, "policyStatus") => self.policy_status().await,
                (&Method::GET, _) => self.pass(head, body).await,
                _ => Err(not_allowed()),
            };
        };
        if !self.exists().await? {
            return Ok(no_such_bucket());
        }
        let key = match (kind.unset, self.target.parameter("id")) {
            (Unset::List(_), Some(id)) => format!("{name}/{id}"),
            (Unset::List(_), None) if head.method != Method::GET => {
                return Err(error("InvalidRequest", 400, "The parameter id is missing."));
            }
            _ => name.to_owned(),
        };
        match head.method {
            Method::GET => self.get(kind, &key, head, body).await,
            Method::PUT => self.put(kind, &key, head, body).await,
            Method::DELETE if kind.is_deletable() => {
                if self.is_for_server(kind).await? {
                    let response = self.pass(head, body).await?;
                    if !response.status().is_success() {
                        return Ok(response);
                    }
                }
                self.keep(&key, None).await?;
                Ok(response(StatusCode::NO_CONTENT, ""))
            }
            _ => Err(not_allowed()),
        }
    }

    /// Whether the server gets the requests for a setting. Only reading is safe to try: a server
    /// that does not know the subresource responds with the list of objects.
    async fn is_for_server(&self, kind: Kind) -> Result<bool, ApiError> {
        if !kind.may_reach_server(self.cx.account() == self.app.management_account()) {
            return Ok(false);
        }
        let query = format!("?{}", kind.name);
        let (status, document) = self.query(Method::GET, &query).await?;
        Ok(match status {
            StatusCode::OK => !["", "ListBucketResult"].contains(&&*document.name),
            StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_IMPLEMENTED => false,
            _ => true,
        })
    }

    async fn keep(&self, key: &str, document: Option<String>) -> Result<(), ApiError> {
        BucketSettings::change(&self.cx, &self.target.bucket, &[(key, document)]).await
    }

    async fn get(
        &self,
        kind: Kind,
        key: &str,
        head: Parts,
        body: Body,
    ) -> Result<Response<Body>, ApiError> {
        if let Some(document) = self.settings.0.get(key) {
            return Ok(success(kind, StatusCode::OK, document));
        }
        if self.is_for_server(kind).await? {
            return self.pass(head, body).await;
        }
        let text = format!("The bucket has no {} configuration", kind.name);
        let missing = |code| error_response(StatusCode::NOT_FOUND, code, &text);
        let (root, content) = match kind.unset {
            Unset::NotFound(code) => return Ok(missing(code)),
            Unset::List(_) if key != kind.name => return Ok(missing("NoSuchConfiguration")),
            Unset::Content(content) => (kind.root, content.to_owned()),
            Unset::List(root) => {
                let prefix = format!("{key}/");
                let all = self.settings.0.iter();
                let all = all.filter(|(name, _)| name.starts_with(&prefix));
                let all: String = all.map(|(_, document)| document.as_str()).collect();
                (root, format!("<IsTruncated>false</IsTruncated>{all}"))
            }
        };
        let document = format!("<{root}>{content}</{root}>");
        Ok(response(StatusCode::OK, document))
    }

    async fn put(
        &self,
        kind: Kind,
        key: &str,
        head: Parts,
        body: Body,
    ) -> Result<Response<Body>, ApiError> {
        let text = read_request_document(self.app, &head.headers, body).await?;
        if self.is_for_server(kind).await? {
            let (response, is_adapted) = self.put_on_server(kind, head, &text).await?;
            if response.status().is_success() && !is_adapted {
                if self.settings.0.contains_key(key) {
                    self.keep(key, None).await?;
                }
                return Ok(response);
            }
            // If the server has an adapted document, keep the original for clients to read back.
            let is_lacking = response.status() == StatusCode::NOT_IMPLEMENTED;
            if !(response.status().is_success() || is_lacking && kind.keeper == Keeper::Either) {
                return Ok(response);
            }
        } else if kind.keeper == Keeper::Server {
            let text = format!(
                "The S3 server does not implement the setting {}.",
                kind.name
            );
            return Err(not_implemented(&text));
        }
        self.keep(key, kind.validate(&text)?).await?;
        let status = match (kind.name, kind.unset) {
            ("policy" | "tagging", _) | (_, Unset::List(_)) => StatusCode::NO_CONTENT,
            _ => StatusCode::OK,
        };
        Ok(success(kind, status, ""))
    }

    /// Writes a setting at the server. Also returns whether the server got an adapted document,
    /// which protects the data as well as the original does.
    async fn put_on_server(
        &self,
        kind: Kind,
        mut head: Parts,
        text: &Bytes,
    ) -> Result<(Response<Body>, bool), ApiError> {
        if kind.name == "encryption" {
            let mut document = Element::parse(text)?;
            if encryption::adapt_default(&self.cx, &mut document).await? {
                let body = rewritten(&mut head.headers, &document);
                return Ok((self.pass(head, body).await?, true));
            }
        }
        let original = self.pass(head.clone(), Body::from(text.clone())).await?;
        if kind.name != "lifecycle" || original.status() != StatusCode::NOT_IMPLEMENTED {
            return Ok((original, false));
        }
        let mut rules = Element::parse(text)?;
        kinds::require(rules.name == kind.root)?;
        kinds::remove_transitions(&mut rules);
        if rules.children.is_empty() {
            let (status, _) = self.query(Method::DELETE, "?lifecycle").await?;
            return Ok((response(status, ""), true));
        }
        let body = rewritten(&mut head.headers, &rules);
        Ok((self.pass(head, body).await?, true))
    }

    async fn policy_status(&self) -> Result<Response<Body>, ApiError> {
        if !self.exists().await? {
            return Ok(no_such_bucket());
        }
        let document = public_access::status(&self.cx, &self.target.bucket).await?;
        Ok(response(StatusCode::OK, document))
    }
}

fn success(kind: Kind, status: StatusCode, document: &str) -> Response<Body> {
    let mut response = response(status, document);
    if kind.name == "lifecycle" {
        let size = HeaderValue::from_static("all_storage_classes_128K");
        response.headers_mut().insert(MINIMUM_SIZE, size);
    }
    response
}
