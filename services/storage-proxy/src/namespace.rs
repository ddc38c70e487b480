//! Keeps the tables and streams of accounts apart. A server sees only the operator's key, so the
//! names of a member account get a prefix in requests and lose it in responses. The management
//! account's names have no prefix, and it cannot use a name with one (docs/internals/adr/0047).

use std::borrow::Cow;
use std::collections::BTreeMap;

use hearth_aws_client::{Body, Service};
use hearth_aws_protocol::sigv4::digest;
use hearth_aws_protocol::{ApiError, cbor};
use hearth_core::Arn;
use hearth_core::account::{
    AccountRecord, contains_storage_prefix, has_storage_prefix, storage_prefix,
};
use hearth_core::ids::AccountId;
use hearth_kit::Context;
use http::Response;
use http_body_util::{BodyExt as _, Limited};
use serde_json::Value;

use super::document::{Json, invalid};
use super::json::{Encoding, JsonCall, offload_if_large, with_new_body};
use super::resource::Resource;
use crate::{ProxyHost, RequiredPermission};

/// The largest response with names: 16 MB of items, with some headroom.
const RESPONSE_MAX_BYTES: usize = 32 << 20;
/// The longest `ClientRequestToken` of a transaction.
const TOKEN_MAX_BYTES: usize = 36;
/// The request members that name a table or a stream, or a part of one. Some servers ignore the
/// case of member names.
const NAMING: &str = "BackupArn ConsumerARN ExclusiveStartBackupArn ExportArn ImportArn ResourceArn \
                      SourceTableArn SourceTableName StreamArn StreamName TableArn TableName \
                      TargetTableName";
/// The response members that hold the client's own data or the server's tokens.
const OPAQUE: &str = "Attributes CancellationReasons ExportManifest InputFormatOptions Item Items \
                      LastEvaluatedKey NextToken Policy S3Bucket S3BucketSource S3Prefix \
                      ShardIterator Tags";
/// The response members whose keys are table names.
const BY_TABLE: &str = "ItemCollectionMetrics Responses UnprocessedItems UnprocessedKeys";
/// The operations and request members that affect the whole server, or use a second resource with
/// the operator's key.
const SERVER_WIDE: &str = "DescribeAccountSettings GlobalTableSourceArn ListContributorInsights \
                           ListGlobalTables ReplicaUpdates UpdateAccountSettings";
/// The operations that only Hearth's own storage limits to one account.
const OF_BACKUPS: &str = "CreateBackup DeleteBackup DescribeBackup ListBackups";

fn is_in(list: &str, name: &str) -> bool {
    list.split_ascii_whitespace().any(|one| one == name)
}

fn other_account() -> ApiError {
    ApiError::access_denied(
        "The table or stream belongs to another account. Name it by its ARN, in a request that names no table of a different account.",
    )
}

/// Whether the cluster may have other accounts than the management account.
pub(super) fn has_members(app: &dyn ProxyHost) -> bool {
    let mirror = app.mirror();
    !mirror.is_complete() || !mirror.all_accounts_documents::<AccountRecord>().is_empty()
}

/// Rejects a request that was not understood, if it could name a member account's table or stream.
pub(super) fn check_unparsed(call: &JsonCall) -> Result<(), ApiError> {
    let text = serde_json::to_string(&call.input).expect("parsed JSON can be serialized");
    if call.service != Service::Sqs && contains_storage_prefix(&text) {
        return Err(other_account());
    }
    Ok(())
}

/// Returns the account whose tables or stream a request names by their ARNs, unless it is the
/// caller's. A request to Kinesis may have the name of its only stream besides the ARN.
pub(super) fn foreign_owner(
    app: &dyn ProxyHost,
    cx: &Context,
    service: Service,
    needed: &[RequiredPermission],
) -> Option<AccountId> {
    let named = |one: &RequiredPermission| Arn::parts(one.alias.as_ref()?).account.parse().ok();
    let owner: AccountId = needed.iter().find_map(named)?;
    let has_all = match service {
        Service::Kinesis => true,
        Service::DynamoDb => needed.iter().all(|one| named(one).as_ref() == Some(&owner)),
        _ => false,
    };
    (has_all && app.mirror().are_separate_accounts(cx.account(), &owner)).then_some(owner)
}

/// The ARNs by which a batch names its tables, by the tables' names.
pub(super) type BatchArns = BTreeMap<String, String>;

/// Replaces the ARNs in a batch by names, which all servers accept. The response needs the ARNs
/// again: a client would send unprocessed items with only a name to a table of its own account.
pub(super) fn take_batch_arns(call: &mut JsonCall) -> Result<BatchArns, ApiError> {
    let mut arns = BatchArns::new();
    if let Some(batch) = call.input.get_mut("RequestItems")
        && let Json::Object(tables) = batch
    {
        for (key, _) in tables.iter_mut() {
            if let Some(name) = Arn::parse(key).and_then(|arn| arn.resource.strip_prefix("table/"))
            {
                arns.insert(name.to_owned(), key.to_string());
                *key = name.into();
            }
        }
        *batch =
            Json::object(std::mem::take(tables).into()).ok_or_else(|| invalid("RequestItems"))?;
    }
    Ok(arns)
}

/// The names of one account.
pub(super) struct Namespace<'a> {
    pub(super) app: &'a dyn ProxyHost,
    pub(super) cx: &'a Context,
    /// The prefix of the names on the server. It is empty for the management account.
    pub(super) prefix: String,
}

impl<'a> Namespace<'a> {
    pub(super) fn new(app: &'a dyn ProxyHost, cx: &'a Context) -> Self {
        let is_member = cx.account() != app.management_account();
        let prefix = is_member.then(|| storage_prefix(cx.account().as_str()));
        Self {
            app,
            cx,
            prefix: prefix.unwrap_or_default(),
        }
    }

    /// Whether a name on the server belongs to this account.
    pub(super) fn contains(&self, name: &str) -> bool {
        name.starts_with(&self.prefix) && has_storage_prefix(name) != self.prefix.is_empty()
    }

    /// Checks that a name is not another account's. `sent_arn` is the ARN by which a request names
    /// the resource, if that is not the ARN in the caller's account and region.
    pub(super) fn check(&self, name: &str, sent_arn: Option<&str>) -> Result<(), ApiError> {
        let named = sent_arn.map(|arn| Arn::parts(arn).account);
        let named = named.filter(|named| *named != self.cx.account().as_str());
        // The management account gets ARNs with any account that the server chooses.
        let is_foreign = named.is_some_and(|named| {
            let mirror = self.app.mirror();
            !self.prefix.is_empty() || named.parse().is_ok_and(|id| mirror.account(&id).is_some())
        });
        if is_foreign || has_storage_prefix(name) {
            return Err(other_account());
        }
        Ok(())
    }

    /// Returns a resource as the server knows it.
    pub(super) fn server_resource<'r>(&self, resource: &'r Resource) -> Cow<'r, Resource> {
        let prefix = &self.prefix;
        match resource {
            _ if prefix.is_empty() => Cow::Borrowed(resource),
            Resource::Table(name) => Cow::Owned(Resource::Table(format!("{prefix}{name}"))),
            Resource::Stream(name) => Cow::Owned(Resource::Stream(format!("{prefix}{name}"))),
            Resource::Bucket(_) | Resource::Queue(_) => Cow::Borrowed(resource),
        }
    }

    /// Returns a name or an ARN as the server knows it.
    pub(super) async fn server_name(&self, name: &str) -> Result<Box<str>, ApiError> {
        if !name.starts_with("arn:") {
            return Ok(format!("{}{name}", self.prefix).into());
        }
        let services = self.app.servers();
        let arn = services.server_arn(self.cx.account().as_str(), name).await;
        Ok(arn
            .map_err(|error| ApiError::service_unavailable(error.to_string()))?
            .into())
    }

    /// Replaces the names in an authorized request by those on the server, except in statements.
    pub(super) async fn map_request(&self, call: &mut JsonCall) -> Result<(), ApiError> {
        if self.prefix.is_empty() {
            return Ok(());
        }
        let members = call.input.members().iter().map(|(name, _)| &**name);
        let is_external = !self.app.is_embedded(call.service);
        if let Some(name) = members
            .chain([&*call.operation])
            .find(|name| is_in(SERVER_WIDE, name) || (is_external && is_in(OF_BACKUPS, name)))
        {
            let text = format!("Only the management account can use {name}.");
            return Err(ApiError::access_denied(text));
        }
        // A server has one set of idempotency tokens for the operator's key.
        let token = call.input.text("ClientRequestToken");
        if let Some(token) = token.filter(|token| (1..=TOKEN_MAX_BYTES).contains(&token.len())) {
            let own = hex::encode(digest(format!("{}{token}", self.prefix).as_bytes()));
            call.input
                .replace("ClientRequestToken", &own[..TOKEN_MAX_BYTES]);
        }
        if let Some(Json::Object(tables)) = call.input.get_mut("RequestItems") {
            for (name, _) in tables {
                *name = self.server_name(name).await?;
            }
        }
        if let Some(Json::List(entries)) = call.input.get_mut("TransactItems") {
            for entry in entries {
                if let Json::Object(actions) = entry {
                    for (_, action) in actions {
                        self.map_members(action).await?;
                    }
                }
            }
        }
        if let Some(parameters) = call.input.get_mut("TableCreationParameters") {
            self.map_members(parameters).await?;
        }
        self.map_members(&mut call.input).await
    }

    async fn map_members(&self, request: &mut Json) -> Result<(), ApiError> {
        let Json::Object(members) = request else {
            return Ok(());
        };
        for (member, value) in members {
            if let Json::Text(name) = value
                && NAMING
                    .split(' ')
                    .any(|one| one.eq_ignore_ascii_case(member))
            {
                *name = self.server_name(name).await?;
            }
        }
        Ok(())
    }

    pub(super) fn client_names(&self) -> ClientNames {
        ClientNames {
            prefix: self.prefix.clone(),
            scope: format!("{}:{}", self.cx.region, self.cx.account()),
            batch_arns: BatchArns::new(),
        }
    }

    /// Replaces the names in a response by those of the account.
    pub(super) async fn map_response(
        &self,
        operation: &str,
        encoding: Encoding,
        batch_arns: BatchArns,
        response: Response<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let has_records = matches!(operation, "GetRecords" | "SubscribeToShard");
        if (self.prefix.is_empty() && batch_arns.is_empty())
            || (has_records && response.status().is_success())
        {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = Limited::new(body, RESPONSE_MAX_BYTES).collect().await;
        let body = body.map_err(|error| ApiError::service_unavailable(error.to_string()))?;
        let body = body.to_bytes();
        if !String::from_utf8_lossy(&body).contains(&self.prefix) {
            return Ok(Response::from_parts(head, Body::from(body)));
        }
        let _memory = self.app.hold_memory(4 * body.len());
        let names = ClientNames {
            batch_arns,
            ..self.client_names()
        };
        let body = offload_if_large(body.len(), move || {
            let output = match encoding {
                Encoding::Cbor => cbor::read(&body),
                // Harmless: `None` becomes an error below.
                Encoding::Json | Encoding::Form => serde_json::from_slice(&body).ok(),
            };
            let unreadable = || ApiError::internal_failure("The server's response cannot be read.");
            let mut output = output.ok_or_else(unreadable)?;
            names.map(&mut output);
            Ok(encode(encoding, &output))
        });
        let body = body.await?;
        Ok(with_new_body(head, body))
    }
}

pub(super) fn encode(encoding: Encoding, output: &Value) -> Vec<u8> {
    match encoding {
        Encoding::Cbor => cbor::write(output, "Data"),
        Encoding::Json | Encoding::Form => output.to_string().into_bytes(),
    }
}

/// The conversion of a server's names to those of a member account.
pub(super) struct ClientNames {
    prefix: String,
    /// `region:account`, as in the account's ARNs.
    scope: String,
    batch_arns: BatchArns,
}

impl ClientNames {
    /// Converts all names and ARNs in a text, which may be an error message.
    pub(super) fn text(&self, text: &str) -> String {
        if self.prefix.is_empty() {
            return text.to_owned();
        }
        let mut mapped = String::new();
        let mut pieces = text.split(&self.prefix).peekable();
        while let Some(piece) = pieces.next() {
            let start = piece.rfind("arn:").filter(|_| pieces.peek().is_some());
            let (before, arn) = piece.split_at(start.unwrap_or(piece.len()));
            mapped.push_str(before);
            match arn.split(':').collect::<Vec<_>>()[..] {
                [_, _, service, _, _, kind @ ("table/" | "stream/")] => {
                    mapped.extend(["arn:aws:", service, ":", &self.scope, ":", kind]);
                }
                _ => mapped.push_str(arn),
            }
        }
        mapped
    }

    /// Converts the names in a response, and leaves the client's data as it is.
    pub(super) fn map(&self, output: &mut Value) {
        match output {
            Value::String(text) => *text = self.text(text),
            Value::Array(all) => all.iter_mut().for_each(|one| self.map(one)),
            Value::Object(members) => {
                for (name, value) in members {
                    match value {
                        Value::Object(tables) if is_in(BY_TABLE, name) => {
                            for (table, data) in std::mem::take(tables) {
                                let name = self.text(&table);
                                tables.insert(
                                    self.batch_arns.get(&name).cloned().unwrap_or(name),
                                    data,
                                );
                            }
                        }
                        _ if is_in(OPAQUE, name) => {}
                        _ => self.map(value),
                    }
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
}
