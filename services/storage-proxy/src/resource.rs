//! The resources of external servers, and their ARNs.

use hearth_aws_client::Service;
use hearth_aws_protocol::ApiError;
use hearth_core::Arn;
use hearth_kit::ArnScope;

use super::RequiredPermission;
use super::document::invalid;

/// A resource that has tags.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Resource {
    Bucket(String),
    Table(String),
    Stream(String),
    Queue(String),
}

impl Resource {
    pub(super) fn service(&self) -> Service {
        match self {
            Self::Bucket(_) => Service::S3,
            Self::Table(_) => Service::DynamoDb,
            Self::Stream(_) => Service::Kinesis,
            Self::Queue(_) => Service::Sqs,
        }
    }
}

/// Validates the name of a table, index, stream, queue or bucket.
pub(super) fn name<'a>(member: &str, text: &'a str) -> Result<&'a str, ApiError> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    let is_valid = (1..=255).contains(&text.len()) && text.chars().all(is_valid);
    is_valid.then_some(text).ok_or_else(|| invalid(member))
}

/// A table, a stream or a queue as a request names it, or a part of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ResourceTarget {
    pub(super) resource: Resource,
    /// The ARN with the cluster's region and account. Servers may ignore both, so policies always
    /// see this ARN.
    arn: String,
    /// The ARN as the client sent it, if it differs from `arn`. The caller needs the permission on
    /// both ARNs.
    sent: Option<String>,
}

impl ResourceTarget {
    /// Returns the table or the stream with a valid name.
    pub(super) fn from_name(scope: ArnScope<'_>, service: &str, name: &str) -> Self {
        let (kind, resource) = match service {
            "dynamodb" => ("table/", Resource::Table(name.to_owned())),
            "kinesis" => ("stream/", Resource::Stream(name.to_owned())),
            _ => ("", Resource::Queue(name.to_owned())),
        };
        Self {
            resource,
            arn: scope.arn(service, &format!("{kind}{name}")),
            sent: None,
        }
    }

    /// Parses an ARN. Also returns the kind of the part that it names, such as `stream` or
    /// `consumer`. The kind is empty for a whole resource.
    pub(super) fn parse<'a>(
        scope: ArnScope<'_>,
        service: &str,
        member: &str,
        arn: &'a str,
    ) -> Result<(Self, &'a str), ApiError> {
        let parsed = Arn::parse(arn).filter(|one| one.service == service && arn.len() <= 1_024);
        let path = parsed.ok_or_else(|| invalid(member))?.resource;
        let segments: Vec<&str> = path.split('/').collect();
        let (whole, kind, id) = match (service, &segments[..]) {
            ("dynamodb", ["table", whole]) | ("kinesis", ["stream", whole]) | ("sqs", [whole]) => {
                (*whole, "", "")
            }
            ("dynamodb", ["table", whole, kind, id])
            | ("kinesis", ["stream", whole, kind @ "consumer", id]) => (*whole, *kind, *id),
            _ => return Err(invalid(member)),
        };
        // Require a stream label to be a timestamp. The embedded server also accepts a number
        // there, which would bypass a policy that names the timestamp.
        let is_label = kind != "stream" || id.contains('T');
        let is_plain = id.chars().all(|c| c.is_ascii_graphic());
        if !is_label || !is_plain || (segments.len() > 2 && (kind.is_empty() || id.is_empty())) {
            return Err(invalid(member));
        }
        let own = scope.arn(service, path);
        let target = Self {
            sent: (own != arn).then(|| arn.to_owned()),
            arn: own,
            ..Self::from_name(scope, service, name(member, whole)?)
        };
        Ok((target, kind))
    }

    /// Returns a part of this resource, such as an index.
    pub(super) fn part(mut self, kind: &str, id: &str) -> Self {
        for arn in std::iter::once(&mut self.arn).chain(&mut self.sent) {
            *arn = format!("{arn}/{kind}/{id}");
        }
        self
    }

    /// Returns the permission for an action on this target.
    pub(super) fn permission(&self, action: impl Into<String>) -> RequiredPermission {
        RequiredPermission {
            alias: self.sent.clone(),
            tagged: Some(self.resource.clone()),
            ..RequiredPermission::new(action, &*self.arn)
        }
    }
}
