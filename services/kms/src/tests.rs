//! Tests of the handlers on the in-memory platform, called with JSON as clients call them.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_core::ids::AccountId;
use hearth_kit::authority::{self, AccessRequest};
use hearth_kit::{
    AccessQuery, Caller, Context, Directory, Error, Identity, InMemoryPlatform, InputMembers,
    PermissionEvaluator, Permissions, Service, run,
};
use serde_json::{Value, json};

use crate::pairs;
use crate::rotation::DAY_MS;

mod permissions;

const START_MS: u64 = 1_768_464_000_000;

/// A test client: the KMS service together with the caller that sends requests to it.
struct Client {
    service: Service,
    memory: Arc<InMemoryPlatform>,
    cx: Context,
}

fn account(digit: &str) -> AccountId {
    digit.repeat(12).parse().unwrap()
}

fn encoded(bytes: &[u8]) -> Value {
    STANDARD.encode(bytes).into()
}

fn decoded(value: &Value) -> Vec<u8> {
    STANDARD.decode(value.as_str().unwrap()).unwrap()
}

impl Client {
    fn new() -> Self {
        hearth_node::blocking::run_inline();
        let service = crate::service();
        let memory = InMemoryPlatform::mirroring(START_MS, service.watched());
        Self {
            service,
            cx: memory.context(&account("1")),
            memory,
        }
    }

    /// Returns the response, or the code and message of the error.
    fn try_call(&self, operation: &str, input: &Value) -> Result<Value, String> {
        let members: InputMembers = input.as_object().unwrap().clone().into();
        let known = self.service.model.operation(operation).unwrap();
        let response = run(async {
            self.service.authorize(&self.cx, known, &members).await?;
            self.service
                .call(
                    &self.cx,
                    &hearth_kit::Admission::grant(),
                    operation,
                    members,
                )
                .await
        });
        let response = response.map_err(|error| error.to_string())?;
        Ok(response.members().unwrap().into())
    }

    fn ok(&self, operation: &str, input: Value) -> Value {
        self.try_call(operation, &input)
            .unwrap_or_else(|error| panic!("{operation}: {error}"))
    }

    fn rejected(&self, operation: &str, input: Value) -> String {
        self.try_call(operation, &input).unwrap_err()
    }

    /// Creates a key and returns its id.
    fn key(&self, input: Value) -> String {
        let response = self.ok("CreateKey", input);
        let id = &response["KeyMetadata"]["KeyId"];
        id.as_str().unwrap().to_owned()
    }

    fn state(&self, id: &str) -> Value {
        self.ok("DescribeKey", json!({"KeyId": id}))["KeyMetadata"]["KeyState"].clone()
    }

    /// Acts as a user without IAM policies.
    fn become_user(&mut self, of: &AccountId, name: &str) {
        let caller = Caller {
            identity: Identity::User {
                name: name.to_owned(),
                path: "/".to_owned(),
                id: "AIDA".to_owned(),
            },
            ..Caller::root(of.clone())
        };
        self.become_caller(caller);
    }

    fn become_caller(&mut self, caller: Caller) {
        let directory = InMemoryPlatform::directory(&caller.account, []);
        self.cx.permissions = Permissions::from_evaluator(Policies {
            directory,
            caller: caller.clone(),
        });
        self.cx.caller = caller;
    }
}

/// A test authorizer that evaluates IAM policies as gateways do.
struct Policies {
    directory: Directory,
    caller: Caller,
}

fn access<'a>(question: &AccessQuery<'a>) -> AccessRequest<'a> {
    AccessRequest {
        action: question.action,
        resource: question.resource,
        policy: question.policy,
        is_own: question.is_own,
        context: question.context,
        region: "us-east-1",
        unix_ms: START_MS,
    }
}

impl PermissionEvaluator for Policies {
    fn check(&self, question: &AccessQuery<'_>) -> Result<(), Error> {
        let checked = authority::check(&self.directory, &self.caller, &access(question));
        checked.map_err(|error| Error::access_denied(error.message))
    }

    fn resource_policy_allows(&self, question: &AccessQuery<'_>) -> bool {
        authority::resource_policy_allows(&self.directory, &self.caller, &access(question))
    }
}

#[test]
fn a_symmetric_key_encrypts_by_all_its_names_and_after_rotations() {
    let client = Client::new();
    let id = client.key(json!({"Description": "a"}));
    let arn = format!("arn:aws:kms:us-east-1:111111111111:key/{id}");
    client.ok(
        "CreateAlias",
        json!({"AliasName": "alias/a", "TargetKeyId": id}),
    );
    let (text, context) = (encoded(b"text"), json!({"a": "b"}));
    let mut blobs = Vec::new();
    for name in [
        &id,
        &arn,
        "alias/a",
        "arn:aws:kms:us-east-1:111111111111:alias/a",
    ] {
        let input = json!({"KeyId": name, "Plaintext": text, "EncryptionContext": context});
        let response = client.ok("Encrypt", input);
        assert_eq!(response["KeyId"], arn);
        blobs.push(response["CiphertextBlob"].clone());
        client.ok("RotateKeyOnDemand", json!({"KeyId": id}));
    }
    for blob in &blobs {
        let input = json!({"CiphertextBlob": blob, "EncryptionContext": context});
        assert_eq!(client.ok("Decrypt", input)["Plaintext"], text);
        let rejected = client.rejected("Decrypt", json!({"CiphertextBlob": blob}));
        assert_eq!(rejected, "InvalidCiphertextException: ");
    }
    let listed = client.ok("ListKeyRotations", json!({"KeyId": id, "Limit": 3}));
    assert_eq!(listed["Rotations"].as_array().unwrap().len(), 3);
    assert_eq!(listed["Truncated"], true);

    let other = client.key(json!({"MultiRegion": true}));
    assert!(other.starts_with("mrk-"));
    let moved = json!({
        "CiphertextBlob": blobs[0], "SourceEncryptionContext": context, "DestinationKeyId": other,
    });
    let blob = &client.ok("ReEncrypt", moved)["CiphertextBlob"];
    let read = client.ok("Decrypt", json!({"CiphertextBlob": blob, "KeyId": other}));
    assert_eq!(read["Plaintext"], text);
    let wrong = client.rejected("Decrypt", json!({"CiphertextBlob": blob, "KeyId": id}));
    assert!(wrong.starts_with("IncorrectKeyException: "), "{wrong}");
}

#[test]
fn key_pairs_sign_raw_messages_and_digests() {
    let client = Client::new();
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, b"text");
    for (spec, algorithm, takes_digest) in [
        ("RSA_2048", "RSASSA_PSS_SHA_256", true),
        ("RSA_2048", "RSASSA_PKCS1_V1_5_SHA_256", true),
        ("ECC_NIST_P256", "ECDSA_SHA_256", true),
        ("ECC_NIST_P384", "ECDSA_SHA_384", false),
        ("ECC_NIST_P521", "ECDSA_SHA_512", false),
        ("ECC_SECG_P256K1", "ECDSA_SHA_256", true),
        ("ML_DSA_65", "ML_DSA_SHAKE_256", false),
    ] {
        let id = client.key(json!({"KeySpec": spec, "KeyUsage": "SIGN_VERIFY"}));
        let mut input = json!({
            "KeyId": id, "Message": encoded(b"text"), "SigningAlgorithm": algorithm,
        });
        let signature = client.ok("Sign", input.clone())["Signature"].clone();
        input["Signature"] = signature;
        assert_eq!(client.ok("Verify", input.clone())["SignatureValid"], true);
        input["MessageType"] = "DIGEST".into();
        input["Message"] = encoded(digest.as_ref());
        assert_eq!(
            client.try_call("Verify", &input).is_ok(),
            takes_digest,
            "{spec}"
        );
        input["MessageType"] = "RAW".into();
        let rejected = client.rejected("Verify", input);
        assert_eq!(rejected, "KMSInvalidSignatureException: ", "{spec}");
        let shown = client.ok("GetPublicKey", json!({"KeyId": id}));
        assert_eq!(shown["KeySpec"], spec);
        assert!(!decoded(&shown["PublicKey"]).is_empty());
    }
}

#[test]
fn other_usages_have_their_operations() {
    let client = Client::new();
    let rsa = client.key(json!({"KeySpec": "RSA_2048", "KeyUsage": "ENCRYPT_DECRYPT"}));
    let with = |bytes: usize| {
        json!({
            "KeyId": rsa, "Plaintext": encoded(&vec![7; bytes]),
            "EncryptionAlgorithm": "RSAES_OAEP_SHA_1",
        })
    };
    let blob = client.ok("Encrypt", with(214))["CiphertextBlob"].clone();
    let input = json!({
        "KeyId": rsa, "CiphertextBlob": blob, "EncryptionAlgorithm": "RSAES_OAEP_SHA_1",
    });
    assert_eq!(client.ok("Decrypt", input)["Plaintext"], encoded(&[7; 214]));
    let rejected = client.rejected("Encrypt", with(215));
    assert!(
        rejected.ends_with("cannot encrypt data larger than 214 bytes."),
        "{rejected}"
    );

    let mac = client.key(json!({"KeySpec": "HMAC_384", "KeyUsage": "GENERATE_VERIFY_MAC"}));
    let mut input = json!({
        "KeyId": mac, "Message": encoded(b"text"), "MacAlgorithm": "HMAC_SHA_384",
    });
    input["Mac"] = client.ok("GenerateMac", input.clone())["Mac"].clone();
    assert_eq!(client.ok("VerifyMac", input.clone())["MacValid"], true);
    input["Message"] = encoded(b"other");
    assert_eq!(
        client.rejected("VerifyMac", input),
        "KMSInvalidMacException: "
    );

    let agreeing = json!({"KeySpec": "ECC_NIST_P384", "KeyUsage": "KEY_AGREEMENT"});
    let ids = [client.key(agreeing.clone()), client.key(agreeing)];
    let shared = |own: &str, other: &str| {
        let public = client.ok("GetPublicKey", json!({"KeyId": other}))["PublicKey"].clone();
        let input = json!({"KeyId": own, "KeyAgreementAlgorithm": "ECDH", "PublicKey": public});
        client.ok("DeriveSharedSecret", input)["SharedSecret"].clone()
    };
    assert_eq!(shared(&ids[0], &ids[1]), shared(&ids[1], &ids[0]));
    let arn = format!("arn:aws:kms:us-east-1:111111111111:key/{mac}");
    assert_eq!(
        client.rejected("Encrypt", json!({"KeyId": mac, "Plaintext": encoded(b"a")})),
        format!(
            "InvalidKeyUsageException: {arn} key usage is GENERATE_VERIFY_MAC which is not valid for Encrypt."
        )
    );
}

#[test]
fn data_keys_come_in_clear_and_encrypted() {
    let client = Client::new();
    let id = client.key(json!({}));
    for (choice, length) in [
        (json!({"KeySpec": "AES_128"}), 16),
        (json!({"KeySpec": "AES_256"}), 32),
        (json!({"NumberOfBytes": 7}), 7),
    ] {
        let mut input = choice;
        input["KeyId"] = id.as_str().into();
        let created = client.ok("GenerateDataKey", input);
        assert_eq!(decoded(&created["Plaintext"]).len(), length);
        let blob = json!({"CiphertextBlob": created["CiphertextBlob"]});
        assert_eq!(
            client.ok("Decrypt", blob)["Plaintext"],
            created["Plaintext"]
        );
    }
    let mut input = json!({"KeyId": id, "KeyPairSpec": "ECC_NIST_P256"});
    let pair = client.ok("GenerateDataKeyPair", input.clone());
    let blob = json!({"CiphertextBlob": pair["PrivateKeyCiphertextBlob"]});
    assert_eq!(
        client.ok("Decrypt", blob)["Plaintext"],
        pair["PrivateKeyPlaintext"]
    );
    input["DryRun"] = true.into();
    assert_eq!(
        client.rejected("GenerateDataKeyPair", input),
        "DryRunOperationException: The request would have succeeded, but the DryRun option is set."
    );
    let neither = client.rejected("GenerateDataKey", json!({"KeyId": id}));
    assert!(neither.starts_with("ValidationException: "), "{neither}");
}

/// Imports 32 bytes into a key.
fn import(client: &Client, id: &str, byte: u8, kind: &str) -> Result<Value, String> {
    let wrapping = json!({
        "KeyId": id, "WrappingAlgorithm": "RSAES_OAEP_SHA_256", "WrappingKeySpec": "RSA_2048",
    });
    let created = client.ok("GetParametersForImport", wrapping);
    let public = decoded(&created["PublicKey"]);
    let wrapped = pairs::encrypt("RSAES_OAEP_SHA_256", &public, &[byte; 32]).unwrap();
    let input = json!({
        "KeyId": id, "ImportToken": created["ImportToken"], "EncryptedKeyMaterial": encoded(&wrapped),
        "ExpirationModel": "KEY_MATERIAL_DOES_NOT_EXPIRE", "ImportType": kind,
    });
    client.try_call("ImportKeyMaterial", &input)
}

#[test]
fn imported_material_can_be_deleted_imported_again_and_replaced() {
    let client = Client::new();
    let id = client.key(json!({"Origin": "EXTERNAL"}));
    assert_eq!(client.state(&id), "PendingImport");
    let text = encoded(b"text");
    let encrypt = json!({"KeyId": id, "Plaintext": text});
    let rejected = client.rejected("Encrypt", encrypt.clone());
    assert!(rejected.ends_with("is pending import."), "{rejected}");
    let first = import(&client, &id, 1, "NEW_KEY_MATERIAL").unwrap();
    let blob = client.ok("Encrypt", encrypt)["CiphertextBlob"].clone();

    client.ok("DeleteImportedKeyMaterial", json!({"KeyId": id}));
    assert_eq!(client.state(&id), "PendingImport");
    let other = import(&client, &id, 2, "EXISTING_KEY_MATERIAL").unwrap_err();
    assert_eq!(other, "IncorrectKeyMaterialException: ");
    let again = import(&client, &id, 1, "EXISTING_KEY_MATERIAL").unwrap();
    assert_eq!(again, first);

    let rotated = client.rejected("RotateKeyOnDemand", json!({"KeyId": id}));
    assert!(
        rotated.contains("No available key material pending rotation"),
        "{rotated}"
    );
    let second = import(&client, &id, 2, "NEW_KEY_MATERIAL").unwrap();
    let third = import(&client, &id, 3, "NEW_KEY_MATERIAL").unwrap_err();
    assert!(third.contains("is pending rotation."), "{third}");
    // Deleting material that is still pending rotation removes it completely, so different material
    // can be imported in its place.
    let unused = json!({"KeyId": id, "KeyMaterialId": second["KeyMaterialId"]});
    client.ok("DeleteImportedKeyMaterial", unused);
    client.rejected("RotateKeyOnDemand", json!({"KeyId": id}));
    let third = import(&client, &id, 3, "NEW_KEY_MATERIAL").unwrap();
    client.ok("RotateKeyOnDemand", json!({"KeyId": id}));
    let shown = client.ok("DescribeKey", json!({"KeyId": id}));
    assert_eq!(
        shown["KeyMetadata"]["CurrentKeyMaterialId"],
        third["KeyMaterialId"]
    );
    let read = client.ok("Decrypt", json!({"CiphertextBlob": blob}));
    assert_eq!(
        (&read["Plaintext"], &read["KeyMaterialId"]),
        (&text, &first["KeyMaterialId"])
    );
}

#[test]
fn a_key_is_deleted_after_its_waiting_period() {
    let client = Client::new();
    let id = client.key(json!({}));
    let of = json!({"KeyId": id});
    client.ok(
        "CreateAlias",
        json!({"AliasName": "alias/a", "TargetKeyId": id}),
    );
    client.ok("EnableKeyRotation", of.clone());
    client.ok("DisableKey", of.clone());
    assert_eq!(client.state(&id), "Disabled");
    let encrypt = json!({"KeyId": id, "Plaintext": encoded(b"a")});
    assert!(
        client
            .rejected("Encrypt", encrypt.clone())
            .starts_with("DisabledException: ")
    );
    client.ok("ScheduleKeyDeletion", of.clone());
    client.ok("CancelKeyDeletion", of.clone());
    client.ok("EnableKey", of.clone());
    client.memory.advance(366 * DAY_MS);
    run(client.service.run_periodic_task(&client.cx)).unwrap();
    let rotations = client.ok("ListKeyRotations", of.clone());
    assert_eq!(rotations["Rotations"][0]["RotationType"], "AUTOMATIC");

    client.ok(
        "ScheduleKeyDeletion",
        json!({"KeyId": id, "PendingWindowInDays": 7}),
    );
    assert!(
        client
            .rejected("Encrypt", encrypt)
            .starts_with("KMSInvalidStateException: ")
    );
    client.memory.advance(7 * DAY_MS);
    let gone = client.rejected("DescribeKey", of);
    assert!(gone.starts_with("NotFoundException: Key 'arn:"), "{gone}");
    run(client.service.run_periodic_task(&client.cx)).unwrap();
    let listed = client.ok("ListAliases", json!({}));
    let listed = listed["Aliases"].as_array().unwrap().iter();
    let names: Vec<&str> = listed
        .map(|one| one["AliasName"].as_str().unwrap())
        .collect();
    assert_eq!(names, crate::managed::aliases());
    assert_eq!(client.ok("ListKeys", json!({}))["Keys"], json!([]));
}

#[test]
fn the_keys_of_services_exist_from_their_first_use() {
    let client = Client::new();
    let shown = client.ok("DescribeKey", json!({"KeyId": "alias/aws/ssm"}));
    assert_eq!(shown["KeyMetadata"]["KeyManager"], "AWS");
    let again = client.ok("DescribeKey", json!({"KeyId": "alias/aws/ssm"}));
    assert_eq!(again, shown);
    let id = &shown["KeyMetadata"]["KeyId"];
    let rejected = client.rejected("ScheduleKeyDeletion", json!({"KeyId": id}));
    assert!(
        rejected.starts_with("AccessDeniedException: "),
        "{rejected}"
    );
    assert_eq!(
        client.rejected("DescribeKey", json!({"KeyId": "alias/aws/none"})),
        "NotFoundException: Alias arn:aws:kms:us-east-1:111111111111:alias/aws/none is not found."
    );
}

#[test]
fn the_aliases_of_services_are_listed_once_among_the_others() {
    let client = Client::new();
    client.ok("DescribeKey", json!({"KeyId": "alias/aws/ssm"}));
    let key = client.ok("CreateKey", json!({}))["KeyMetadata"]["KeyId"].clone();
    let mut expected = Vec::from(crate::managed::aliases());
    for name in ["alias/a", "alias/b", "alias/c"] {
        client.ok(
            "CreateAlias",
            json!({"AliasName": name, "TargetKeyId": key}),
        );
        expected.push(name.to_owned());
    }
    expected.sort();
    let (mut input, mut names) = (json!({"Limit": 2}), Vec::new());
    for _ in &expected {
        let page = client.ok("ListAliases", input.clone());
        let aliases = page["Aliases"].as_array().unwrap().iter();
        names.extend(aliases.map(|one| one["AliasName"].as_str().unwrap().to_owned()));
        let Some(marker) = page.get("NextMarker") else {
            break;
        };
        input["Marker"] = marker.clone();
    }
    assert_eq!(names, expected);
}

#[test]
fn a_key_that_cannot_be_rotated_has_a_rotation_status() {
    let client = Client::new();
    let input = json!({"KeySpec": "ECC_NIST_P256", "KeyUsage": "SIGN_VERIFY"});
    let of = json!({"KeyId": client.ok("CreateKey", input)["KeyMetadata"]["KeyId"]});
    let status = client.ok("GetKeyRotationStatus", of.clone());
    assert_eq!(status["KeyRotationEnabled"], false);
    let rejected = client.rejected("EnableKeyRotation", of);
    assert!(rejected.starts_with("UnsupportedOperation"), "{rejected}");
}
