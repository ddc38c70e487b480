//! The services that this crate has clients for, and their names.

use hearth_core::Arn;

/// A service of AWS, or of a server with the same protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Service {
    /// Amazon DynamoDB: tables and their streams.
    #[display("DynamoDB")]
    DynamoDb,
    /// Amazon EventBridge: event buses.
    EventBridge,
    /// Amazon Kinesis: data streams.
    Kinesis,
    /// AWS Key Management Service: encryption keys that never leave the service.
    #[display("KMS")]
    Kms,
    /// Amazon S3: buckets and objects.
    S3,
    /// Amazon SNS: topics.
    #[display("SNS")]
    Sns,
    /// Amazon SQS: queues.
    #[display("SQS")]
    Sqs,
    /// AWS Security Token Service: role credentials.
    #[display("STS")]
    Sts,
}

/// All services that an operator can configure an endpoint for.
pub(crate) const ALL: [Service; 7] = [
    Service::DynamoDb,
    Service::EventBridge,
    Service::Kinesis,
    Service::S3,
    Service::Sns,
    Service::Sqs,
    Service::Sts,
];

impl Service {
    /// Returns the service that an ARN belongs to, if it is the ARN of a queue, topic, bucket,
    /// event bus or stream.
    pub(crate) fn from_arn(arn: &str) -> Option<Self> {
        let id = Arn::parse(arn)?.service;
        let named = [
            Self::DynamoDb,
            Self::EventBridge,
            Self::Kinesis,
            Self::S3,
            Self::Sns,
            Self::Sqs,
        ];
        named.into_iter().find(|service| service.id() == id)
    }

    /// Returns the service's name as it appears in ARNs and credential scopes. For most services it
    /// also names the service's TOML table in the options.
    pub(crate) fn id(self) -> &'static str {
        match self {
            Self::DynamoDb => "dynamodb",
            Self::EventBridge => "events",
            Self::Kinesis => "kinesis",
            Self::Kms => "kms",
            Self::S3 => "s3",
            Self::Sns => "sns",
            Self::Sqs => "sqs",
            Self::Sts => "sts",
        }
    }

    /// Returns the name of the TOML table in which the operator sets the service's URL.
    pub(crate) fn table(self) -> String {
        match self {
            Self::Kms => "environments.kms".to_owned(),
            _ => format!("endpoints.{}", self.id()),
        }
    }

    /// Returns the kind of resource that the service's ARNs name, such as "a queue", for error
    /// messages.
    pub(crate) fn target(self) -> &'static str {
        match self {
            Self::DynamoDb => "a table",
            Self::EventBridge => "an event bus",
            Self::Kinesis => "a stream",
            Self::Kms => "a key",
            Self::S3 => "a bucket",
            Self::Sns => "a topic",
            Self::Sqs => "a queue",
            Self::Sts => "a role",
        }
    }
}
