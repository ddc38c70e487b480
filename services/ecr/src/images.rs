//! The images in the operator's registry, and the login for pushes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_core::image::Reference;
use hearth_kit::{Context, Error, timestamp};
use hearth_oci_registry::{Registry, RegistryError, RegistryOptions};

use crate::model::{
    AuthorizationData, DescribeImagesRequest, DescribeImagesResponse, GetAuthorizationTokenRequest,
    GetAuthorizationTokenResponse, ImageDetail, ImageIdentifier, ListImagesRequest,
    ListImagesResponse, codes,
};
use crate::repositories::{StoredRepository, not_found};

/// "The authorization token is valid for 12 hours."
const TOKEN_MS: u64 = 12 * 60 * 60 * 1_000;
/// The credentials that are returned for a registry without authentication. The user name `AWS` is
/// the same as on AWS.
const ANYBODY: &str = "AWS:anybody";

/// The gateway component that gives access to the operator's container registry.
#[derive(Debug)]
pub struct ImageRegistry {
    registry: Registry,
    /// The host of the registry, with its port.
    host: String,
    /// The scheme of the registry's URL.
    scheme: &'static str,
}

impl ImageRegistry {
    /// Creates the component, if the options name a registry for ECR.
    pub fn new(options: &RegistryOptions) -> Option<Self> {
        (!options.ecr.is_empty()).then(|| Self {
            registry: Registry::new(options.clone()),
            host: options.ecr.clone(),
            scheme: options.scheme(&options.ecr),
        })
    }
}

/// Returns the base URL of the account's repositories. Its path includes the account, because all
/// accounts share the operator's registry.
pub(crate) fn registry(cx: &Context) -> String {
    match cx.platform.parts().get::<ImageRegistry>() {
        Some(images) => format!("{}/{}", images.host, cx.account()),
        None => format!("{}.dkr.ecr.{}.amazonaws.com", cx.account(), cx.region),
    }
}

fn images(cx: &Context) -> Result<&ImageRegistry, Error> {
    let text = "The operator has named no registry for ECR. Set registries.ecr in the options of gateways and workers.";
    let images = cx.platform.parts().get::<ImageRegistry>();
    images.ok_or_else(|| Error::new(codes::INVALID_PARAMETER, text))
}

/// Returns the login that an account gets. `own` is the best match for its repositories. A member
/// account never gets the login for the whole registry, which can replace the images of others.
fn choose_login(own: Option<String>, general: Option<&str>, is_member: bool) -> Option<String> {
    match own {
        Some(own) if is_member && general == Some(own.as_str()) => None,
        own => Some(own.unwrap_or_else(|| ANYBODY.to_owned())),
    }
}

/// Returns the login with which Docker pushes to the registry.
pub(crate) async fn token(
    cx: &Context,
    _: GetAuthorizationTokenRequest,
) -> Result<GetAuthorizationTokenResponse, Error> {
    let images = images(cx)?;
    let unreadable = |error: RegistryError| {
        let text = "The login of the registry cannot be read. The operator finds the reason in the gateway's log.";
        Error::new(codes::SERVER, text).with_source(error)
    };
    let own = images.registry.login(cx.account().as_str()).await;
    let own = own.map_err(unreadable)?;
    let general = images.registry.login("").await.map_err(unreadable)?;
    let is_member = cx.platform.mirror().account(cx.account()).is_some();
    let login = choose_login(own, general.as_deref(), is_member).ok_or_else(|| {
        Error::access_denied(format!(
            "This account has no login at the registry. The operator adds one for {} to the file registries.ecr_login.",
            registry(cx)
        ))
    })?;
    Ok(GetAuthorizationTokenResponse {
        authorization_data: Some(vec![AuthorizationData {
            authorization_token: Some(STANDARD.encode(login)),
            expires_at: Some(timestamp(cx.platform.unix_ms() + TOKEN_MS)),
            proxy_endpoint: Some(format!("{}://{}", images.scheme, images.host)),
        }]),
    })
}

/// Lists the images of a repository, which has none without a registry. CDK calls this before it
/// deletes a repository.
///
/// # Errors
/// A registry is connected. It cannot list the images without tags.
pub(crate) async fn list(
    cx: &Context,
    input: ListImagesRequest,
) -> Result<ListImagesResponse, Error> {
    let name = input.repository_name;
    let known = cx.get::<StoredRepository>(&name).await?;
    known.ok_or_else(|| not_found(cx, &name))?;
    if cx.platform.parts().get::<ImageRegistry>().is_some() {
        let text = "Lists of all images are not supported. Ask the operator's registry for them.";
        return Err(Error::new(codes::INVALID_PARAMETER, text));
    }
    Ok(ListImagesResponse {
        image_ids: Some(Vec::new()),
        next_token: None,
    })
}

/// Describes the images that a request names. The request must name them, because the registry
/// cannot list images with their push times.
pub(crate) async fn describe(
    cx: &Context,
    input: DescribeImagesRequest,
) -> Result<DescribeImagesResponse, Error> {
    let name = input.repository_name;
    let known = cx.get::<StoredRepository>(&name).await?;
    known.ok_or_else(|| not_found(cx, &name))?;
    // Without a registry, a repository has no images.
    if input.image_ids.is_none() && cx.platform.parts().get::<ImageRegistry>().is_none() {
        return Ok(DescribeImagesResponse {
            image_details: Some(Vec::new()),
            next_token: None,
        });
    }
    let images = images(cx)?;
    let request = input.image_ids.ok_or_else(|| {
        let text = "Name the images in imageIds: lists of all images are not supported.";
        Error::new(codes::INVALID_PARAMETER, text)
    })?;
    let mut details = Vec::new();
    for request in request {
        details.push(detail(cx, images, &name, request).await?);
    }
    Ok(DescribeImagesResponse {
        image_details: Some(details),
        next_token: None,
    })
}

async fn detail(
    cx: &Context,
    images: &ImageRegistry,
    name: &str,
    request: ImageIdentifier,
) -> Result<ImageDetail, Error> {
    let suffix = match (&request.image_digest, &request.image_tag) {
        (Some(digest), _) => format!("@{digest}"),
        (None, Some(tag)) => format!(":{tag}"),
        (None, None) => String::new(),
    };
    let reference: Result<Reference, _> = format!("{}/{name}{suffix}", registry(cx)).parse();
    let reference = reference.map_err(|error| {
        let text = format!("Invalid parameter at 'imageIds': {error}");
        Error::new(codes::INVALID_PARAMETER, text)
    })?;
    let digest = images.registry.digest(&reference).await.map_err(|error| {
        let missing = matches!(error, RegistryError::NotFound { .. });
        let (digest, tag) = (request.image_digest.as_ref(), request.image_tag.as_ref());
        let shown = |value: Option<&String>| value.map_or_else(|| "null".to_owned(), |v| format!("'{v}'"));
        let text = format!(
            "The image with imageId {{imageDigest:{}, imageTag:{}}} does not exist within the repository with name '{name}' in the registry with id '{}'",
            shown(digest),
            shown(tag),
            cx.account()
        );
        if missing {
            Error::new(codes::IMAGE_NOT_FOUND, text)
        } else {
            Error::new(codes::SERVER, error.to_string())
        }
    })?;
    Ok(ImageDetail {
        registry_id: Some(cx.account().to_string()),
        repository_name: Some(name.to_owned()),
        image_digest: Some(format!("sha256:{digest}")),
        image_tags: request.image_tag.map(|tag| vec![tag]),
        ..ImageDetail::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_account_never_gets_the_login_for_the_whole_registry() {
        let login = |own: &str, is_member| choose_login(Some(own.into()), Some("all:x"), is_member);
        assert_eq!(login("all:x", true), None);
        assert_eq!(login("all:x", false).as_deref(), Some("all:x"));
        assert_eq!(login("team:y", true).as_deref(), Some("team:y"));
    }
}
