//! Objects with customer-provided keys (SSE-C). Each object has its own secret, which the
//! customer's key encrypts. The key itself is not stored. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/ServerSideEncryptionCustomerKeys.html>

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hearth_node::credentials::Vault;
use hearth_node::random::SharedRandom;
use s3s::dto::ServerSideEncryption;
use s3s::{S3Error, S3Result, s3_error};
use serde::{Deserialize, Serialize};

use super::encryption::FileSecret;
use super::error::{self, RequestError};
use super::versions::Attributes;

const AES256: &str = ServerSideEncryption::AES256;
const METHODS: [&str; 3] = [AES256, "aws:kms", "aws:kms:dsse"];
const KEY_BYTES: usize = 32;
/// The `ArgumentName` that errors about customer-provided keys report.
const ARGUMENT: &str = "x-amz-server-side-encryption";

/// The customer-provided encryption key (SSE-C) in the headers of a request.
#[derive(Debug)]
pub(super) struct CustomerKey {
    vault: Vault,
    md5: String,
}

/// The secret of an object, encrypted with the customer's key, and the digest of that key in
/// base64.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CustomerEncryption {
    pub(super) md5: String,
    secret: String,
}

fn invalid(text: &str, value: &str) -> S3Error {
    let elements = [("ArgumentName", ARGUMENT), ("ArgumentValue", value)];
    error::with(s3_error!(InvalidArgument, "{text}"), elements)
}

fn missing(what: &str) -> S3Error {
    let text = format!(
        "Requests specifying Server Side Encryption with Customer provided keys must provide {what}."
    );
    invalid(&text, "null")
}

impl CustomerKey {
    /// Reads the three headers of a request: the algorithm, the key and the digest of the key.
    pub(super) fn from_headers(
        algorithm: Option<String>,
        key: Option<String>,
        md5: Option<String>,
    ) -> S3Result<Option<Self>> {
        let (algorithm, key, md5) = match (algorithm, key, md5) {
            (None, None, None) => return Ok(None),
            (None, ..) => return Err(missing("a valid encryption algorithm")),
            (_, None, _) => return Err(missing("an appropriate secret key")),
            (.., None) => return Err(missing("the client calculated MD5 of the secret key")),
            (Some(algorithm), Some(key), Some(md5)) => (algorithm, key, md5),
        };
        if algorithm != AES256 {
            let text =
                "The Encryption request you specified is not valid. Supported value: AES256.";
            return Err(error::with(
                s3_error!(InvalidEncryptionAlgorithmError, "{text}"),
                [("ArgumentName", ARGUMENT), ("ArgumentValue", &algorithm)],
            ));
        }
        // Harmless: a key that is not base64 is rejected below for its length.
        let key = BASE64_STANDARD.decode(key).unwrap_or_else(|_| Vec::new());
        if key.len() != KEY_BYTES {
            let text = "The secret key was invalid for the specified algorithm.";
            return Err(invalid(text, "null"));
        }
        if md5 != BASE64_STANDARD.encode(md5::compute(&key).0) {
            let text =
                "The calculated MD5 hash of the key did not match the hash that was provided.";
            return Err(invalid(text, "null"));
        }
        let vault = Vault::new([hex::encode(key).as_str()], "");
        Ok(Some(Self { vault, md5 }))
    }
}

/// Generates the file secret for a new SSE-C object, and also returns it encrypted with the
/// customer's key. Without a key both results are `None`, because the object uses the cluster's
/// secret.
pub(super) fn new_secret(
    key: Option<&CustomerKey>,
    random: &SharedRandom,
) -> Result<(Option<FileSecret>, Option<CustomerEncryption>), RequestError> {
    let Some(key) = key else {
        return Ok((None, None));
    };
    let new = FileSecret::new(random);
    let secret = new.encrypted(&key.vault, random)?;
    let md5 = key.md5.clone();
    Ok((Some(new), Some(CustomerEncryption { md5, secret })))
}

/// Checks that a request asks for at most one encryption method, which exists.
pub(super) fn check_single_encryption(
    key: Option<&CustomerKey>,
    encryption: Option<&ServerSideEncryption>,
) -> S3Result<()> {
    match (key, encryption) {
        (Some(_), Some(encryption)) => Err(invalid(
            "Server Side Encryption with Customer provided key is incompatible with the encryption \
                method specified",
            encryption.as_str(),
        )),
        (None, Some(encryption)) if !METHODS.contains(&encryption.as_str()) => Err(invalid(
            "The encryption method specified is not supported",
            encryption.as_str(),
        )),
        _ => Ok(()),
    }
}

/// Returns the error for the encryption header of uploads in a download: "If you include the header
/// in a GetObject request [...], you'll get an HTTP 400 Bad Request error."
pub(super) fn not_for_downloads(value: &str) -> S3Error {
    let text = "x-amz-server-side-encryption header is not supported for this operation.";
    invalid(text, value)
}

/// Returns the secret of an object's file. `None` means the cluster's secret.
pub(super) fn secret_of(
    customer: Option<&CustomerEncryption>,
    key: Option<&CustomerKey>,
) -> S3Result<Option<FileSecret>> {
    match (customer, key) {
        (None, None) => Ok(None),
        (Some(_), None) => Err(s3_error!(
            InvalidRequest,
            "The object was stored using a form of Server Side Encryption. The correct parameters \
                must be provided to retrieve the object."
        )),
        (None, Some(_)) => Err(s3_error!(
            InvalidRequest,
            "The encryption parameters are not applicable to this object."
        )),
        (Some(customer), Some(key)) => {
            let opened = FileSecret::open(&key.vault, &customer.secret);
            opened.map(Some).ok_or_else(|| {
                s3_error!(
                    AccessDenied,
                    "Requests specifying Server Side Encryption with Customer provided keys must \
                        provide the correct secret key."
                )
            })
        }
    }
}

/// Returns the file secret for a part of a multipart upload. All parts of an upload share one
/// secret.
pub(super) fn secret_of_part(
    customer: Option<&CustomerEncryption>,
    key: Option<&CustomerKey>,
) -> S3Result<Option<FileSecret>> {
    if customer.is_some() != key.is_some() {
        let text = "The multipart upload initiate requested encryption. Subsequent part requests \
            must include the appropriate encryption parameters.";
        return Err(s3_error!(InvalidRequest, "{text}"));
    }
    secret_of(customer, key).map_err(|_| {
        let text = "The provided encryption parameters did not match the ones used originally.";
        s3_error!(InvalidRequest, "{text}")
    })
}

/// The encryption of an object, as responses report it.
#[derive(Debug, Default)]
pub(super) struct EncryptionInfo {
    pub(super) by_cluster: Option<ServerSideEncryption>,
    pub(super) kms_key: Option<String>,
    pub(super) algorithm: Option<String>,
    pub(super) md5: Option<String>,
}

impl EncryptionInfo {
    /// Describes a new object.
    pub(super) fn new(customer: Option<&CustomerEncryption>, attributes: &Attributes) -> Self {
        match customer {
            None if attributes.kms_key.is_some() => Self {
                by_cluster: Some(ServerSideEncryption::from_static(
                    ServerSideEncryption::AWS_KMS,
                )),
                kms_key: attributes.kms_key.clone(),
                ..Self::default()
            },
            None => Self {
                by_cluster: Some(ServerSideEncryption::from_static(AES256)),
                ..Self::default()
            },
            Some(customer) => Self {
                by_cluster: None,
                kms_key: None,
                algorithm: Some(AES256.to_owned()),
                md5: Some(customer.md5.clone()),
            },
        }
    }
}

/// Extracts the customer's key from a request.
macro_rules! customer_key {
    ($input:expr) => {
        $crate::s3::customer_keys::CustomerKey::from_headers(
            $input.sse_customer_algorithm.take(),
            $input.sse_customer_key.take(),
            $input.sse_customer_key_md5.take(),
        )
    };
}
pub(super) use customer_key;

#[cfg(test)]
mod tests {
    use hearth_node::random::SystemRandom;

    use super::*;

    fn key(byte: u8) -> (Option<String>, Option<String>, Option<String>) {
        let key = [byte; KEY_BYTES];
        let md5 = BASE64_STANDARD.encode(md5::compute(key).0);
        (
            Some(AES256.to_owned()),
            Some(BASE64_STANDARD.encode(key)),
            Some(md5),
        )
    }

    #[test]
    fn an_object_opens_with_the_key_that_it_was_written_with() {
        let random = SystemRandom::shared();
        let [own, other] = [1, 2].map(|byte| {
            let (algorithm, secret, md5) = key(byte);
            CustomerKey::from_headers(algorithm, secret, md5).unwrap()
        });
        let (_, customer) = new_secret(own.as_ref(), &random).unwrap();
        let customer = customer.as_ref();
        let code = |customer, key| {
            let opened = secret_of(customer, key);
            opened.map_or_else(|error| error.code().as_str().to_owned(), |_| String::new())
        };
        assert_eq!(code(customer, own.as_ref()), "");
        assert_eq!(code(customer, other.as_ref()), "AccessDenied");
        assert_eq!(code(customer, None), "InvalidRequest");
        assert_eq!(code(None, own.as_ref()), "InvalidRequest");
        assert_eq!(code(None, None), "");
    }

    #[test]
    fn a_key_comes_with_its_algorithm_and_its_digest() {
        let (algorithm, secret, md5) = key(1);
        for ((algorithm, secret, md5), wanted) in [
            ((None, secret.clone(), md5.clone()), "InvalidArgument"),
            ((algorithm.clone(), None, md5.clone()), "InvalidArgument"),
            ((algorithm.clone(), secret.clone(), None), "InvalidArgument"),
            ((algorithm, secret.clone(), key(2).2), "InvalidArgument"),
            (
                (Some("KMS".to_owned()), secret, md5),
                "InvalidEncryptionAlgorithmError",
            ),
        ] {
            let rejected = CustomerKey::from_headers(algorithm, secret, md5).unwrap_err();
            assert_eq!(rejected.code().as_str(), wanted);
        }
    }
}
