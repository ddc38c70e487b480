//! Grants: permissions for individual principals that need no policy change. They take effect
//! immediately, so no request needs a grant token.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hearth_core::policy::{Effect, Policy, PolicyValues, Principal, Statement};
use hearth_kit::{Context, Error, NewDocument, StoredDocument, timestamp, transact};

use crate::access::RequiredPermission;
use crate::address::KeyRef;
use crate::ciphertext::EncryptionContext;
use crate::documents::{Grant, GrantDefinition, internal_error};
use crate::invalid;
use crate::model::{
    CreateGrantRequest, CreateGrantResponse, GrantConstraints, GrantListEntry, ListGrantsRequest,
    ListGrantsResponse, ListRetirableGrantsRequest, RetireGrantRequest, RevokeGrantRequest, codes,
};
use crate::pages::{self, SHORT_LIST};
use crate::usable_key::check_dry_run;

/// The maximum number of grants per key. AWS allows more ("Grants per KMS key: 50,000"), but in
/// Hearth each grant takes space in the replicated state.
const GRANTS_MAX: u32 = 1_000;
/// The operations that take an encryption context. A grant's constraints on the encryption context
/// apply only to these operations.
const WITH_CONTEXT: [&str; 8] = [
    "Decrypt",
    "Encrypt",
    "GenerateDataKey",
    "GenerateDataKeyPair",
    "GenerateDataKeyPairWithoutPlaintext",
    "GenerateDataKeyWithoutPlaintext",
    "ReEncryptFrom",
    "ReEncryptTo",
];

fn document(key_id: &str, grant_id: &str) -> String {
    format!("{key_id}/{grant_id}")
}

/// Returns the token of a grant. It names the key and the grant, and is not secret.
fn token(address: &KeyRef, grant_id: &str) -> String {
    let text = format!("{}/{grant_id}", address.arn());
    URL_SAFE_NO_PAD.encode(text)
}

/// Returns the ARN of the key and the id of the grant in a token.
fn read_token(token: &str) -> Option<(String, String)> {
    let text = String::from_utf8(URL_SAFE_NO_PAD.decode(token).ok()?).ok()?;
    let (arn, grant_id) = text.rsplit_once('/')?;
    Some((arn.to_owned(), grant_id.to_owned()))
}

/// Returns the definition that a request asks for.
fn definition(input: CreateGrantRequest) -> Result<GrantDefinition, Error> {
    let one = |arn: Option<String>, service: Option<String>| match (arn, service) {
        (Some(_), Some(_)) => Err(invalid(
            "Specify a principal or a service principal, and not both.",
        )),
        (Some(arn), None) if !arn.starts_with("arn:") => {
            let text = format!("{arn} is not the ARN of a principal.");
            Err(Error::new(codes::INVALID_ARN, text))
        }
        (arn, service) => Ok(arn.or(service)),
    };
    let grantee = one(input.grantee_principal, input.grantee_service_principal)?;
    Ok(GrantDefinition {
        name: input.name,
        grantee: grantee.ok_or_else(|| invalid("GranteePrincipal is required."))?,
        retiree: one(input.retiring_principal, input.retiring_service_principal)?,
        operations: input.operations,
        constraints: input.constraints,
    })
}

/// Returns the id of a new grant. A named grant's id is derived from its definition, so that a repeated
/// request finds the grant that the first one created.
fn new_id(cx: &Context, key_id: &str, definition: &GrantDefinition) -> Result<String, Error> {
    if definition.name.is_none() {
        return Ok(format!("{}{}", cx.uuid(), cx.uuid()).replace('-', ""));
    }
    let text = serde_json::to_vec(&(key_id, definition));
    let text = text.map_err(|_| internal_error("The grant cannot be written."))?;
    Ok(hex::encode(digest(&SHA256, &text)))
}

/// Creates a grant. A request with the name and definition of an existing grant returns that grant.
pub(crate) async fn create_grant(
    cx: &Context,
    input: CreateGrantRequest,
) -> Result<CreateGrantResponse, Error> {
    let address = KeyRef::resolve(cx, &input.key_id).await?;
    let (home, dry_run) = (&address.home, input.dry_run);
    let definition = definition(input)?;
    let grant_id = new_id(cx, &address.id, &definition)?;
    let name = document(&address.id, &grant_id);
    let created = CreateGrantResponse {
        grant_token: Some(token(&address, &grant_id)),
        grant_id: Some(grant_id),
    };
    transact!(home, |plan| {
        let key = address.key().await?;
        let now_ms = cx.platform.unix_ms();
        key.value.check_state(&address.arn(), now_ms, &[])?;
        check_dry_run(dry_run)?;
        if home.get::<Grant>(&name).await?.is_some() {
            return Ok(created);
        }
        let grant = Grant {
            created_ms: now_ms,
            issuer: cx.account().as_str().to_owned(),
            definition: definition.clone(),
        };
        let text = format!("You have reached the maximum number of grants ({GRANTS_MAX}).");
        let rejection = Error::new(codes::LIMIT_EXCEEDED, text);
        plan.require_fewer_than::<Grant>(&document(&address.id, ""), GRANTS_MAX, rejection);
        plan.unchanged(&key);
        plan.create(NewDocument::new(&name, &grant))?;
    })?;
    Ok(created)
}

/// Returns a grant in the list format.
fn entry(home: &Context, found: StoredDocument<Grant>) -> GrantListEntry {
    let (key_id, grant_id) = found.name.split_once('/').unwrap_or_default();
    let grant = found.value;
    let is_arn = |principal: &String| principal.starts_with("arn:");
    let (grantee, retiree) = (Some(grant.definition.grantee), grant.definition.retiree);
    let issuer = grant.issuer;
    GrantListEntry {
        key_id: Some(home.arn("kms", &format!("key/{key_id}"))),
        grant_id: Some(grant_id.to_owned()),
        name: Some(grant.definition.name.unwrap_or_default()),
        creation_date: Some(timestamp(grant.created_ms)),
        grantee_principal: grantee.clone().filter(is_arn),
        grantee_service_principal: grantee.filter(|one| !is_arn(one)),
        retiring_principal: retiree.clone().filter(is_arn),
        retiring_service_principal: retiree.filter(|one| !is_arn(one)),
        issuing_account: Some(format!("arn:aws:iam::{issuer}:root")),
        operations: Some(grant.definition.operations),
        constraints: grant.definition.constraints,
    }
}

async fn list(
    home: &Context,
    prefix: &str,
    marker: Option<String>,
    limit: Option<i32>,
    is_selected: impl Fn(&StoredDocument<Grant>) -> bool + Send + Sync,
) -> Result<ListGrantsResponse, Error> {
    let take = |found: StoredDocument<Grant>| is_selected(&found).then(|| entry(home, found));
    let after = pages::after(marker.as_deref())?;
    let limit = pages::limit(limit, SHORT_LIST);
    let (grants, next_marker) = home.list(prefix, after, limit, take).await?;
    Ok(ListGrantsResponse {
        grants: Some(grants),
        truncated: Some(next_marker.is_some()),
        next_marker,
    })
}

pub(crate) async fn list_grants(
    cx: &Context,
    input: ListGrantsRequest,
) -> Result<ListGrantsResponse, Error> {
    let address = KeyRef::resolve(cx, &input.key_id).await?;
    address.key().await?;
    let grant_id = input.grant_id.as_deref().unwrap_or_default();
    if !grant_id.is_empty() {
        find(&address, grant_id).await?;
    }
    let grantee = input.grantee_principal.or(input.grantee_service_principal);
    let is_selected = |found: &StoredDocument<Grant>| {
        let grant_grantee = &found.value.definition.grantee;
        grantee
            .as_ref()
            .is_none_or(|requested| requested == grant_grantee)
    };
    let prefix = document(&address.id, grant_id);
    list(
        &address.home,
        &prefix,
        input.marker,
        input.limit,
        is_selected,
    )
    .await
}

pub(crate) async fn list_retirable_grants(
    cx: &Context,
    input: ListRetirableGrantsRequest,
) -> Result<ListGrantsResponse, Error> {
    let retiree = input
        .retiring_principal
        .or(input.retiring_service_principal);
    let retiree = retiree.ok_or_else(|| invalid("RetiringPrincipal is required."))?;
    let is_selected =
        |found: &StoredDocument<Grant>| found.value.definition.retiree.as_ref() == Some(&retiree);
    list(cx, "", input.marker, input.limit, is_selected).await
}

/// Finds a grant of a key.
async fn find(address: &KeyRef, grant_id: &str) -> Result<StoredDocument<Grant>, Error> {
    let name = document(&address.id, grant_id);
    let found = address.home.get::<Grant>(&name).await?;
    found.ok_or_else(|| Error::new(codes::INVALID_GRANT_ID, ""))
}

async fn delete_grant(
    address: &KeyRef,
    grant_id: &str,
    dry_run: Option<bool>,
) -> Result<(), Error> {
    transact!(address.home, |plan| {
        let grant = find(address, grant_id).await?;
        check_dry_run(dry_run)?;
        plan.delete(&grant);
    })
}

pub(crate) async fn revoke_grant(cx: &Context, input: RevokeGrantRequest) -> Result<(), Error> {
    let address = KeyRef::resolve(cx, &input.key_id).await?;
    address.key().await?;
    delete_grant(&address, &input.grant_id, input.dry_run).await
}

/// Returns the key and the grant that a request wants to retire, by their ids or by a token.
pub(crate) async fn grant_to_retire(
    cx: &Context,
    token: Option<&str>,
    key_id: Option<&str>,
    grant_id: Option<&str>,
) -> Result<(KeyRef, String), Error> {
    match (token, key_id, grant_id) {
        (Some(token), _, _) => {
            let read = read_token(token);
            let (arn, grant_id) = read.ok_or_else(|| Error::new(codes::INVALID_GRANT_TOKEN, ""))?;
            Ok((KeyRef::resolve(cx, &arn).await?, grant_id))
        }
        (None, Some(key_id), Some(grant_id)) => {
            Ok((KeyRef::resolve(cx, key_id).await?, grant_id.to_owned()))
        }
        _ => Err(invalid(
            "Grant token OR (grant ID, key ID) must be specified",
        )),
    }
}

pub(crate) async fn retire_grant(cx: &Context, input: RetireGrantRequest) -> Result<(), Error> {
    let (token, key_id) = (input.grant_token.as_deref(), input.key_id.as_deref());
    let (address, grant_id) = grant_to_retire(cx, token, key_id, input.grant_id.as_deref()).await?;
    delete_grant(&address, &grant_id, input.dry_run).await
}

/// Whether an encryption context satisfies a grant's constraints.
fn holds(limits: &GrantConstraints, context: &EncryptionContext) -> bool {
    let mut subset = limits.encryption_context_subset.iter().flatten();
    let whole = limits.encryption_context_equals.as_ref();
    subset.all(|(key, value)| context.get(key) == Some(value))
        && whole.is_none_or(|pairs| pairs == context)
}

/// Whether the grant `parent` allows its grantee to create a grant with these operations and
/// constraints. "The grantee principal can only create grants that allow some or all of the
/// operations in the parent grant." The constraints "must be at least as strict".
fn is_within(
    parent: &GrantDefinition,
    (operations, limits): &(Vec<String>, GrantConstraints),
) -> bool {
    let (whole, none) = (
        limits.encryption_context_equals.as_ref(),
        EncryptionContext::new(),
    );
    let pairs = whole.or(limits.encryption_context_subset.as_ref());
    let is_strict = |parent: &GrantConstraints| {
        holds(parent, pairs.unwrap_or(&none))
            && (whole.is_some() || parent.encryption_context_equals.is_none())
            && (parent.source_arn.is_none() || parent.source_arn == limits.source_arn)
    };
    let mut operations = operations.iter();
    operations.all(|one| parent.operations.contains(one))
        && parent.constraints.as_ref().is_none_or(is_strict)
}

/// Returns a key's policy, extended by one statement for each grant that allows the operation.
/// Grants are evaluated as policy statements so that an explicit deny in any policy overrides them.
pub(crate) async fn with_grants(
    needed: &RequiredPermission,
    policy: &Policy,
) -> Result<Policy, Error> {
    let operation = needed.action;
    let mut policy = policy.clone();
    let take = |found: StoredDocument<Grant>| {
        let definition = found.value.definition;
        let limits = definition.constraints.clone().unwrap_or_default();
        let is_held = match operation {
            "CreateGrant" => is_within(&definition, &needed.made),
            _ => !WITH_CONTEXT.contains(&operation) || holds(&limits, &needed.pairs),
        };
        let is_allowed = is_held && definition.operations.iter().any(|one| one == operation);
        let is_retired = operation == "RetireGrant";
        // AWS on a grant's source ARN constraint: "It does not apply to RetireGrant operation."
        let source = limits.source_arn.filter(|_| !is_retired);
        let grantee = is_allowed.then_some(definition.grantee);
        for principal in [grantee, definition.retiree.filter(|_| is_retired)] {
            let allowed = principal.map(|one| statement(one, operation, source.clone()));
            policy.statement.extend(allowed);
        }
    };
    let prefix = document(&needed.address.id, &needed.grant_id);
    needed.address.home.each(&prefix, take).await?;
    Ok(policy)
}

/// Returns the statement that allows an operation to a principal. `source`: the resource that the
/// principal must act for.
fn statement(principal: String, operation: &str, source: Option<String>) -> Statement {
    let kind = if principal.starts_with("arn:") {
        "AWS"
    } else {
        "Service"
    };
    let principals = BTreeMap::from([(kind.to_owned(), PolicyValues::One(principal))]);
    let mut statement = Statement::new(Effect::Allow);
    statement.principal = Some(Principal::Named(principals));
    statement.action = Some(PolicyValues::One(format!("kms:{operation}")));
    statement.resource = Some(PolicyValues::One("*".to_owned()));
    if let Some(arn) = source {
        let requested = BTreeMap::from([("aws:SourceArn".to_owned(), PolicyValues::One(arn))]);
        statement
            .condition
            .insert("StringEquals".to_owned(), requested);
    }
    statement
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_grant_allows_only_grants_that_are_as_strict() {
        let constraints = |limits| serde_json::from_value::<GrantConstraints>(limits).unwrap();
        let subset = json!({"EncryptionContextSubset": {"a": "1"}});
        let equal = json!({"EncryptionContextEquals": {"a": "1"}});
        let more = json!({"EncryptionContextEquals": {"a": "1", "b": "2"}});
        let source = json!({"SourceArn": "arn:aws:sns:us-east-1:111111111111:a"});
        for (parent, operation, limits, is_allowed) in [
            (json!({}), "Decrypt", json!({}), true),
            (json!({}), "Encrypt", json!({}), false),
            (subset.clone(), "Decrypt", json!({}), false),
            (subset.clone(), "Decrypt", subset.clone(), true),
            (subset.clone(), "Decrypt", more.clone(), true),
            (equal.clone(), "Decrypt", subset, false),
            (equal.clone(), "Decrypt", more, false),
            (equal.clone(), "Decrypt", equal, true),
            (source.clone(), "Decrypt", json!({}), false),
            (source.clone(), "Decrypt", source, true),
        ] {
            let text = format!("{parent} {operation} {limits}");
            let parent = GrantDefinition {
                name: None,
                grantee: String::new(),
                retiree: None,
                operations: vec!["CreateGrant".to_owned(), "Decrypt".to_owned()],
                constraints: Some(constraints(parent)),
            };
            let created = (vec![operation.to_owned()], constraints(limits));
            assert_eq!(is_within(&parent, &created), is_allowed, "{text}");
        }
    }
}
