//! The record of an API call, in CloudTrail's format. Source:
//! <https://docs.aws.amazon.com/awscloudtrail/latest/userguide/cloudtrail-event-reference-record-contents.html>

use hearth_aws_protocol::model::Operation;
use hearth_aws_protocol::{ApiError, codes};
use hearth_core::ids::{AccountId, timestamp_in_seconds};
use hearth_kit::{Caller, Identity, InputMembers, SerializedOutput};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::parameters;
use crate::record::{
    EventRecord, SessionAttributes, SessionContext, SessionIssuer, TlsDetails, UserIdentity,
};

/// The operations that move data. AWS's event history does not have them either.
const DATA_EVENTS: [(&str, &[&str]); 13] = [
    (
        "dynamodb",
        &[
            "Batch",
            "DeleteItem",
            "Execute",
            "GetItem",
            "GetRecords",
            "GetShardIterator",
            "PutItem",
            "Query",
            "Scan",
            "Transact",
            "UpdateItem",
        ],
    ),
    ("events", &["PutEvents"]),
    ("firehose", &["PutRecord"]),
    (
        "hearth",
        &[
            "GetCluster",
            "ListInvocations",
            "ListSandboxes",
            "ListUnbackedReservations",
        ],
    ),
    (
        "kinesis",
        &[
            "GetRecords",
            "GetShardIterator",
            "PutRecord",
            "SubscribeToShard",
        ],
    ),
    (
        "lambda",
        &[
            "CheckpointDurableExecution",
            "GetDurableExecutionState",
            "Invoke",
            "SendDurableExecutionCallback",
        ],
    ),
    ("logs", &["FilterLogEvents", "GetLogEvents", "PutLogEvents"]),
    ("monitoring", &["GetMetricData", "PutMetricData"]),
    ("s3", &["PostObject"]),
    ("sns", &["Publish"]),
    (
        "sqs",
        &[
            "ChangeMessageVisibility",
            "DeleteMessage",
            "ReceiveMessage",
            "SendMessage",
        ],
    ),
    (
        "xray",
        &[
            "BatchGet",
            "GetSampling",
            "GetServiceGraph",
            "GetTrace",
            "PutTelemetry",
            "PutTrace",
        ],
    ),
    (
        "states",
        &["GetActivityTask", "SendTaskHeartbeat", "StartSyncExecution"],
    ),
];

/// The first words of the operations that change nothing.
const READ_ONLY: [&str; 15] = [
    "AssumeRole",
    "BatchGet",
    "Decrypt",
    "Describe",
    "Encrypt",
    "Filter",
    "Generate",
    "Get",
    "Head",
    "List",
    "Lookup",
    "Simulate",
    "Test",
    "Validate",
    "Verify",
];

/// The resource types of each service, by the members that name a resource.
const RESOURCE_TYPES: [(&str, &[&str], &str); 25] = [
    ("apigateway", &["restApiId"], "AWS::ApiGateway::RestApi"),
    ("apigateway", &["apiId"], "AWS::ApiGatewayV2::Api"),
    (
        "cloudformation",
        &["stackName", "stackId"],
        "AWS::CloudFormation::Stack",
    ),
    ("cognito-idp", &["userPoolId"], "AWS::Cognito::UserPool"),
    (
        "dynamodb",
        &["tableName", "resourceArn"],
        "AWS::DynamoDB::Table",
    ),
    ("ecr", &["repositoryName"], "AWS::ECR::Repository"),
    (
        "events",
        &["eventBusName", "eventBusArn"],
        "AWS::Events::EventBus",
    ),
    ("events", &["rule", "ruleArn"], "AWS::Events::Rule"),
    ("iam", &["accessKeyId"], "AWS::IAM::AccessKey"),
    ("iam", &["groupName"], "AWS::IAM::Group"),
    (
        "iam",
        &["openIDConnectProviderArn"],
        "AWS::IAM::OIDCProvider",
    ),
    ("iam", &["policyName", "policyArn"], "AWS::IAM::Policy"),
    ("iam", &["roleName"], "AWS::IAM::Role"),
    ("iam", &["userName"], "AWS::IAM::User"),
    (
        "kinesis",
        &["streamName", "streamARN", "resourceARN"],
        "AWS::Kinesis::Stream",
    ),
    ("kms", &["keyId"], "AWS::KMS::Key"),
    (
        "lambda",
        &["functionName", "functionArn"],
        "AWS::Lambda::Function",
    ),
    ("logs", &["logGroupName"], "AWS::Logs::LogGroup"),
    ("s3", &["bucketName"], "AWS::S3::Bucket"),
    (
        "secretsmanager",
        &["secretId", "name", "aRN"],
        "AWS::SecretsManager::Secret",
    ),
    ("sns", &["topicArn", "name"], "AWS::SNS::Topic"),
    ("sqs", &["queueName", "queueUrl"], "AWS::SQS::Queue"),
    ("ssm", &["name"], "AWS::SSM::Parameter"),
    ("sts", &["accessKeyId"], "AWS::IAM::AccessKey"),
    ("sts", &["roleArn"], "AWS::IAM::Role"),
];

/// The size of the largest output that is parsed for an event.
const OUTPUT_MAX_BYTES: usize = 64 << 10;
const TEXT_MAX_CHARS: usize = 1_024;
const INTERNAL: &str = "AWS Internal";

/// Whether an operation moves data, and so has no event.
pub fn is_data_event(service: &str, operation: &str) -> bool {
    let mut all = DATA_EVENTS.iter().filter(|(name, _)| *name == service);
    all.any(|(_, prefixes)| prefixes.iter().any(|prefix| operation.starts_with(prefix)))
}

/// Whether an operation changes nothing.
pub fn is_read_only(operation: &str) -> bool {
    operation == "Sign" || READ_ONLY.iter().any(|verb| operation.starts_with(verb))
}

/// The holder of a verified OpenID Connect token.
#[derive(Clone, Debug)]
pub struct WebIdentityUser {
    /// The provider's ARN.
    pub provider: String,
    pub subject: String,
}

/// An authenticated API call.
#[derive(Clone, Debug)]
pub struct ApiCall {
    /// The caller. It has no source if a service made the call on its behalf.
    pub caller: Caller,
    pub web_identity: Option<WebIdentityUser>,
    pub access_key_id: Option<String>,
    pub user_agent: Option<String>,
    /// The service's name in credential scopes.
    pub service: &'static str,
    /// The operation's name. A call has no event while it is empty.
    pub operation: String,
    /// The members of the input that contain no secrets.
    pub parameters: Value,
    /// The owner of the bucket, which neither its name nor its ARN shows.
    pub bucket_owner: Option<AccountId>,
    response: Value,
    error_code: Option<String>,
    error_message: Option<String>,
}

/// The details of a call that are known when it completes.
#[derive(Clone, Copy, Debug)]
pub struct CallOutcome<'a> {
    pub event_id: &'a str,
    pub request_id: &'a str,
    pub region: &'a str,
    pub unix_ms: u64,
    /// The HTTP status of the response.
    pub status: u16,
    /// The account that gets the event besides the caller's: see [`ApiCall::foreign_owner`].
    pub owner: Option<&'a AccountId>,
}

/// An event as it is stored.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredEvent<R = Value> {
    /// The [`search_term`] of each lookup attribute.
    pub(crate) terms: Vec<String>,
    pub(crate) username: Option<String>,
    /// The type and the name of each resource.
    pub(crate) resources: Vec<[String; 2]>,
    pub(crate) record: R,
}

/// Returns the word by which the log store's filter finds the events with an attribute. It is a
/// digest, so that no value needs escaping.
pub(crate) fn search_term(key: &str, value: &str) -> String {
    let digest = Sha256::new().chain_update(key).chain_update("=");
    hex::encode(&digest.chain_update(value).finalize()[..8])
}

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_MAX_CHARS).collect()
}

/// Removes the null members of an object.
fn without_nulls(mut object: Value) -> Value {
    if let Some(members) = object.as_object_mut() {
        members.retain(|_, value| !value.is_null());
    }
    object
}

impl ApiCall {
    /// Starts the record of a call.
    pub fn new(caller: Caller, service: &'static str, operation: &str) -> Self {
        Self {
            caller,
            web_identity: None,
            access_key_id: None,
            user_agent: None,
            service,
            operation: shortened(operation),
            parameters: Value::Null,
            bucket_owner: None,
            response: Value::Null,
            error_code: None,
            error_message: None,
        }
    }

    /// Records the members of the input that contain no secrets.
    pub fn set_input(&mut self, operation: &Operation, input: &InputMembers) {
        self.parameters = parameters::shown(operation.input, &input.named);
    }

    /// Records the resource that a JSON request names, for a service without a model.
    pub fn set_resource_names<'a>(&mut self, text: impl Fn(&str) -> Option<&'a str>) {
        let name = |member: &str| text(member).map(shortened);
        self.parameters = without_nulls(json!({
            "tableName": name("TableName"),
            "streamName": name("StreamName"),
            "streamARN": name("StreamARN"),
            "queueName": name("QueueName"),
            "queueUrl": name("QueueUrl"),
            "resourceArn": name("ResourceArn"),
            "resourceARN": name("ResourceARN"),
            "consumerARN": name("ConsumerARN"),
            "policy": text("Policy").map(parameters::fitted),
            "resourcePolicy": text("ResourcePolicy").map(parameters::fitted),
        }));
    }

    /// Records the members of the output that contain no secrets. As on AWS, reads have none.
    pub fn set_output(&mut self, operation: &Operation, output: &SerializedOutput) {
        let issues_credentials = self.service == "sts" && operation.name != "GetCallerIdentity";
        // Harmless: the event is still recorded without its response, as for a large output.
        if (issues_credentials || !is_read_only(operation.name))
            && output.json.len() <= OUTPUT_MAX_BYTES
            && let Ok(members) = output.members()
        {
            self.response = parameters::shown(operation.output, &members);
        }
    }

    /// Records an error. Only a denial has its message, because others may quote the input.
    pub fn set_error(&mut self, error: &ApiError) {
        let name = error.code().query_name();
        let is_denial = error.code() == codes::ACCESS_DENIED || name.starts_with("AccessDenied");
        self.error_code = Some(if is_denial { "AccessDenied" } else { name }.to_owned());
        self.error_message = is_denial.then(|| shortened(error.message()));
    }

    /// Returns the other account whose resource the call has used. A failed call has none, so that no
    /// account can fill the log of an account that has not given it access.
    pub fn foreign_owner(&self, status: u16) -> Option<AccountId> {
        if status >= 300 || self.error_code.is_some() {
            return None;
        }
        let rows = RESOURCE_TYPES.iter().filter(|row| row.0 == self.service);
        let names = rows
            .flat_map(|row| row.1)
            .filter_map(|member| self.parameters[*member].as_str());
        // The URL of a queue ends with its account and its name.
        let ids = names.filter_map(|name| match self.service {
            "sqs" => name.rsplit('/').nth(1),
            _ => Some(hearth_core::Arn::parse(name)?.account),
        });
        // Harmless: a name without an account id has no other owner.
        let mut owners = ids
            .filter_map(|id| id.parse().ok())
            .chain(self.bucket_owner.clone());
        owners.find(|owner| *owner != self.caller.account)
    }

    /// Returns the caller's type, and its name in lookups.
    fn user(&self) -> (&'static str, Option<&str>) {
        match (&self.web_identity, &self.caller.identity) {
            (Some(user), _) => ("WebIdentityUser", Some(&user.subject)),
            (None, Identity::Root) => ("Root", Some("root")),
            (None, Identity::User { name, .. }) => ("IAMUser", Some(name)),
            (None, Identity::Role { session, .. }) => ("AssumedRole", Some(session)),
            (None, Identity::Federated { name, .. }) => ("FederatedUser", Some(name)),
            (None, Identity::Service { .. }) => ("AWSService", None),
            (None, Identity::Anonymous) => ("Unknown", None),
        }
    }

    fn user_identity(&self) -> UserIdentity<'_> {
        let (caller, (kind, name)) = (&self.caller, self.user());
        if let Some(WebIdentityUser { provider, subject }) = &self.web_identity {
            return UserIdentity {
                kind,
                principal_id: format!("{provider}:{subject}"),
                user_name: Some(subject),
                identity_provider: Some(provider),
                ..UserIdentity::default()
            };
        }
        UserIdentity {
            kind,
            principal_id: caller.user_id(),
            arn: Some(caller.arn()),
            account_id: Some(caller.account.as_str()),
            access_key_id: self.access_key_id.as_deref(),
            user_name: name.filter(|_| kind == "IAMUser"),
            identity_provider: None,
            invoked_by: caller.source.is_none().then_some(INTERNAL),
            session_context: self.session_context(),
        }
    }

    fn session_context(&self) -> Option<SessionContext<'_>> {
        let (caller, mut session) = (&self.caller, SessionContext::default());
        if let Identity::Role {
            name,
            id,
            attributes,
            ..
        } = &caller.identity
        {
            session.source_identity = attributes.source_identity.as_deref();
            session.session_issuer = Some(SessionIssuer {
                kind: "Role",
                principal_id: id,
                arn: caller.role_arn(),
                account_id: caller.account.as_str(),
                user_name: name,
            });
        }
        let issued_ms = caller.issued_ms.filter(|at_ms| *at_ms > 0);
        session.attributes = issued_ms.map(|issued_ms| SessionAttributes {
            creation_date: timestamp_in_seconds(issued_ms),
            mfa_authenticated: "false",
        });
        (session.session_issuer.is_some() || session.attributes.is_some()).then_some(session)
    }

    fn resources(&self) -> Vec<[String; 2]> {
        let nested = self
            .response
            .as_object()
            .into_iter()
            .flat_map(|all| all.values());
        let objects: Vec<&Value> = [&self.parameters, &self.response]
            .into_iter()
            .chain(nested)
            .collect();
        let mut all = Vec::new();
        for (_, members, kind) in RESOURCE_TYPES.iter().filter(|row| row.0 == self.service) {
            for object in &objects {
                let names = members.iter().filter_map(|member| object[*member].as_str());
                let mut names: Vec<&str> = names.collect();
                // A new IAM entity is a structure with its name and its ARN.
                let is_entity = self.service == "iam" && !names.is_empty();
                names.extend(object["arn"].as_str().filter(|_| is_entity));
                all.extend(
                    names
                        .into_iter()
                        .map(|name| [(*kind).to_owned(), name.to_owned()]),
                );
            }
        }
        all.sort();
        all.dedup();
        all
    }

    /// Returns the event for one of the call's recipients.
    pub(crate) fn to_event<'a>(
        &'a self,
        outcome: CallOutcome<'a>,
        recipient: &'a AccountId,
    ) -> StoredEvent<EventRecord<'a>> {
        let (source, is_read) = (self.caller.source, is_read_only(&self.operation));
        // The errors of external servers are known only by their status.
        let by_status = match outcome.status {
            499 => Some("ClientClosedRequest".to_owned()),
            status @ 400.. => Some(format!("Http{status}")),
            _ => None,
        };
        let tls_version = source.and_then(|source| source.tls_version);
        let address = source.map(|source| source.ip.to_canonical().to_string());
        let record = EventRecord {
            event_version: "1.09",
            user_identity: self.user_identity(),
            event_time: timestamp_in_seconds(outcome.unix_ms),
            event_source: [self.service, ".amazonaws.com"].concat(),
            event_name: &self.operation,
            aws_region: outcome.region,
            source_ip_address: address.unwrap_or_else(|| INTERNAL.to_owned()),
            user_agent: self.user_agent.as_deref().map(shortened),
            error_code: self.error_code.clone().or(by_status),
            error_message: self.error_message.as_deref(),
            request_id: outcome.request_id,
            event_id: outcome.event_id,
            read_only: is_read,
            event_type: "AwsApiCall",
            management_event: true,
            recipient_account_id: recipient.as_str(),
            event_category: "Management",
            tls_details: tls_version.map(|version| TlsDetails {
                tls_version: format!("TLSv{version}"),
            }),
            request_parameters: &self.parameters,
            response_elements: &self.response,
        };

        let (username, resources) = (self.user().1, self.resources());
        let mut terms = vec![
            search_term("EventId", outcome.event_id),
            search_term("EventName", &self.operation),
            search_term("EventSource", &record.event_source),
            search_term("ReadOnly", if is_read { "true" } else { "false" }),
        ];
        terms.extend(username.map(|name| search_term("Username", name)));
        terms.extend(
            self.access_key_id
                .iter()
                .map(|id| search_term("AccessKeyId", id)),
        );
        for [kind, name] in &resources {
            terms.extend([
                search_term("ResourceType", kind),
                search_term("ResourceName", name),
            ]);
        }
        StoredEvent {
            terms,
            username: username.map(str::to_owned),
            resources,
            record,
        }
    }
}
