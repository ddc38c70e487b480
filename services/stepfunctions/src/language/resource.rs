//! The `Resource` of a task.

use hearth_aws_protocol::validate::upper_camel;
use hearth_core::Arn;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    /// The ARN of a function, whose response is the task's result.
    Function(String),
    Activity(String),
    Integration(Integration),
}

/// An operation of a service: `arn:aws:states:::sqs:sendMessage.waitForTaskToken`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Integration {
    /// Whether the ARN has `aws-sdk:`. Otherwise it names an optimized integration.
    pub(crate) is_sdk: bool,
    pub(crate) service: String,
    /// The operation in camel case, without the pattern.
    pub(crate) action: String,
    pub(crate) pattern: Pattern,
}

/// When a task ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Pattern {
    /// With the operation's response.
    Response,
    /// `.sync`: with the end of the job that the operation started.
    Sync,
    /// `.sync:2`: the same, but a nested execution's input and output are JSON instead of strings.
    SyncJson,
    /// `.waitForTaskToken`: with `SendTaskSuccess` or `SendTaskFailure`.
    Callback,
}

impl Pattern {
    const ALL: [Self; 4] = [Self::Response, Self::Sync, Self::SyncJson, Self::Callback];

    pub(crate) fn suffix(self) -> &'static str {
        match self {
            Self::Response => "",
            Self::Sync => ".sync",
            Self::SyncJson => ".sync:2",
            Self::Callback => ".waitForTaskToken",
        }
    }
}

impl Resource {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let arn = Arn::parse(text)?;
        match arn.service {
            "lambda" => arn.id("function").map(|_| Self::Function(text.to_owned())),
            "states" if arn.id("activity").is_some() => Some(Self::Activity(text.to_owned())),
            "states" => {
                let sdk = arn.resource.strip_prefix("aws-sdk:");
                let (service, rest) = sdk.unwrap_or(arn.resource).split_once(':')?;
                let (action, suffix) = rest.split_at(rest.find('.').unwrap_or(rest.len()));
                let pattern = Pattern::ALL
                    .into_iter()
                    .find(|pattern| pattern.suffix() == suffix)?;
                let is_action = action.starts_with(|c: char| c.is_ascii_lowercase())
                    && action.chars().all(|c| c.is_ascii_alphanumeric());
                let is_offered =
                    sdk.is_none() || matches!(pattern, Pattern::Response | Pattern::Callback);
                let integration = Integration {
                    is_sdk: sdk.is_some(),
                    service: service.to_owned(),
                    action: action.to_owned(),
                    pattern,
                };
                (is_action && is_offered && !service.is_empty())
                    .then_some(Self::Integration(integration))
            }
            _ => None,
        }
    }

    pub(crate) fn pattern(&self) -> Pattern {
        match self {
            Self::Function(_) => Pattern::Response,
            Self::Activity(_) => Pattern::Callback,
            Self::Integration(integration) => integration.pattern,
        }
    }
}

impl Integration {
    /// Returns the `resourceType` and the `resource` of history events.
    pub(crate) fn names(&self) -> (String, String) {
        let prefix = if self.is_sdk { "aws-sdk:" } else { "" };
        (
            format!("{prefix}{}", self.service),
            format!("{}{}", self.action, self.pattern.suffix()),
        )
    }
}

/// The services whose errors have another prefix than their capitalized name: the name in ARNs, and
/// the prefixes of the optimized and of the SDK integration.
const ERROR_PREFIXES: [(&str, &str, &str); 13] = [
    ("apigateway", "ApiGateway", "ApiGateway"),
    ("apigatewayv2", "", "ApiGatewayV2"),
    ("cloudformation", "", "CloudFormation"),
    ("cloudwatch", "", "CloudWatch"),
    ("cloudwatchlogs", "", "CloudWatchLogs"),
    ("cognitoidentityprovider", "", "CognitoIdentityProvider"),
    ("dynamodb", "DynamoDB", "DynamoDb"),
    ("eventbridge", "", "EventBridge"),
    ("events", "EventBridge", ""),
    ("secretsmanager", "", "SecretsManager"),
    ("sns", "SNS", "Sns"),
    ("sqs", "SQS", "Sqs"),
    ("states", "StepFunctions", ""),
];

impl Integration {
    /// Returns the first part of the names of the service's errors, such as `DynamoDb`.
    pub(crate) fn error_prefix(&self) -> String {
        let known = ERROR_PREFIXES
            .iter()
            .find(|(name, ..)| *name == self.service);
        let known = known.map(|(_, optimized, sdk)| if self.is_sdk { *sdk } else { *optimized });
        known
            .filter(|prefix| !prefix.is_empty())
            .map_or_else(|| upper_camel(&self.service), str::to_owned)
    }
}
