//! OpenID Connect providers: the token issuers that an account's trust policies may name.

use hearth_aws_protocol::ApiError;
use hearth_core::iam::issuer_error;
use hearth_core::ids::{AccountId, UnixMs};
use hearth_kit::{
    Context, DocumentType, NewDocument, StoredDocument, TagError, TagRequest, TagRules, Tags,
    WatchedDocument, transact,
};
use http::Uri;
use serde::{Deserialize, Serialize};

use super::{Members, no_such_entity, show};
use crate::{
    AddClientIDToOpenIDConnectProviderRequest, CreateOpenIDConnectProviderRequest,
    CreateOpenIDConnectProviderResponse, DeleteOpenIDConnectProviderRequest,
    GetOpenIDConnectProviderRequest, GetOpenIDConnectProviderResponse,
    ListOpenIDConnectProvidersRequest, ListOpenIDConnectProvidersResponse,
    OpenIDConnectProviderListEntry, RemoveClientIDFromOpenIDConnectProviderRequest,
    UpdateOpenIDConnectProviderThumbprintRequest, codes,
};

/// AWS's quotas: providers of an account, and client ids and thumbprints of a provider.
const PROVIDERS_MAX: u32 = 100;
const CLIENT_IDS_MAX: usize = 100;
const THUMBPRINTS_MAX: usize = 5;

pub(super) const TAGS: TagRules = TagRules::new(|error| match error {
    TagError::TooMany => ApiError::new(codes::LIMIT_EXCEEDED, error.to_string()),
    _ => invalid(error.to_string()),
})
.with_unique_keys();

/// A provider. The name of its document is [`OidcProvider::name`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OidcProvider {
    /// The issuer's URL, with its scheme.
    pub url: String,
    /// The audiences that its tokens may have.
    pub client_ids: Vec<String>,
    /// The SHA-1 digests of the certificates that are trusted besides the system's CAs, in hex.
    pub thumbprints: Vec<String>,
    pub created: UnixMs,
}

impl DocumentType for OidcProvider {
    const KIND: &'static str = "iam/oidc-provider";
}

impl WatchedDocument for OidcProvider {
    type View = StoredDocument<Self>;

    fn view(found: StoredDocument<Self>) -> Self::View {
        found
    }
}

impl OidcProvider {
    /// Returns the name of an issuer in ARNs and condition keys: its URL without the scheme.
    pub fn name(url: &str) -> &str {
        url.split_once("://").map_or(url, |(_, rest)| rest)
    }

    /// Returns the ARN of the provider with this name.
    pub fn arn(account: &AccountId, name: &str) -> String {
        format!("arn:aws:iam::{account}:oidc-provider/{name}")
    }

    /// Whether a provider's documents may be read from this URL. It needs TLS, unless it is on the
    /// gateway's own machine.
    pub fn is_secure_url(url: &str) -> bool {
        let Ok(uri) = url.parse::<Uri>() else {
            return false;
        };
        let is_loopback = matches!(uri.host(), Some("localhost" | "127.0.0.1" | "[::1]"));
        let has_user = uri.authority().is_some_and(|at| at.as_str().contains('@'));
        !has_user && (url.starts_with("https://") || url.starts_with("http://") && is_loopback)
    }

    fn validate(&self) -> Result<(), ApiError> {
        if !Self::is_secure_url(&self.url) {
            return Err(invalid(
                "Invalid Open ID Connect Provider URL. The URL must begin with https://.",
            ));
        }
        if let Some(mistake) = issuer_error(self.url.strip_suffix('/').unwrap_or(&self.url)) {
            return Err(invalid(format!("The provider's URL {mistake}.")));
        }
        if self.client_ids.len() > CLIENT_IDS_MAX {
            let text = format!(
                "Cannot exceed quota for ClientIdsPerOpenIdConnectProvider: {CLIENT_IDS_MAX}"
            );
            return Err(ApiError::new(codes::LIMIT_EXCEEDED, text));
        }
        if self.thumbprints.len() > THUMBPRINTS_MAX {
            return Err(invalid(
                "Thumbprint list must contain fewer than 5 entries.",
            ));
        }
        let mut digits = self.thumbprints.iter().flat_map(|one| one.chars());
        if !digits.all(|digit| digit.is_ascii_hexdigit()) {
            return Err(invalid("A thumbprint must have 40 hexadecimal digits."));
        }
        Ok(())
    }
}

/// An extension of a request for `Platform::fetch`. The server is also trusted if its chain leads
/// to a certificate with one of these SHA-1 digests.
#[derive(Clone, Debug)]
pub struct TrustedThumbprints(pub Vec<String>);

fn invalid(text: impl Into<String>) -> ApiError {
    ApiError::new(codes::INVALID_INPUT, text)
}

fn missing(arn: &str) -> ApiError {
    no_such_entity(format!("OpenIDConnect Provider not found for arn {arn}"))
}

/// Returns the document name in the ARN of one of this account's providers.
fn name_in<'a>(cx: &Context, arn: &'a str) -> Result<&'a str, ApiError> {
    let name = arn.strip_prefix(&OidcProvider::arn(cx.account(), ""));
    name.filter(|name| !name.is_empty())
        .ok_or_else(|| missing(arn))
}

/// Returns the ARN of the provider that a request names or creates.
pub(super) fn requested_arn(cx: &Context, members: &Members) -> Option<String> {
    let new = || {
        let url = members.optional("Url")?;
        Some(OidcProvider::arn(cx.account(), OidcProvider::name(&url)))
    };
    members.optional("OpenIDConnectProviderArn").or_else(new)
}

/// Returns the tags of a provider, as this gateway knows them.
pub(super) fn known_tags(cx: &Context, arn: &str) -> Option<Tags> {
    // Harmless: an invalid ARN names no provider, and the handler rejects it.
    let found = cx.watched::<OidcProvider>(name_in(cx, arn).ok()?)?;
    Some(found.tags.clone())
}

pub(super) async fn create(
    cx: &Context,
    input: CreateOpenIDConnectProviderRequest,
) -> Result<CreateOpenIDConnectProviderResponse, ApiError> {
    if input.context_provider.is_some() || input.identity_center_instance_arn.is_some() {
        return Err(invalid(
            "Hearth has no IAM Identity Center; leave ContextProvider and IdentityCenterInstanceArn out.",
        ));
    }
    let provider = OidcProvider {
        url: input.url,
        client_ids: input.client_id_list.unwrap_or_default(),
        thumbprints: input.thumbprint_list.unwrap_or_default(),
        created: UnixMs(cx.platform.unix_ms()),
    };
    provider.validate()?;
    let (name, tags) = (OidcProvider::name(&provider.url), TAGS.create(input.tags)?);
    transact!(cx, |plan| {
        if cx.get::<OidcProvider>(name).await?.is_some() {
            let text = format!("Provider with url {} already exists.", provider.url);
            return Err(ApiError::new(codes::ENTITY_ALREADY_EXISTS, text));
        }
        let text =
            format!("Cannot exceed quota for OpenIdConnectProvidersPerAccount: {PROVIDERS_MAX}");
        let full = ApiError::new(codes::LIMIT_EXCEEDED, text);
        plan.require_fewer_than::<OidcProvider>("", PROVIDERS_MAX, full);
        plan.create(NewDocument::new(name, &provider).with_tags(&tags))?;
    })?;
    Ok(CreateOpenIDConnectProviderResponse {
        open_id_connect_provider_arn: Some(OidcProvider::arn(cx.account(), name)),
        tags: show::tags(&tags),
    })
}

async fn read(cx: &Context, arn: &str) -> Result<StoredDocument<OidcProvider>, ApiError> {
    let found = cx.get(name_in(cx, arn)?).await?;
    found.ok_or_else(|| missing(arn))
}

pub(super) async fn get(
    cx: &Context,
    input: GetOpenIDConnectProviderRequest,
) -> Result<GetOpenIDConnectProviderResponse, ApiError> {
    let found = read(cx, &input.open_id_connect_provider_arn).await?;
    Ok(GetOpenIDConnectProviderResponse {
        url: Some(found.name),
        client_id_list: Some(found.value.client_ids),
        thumbprint_list: Some(found.value.thumbprints),
        create_date: show::time(found.value.created),
        tags: Some(show::tags(&found.tags).unwrap_or_default()),
        ..GetOpenIDConnectProviderResponse::default()
    })
}

pub(super) async fn list(
    cx: &Context,
    _: ListOpenIDConnectProvidersRequest,
) -> Result<ListOpenIDConnectProvidersResponse, ApiError> {
    let mut all = Vec::new();
    cx.each::<OidcProvider>("", |found| {
        all.push(OpenIDConnectProviderListEntry {
            arn: Some(OidcProvider::arn(cx.account(), &found.name)),
            ..OpenIDConnectProviderListEntry::default()
        });
    })
    .await?;
    Ok(ListOpenIDConnectProvidersResponse {
        open_id_connect_provider_list: Some(all),
    })
}

pub(super) async fn delete(
    cx: &Context,
    input: DeleteOpenIDConnectProviderRequest,
) -> Result<(), ApiError> {
    transact!(cx, |plan| {
        plan.delete(&read(cx, &input.open_id_connect_provider_arn).await?);
    })
}

async fn update(
    cx: &Context,
    arn: &str,
    change: impl Fn(&mut OidcProvider),
) -> Result<(), ApiError> {
    let updated = cx.update::<OidcProvider, _>(name_in(cx, arn)?, |found| {
        change(&mut found.value);
        found.value.validate()
    });
    updated.await?.ok_or_else(|| missing(arn))
}

pub(super) async fn add_client_id(
    cx: &Context,
    input: AddClientIDToOpenIDConnectProviderRequest,
) -> Result<(), ApiError> {
    update(cx, &input.open_id_connect_provider_arn, |provider| {
        if !provider.client_ids.contains(&input.client_id) {
            provider.client_ids.push(input.client_id.clone());
        }
    })
    .await
}

pub(super) async fn remove_client_id(
    cx: &Context,
    input: RemoveClientIDFromOpenIDConnectProviderRequest,
) -> Result<(), ApiError> {
    update(cx, &input.open_id_connect_provider_arn, |provider| {
        provider.client_ids.retain(|id| *id != input.client_id);
    })
    .await
}

pub(super) async fn update_thumbprints(
    cx: &Context,
    input: UpdateOpenIDConnectProviderThumbprintRequest,
) -> Result<(), ApiError> {
    update(cx, &input.open_id_connect_provider_arn, |provider| {
        provider.thumbprints.clone_from(&input.thumbprint_list);
    })
    .await
}

pub(super) async fn tags(cx: &Context, request: TagRequest) -> Result<Tags, ApiError> {
    let name = name_in(cx, &request.resource)?;
    let tags = cx.apply_tags::<OidcProvider>(name, &request).await?;
    tags.ok_or_else(|| missing(&request.resource))
}
