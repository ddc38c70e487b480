//! The creation of accounts. A transaction changes only one account, so there are two. The first
//! claims the name and the email address in the management account. The second writes the new
//! account's record and role. If a gateway stops between them, the next request takes the claims.

use std::collections::BTreeSet;

use hearth_core::account::{AccountRecord, AccountState};
use hearth_core::iam::{IamEntity, IamKind, IdentityPermissions, unique_id};
use hearth_core::ids::{AccountId, UnixMs};
use hearth_kit::{
    Context, DocumentType, Error, NewDocument, StoredDocument, Tags, TransactionBuilder, timestamp,
    too_many_writers, transact,
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::accounts::{self, MANAGEMENT_NAME};
use crate::model::{
    CreateAccountRequest, CreateAccountResponse, CreateAccountStatus,
    DescribeCreateAccountStatusRequest, DescribeCreateAccountStatusResponse,
    ListCreateAccountStatusRequest, ListCreateAccountStatusResponse, codes,
};
use crate::{TAGS, invalid, management, page_size, page_start};

const DEFAULT_ROLE: &str = "OrganizationAccountAccessRole";
/// The maximum number of accounts. This limit is Hearth's own.
const ACCOUNTS_MAX: usize = 1_000;
/// The time after which a claim without an account is given up.
const CLAIM_MS: u64 = 60_000;
/// How long a request can be described: 90 days, as on AWS.
const REQUEST_MS: u64 = 90 * 86_400_000;

/// The claim of a name or an email address. Its document is `name/...` or `email/...`.
#[derive(Debug, Serialize, Deserialize)]
struct Claim {
    account: AccountId,
    at_ms: u64,
}

impl DocumentType for Claim {
    const KIND: &'static str = "organizations/claim";
}

/// A completed `CreateAccount` request. Its document has the request's id.
#[derive(Debug, Serialize, Deserialize)]
struct CreationRequest {
    name: String,
    at_ms: u64,
    /// The new account, or AWS's reason for the failure.
    result: Result<AccountId, String>,
}

impl DocumentType for CreationRequest {
    const KIND: &'static str = "organizations/request";
}

impl CreationRequest {
    fn state(&self) -> &'static str {
        if self.result.is_ok() {
            "SUCCEEDED"
        } else {
            "FAILED"
        }
    }

    fn status(self, id: String) -> CreateAccountStatus {
        CreateAccountStatus {
            id: Some(id),
            state: Some(self.state().to_owned()),
            account_name: Some(self.name),
            requested_timestamp: Some(timestamp(self.at_ms)),
            completed_timestamp: Some(timestamp(self.at_ms)),
            // Harmless: the error is returned as `failure_reason`.
            account_id: self.result.as_ref().ok().map(AccountId::to_string),
            gov_cloud_account_id: None,
            failure_reason: self.result.err(),
        }
    }
}

pub(crate) async fn create_account(
    cx: &Context,
    input: CreateAccountRequest,
) -> Result<CreateAccountResponse, Error> {
    let tags = TAGS.create(input.tags.clone())?;
    if input.iam_user_access_to_billing.as_deref() == Some("DENY") {
        return Err(invalid(
            "Hearth does not support IamUserAccessToBilling DENY. Deny ce:* in the account's policies.",
        ));
    }
    let name = &input.account_name;
    if name.parse::<AccountId>().is_ok() || name.eq_ignore_ascii_case(MANAGEMENT_NAME) {
        return Err(invalid(format!("An account cannot have the name {name}.")));
    }
    let request = CreationRequest {
        name: name.clone(),
        at_ms: cx.platform.unix_ms(),
        result: claim(cx, &input).await?.map_err(str::to_owned),
    };
    // Harmless: a failure is stored with the request, and returned in its status.
    if let Ok(id) = &request.result {
        write_account(&cx.in_account(id), input, &tags).await?;
    }
    let id = format!("car-{}", cx.uuid().replace('-', ""));
    let mut plan = cx.plan();
    plan.write(NewDocument::new(&id, &request))?;
    cx.commit(plan).await?;
    Ok(CreateAccountResponse {
        create_account_status: Some(request.status(id)),
    })
}

/// Chooses an id, and claims the name and the email address for it. The inner error is the
/// `FailureReason` of the request.
async fn claim(
    cx: &Context,
    input: &CreateAccountRequest,
) -> Result<Result<AccountId, &'static str>, Error> {
    if accounts::all(cx).await?.len() >= ACCOUNTS_MAX {
        return Ok(Err("ACCOUNT_LIMIT_EXCEEDED"));
    }
    let name = &input.account_name;
    let claim = transact!(cx, |plan| {
        let mut random = [0; 8];
        cx.platform.fill_random(&mut random);
        // The first digit is not zero, because spreadsheets and YAML would drop it.
        let number = 100_000_000_000 + u64::from_le_bytes(random) % 900_000_000_000;
        let Ok(account) = number.to_string().parse::<AccountId>() else {
            continue;
        };
        let is_used = cx.platform.mirror().accounts().contains(&account);
        if is_used || account.is_platform() || account == *management(cx) {
            continue;
        }
        let at_ms = cx.platform.unix_ms();
        let claim = Claim { account, at_ms };
        if !add_claim(cx, &mut plan, &format!("email/{}", input.email), &claim).await? {
            return Ok(Err("EMAIL_ALREADY_EXISTS"));
        }
        if !add_claim(cx, &mut plan, &format!("name/{name}"), &claim).await? {
            let text = format!("An account with the name {name} exists already.");
            return Err(Error::new(codes::CONSTRAINT_VIOLATION, text));
        }
        claim
    })?;
    Ok(Ok(claim.account))
}

/// Adds a claim to a transaction. Returns `false` if another account has it.
async fn add_claim(
    cx: &Context,
    plan: &mut TransactionBuilder,
    name: &str,
    claim: &Claim,
) -> Result<bool, Error> {
    let name = name.to_lowercase();
    let Some(earlier) = cx.get::<Claim>(&name).await? else {
        plan.create(NewDocument::new(&name, claim))?;
        return Ok(true);
    };
    let holder = cx.in_account(&earlier.value.account);
    let is_free = match holder.get::<AccountRecord>(AccountRecord::NAME).await? {
        Some(record) => record.value.state == AccountState::Deleted,
        None => earlier.value.at_ms + CLAIM_MS < claim.at_ms,
    };
    plan.unchanged(&earlier);
    plan.write(NewDocument::new(&name, claim))?;
    Ok(is_free)
}

/// Writes the record of a new account, and the role with which the management account administers it.
async fn write_account(
    cx: &Context,
    input: CreateAccountRequest,
    tags: &Tags,
) -> Result<(), Error> {
    let created = UnixMs(cx.platform.unix_ms());
    let record = AccountRecord {
        name: input.account_name,
        email: input.email,
        state: AccountState::Active,
        created,
        concurrency: None,
        request_rate: None,
        isolation: Default::default(),
        storage_bytes: None,
        root_key: None,
        deletion_error: None,
    };
    let trust = json!({
        "Version": "2012-10-17",
        "Statement": [{
            "Effect": "Allow",
            "Principal": { "AWS": format!("arn:aws:iam::{}:root", management(cx)) },
            "Action": "sts:AssumeRole",
        }],
    });
    let role = IamEntity {
        name: input.role_name.unwrap_or_else(|| DEFAULT_ROLE.to_owned()),
        path: "/".to_owned(),
        id: unique_id("AROA", &cx.uuid()),
        created,
        description: String::new(),
        tags: Tags::new(),
        kind: IamKind::Role {
            trust: trust.to_string(),
            max_session_s: 3_600,
            rights: IdentityPermissions {
                attached: BTreeSet::from(
                    ["arn:aws:iam::aws:policy/AdministratorAccess".to_owned()],
                ),
                ..IdentityPermissions::default()
            },
        },
    };
    let mut plan = cx.plan();
    plan.create(NewDocument::new(AccountRecord::NAME, &record).with_tags(tags))?;
    plan.create(NewDocument::new(&role.key().document(), &role))?;
    cx.commit(plan)
        .await?
        .then_some(())
        .ok_or_else(too_many_writers)
}

pub(crate) async fn describe_status(
    cx: &Context,
    input: DescribeCreateAccountStatusRequest,
) -> Result<DescribeCreateAccountStatusResponse, Error> {
    let found = cx
        .get::<CreationRequest>(&input.create_account_request_id)
        .await?;
    let found = found.ok_or_else(|| {
        let text = "You specified a request id that doesn't exist.";
        Error::new(codes::CREATE_ACCOUNT_STATUS_NOT_FOUND, text)
    })?;
    Ok(DescribeCreateAccountStatusResponse {
        create_account_status: Some(found.value.status(found.name)),
    })
}

pub(crate) async fn list_statuses(
    cx: &Context,
    input: ListCreateAccountStatusRequest,
) -> Result<ListCreateAccountStatusResponse, Error> {
    let (after, states) = (page_start(input.next_token.as_deref())?, input.states);
    let take = |found: StoredDocument<CreationRequest>| {
        let is_selected =
            |states: &Vec<String>| states.iter().any(|state| state == found.value.state());
        states
            .as_ref()
            .is_none_or(is_selected)
            .then(|| found.value.status(found.name))
    };
    let (statuses, next_token) = cx
        .list("", after, page_size(input.max_results), take)
        .await?;
    Ok(ListCreateAccountStatusResponse {
        create_account_statuses: Some(statuses),
        next_token,
    })
}

pub(crate) async fn delete_old_requests(cx: &Context) -> Result<(), Error> {
    if cx.account() != management(cx) {
        return Ok(());
    }
    let (now_ms, mut old) = (cx.platform.unix_ms(), Vec::new());
    cx.each("", |found: StoredDocument<CreationRequest>| {
        old.extend((found.value.at_ms + REQUEST_MS < now_ms).then_some(found.name));
    })
    .await?;
    for name in old {
        let mut plan = cx.plan();
        plan.remove::<CreationRequest>(&name);
        cx.commit(plan).await?;
    }
    Ok(())
}
