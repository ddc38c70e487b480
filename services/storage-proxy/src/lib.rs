//! The authorization of requests to S3, DynamoDB and Kinesis, and to an external SQS. Neither the
//! storage nor an external server knows the caller, so the gateway parses a request, authorizes the
//! parsed request, and passes on exactly that.
//! - `host` is what these rules need from the gateway.
//! - `buckets` is the path of a request to S3.
//! - `s3` parses the head of a request to S3, and `xml` its body. `s3_access` has its permissions.
//! - `items` is the path of DynamoDB's operations on items.
//! - `json` parses all other requests, with the parser in `document`.
//! - `dynamodb`, `kinesis` and `sqs` have their permissions, and `resource` the ARNs in them.
//! - `bucket_owners` keeps the buckets of accounts apart, `namespace` and `lists` their tables and
//!   streams.
//! - `bucket_tags` has the tags of new buckets, and the tag operations of S3 Control.
//! - `resource_policy` has the policies of tables and streams.
//! - `transfers` runs the exports and imports of tables.
//! - `chunked` decodes and verifies uploads in S3's chunked encoding.
//! - `tokens` binds shard iterators to their streams.
//! - `lookup` reads tags and key schemas for condition keys.
//! - `public_access` enforces the bucket settings that block public policies.
//! - `acls` evaluates the ACLs of buckets and objects.
//! - `form` has the policies of upload forms, and `website` the rules of static websites.
//! - `external` keeps and enforces the bucket settings of an S3 server that is not the embedded one.
//! - `quotas` tells the embedded servers whose bytes they store.
//! - `keys` enforces KMS keys, and `work` limits the cost of policy evaluation.

pub mod acls;
pub mod bucket_owners;
pub mod bucket_tags;
pub mod buckets;
pub mod chunked;
mod document;
mod dynamodb;
mod external;
pub mod form;
mod host;
mod items;
pub mod json;
mod keys;
mod kinesis;
mod lists;
pub mod lookup;
mod namespace;
mod public_access;
pub mod quotas;
mod resource;
mod resource_policy;
pub mod s3;
mod s3_access;
mod sqs;
mod tokens;
pub mod transfers;
pub mod website;
mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hearth_aws_client::{Body, Service, ServiceError};
pub use hearth_aws_protocol::xml;
use hearth_aws_protocol::{ApiError, codes, sigv4};
use hearth_core::Arn;
use hearth_core::ids::AccountId;
use hearth_core::policy::{KNOWN, Policy};
use hearth_kit::{AccessQuery, Context, Identity, authority};
use http::request::Parts;
use http::{Request, Response};
use percent_encoding::{percent_decode_str, utf8_percent_encode};

use self::acls::{AclHolder, AclPermission};
use self::document::{Json, invalid};
pub use self::host::ProxyHost;
pub use self::lists::all_names;
use self::resource::{Resource, ResourceTarget};
pub use self::resource_policy::StoragePolicy;
use self::work::PolicyCosts;
pub(crate) use self::work::PolicyWork;

/// The IAM condition keys that are always absent, because Hearth has no access points and no access
/// grants.
const CONSTANT_KEYS: [(&str, &str); 5] = [
    (KNOWN, "s3:accessgrantsinstancearn"),
    (KNOWN, "s3:accesspointnetworkorigin"),
    (KNOWN, "s3:accesspointtag/"),
    (KNOWN, "s3:dataaccesspointaccount"),
    (KNOWN, "s3:dataaccesspointarn"),
];
/// The maximum number of tags in a request, and the longest key or value in bytes.
const TAGS_MAX: usize = 200;
const TAG_MAX_BYTES: usize = 1_024;
/// The maximum number of parameters in a query or a form.
const PARAMETERS_MAX: usize = 2_000;

/// Tags, as keys and values.
pub type Tags = Vec<(String, String)>;

/// The names of the condition keys for the tags in a request.
#[derive(Clone, Copy)]
struct TagKeys {
    /// The prefix of the per-tag condition keys. The tag's key is appended to it.
    family: &'static str,
    /// The condition key whose values are the keys of all tags in the request.
    keys: &'static str,
}

const REQUEST_TAGS: TagKeys = TagKeys {
    family: "aws:requesttag/",
    keys: "aws:tagkeys",
};

/// The external services, by their names in SigV4 credential scopes.
pub const SERVICES: [(&str, Service); 4] = [
    ("s3", Service::S3),
    ("dynamodb", Service::DynamoDb),
    ("kinesis", Service::Kinesis),
    ("sqs", Service::Sqs),
];

/// Looks up an external service by its name in SigV4 credential scopes.
pub fn service_by_name(name: &str) -> Option<(&'static str, Service)> {
    SERVICES.into_iter().find(|(known, _)| *known == name)
}

/// Returns the service that a request is for, if it is external.
pub fn of(parts: &Parts) -> Option<(&'static str, Service)> {
    service_by_name(&sigv4::claimed_service(parts)?)
}

pub fn encoded(text: &str) -> String {
    utf8_percent_encode(text, sigv4::ESCAPED).to_string()
}

fn decoded(text: &str) -> Result<String, ApiError> {
    let decoded = percent_decode_str(text).decode_utf8();
    let decoded = decoded.map_err(|_| ApiError::validation("The request is not valid UTF-8."))?;
    Ok(decoded.into_owned())
}

/// Returns the decoded parameters of a query. Repeated names are rejected, because servers disagree
/// about which value applies.
fn query_pairs(query: &str) -> Result<Vec<(String, Option<String>)>, ApiError> {
    let (mut pairs, mut names) = (Vec::new(), BTreeSet::new());
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = match pair.split_once('=') {
            Some((name, value)) => (decoded(name)?, Some(decoded(value)?)),
            None => (decoded(pair)?, None),
        };
        if !names.insert(name.clone()) || names.len() > PARAMETERS_MAX {
            let text = "The request has a repeated parameter, or too many.";
            return Err(ApiError::validation(text));
        }
        pairs.push((name, value));
    }
    Ok(pairs)
}

/// A permission that a request needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequiredPermission {
    /// The action, such as `s3:GetObject`.
    action: String,
    /// The resource's ARN. It is `*` only for actions without a resource.
    resource: String,
    /// A second ARN by which the request names the resource. The caller needs the permission on
    /// both ARNs.
    alias: Option<String>,
    /// The condition keys of the request, with names in lower case.
    context: Vec<(String, String)>,
    /// Further condition keys that are absent unless `context` has them.
    known_keys: &'static [&'static str],
    /// The resource whose tags supply the `aws:ResourceTag` condition keys.
    tagged: Option<Resource>,
    /// The object in the bucket, whose tags supply the `s3:ExistingObjectTag` condition keys.
    object: Option<s3::Object>,
    /// The resource whose ACL can grant the permission.
    acl: Option<AclHolder>,
    /// Whether the request creates the bucket, which then belongs to the caller's account.
    is_new_bucket: bool,
}

impl RequiredPermission {
    fn new(action: impl Into<String>, resource: impl Into<String>) -> Self {
        Self {
            action: action.into(),
            resource: resource.into(),
            ..Self::default()
        }
    }

    /// Returns the permission for an action whose resource has no tags, such as a list.
    fn untagged(action: impl Into<String>, resource: impl Into<String>) -> Self {
        let mut needed = Self::new(action, resource);
        needed.set_tags("aws:resourcetag/", &Tags::new());
        needed
    }

    /// Returns the permission that the role of a function or a pipe needs on its source or
    /// destination.
    pub fn for_role(cx: &Context, action: &str, arn: &str) -> Result<Self, ApiError> {
        match action.split(':').next().unwrap_or_default() {
            "s3" => s3_access::new_object_permission(arn),
            service => {
                let owner = cx.in_account(&account_of(arn)?);
                let (target, _) = ResourceTarget::parse(owner.scope(), service, "ARN", arn)?;
                Ok(target.permission(action))
            }
        }
    }

    /// Sets a condition key. Without values, the key is known to be absent.
    fn set(&mut self, key: &str, values: impl IntoIterator<Item = impl Into<String>>) {
        self.context.push((KNOWN.to_owned(), key.to_owned()));
        let values = values.into_iter();
        let pairs = values.map(|value| (key.to_owned(), value.into()));
        self.context.extend(pairs);
    }

    /// Adds the value of one of `known_keys`.
    fn add(&mut self, key: &str, value: impl Into<String>) {
        self.context.push((key.to_owned(), value.into()));
    }

    /// Returns the object whose tags the policies may evaluate. "PUT Object and DELETE Object" have
    /// no `s3:ExistingObjectTag`.
    fn tagged_object(&self) -> Option<&s3::Object> {
        let action = &self.action;
        let has_tags =
            action.starts_with("s3:Get") || action.ends_with("Tagging") || action.ends_with("Acl");
        self.object.as_ref().filter(|_| has_tags)
    }

    /// Sets a family of condition keys, such as `aws:resourcetag/`.
    fn set_tags(&mut self, family: &str, tags: &Tags) {
        self.context.push((KNOWN.to_owned(), family.to_owned()));
        for (key, value) in tags {
            let key = format!("{family}{}", key.to_ascii_lowercase());
            self.context.push((key, value.clone()));
        }
    }

    /// Sets the tags of a request.
    fn set_new_tags(&mut self, names: TagKeys, tags: &Tags) -> Result<(), ApiError> {
        let is_long = |(key, value): &(String, String)| key.len().max(value.len()) > TAG_MAX_BYTES;
        if tags.len() > TAGS_MAX || tags.iter().any(is_long) {
            return Err(invalid("Tags"));
        }
        self.set_tags(names.family, tags);
        self.set(names.keys, tags.iter().map(|(key, _)| key));
        Ok(())
    }

    /// Adds the tags that a request of a JSON protocol sets or removes.
    fn with_request_tags(mut self, call: &json::JsonCall) -> Result<Self, ApiError> {
        let (operation, input) = (&call.operation, &call.input);
        let is = |verbs: &[&str]| verbs.iter().any(|verb| operation.starts_with(verb));
        if call.encoding == json::Encoding::Form {
            // Tags in form-encoded requests are not read, so their condition keys stay unknown.
        } else if is(&["RemoveTags", "Untag"]) {
            let keys = input.get("TagKeys").elements().iter().map(Json::as_str);
            let keys: Option<Vec<&str>> = keys.collect();
            let keys = keys.filter(|keys| keys.len() <= TAGS_MAX);
            self.set("aws:tagkeys", keys.ok_or_else(|| invalid("TagKeys"))?);
            self.set_tags("aws:requesttag/", &Tags::new());
        } else if is(&["AddTags", "Create", "Register", "Tag"]) {
            let member = if operation == "CreateQueue" {
                "tags"
            } else {
                "Tags"
            };
            let mut tags = Tags::new();
            // DynamoDB requests carry tags as a list, and the other services' requests as a map. A
            // server ignores tags in the form that it does not expect.
            match (input.get(member), call.service == Service::DynamoDb) {
                (Json::Null, _) => {}
                (Json::List(all), true) => {
                    for tag in all {
                        tags.push((tag.required("Key")?.into(), tag.required("Value")?.into()));
                    }
                }
                (map @ Json::Object(all), false) => {
                    for (key, _) in all {
                        tags.push((key.to_string(), map.required(key)?.to_owned()));
                    }
                }
                _ => return Err(invalid(member)),
            }
            self.set_new_tags(REQUEST_TAGS, &tags)?;
        }
        Ok(self)
    }

    /// Returns the account that owns the resource.
    ///
    /// # Errors
    /// The resource is out of the caller's reach whatever the policies say.
    async fn owner(&self, app: &dyn ProxyHost, cx: &Context) -> Result<AccountId, ApiError> {
        match &self.tagged {
            Some(Resource::Bucket(_)) if self.is_new_bucket => {}
            Some(Resource::Bucket(bucket)) => {
                return Box::pin(bucket_owners::find_for(app, cx, bucket)).await;
            }
            Some(Resource::Table(name) | Resource::Stream(name)) => {
                let owner = cx.in_account(&account_of(&self.resource)?);
                namespace::Namespace::new(app, &owner).check(name, self.alias.as_deref())?;
                return Ok(owner.caller.account);
            }
            _ if self.action.starts_with("sqs:") => return Ok(app.management_account().clone()),
            Some(Resource::Queue(_)) | None => {}
        }
        Ok(cx.account().clone())
    }

    /// Returns the policy of the bucket, table or stream that the permission is for.
    async fn policy(
        &self,
        owner: &AccountId,
        cx: &Context,
    ) -> Result<Option<Arc<Policy>>, ApiError> {
        // A bucket policy cannot grant other accounts access to the policy itself.
        let is_decisive = is_member(cx, owner) || !self.action.ends_with("BucketPolicy");
        if is_decisive && matches!(self.tagged, Some(Resource::Table(_) | Resource::Stream(_))) {
            let (is_member, owner) = (is_member(cx, owner), cx.in_account(owner));
            return resource_policy::for_action(&owner, &self.action, &self.resource, is_member)
                .await;
        }
        let object = self.resource.strip_prefix("arn:aws:s3:::");
        match object.and_then(|object| object.split('/').next()) {
            Some(bucket) if is_decisive && self.action.starts_with("s3:") => {
                hearth_s3events::policy_of(&cx.in_account(owner), bucket).await
            }
            _ => Ok(None),
        }
    }
}

fn account_of(arn: &str) -> Result<AccountId, ApiError> {
    Arn::parts(arn).account.parse().map_err(|_| invalid("ARN"))
}

/// Whether the caller is a principal of the account that owns a resource.
fn is_member(cx: &Context, owner: &AccountId) -> bool {
    cx.account() == owner && cx.caller.identity != Identity::Anonymous
}

/// Whether the caller's access is restricted even to resources whose policies deny nothing. It is
/// not for the root of the management account, which may use every operation of the external servers.
pub(crate) fn has_conditions(app: &dyn ProxyHost, cx: &Context) -> bool {
    let is_owner = cx.caller.is_root() && cx.account() == app.management_account();
    !is_owner || cx.permissions.check("*", "*").is_err()
}

/// Rejects a request whose required permissions could not be determined, unless the caller has all
/// permissions. Such a caller can use every operation of the external server, and gets the server's
/// own errors.
pub(crate) fn unless_owner(
    has_conditions: bool,
    needed: Result<Vec<RequiredPermission>, ApiError>,
) -> Result<Vec<RequiredPermission>, ApiError> {
    match needed {
        // Harmless: the caller has every permission, and the server rejects an invalid request.
        Err(_) if !has_conditions => Ok(Vec::new()),
        needed => needed,
    }
}

/// Checks that the caller has all permissions for a request, with the tags and the KMS keys of its
/// resources.
pub async fn authorize(
    app: &dyn ProxyHost,
    cx: &Context,
    needed: Vec<RequiredPermission>,
) -> Result<(), ApiError> {
    authorize_part(app, cx, needed, &mut PolicyWork::default())
        .await
        .map(drop)
}

/// Like `authorize`, but for one part of a request. All parts share the policy evaluation budget
/// `work`. Returns the permissions that only an ACL grants.
pub(crate) async fn authorize_part(
    app: &dyn ProxyHost,
    cx: &Context,
    needed: Vec<RequiredPermission>,
    work: &mut PolicyWork,
) -> Result<Vec<AclPermission>, ApiError> {
    let services = app.servers();
    let (mut with_keys, mut by_acl) = (BTreeMap::new(), Vec::new());
    for mut one in needed {
        if one.action.starts_with("s3:")
            && let Some((_, key)) = one.resource.split_once('/')
            && external::is_ambiguous_key(key)
            && !app.is_embedded(Service::S3)
        {
            let text = "An external server could read this key as another one. It has a backslash, \
                        or a folder that is empty, '.', '..', '.uploads' or '*.versions'.";
            return Err(ApiError::validation(text));
        }
        let owner = &one.owner(app, cx).await?;
        let is_reachable = |resource: &&Resource| {
            let is_shared = !matches!(resource, Resource::Queue(_));
            services.is_external(resource.service()) && (is_shared || cx.account() == owner)
        };
        let policy = one.policy(owner, cx).await?;
        let policy = policy.as_deref();
        let has_deny = policy.is_some_and(Policy::has_deny);
        let tagged = one
            .tagged
            .as_ref()
            .filter(|_| cx.account() != owner || has_deny || has_conditions(app, cx));
        if let Some(resource) = tagged.filter(is_reachable)
            && let Some(tags) = &Box::pin(lookup::describe(app, &cx.in_account(owner), resource))
                .await?
                .tags
        {
            one.set_tags("aws:resourcetag/", tags);
            if one.action.starts_with("s3:") {
                one.set_tags("s3:buckettag/", tags);
            }
        }
        if !is_member(cx, owner)
            && let Some(Resource::Bucket(bucket)) = &one.tagged
            && let Some(policy) = policy
        {
            let setting = public_access::RESTRICT_BUCKET;
            Box::pin(public_access::check(app, bucket, policy, setting)).await?;
        }
        work.charge(&one, || {
            let mut costs = PolicyCosts::default();
            authority::visit_policies(app.directory(), &cx.caller, |own| costs.add(own));
            policy.into_iter().for_each(|policy| costs.add(policy));
            costs
        })?;
        let mut checked = check(owner, cx, &one, policy);
        // Fetch the object's tags only after a denial. If the request is allowed while the tag
        // condition keys are unknown, it is allowed for any tag values.
        if checked.is_err()
            && let Some(path) = one.tagged_object().map(|one| one.path(Some("tagging")))
            && let Some(tags) = Box::pin(lookup::s3_tags(app, &format!("/{path}"))).await?
        {
            one.set_tags("s3:existingobjecttag/", &tags);
            checked = check(owner, cx, &one, policy);
        }
        if checked.is_err() && Box::pin(acls::grant(app, cx, &one)).await? {
            let granted = acls::policy_with_grant(policy)?;
            checked = check(owner, cx, &one, Some(&granted));
            by_acl.push(AclPermission::new(cx, owner, one.clone()));
        }
        checked?;
        if let Some((resource, key_use)) = keys::data_access(&one) {
            with_keys.insert((owner.clone(), resource.clone()), key_use);
        }
    }
    for ((owner, resource), key_use) in with_keys {
        Box::pin(keys::check(app, cx, &owner, &resource, key_use)).await?;
    }
    Ok(by_acl)
}

/// Whether no grant could give a permission to the caller, for example because of a `Deny`.
pub(crate) async fn is_forbidden(
    app: &dyn ProxyHost,
    cx: &Context,
    needed: &RequiredPermission,
) -> Result<bool, ApiError> {
    let owner = needed.owner(app, cx).await?;
    let granted = acls::policy_with_grant(needed.policy(&owner, cx).await?.as_deref())?;
    Ok(check(&owner, cx, needed, Some(&granted)).is_err())
}

/// Evaluates the policies for one permission. Other accounts than the owner can reach only resources
/// whose policies allow it. All queues of an external server belong to the management account.
fn check(
    owner: &AccountId,
    cx: &Context,
    needed: &RequiredPermission,
    policy: Option<&Policy>,
) -> Result<(), ApiError> {
    let is_own = cx.account() == owner;
    let context = needed.context.iter();
    let context = context.map(|(key, value)| (&**key, &**value));
    let known = needed.known_keys.iter().map(|key| (KNOWN, *key));
    let mut context: Vec<_> = context.chain(known).chain(CONSTANT_KEYS).collect();
    if !is_own {
        context
            .extend(["aws:resourceaccount", "s3:resourceaccount"].map(|key| (key, owner.as_str())));
    }
    for resource in std::iter::once(&needed.resource).chain(&needed.alias) {
        let question = AccessQuery {
            policy,
            is_own,
            context: &context,
            ..AccessQuery::new(&needed.action, resource)
        };
        if !is_own && !cx.permissions.resource_policy_allows(&question) {
            let (caller, action) = (cx.caller.arn(), &needed.action);
            let text = format!(
                "User: {caller} is not authorized to perform: {action} on resource: {resource} because no resource-based policy allows the {action} action"
            );
            return Err(ApiError::access_denied(text));
        }
        cx.permissions.check_access(&question)?;
    }
    Ok(())
}

/// Sends an authorized request to the storage, or to an external server with the operator's key.
pub async fn forward(
    app: &dyn ProxyHost,
    service: Service,
    mut request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    quotas::name_owner(app, service, &mut request).await?;
    if service == Service::S3 && !app.is_embedded(service) {
        return Box::pin(external::send(app, request)).await;
    }
    pass(app, service, request).await
}

pub async fn pass(
    app: &dyn ProxyHost,
    service: Service,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let response = app.servers().pass(service, request).await;
    response.map_err(|error| unavailable(&error))
}

fn unavailable(error: &ServiceError) -> ApiError {
    ApiError::new(codes::SERVICE_UNAVAILABLE, error.to_string())
}

#[cfg(test)]
mod tests {
    use hearth_kit::{InMemoryPlatform, Permissions, run};
    use hearth_s3events::TrackedRequest;

    use super::*;

    /// Without a policy of the resource, a caller from another account than the owner is
    /// rejected whatever its own policies allow.
    #[test]
    fn other_accounts_reach_no_server_outside() {
        let owner: AccountId = "111111111111".parse().unwrap();
        let other: AccountId = "222222222222".parse().unwrap();
        let memory = InMemoryPlatform::new(0);
        for (service, _) in SERVICES {
            let action = format!("{service}:Operation");
            let query =
                |cx: Context| check(&owner, &cx, &RequiredPermission::new(&action, "*"), None);
            assert!(query(memory.context(&owner)).is_ok(), "{service}");
            let rejected = query(memory.context(&other)).unwrap_err();
            assert!(
                rejected.message().contains("no resource-based policy"),
                "{service}"
            );
            let mut without_permission = memory.context(&owner);
            without_permission.permissions =
                Permissions::from_evaluator(|request: &AccessQuery<'_>| {
                    Err(ApiError::access_denied(request.action))
                });
            let rejected = query(without_permission).unwrap_err();
            assert_eq!(rejected.message(), action);
        }
    }

    #[test]
    fn a_policy_lets_other_accounts_use_a_bucket() {
        let owner: AccountId = "111111111111".parse().unwrap();
        let memory = InMemoryPlatform::new(0);
        let cx = memory.context(&owner);
        let (mut head, ()) = Request::put("/b?policy").body(()).unwrap().into_parts();
        let policy = r#"{"Statement":{"Effect":"Allow","Principal":"*","Action":"s3:*","Resource":["arn:aws:s3:::b","arn:aws:s3:::b/a/*"]}}"#;
        run(async {
            let mut put = TrackedRequest::from_request(&cx, &head, "b", "")
                .await
                .unwrap()
                .unwrap();
            put.before(&cx, &mut head, policy.into()).await.unwrap();
            put.after(&cx, Response::default()).await.unwrap();
        });
        let other = memory.context(&"222222222222".parse().unwrap());
        for (path, is_allowed) in [
            ("/b/a/k", true),
            ("/b", true),
            ("/b/k", false),
            ("/c/a/k", false),
            ("/b?policy", false),
            ("/", false),
        ] {
            let (mut parts, ()) = Request::get(path).body(()).unwrap().into_parts();
            let target = s3::S3Target::from_request(&mut parts).unwrap();
            let needed = target.required_permissions(&parts.headers, &owner);
            let needed = &needed.unwrap()[0];
            let policy = run(needed.policy(&owner, &other)).unwrap();
            let checked = check(&owner, &other, needed, policy.as_deref());
            assert_eq!(checked.is_ok(), is_allowed, "{path}");
        }
    }
}
