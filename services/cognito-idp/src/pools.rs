//! User pools.

use std::collections::BTreeSet;

use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der};
use aws_lc_rs::rsa::{KeyPair, KeySize};
use aws_lc_rs::signature::KeyPair as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_kit::{
    Context, DocumentType, Error, HandlerResult, InputMembers, NewDocument, SerializedOutput,
    StoredDocument, TagError, TagRequest, TagRules, Tags, timestamp, too_many_writers,
};
use hearth_node::blocking;
use serde_json::{Value, json};

use crate::admin::{after, limit};
use crate::attributes::{check_custom, custom, schema};
use crate::documents::{
    Client, Group, JsonObject, Pool, PoolKeys, ResourceServer, SignInAlias, User, internal_error,
    read_setting,
};
use crate::model::{
    AddCustomAttributesRequest, AddCustomAttributesResponse, DeleteUserPoolRequest,
    GetUserPoolMfaConfigRequest, GetUserPoolMfaConfigResponse, ListUserPoolsRequest,
    ListUserPoolsResponse, SetUserPoolMfaConfigRequest, SetUserPoolMfaConfigResponse,
    SoftwareTokenMfaConfigType, UserPoolDescriptionType, codes,
};
use crate::pool_context::{PoolContext, invalid, no_pool, random, text};

/// The maximum number of user pools per account. Source:
/// <https://docs.aws.amazon.com/cognito/latest/developerguide/limits.html>
const POOLS_MAX: u32 = 1_000;
/// The number of documents that one transaction deletes.
const DELETED: usize = 50;
/// The maximum number of transactions in which one request deletes a pool's documents. It is enough
/// for twice as many users as a pool can have.
const ROUNDS_MAX: usize = 2_000;
const LETTERS: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
/// The pool settings that cannot change after the pool is created.
const LASTING: [&str; 4] = [
    "AliasAttributes",
    "SchemaAttributes",
    "UsernameAttributes",
    "UsernameConfiguration",
];
/// The settings that only `SetUserPoolMfaConfig` sets and `GetUserPoolMfaConfig` returns. They have
/// no effect: users set up an authenticator app.
const OTHER_FACTORS: [&str; 4] = [
    "SmsMfaConfiguration",
    "EmailMfaConfiguration",
    "EmailMagicLinkMfaConfiguration",
    "WebAuthnConfiguration",
];

/// Returns AWS's defaults for the pool settings that a request omits.
fn defaults() -> Value {
    json!({
        "Policies": {
            "PasswordPolicy": {
                "MinimumLength": 8, "RequireUppercase": true, "RequireLowercase": true,
                "RequireNumbers": true, "RequireSymbols": true, "TemporaryPasswordValidityDays": 7,
            },
            "SignInPolicy": { "AllowedFirstAuthFactors": ["PASSWORD"] },
        },
        "DeletionProtection": "INACTIVE",
        "LambdaConfig": {},
        "VerificationMessageTemplate": { "DefaultEmailOption": "CONFIRM_WITH_CODE" },
        "UserAttributeUpdateSettings": { "AttributesRequireVerificationBeforeUpdate": [] },
        "MfaConfiguration": "OFF",
        "EmailConfiguration": { "EmailSendingAccount": "COGNITO_DEFAULT" },
        "AdminCreateUserConfig": {
            "AllowAdminCreateUserOnly": false, "UnusedAccountValidityDays": 7,
        },
        "AccountRecoverySetting": { "RecoveryMechanisms": [
            { "Priority": 1, "Name": "verified_email" },
            { "Priority": 2, "Name": "verified_phone_number" },
        ] },
        "UserPoolTier": "ESSENTIALS",
    })
}

/// Returns the settings of a pool after a request. "If you don't provide a value for an attribute,
/// Amazon Cognito sets it to its default value".
fn settings(mut provided: JsonObject, before: Option<&JsonObject>) -> Result<JsonObject, Error> {
    for name in ["UserPoolId", "UserPoolTags"] {
        provided.remove(name);
    }
    let requested = provided.remove("Schema").unwrap_or_default();
    let name = provided.remove("PoolName");
    let name = name.or_else(|| before?.get("Name").cloned());
    provided.insert("Name".to_owned(), name.unwrap_or_default());
    match before {
        Some(before) => {
            for name in LASTING.into_iter().chain(OTHER_FACTORS) {
                provided.remove(name);
                provided.extend(
                    before
                        .get(name)
                        .map(|value| (name.to_owned(), value.clone())),
                );
            }
        }
        None => {
            let requested = requested.as_array().map(Vec::as_slice).unwrap_or_default();
            provided.insert("SchemaAttributes".to_owned(), schema(requested)?.into());
        }
    }
    provided.retain(|_, value| !value.is_null());
    for (name, value) in defaults().as_object().into_iter().flatten() {
        provided.entry(name).or_insert_with(|| value.clone());
    }
    check_protections(&provided)?;
    let policies = &mut provided["Policies"];
    if policies["PasswordPolicy"].is_null() {
        policies["PasswordPolicy"] = defaults()["Policies"]["PasswordPolicy"].clone();
    }
    // A password policy in a request is not merged with the default policy: a requirement that it
    // omits is switched off.
    let lacks = json!({
        "MinimumLength": 8, "RequireUppercase": false, "RequireLowercase": false,
        "RequireNumbers": false, "RequireSymbols": false, "TemporaryPasswordValidityDays": 7,
    });
    for (name, value) in lacks.as_object().into_iter().flatten() {
        let member = &mut policies["PasswordPolicy"][name.as_str()];
        if member.is_null() {
            *member = value.clone();
        }
    }
    Ok(provided)
}

/// Rejects the settings that would promise a protection that Hearth does not have.
fn check_protections(settings: &JsonObject) -> Result<(), Error> {
    let setting = |name: &str| settings.get(name).unwrap_or(&Value::Null);
    let policies = setting("Policies");
    let history = policies["PasswordPolicy"]["PasswordHistorySize"].as_u64();
    if history.is_some_and(|size| size > 0) {
        return Err(invalid(
            "Hearth keeps no history of passwords. Remove PasswordHistorySize.",
        ));
    }
    let first_factors = policies["SignInPolicy"]["AllowedFirstAuthFactors"].as_array();
    if first_factors.is_some_and(|all| !all.iter().any(|one| one == "PASSWORD")) {
        return Err(invalid("AllowedFirstAuthFactors must include PASSWORD."));
    }
    Ok(())
}

/// Rejects threat protection, unless it is a placeholder.
fn check_add_ons(cx: &Context, settings: &JsonObject) -> Result<(), Error> {
    let add_ons = settings.get("UserPoolAddOns").unwrap_or(&Value::Null);
    if add_ons["AdvancedSecurityMode"] != "ENFORCED" {
        return Ok(());
    }
    cx.platform
        .resource_types()
        .check_setting(
            "AWS::Cognito::UserPool",
            "UserPoolAddOns.AdvancedSecurityMode",
        )
        .map_err(invalid)
}

/// Returns a pool in the response format.
fn describe_pool(cx: &Context, found: &StoredDocument<Pool>) -> Value {
    let pool = &found.value;
    let mut settings = pool.settings.clone();
    settings.retain(|name, _| !OTHER_FACTORS.contains(&name.as_str()));
    let mut shown = Value::Object(settings);
    shown["Id"] = found.name.as_str().into();
    shown["Arn"] = arn(cx, &found.name).into();
    shown["CreationDate"] = json!(timestamp(pool.created_ms));
    shown["LastModifiedDate"] = json!(timestamp(pool.modified_ms));
    shown["UserPoolTags"] = json!(found.tags);
    for domain in &pool.domains {
        let member = if domain.contains('.') {
            "CustomDomain"
        } else {
            "Domain"
        };
        shown[member] = domain.as_str().into();
    }
    shown
}

fn arn(cx: &Context, id: &str) -> String {
    cx.arn("cognito-idp", &format!("userpool/{id}"))
}

/// Builds a response from its members.
pub(crate) fn json_output(members: &Value) -> SerializedOutput {
    SerializedOutput {
        json: members.to_string().into(),
        payload: None,
    }
}

/// Generates a pool's keys. RSA is slow, so this runs on a blocking thread.
// Harmless: the library's errors have no details, and a failure becomes a 500.
async fn keys(cx: &Context) -> Result<(PoolKeys, Vec<u8>), Error> {
    let generated = blocking::run(|| {
        let pair = KeyPair::generate(KeySize::Rsa2048).ok()?;
        let private = AsDer::<Pkcs8V1Der<'_>>::as_der(&pair).ok()?;
        Some((
            private.as_ref().to_vec(),
            pair.public_key().as_ref().to_vec(),
        ))
    });
    let generated = generated.await.ok().flatten();
    let (signing, public) =
        generated.ok_or_else(|| internal_error("The keys of the pool cannot be generated."))?;
    let mut encryption_key = vec![0; 32];
    cx.platform.fill_random(&mut encryption_key);
    let keys = PoolKeys {
        signing: signing.into(),
        sealing: encryption_key.into(),
    };
    Ok((keys, public))
}

pub(crate) async fn create(cx: &Context, _: &str, members: InputMembers) -> HandlerResult {
    let tags = TAGS.create(read_setting::<Option<Tags>>(&members.named, "UserPoolTags"))?;
    check_add_ons(cx, &members.named)?;
    let (keys, public) = keys(cx).await?;
    let mut key_id = [0; 32];
    cx.platform.fill_random(&mut key_id);
    let now_ms = cx.platform.unix_ms();
    let found = StoredDocument {
        name: format!("{}_{}", cx.region, random(cx, LETTERS, 9)),
        revision: 0,
        value: Pool {
            created_ms: now_ms,
            modified_ms: now_ms,
            settings: settings(members.named, None)?,
            key_id: STANDARD.encode(key_id),
            public: public.into(),
            domains: BTreeSet::new(),
        },
        tags,
        secret: None,
    };
    let secret = serde_json::to_string(&keys);
    let secret = secret.map_err(|_| internal_error("The keys of the pool cannot be written."))?;
    let mut plan = cx.plan();
    let full = Error::new(
        codes::LIMIT_EXCEEDED,
        "The account has too many user pools.",
    );
    plan.require_fewer_than::<Pool>("", POOLS_MAX, full);
    plan.create(NewDocument {
        name: &found.name,
        value: &found.value,
        tags: &found.tags,
        secret: Some(&secret),
    })?;
    if cx.commit(plan).await? {
        Ok(json_output(
            &json!({ "UserPool": describe_pool(cx, &found) }),
        ))
    } else {
        Err(too_many_writers())
    }
}

pub(crate) async fn describe(cx: &Context, _: &str, members: InputMembers) -> HandlerResult {
    let home = PoolContext::from_account(cx, text(&members.named, "UserPoolId")).await?;
    Ok(json_output(
        &json!({ "UserPool": describe_pool(cx, &home.pool) }),
    ))
}

pub(crate) async fn update(cx: &Context, _: &str, members: InputMembers) -> HandlerResult {
    check_add_ons(cx, &members.named)?;
    let id = text(&members.named, "UserPoolId").to_owned();
    let now_ms = cx.platform.unix_ms();
    let change = |found: &mut StoredDocument<Pool>| {
        let before = std::mem::take(&mut found.value.settings);
        found.value.settings = settings(members.named.clone(), Some(&before))?;
        found.value.modified_ms = now_ms;
        if members.named.contains_key("UserPoolTags") {
            found.tags =
                TAGS.create(read_setting::<Option<Tags>>(&members.named, "UserPoolTags"))?;
        }
        Ok(())
    };
    let changed = cx.update(&id, change).await?;
    changed.ok_or_else(|| no_pool(&id))?;
    Ok(json_output(&json!({})))
}

pub(crate) async fn list_user_pools(
    cx: &Context,
    input: ListUserPoolsRequest,
) -> Result<ListUserPoolsResponse, Error> {
    let take = |found: StoredDocument<Pool>| {
        Some(UserPoolDescriptionType {
            name: Some(text(&found.value.settings, "Name").to_owned()),
            lambda_config: read_setting(&found.value.settings, "LambdaConfig"),
            last_modified_date: Some(timestamp(found.value.modified_ms)),
            creation_date: Some(timestamp(found.value.created_ms)),
            id: Some(found.name),
            ..UserPoolDescriptionType::default()
        })
    };
    let after = after(input.next_token.as_deref())?;
    let (pools, next_token) = cx
        .list("", after, limit(Some(input.max_results)), take)
        .await?;
    Ok(ListUserPoolsResponse {
        user_pools: Some(pools),
        next_token,
    })
}

/// Deletes all documents of a kind that belong to a pool.
async fn delete_all<T: DocumentType>(home: &PoolContext) -> Result<(), Error> {
    for _ in 0..ROUNDS_MAX {
        let (found, _) = home.cx.scan::<T>(&home.name(""), None, DELETED).await?;
        if found.is_empty() {
            return Ok(());
        }
        let mut plan = home.cx.plan();
        for one in &found {
            plan.remove::<T>(&one.name);
        }
        home.cx.commit(plan).await?;
    }
    Err(busy())
}

/// Returns the error for a pool that cannot be deleted because concurrent requests keep adding to
/// it.
fn busy() -> Error {
    let text = "Other requests add something to the user pool. Try again.";
    Error::new(codes::CONCURRENT_MODIFICATION, text)
}

/// Deletes a pool with all that belongs to it. The pool itself is last, so that a request that was
/// interrupted can be retried.
pub(crate) async fn delete_user_pool(
    cx: &Context,
    input: DeleteUserPoolRequest,
) -> Result<(), Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    if text(home.settings(), "DeletionProtection") == "ACTIVE" {
        return Err(invalid(
            "The user pool cannot be deleted because deletion protection is activated. Deletion protection must be inactivated first.",
        ));
    }
    if !home.pool.value.domains.is_empty() {
        return Err(invalid(
            "User pool cannot be deleted. It has a domain configured that should be deleted first.",
        ));
    }
    delete_all::<Client>(&home).await?;
    delete_all::<User>(&home).await?;
    delete_all::<SignInAlias>(&home).await?;
    delete_all::<Group>(&home).await?;
    delete_all::<ResourceServer>(&home).await?;
    let prefix = home.name("");
    let mut plan = cx.plan();
    plan.require_none::<Client>(&prefix, busy());
    plan.require_none::<User>(&prefix, busy());
    plan.require_none::<Group>(&prefix, busy());
    plan.delete(&home.pool);
    if cx.commit(plan).await? {
        Ok(())
    } else {
        Err(busy())
    }
}

pub(crate) async fn add_custom_attributes(
    cx: &Context,
    input: AddCustomAttributesRequest,
) -> Result<AddCustomAttributesResponse, Error> {
    let id = input.user_pool_id;
    let requested = json!(input.custom_attributes);
    let change = |found: &mut StoredDocument<Pool>| {
        let settings = &mut found.value.settings;
        let mut all: Vec<Value> = read_setting(settings, "SchemaAttributes");
        for one in requested.as_array().into_iter().flatten() {
            let one = custom(one)?;
            if all.iter().any(|known| known["Name"] == one["Name"]) {
                let text = format!("{}: Existing attribute already has name", one["Name"]);
                return Err(invalid(text));
            }
            all.push(one);
        }
        check_custom(&all)?;
        settings.insert("SchemaAttributes".to_owned(), all.into());
        Ok(())
    };
    let changed = cx.update(&id, change).await?;
    changed.ok_or_else(|| no_pool(&id))?;
    Ok(AddCustomAttributesResponse::default())
}

/// Returns the MFA configuration of a pool. An authenticator app is the only supported second
/// factor.
fn factors(settings: &JsonObject) -> GetUserPoolMfaConfigResponse {
    let setting = text(settings, "MfaConfiguration");
    let [sms, email, links, passkeys] = OTHER_FACTORS;
    let app = SoftwareTokenMfaConfigType {
        enabled: Some(true),
    };
    GetUserPoolMfaConfigResponse {
        // AWS omits a factor that is off. Terraform would plan to remove it.
        software_token_mfa_configuration: (setting != "OFF").then_some(app),
        mfa_configuration: Some(setting.to_owned()),
        sms_mfa_configuration: read_setting(settings, sms),
        email_mfa_configuration: read_setting(settings, email),
        email_magic_link_mfa_configuration: read_setting(settings, links),
        web_authn_configuration: read_setting(settings, passkeys),
    }
}

pub(crate) async fn get_user_pool_mfa_config(
    cx: &Context,
    input: GetUserPoolMfaConfigRequest,
) -> Result<GetUserPoolMfaConfigResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    Ok(factors(home.settings()))
}

pub(crate) async fn set_user_pool_mfa_config(
    cx: &Context,
    input: SetUserPoolMfaConfigRequest,
) -> Result<SetUserPoolMfaConfigResponse, Error> {
    let id = input.user_pool_id;
    let setting = input.mfa_configuration.unwrap_or_else(|| "OFF".to_owned());
    let app = input.software_token_mfa_configuration;
    let has_app = app.is_some_and(|app| app.enabled == Some(true));
    let has_other = input.sms_mfa_configuration.is_some()
        || input.email_mfa_configuration.is_some()
        || input.email_magic_link_mfa_configuration.is_some();
    if setting != "OFF" && has_other && !has_app {
        return Err(invalid(
            "An authenticator app is the only second factor. Enable SoftwareTokenMfaConfiguration.",
        ));
    }
    let others = [
        json!(input.sms_mfa_configuration),
        json!(input.email_mfa_configuration),
        json!(input.email_magic_link_mfa_configuration),
        json!(input.web_authn_configuration),
    ];
    let change = |found: &mut StoredDocument<Pool>| {
        let value = setting.as_str().into();
        let settings = &mut found.value.settings;
        settings.insert("MfaConfiguration".to_owned(), value);
        let names = OTHER_FACTORS.into_iter().map(str::to_owned);
        settings.extend(names.zip(others.clone()));
        settings.retain(|_, value| !value.is_null());
        Ok(factors(settings))
    };
    let changed = cx.update(&id, change).await?;
    let changed = changed.ok_or_else(|| no_pool(&id))?;
    Ok(SetUserPoolMfaConfigResponse {
        software_token_mfa_configuration: changed.software_token_mfa_configuration,
        mfa_configuration: changed.mfa_configuration,
        sms_mfa_configuration: changed.sms_mfa_configuration,
        email_mfa_configuration: changed.email_mfa_configuration,
        email_magic_link_mfa_configuration: changed.email_magic_link_mfa_configuration,
        web_authn_configuration: changed.web_authn_configuration,
    })
}

pub(crate) const TAGS: TagRules = TagRules::new(|error| match error {
    TagError::TooMany => invalid("A user pool has at most 50 tags."),
    _ => invalid(error.to_string()),
});

/// Changes or lists the tags of a pool.
pub(crate) async fn tags(cx: &Context, request: TagRequest) -> Result<Tags, Error> {
    // Strip only this account's exact ARN prefix to get the pool id. Policies were evaluated for
    // the whole ARN, so an ARN that differs in another part must not resolve to the pool.
    let named = &request.resource;
    let id = named.strip_prefix(&arn(cx, "")).unwrap_or(named);
    cx.apply_tags::<Pool>(id, &request)
        .await?
        .ok_or_else(|| no_pool(id))
}
