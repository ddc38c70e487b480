//! The operations of `hearth accounts` that AWS Organizations lacks. They use its protocol under the
//! service name `hearth`, so their actions are `hearth:DeleteAccount` and so on.

use std::sync::LazyLock;

use hearth_aws_protocol::model::{Input, Model, Output};
use hearth_core::account::{AccountRecord, AccountState, RootKey};
use hearth_core::isolation::MinimumSandbox;
use hearth_iam::{Vaults, access_key_purpose};
use hearth_kit::{Context, Error, Service};
use hearth_node::credentials::{new_key_id, new_secret};
use serde::{Deserialize, Serialize};

use crate::model::codes;
use crate::{accounts, authorize, invalid, not_found, update};

static MODEL: LazyLock<Model> = LazyLock::new(|| Model::read(include_str!("operator.json")));

/// Returns the service with its operations and their handlers. The node must also have IAM's
/// components.
pub fn operator_service() -> Service {
    Service::new(&MODEL, |_, _, _| Vec::new())
        .with_authorizer(|cx, operation, input| authorize("hearth", cx, operation, input))
        .on(list_accounts)
        .on(update_account)
        .on(create_root_key)
        .on(delete_account)
}

#[derive(Deserialize)]
struct ListAccountsRequest {}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ListAccountsResponse {
    accounts: Vec<AccountSummary>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AccountSummary {
    id: String,
    name: String,
    email: String,
    state: AccountState,
    #[serde(skip_serializing_if = "Option::is_none")]
    concurrency: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_rate: Option<u32>,
    sandbox: MinimumSandbox,
    reserved_workers: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    storage_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    storage_used_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deletion_error: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UpdateAccountRequest {
    account_id: String,
    suspended: Option<bool>,
    sandbox: Option<MinimumSandbox>,
    reserved_workers: Option<bool>,
    /// The concurrency quota. 0 restores the cluster's default.
    concurrency: Option<u32>,
    /// The requests per second at each gateway. 0 removes the limit.
    request_rate: Option<u32>,
    /// The quota for buckets, tables and streams. 0 removes it.
    storage_bytes: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CreateRootKeyRequest {
    account_id: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct CreateRootKeyResponse {
    access_key_id: String,
    secret_access_key: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DeleteAccountRequest {
    account_id: String,
    /// The confirmation.
    account_name: String,
}

impl Input for ListAccountsRequest {
    const SHAPE: &'static str = "ListAccountsRequest";
}
impl Output for ListAccountsResponse {
    const SHAPE: &'static str = "ListAccountsResponse";
}
impl Input for UpdateAccountRequest {
    const SHAPE: &'static str = "UpdateAccountRequest";
}
impl Input for CreateRootKeyRequest {
    const SHAPE: &'static str = "CreateRootKeyRequest";
}
impl Output for CreateRootKeyResponse {
    const SHAPE: &'static str = "CreateRootKeyResponse";
}
impl Input for DeleteAccountRequest {
    const SHAPE: &'static str = "DeleteAccountRequest";
}

fn check_not_deleted(record: &AccountRecord) -> Result<(), Error> {
    if record.state.is_deleted() {
        return Err(Error::new(codes::CONFLICT, "The account is being deleted."));
    }
    Ok(())
}

async fn list_accounts(
    cx: &Context,
    _: ListAccountsRequest,
) -> Result<ListAccountsResponse, Error> {
    let usage = cx.platform.storage_usage().await;
    let accounts = accounts::all(cx)
        .await?
        .into_iter()
        .map(|(id, record)| AccountSummary {
            id: id.to_string(),
            name: record.name,
            email: record.email,
            state: record.state,
            sandbox: record.isolation.sandbox,
            reserved_workers: record.isolation.reserved_workers,
            concurrency: record.concurrency,
            request_rate: record.request_rate,
            storage_bytes: record.storage_bytes,
            storage_used_bytes: usage
                .as_ref()
                .map(|usage| usage.get(id.as_str()).copied().unwrap_or(0)),
            deletion_error: record.deletion_error,
        });
    Ok(ListAccountsResponse {
        accounts: accounts.collect(),
    })
}

async fn update_account(cx: &Context, input: UpdateAccountRequest) -> Result<(), Error> {
    let has_quota = input.storage_bytes.is_some_and(|bytes| bytes > 0);
    if has_quota && cx.platform.storage_usage().await.is_none() {
        return Err(invalid(
            "Only the embedded storage enforces a storage quota, and it is absent or does not respond. For an external server, use that server's quotas.",
        ));
    }
    update(cx, &input.account_id, |found| {
        let record = &mut found.value;
        check_not_deleted(record)?;
        record.state = match input.suspended {
            Some(true) => AccountState::Suspended,
            Some(false) => AccountState::Active,
            None => record.state,
        };
        if let Some(sandbox) = input.sandbox {
            record.isolation.sandbox = sandbox;
        }
        if let Some(reserved) = input.reserved_workers {
            record.isolation.reserved_workers = reserved;
        }
        if let Some(rate) = input.request_rate {
            record.request_rate = (rate > 0).then_some(rate);
        }
        if let Some(bytes) = input.storage_bytes {
            record.storage_bytes = (bytes > 0).then_some(bytes);
        }
        if let Some(concurrency) = input.concurrency {
            record.concurrency = (concurrency > 0).then_some(concurrency);
        }
        Ok(())
    })
    .await
}

/// Creates the access key of an account's root user. It replaces the previous one.
async fn create_root_key(
    cx: &Context,
    input: CreateRootKeyRequest,
) -> Result<CreateRootKeyResponse, Error> {
    if cx.caller.lacks_mfa {
        return Err(Error::access_denied(
            "Credentials from GetSessionToken cannot create keys without MFA. Use an access key, or assume a role.",
        ));
    }
    let account = input.account_id.parse().map_err(|_| not_found())?;
    let vaults: &Vaults = cx.part();
    let random = &vaults.node_env.random;
    let (id, secret) = (new_key_id("AKIA", random), new_secret(random));
    let encrypted = vaults.keys.encrypt(
        &access_key_purpose(&account, &id),
        secret.as_bytes(),
        random,
    );
    let key = RootKey {
        id,
        encrypted_secret: encrypted
            .ok_or_else(|| Error::internal_failure("The key cannot be encrypted."))?,
    };
    update(cx, &input.account_id, |found| {
        found.value.root_key = Some(key.clone());
        check_not_deleted(&found.value)
    })
    .await?;
    Ok(CreateRootKeyResponse {
        access_key_id: key.id,
        secret_access_key: secret,
    })
}

/// Starts the deletion of an account. The gateways then remove its data.
async fn delete_account(cx: &Context, input: DeleteAccountRequest) -> Result<(), Error> {
    update(cx, &input.account_id, |found| {
        if found.value.name != input.account_name {
            return Err(invalid(
                "The confirmation is not the account's name. Nothing was deleted.",
            ));
        }
        (found.value.state, found.value.root_key) = (AccountState::Deleting, None);
        Ok(())
    })
    .await
}
