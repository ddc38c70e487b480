//! Amazon Resource Names: `arn:PARTITION:SERVICE:REGION:ACCOUNT:RESOURCE`. Source:
//! <https://docs.aws.amazon.com/IAM/latest/UserGuide/reference-arns.html>

use crate::ids::AccountId;

/// The parts of an ARN. The default has only empty parts, so it names no resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::Display)]
#[display("arn:{partition}:{service}:{region}:{account}:{resource}")]
pub struct Arn<'a> {
    /// The partition, which is `aws` for all resources of a cluster.
    pub partition: &'a str,
    /// The service's namespace, such as `sqs`.
    pub service: &'a str,
    /// The region. It is empty for global resources, such as roles and buckets.
    pub region: &'a str,
    /// The owner's account id. Empty for buckets and APIs, `aws` for AWS managed policies.
    pub account: &'a str,
    /// `ID`, `TYPE/ID` or `TYPE:ID`. The id may contain colons and slashes.
    pub resource: &'a str,
}

impl<'a> Arn<'a> {
    /// Splits an ARN into its parts, which are not validated. Returns `None` if the text does not
    /// start with `arn:` or has fewer than six parts.
    pub fn parse(text: &'a str) -> Option<Self> {
        let mut parts = text.strip_prefix("arn:")?.splitn(5, ':');
        Some(Self {
            partition: parts.next()?,
            service: parts.next()?,
            region: parts.next()?,
            account: parts.next()?,
            resource: parts.next()?,
        })
    }

    /// Splits a string for part-by-part comparison. If it is not an ARN, all parts are empty.
    pub fn parts(text: &'a str) -> Self {
        Self::parse(text).unwrap_or_default()
    }

    /// Parses an ARN of the given service. Returns `None` if the text is not an ARN or belongs to
    /// another service.
    pub fn parse_for(service: &str, text: &'a str) -> Option<Self> {
        Self::parse(text).filter(|arn| arn.service == service)
    }

    /// Returns the owner, if the ARN has a valid account id.
    pub fn owner(&self) -> Option<AccountId> {
        self.account.parse().ok()
    }

    /// Returns the id of a resource of the form `TYPE:ID`, such as `f:1` of `function:f:1`.
    pub fn id(&self, kind: &str) -> Option<&'a str> {
        self.resource.strip_prefix(kind)?.strip_prefix(':')
    }

    /// Returns the resource's type and id. The type is empty for resources such as queues.
    pub fn type_and_id(&self) -> (&'a str, &'a str) {
        let typed = self.resource.split_once(['/', ':']);
        typed.unwrap_or(("", self.resource))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_arn_is_written_as_it_was_parsed() {
        for (text, typed) in [
            ("arn:aws:sqs:r:000000000000:q", ("", "q")),
            ("arn:aws:iam::aws:policy/a/b", ("policy", "a/b")),
            ("arn:aws:logs:r:1:log-group:/a:*", ("log-group", "/a:*")),
        ] {
            let arn = Arn::parse(text).unwrap();
            assert_eq!((arn.to_string().as_str(), arn.type_and_id()), (text, typed));
        }
    }

    #[test]
    fn other_texts_have_no_parts() {
        for text in ["", "*", "arn:aws:sqs:r:1", "urn:aws:sqs:r:1:q"] {
            assert_eq!(Arn::parse(text), None);
            assert_eq!(Arn::parts(text).service, "");
        }
    }
}
