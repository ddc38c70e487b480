//! ARNs of queues, topics, buckets and event buses, with the parts that requests to them need.

use hearth_core::Arn;

use crate::error::ServiceError;
use crate::service::Service;

/// The parts of an ARN that identify the queue, topic, bucket or event bus that a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Target<'a> {
    /// The account that owns the target. Empty for a bucket.
    pub(crate) account: &'a str,
    pub(crate) name: &'a str,
}

/// Parses an ARN, which must belong to `service`.
pub(crate) fn parse(arn: &str, service: Service) -> Result<Target<'_>, ServiceError> {
    let found = match Arn::parse(arn) {
        Some(Arn {
            service: id,
            region,
            account,
            resource,
            ..
        }) if id == service.id() => {
            // Every ARN must have a region and an account, except a bucket's, because bucket names
            // are globally unique.
            let is_placed = !region.is_empty() && !account.is_empty();
            let name = match service {
                Service::EventBridge => resource.strip_prefix("event-bus/"),
                Service::S3 => Some(resource),
                Service::Sns | Service::Sqs => Some(resource).filter(|name| !name.contains(':')),
                // Requests to KMS and STS have no target ARN to parse. A role's ARN belongs to IAM,
                // not STS.
                Service::Kms | Service::Sts => None,
                // Requests to these services are forwarded unchanged, so their ARNs are never
                // parsed here.
                Service::DynamoDb | Service::Kinesis => None,
            };
            name.filter(|name| !name.is_empty() && (is_placed || service == Service::S3))
                .map(|name| Target { account, name })
        }
        _ => None,
    };
    found.ok_or_else(|| ServiceError::BadArn {
        arn: arn.to_owned(),
        expected: service.target(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arns_are_of_the_service_they_are_for() {
        let table = [
            (Service::Sqs, "arn:aws:sqs:eu-west-1:1:q", Some(("1", "q"))),
            (Service::Sns, "arn:aws-cn:sns:cn-1:1:t", Some(("1", "t"))),
            (Service::S3, "arn:aws:s3:::b", Some(("", "b"))),
            (
                Service::EventBridge,
                "arn:aws:events:eu-west-1:1:event-bus/a/b",
                Some(("1", "a/b")),
            ),
            (Service::Sqs, "arn:aws:sns:eu-west-1:1:q", None),
            (Service::Sqs, "arn:aws:sqs:eu-west-1:1:q:x", None),
            (Service::Sqs, "arn:aws:sqs:eu-west-1:1:", None),
            (Service::Sqs, "arn:aws:sqs:::q", None),
            (Service::S3, "arn:aws:s3:::", None),
            (Service::EventBridge, "arn:aws:events:r:1:rule/x", None),
            (Service::Sns, "t", None),
            (Service::Sns, "", None),
        ];
        for (service, arn, expected) in table {
            let found = parse(arn, service).ok().map(|t| (t.account, t.name));
            assert_eq!(found, expected, "{arn}");
        }
        assert_eq!(
            parse("x", Service::S3).unwrap_err().to_string(),
            "\"x\" is not the ARN of a bucket"
        );
    }
}
