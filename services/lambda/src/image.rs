//! Container images as function code. This module resolves an image reference once, and the
//! function keeps using the image that was found. The workers pull the images.

use std::time::Duration;

use hearth_aws_protocol::ApiError;
use hearth_core::function::CodeRef;
use hearth_core::image::{ManifestError, Reference, manifest};
use hearth_kit::Context;
use hearth_oci_registry::RegistryError;

use crate::codes;
use crate::errors::invalid;
use crate::part::lambda;

/// The timeout for resolving an image reference at its registry. It is shorter than the timeouts of
/// clients, so that they receive the error.
const DEADLINE: Duration = Duration::from_secs(30);

/// Resolves an image reference to the image that it names at this moment.
pub(super) async fn resolve(
    cx: &Context,
    uri: &str,
    architectures: &[String],
) -> Result<CodeRef, ApiError> {
    let reference: Reference = uri.parse().map_err(|reason| {
        tracing::info!(%uri, %reason, "an image reference is malformed");
        invalid(format!(
            "Source image {uri} is not valid. Provide a valid source image."
        ))
    })?;
    // The registry sees only the operator's credentials, so it cannot keep accounts apart.
    let (owner, mirror) = (
        lambda(cx).code.registry.owner(&reference),
        cx.platform.mirror(),
    );
    if owner.is_some_and(|owner| mirror.are_separate_accounts(cx.account(), &owner)) {
        let text = "Lambda does not have permission to access the ECR image. It belongs to another account.";
        return Err(ApiError::access_denied(text));
    }
    let declared = architectures.first().map_or("x86_64", String::as_str);
    let architecture = manifest::architecture(declared);
    let request = lambda(cx).code.registry.image(&reference, architecture);
    // Harmless: the timeout becomes an error of the registry.
    let image = tokio::time::timeout(DEADLINE, request)
        .await
        .unwrap_or_else(|_| {
            Err(RegistryError::Unreachable {
                host: reference.host.clone(),
                reason: format!("it took longer than {} s", DEADLINE.as_secs()),
            })
        })
        .map_err(|error| translate_registry_error(uri, error))?;
    Ok(CodeRef {
        digest: image.digest,
        size_bytes: 0,
        unpacked_bytes: 0,
        image: Some(uri.to_owned()),
        signed: None,
        kms_key: None,
        machine_code: Some(Box::new(hearth_core::architecture::MachineCode {
            architecture: declared.to_owned(),
            file: uri.chars().take(crate::code::FILE_NAME_MAX).collect(),
        })),
    })
}

/// Translates a registry error to AWS's message. Details that AWS does not report are appended in
/// brackets.
fn translate_registry_error(uri: &str, error: RegistryError) -> ApiError {
    tracing::info!(%uri, %error, "an image was rejected");
    match &error {
        RegistryError::NotFound { .. } => invalid(format!(
            "Source image {uri} does not exist. Provide a valid source image."
        )),
        RegistryError::Denied { .. } | RegistryError::NotAllowed { .. } => {
            ApiError::access_denied(format!(
                "Lambda does not have permission to access the ECR image. Check the ECR permissions. ({error})"
            ))
        }
        RegistryError::Manifest(
            ManifestError::MediaType(_)
            | ManifestError::Platform { .. }
            | ManifestError::Unreadable { .. },
        ) => invalid(format!(
            "The image manifest, config or layer media type for the source image {uri} is not supported. ({error})"
        )),
        RegistryError::Manifest(_)
        | RegistryError::Digest { .. }
        | RegistryError::Protocol { .. }
        | RegistryError::Unreachable { .. } => invalid(format!(
            "Source image {uri} is not valid. Provide a valid source image. ({error})"
        )),
        RegistryError::Credentials { .. } | RegistryError::Disk { .. } => {
            ApiError::new(codes::SERVICE, "The image cannot be requested at this gateway. Its operator finds the reason in its log.")
                .with_source(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejection_of(error: RegistryError) -> (u16, String) {
        let error = translate_registry_error("r.example.com/a:1", error);
        (error.status().as_u16(), error.message().to_owned())
    }

    #[test]
    fn rejections_are_in_awss_words_and_say_what_to_do() {
        let host = || "r.example.com".to_owned();
        let what = || "a:1".to_owned();
        assert_eq!(
            rejection_of(RegistryError::NotFound {
                host: host(),
                what: what()
            }),
            (
                400,
                "Source image r.example.com/a:1 does not exist. Provide a valid source image."
                    .to_owned()
            )
        );
        let (status, text) = rejection_of(RegistryError::Denied {
            host: host(),
            what: what(),
        });
        assert_eq!(status, 403);
        assert!(text.starts_with(
            "Lambda does not have permission to access the ECR image. Check the ECR permissions."
        ));
        assert!(text.contains("registries.credentials"));
        let zstd = ManifestError::MediaType("application/vnd.oci.image.layer.v1.tar+zstd".into());
        let (status, text) = rejection_of(RegistryError::Manifest(zstd));
        assert_eq!(status, 400);
        assert!(text.starts_with("The image manifest, config or layer media type for the source image r.example.com/a:1 is not supported."));
        let reason = "Connection refused (os error 111)".to_owned();
        let (status, text) = rejection_of(RegistryError::Unreachable {
            host: host(),
            reason,
        });
        assert!(
            status == 400
                && text.contains("Connection refused")
                && text.contains("registries.plain_http")
        );
        let reason = "secret path".to_owned();
        let (status, text) = rejection_of(RegistryError::Credentials { reason });
        assert!(
            status == 500 && !text.contains("secret"),
            "the operator's matter"
        );
    }
}
