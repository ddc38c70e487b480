//! Resource servers, which group custom OAuth scopes, and the domains that host a pool's sign-in
//! pages.

use std::collections::BTreeMap;

use hearth_aws_protocol::model::Operation;
use hearth_kit::{
    Context, DocumentType as _, Error, InputMembers, NewDocument, StoredDocument, too_many_writers,
    transact,
};
use serde_json::json;

use crate::MODEL;
use crate::admin::{after, limit};
use crate::documents::{Domain, Pool, ResourceServer, read_setting};
use crate::model::{
    CreateResourceServerRequest, CreateResourceServerResponse, CreateUserPoolDomainRequest,
    CreateUserPoolDomainResponse, DeleteResourceServerRequest, DeleteUserPoolDomainRequest,
    DeleteUserPoolDomainResponse, DescribeResourceServerRequest, DescribeResourceServerResponse,
    DescribeUserPoolDomainRequest, DescribeUserPoolDomainResponse, DomainDescriptionType,
    ListResourceServersRequest, ListResourceServersResponse, ResourceServerScopeType,
    ResourceServerType, UpdateResourceServerRequest, UpdateResourceServerResponse,
    UpdateUserPoolDomainRequest, UpdateUserPoolDomainResponse, codes,
};
use crate::pool_context::{PoolContext, invalid, text};

/// The maximum number of resource servers per pool. Source:
/// <https://docs.aws.amazon.com/cognito/latest/developerguide/limits.html>
const SERVERS_MAX: u32 = 25;

fn missing() -> Error {
    Error::new(codes::RESOURCE_NOT_FOUND, "Resource server does not exist.")
}

fn shown(found: &StoredDocument<ResourceServer>) -> ResourceServerType {
    let (pool, identifier) = found.name.split_once('/').unwrap_or_default();
    let scope = |(name, description): (&String, &String)| ResourceServerScopeType {
        scope_name: name.clone(),
        scope_description: description.clone(),
    };
    ResourceServerType {
        user_pool_id: Some(pool.to_owned()),
        identifier: Some(identifier.to_owned()),
        name: Some(found.value.name.clone()),
        scopes: Some(found.value.scopes.iter().map(scope).collect()),
        ..ResourceServerType::default()
    }
}

fn named(scopes: Option<Vec<ResourceServerScopeType>>) -> BTreeMap<String, String> {
    let scopes = scopes.unwrap_or_default().into_iter();
    scopes
        .map(|one| (one.scope_name, one.scope_description))
        .collect()
}

pub(crate) async fn create_resource_server(
    cx: &Context,
    input: CreateResourceServerRequest,
) -> Result<CreateResourceServerResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let found = StoredDocument {
        name: home.name(&input.identifier),
        revision: 0,
        value: ResourceServer {
            name: input.name,
            scopes: named(input.scopes),
        },
        tags: BTreeMap::new(),
        secret: None,
    };
    if cx.get::<ResourceServer>(&found.name).await?.is_some() {
        let (pool, identifier) = found.name.split_once('/').unwrap_or_default();
        let text = format!("{identifier} already exists in user pool {pool}.");
        return Err(invalid(text));
    }
    let mut plan = cx.plan();
    let full = Error::new(
        codes::LIMIT_EXCEEDED,
        "The user pool has too many resource servers.",
    );
    plan.require_fewer_than::<ResourceServer>(&home.name(""), SERVERS_MAX, full);
    plan.create(NewDocument::new(&found.name, &found.value).with_tags(&found.tags))?;
    if cx.commit(plan).await? {
        Ok(CreateResourceServerResponse {
            resource_server: Some(shown(&found)),
        })
    } else {
        Err(too_many_writers())
    }
}

pub(crate) async fn describe_resource_server(
    cx: &Context,
    input: DescribeResourceServerRequest,
) -> Result<DescribeResourceServerResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let name = home.name(&input.identifier);
    let found = cx.get::<ResourceServer>(&name).await?.ok_or_else(missing)?;
    Ok(DescribeResourceServerResponse {
        resource_server: Some(shown(&found)),
    })
}

pub(crate) async fn update_resource_server(
    cx: &Context,
    input: UpdateResourceServerRequest,
) -> Result<UpdateResourceServerResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let name = home.name(&input.identifier);
    let scopes = named(input.scopes);
    let change = |found: &mut StoredDocument<ResourceServer>| {
        found.value.name = input.name.clone();
        found.value.scopes.clone_from(&scopes);
        Ok(shown(found))
    };
    let changed = cx.update(&name, change).await?;
    Ok(UpdateResourceServerResponse {
        resource_server: Some(changed.ok_or_else(missing)?),
    })
}

pub(crate) async fn delete_resource_server(
    cx: &Context,
    input: DeleteResourceServerRequest,
) -> Result<(), Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let name = home.name(&input.identifier);
    let deleted = cx.delete::<ResourceServer>(&name).await?;
    deleted.map(drop).ok_or_else(missing)
}

pub(crate) async fn list_resource_servers(
    cx: &Context,
    input: ListResourceServersRequest,
) -> Result<ListResourceServersResponse, Error> {
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let take = |found: StoredDocument<ResourceServer>| Some(shown(&found));
    let after = after(input.next_token.as_deref())?;
    let limit = limit(input.max_results);
    let (servers, next_token) = cx.list(&home.name(""), after, limit, take).await?;
    Ok(ListResourceServersResponse {
        resource_servers: Some(servers),
        next_token,
    })
}

/// Validates an input against the API model. Dots in `Domain` are replaced first, because the
/// model's pattern rejects them, although "for custom domains, this is the fully-qualified domain
/// name".
pub(crate) fn check(operation: &'static Operation, members: &InputMembers) -> Result<(), Error> {
    let domain = text(&members.named, "Domain");
    if !domain.contains('.') {
        return MODEL.check(operation, members);
    }
    let mut plain = members.clone();
    let label = domain.replace('.', "-");
    plain.named.insert("Domain".to_owned(), label.into());
    MODEL.check(operation, &plain)
}

/// Adds a domain to a pool. A name without a dot is a domain prefix (the first label), and one with
/// a dot is a custom domain.
pub(crate) async fn create_user_pool_domain(
    cx: &Context,
    input: CreateUserPoolDomainRequest,
) -> Result<CreateUserPoolDomainResponse, Error> {
    let mut home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let domain = input.domain;
    let is_custom = domain.contains('.');
    // The domain must not be in use by API Gateway either, because that API would receive the
    // passwords that users enter.
    let exists = cx.platform.mirror().owner(Domain::KIND, &domain).is_some();
    if exists || cx.is_domain_taken(Domain::KIND, &domain) {
        return Err(invalid("Domain already associated with another user pool."));
    }
    if is_custom && cx.is_cluster_domain(&domain) {
        return Err(invalid("The domain belongs to the cluster itself."));
    }
    let domains = &mut home.pool.value.domains;
    if domains.iter().any(|known| known.contains('.') == is_custom) {
        return Err(invalid("User pool already has a domain configured."));
    }
    domains.insert(domain.clone());
    let settings = json!({
        "CustomDomainConfig": input.custom_domain_config,
        "ManagedLoginVersion": input.managed_login_version,
    });
    let value = Domain {
        pool: home.id().to_owned(),
        settings: settings.as_object().cloned().unwrap_or_default(),
    };
    let mut plan = cx.plan();
    plan.replace(&home.pool)?;
    plan.create(NewDocument::new(&domain, &value))?;
    if cx.commit(plan).await? {
        Ok(CreateUserPoolDomainResponse {
            managed_login_version: input.managed_login_version,
            // On AWS, this is the CloudFront host name that the custom domain's DNS record must
            // point to. In Hearth the record points to the gateways, so the domain itself is
            // returned.
            cloud_front_domain: is_custom.then_some(domain),
            ..CreateUserPoolDomainResponse::default()
        })
    } else {
        Err(too_many_writers())
    }
}

/// Describes a domain. One that does not exist has an empty description.
pub(crate) async fn describe_user_pool_domain(
    cx: &Context,
    input: DescribeUserPoolDomainRequest,
) -> Result<DescribeUserPoolDomainResponse, Error> {
    let found = cx.get::<Domain>(&input.domain).await?;
    let described = |found: StoredDocument<Domain>| DomainDescriptionType {
        user_pool_id: Some(found.value.pool),
        aws_account_id: Some(cx.account().as_str().to_owned()),
        cloud_front_distribution: Some(found.name.clone()),
        domain: Some(found.name),
        status: Some("ACTIVE".to_owned()),
        custom_domain_config: read_setting(&found.value.settings, "CustomDomainConfig"),
        managed_login_version: read_setting(&found.value.settings, "ManagedLoginVersion"),
        ..DomainDescriptionType::default()
    };
    Ok(DescribeUserPoolDomainResponse {
        domain_description: Some(found.map(described).unwrap_or_default()),
    })
}

pub(crate) async fn update_user_pool_domain(
    cx: &Context,
    input: UpdateUserPoolDomainRequest,
) -> Result<UpdateUserPoolDomainResponse, Error> {
    let settings = json!({
        "CustomDomainConfig": input.custom_domain_config,
        "ManagedLoginVersion": input.managed_login_version,
    });
    let settings = settings.as_object().cloned().unwrap_or_default();
    let domain = input.domain;
    let missing = || invalid("No such domain or user pool exists.");
    let change = |found: &mut StoredDocument<Domain>| {
        // The domain must belong to the pool in the request, because the caller was authorized only
        // for that pool.
        if found.value.pool != input.user_pool_id {
            return Err(missing());
        }
        found.value.settings.clone_from(&settings);
        Ok(())
    };
    let changed = cx.update(&domain, change).await?;
    changed.ok_or_else(missing)?;
    Ok(UpdateUserPoolDomainResponse {
        managed_login_version: input.managed_login_version,
        cloud_front_domain: domain.contains('.').then_some(domain),
        ..UpdateUserPoolDomainResponse::default()
    })
}

pub(crate) async fn delete_user_pool_domain(
    cx: &Context,
    input: DeleteUserPoolDomainRequest,
) -> Result<DeleteUserPoolDomainResponse, Error> {
    let domain = input.domain;
    let missing = || invalid("No such domain or user pool exists.");
    transact!(cx, |plan| {
        let found = cx.get::<Domain>(&domain).await?.ok_or_else(missing)?;
        if found.value.pool != input.user_pool_id {
            return Err(missing());
        }
        if let Some(mut pool) = cx.get::<Pool>(&found.value.pool).await? {
            pool.value.domains.remove(&domain);
            plan.replace(&pool)?;
        }
        plan.delete(&found);
    })?;
    Ok(DeleteUserPoolDomainResponse::default())
}
