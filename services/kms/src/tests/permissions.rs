//! The permissions for keys: key policies, grants and other accounts.

use super::*;

#[test]
fn policies_and_grants_decide_about_users() {
    let mut client = Client::new();
    let own_account = account("1");
    let id = client.key(json!({}));
    let encrypt = json!({
        "KeyId": id, "Plaintext": encoded(b"a"), "EncryptionContext": {"team": "a"},
    });
    let alice = "arn:aws:iam::111111111111:user/alice";
    let grant = json!({
        "KeyId": id, "GranteePrincipal": alice, "Operations": ["Encrypt", "RetireGrant"],
        "Constraints": {"EncryptionContextSubset": {"team": "a"}}, "Name": "one",
    });
    let created = client.ok("CreateGrant", grant.clone());
    let again = client.ok("CreateGrant", grant);
    assert_eq!(created, again);

    // The default policy delegates to IAM, where the user has no permissions.
    client.become_user(&own_account, "bob");
    assert!(
        client
            .rejected("Encrypt", encrypt.clone())
            .starts_with("AccessDeniedException: ")
    );
    client.become_user(&own_account, "alice");
    let blob = client.ok("Encrypt", encrypt.clone())["CiphertextBlob"].clone();
    let mut other = encrypt.clone();
    other["EncryptionContext"]["team"] = "b".into();
    for (operation, input) in [
        ("Encrypt", other),
        (
            "Decrypt",
            json!({"CiphertextBlob": blob, "EncryptionContext": {"team": "a"}}),
        ),
        ("DescribeKey", json!({"KeyId": id})),
        ("CreateKey", json!({})),
    ] {
        let rejected = client.rejected(operation, input);
        assert!(
            rejected.starts_with("AccessDeniedException: "),
            "{operation}: {rejected}"
        );
    }
    client.ok("RetireGrant", json!({"GrantToken": created["GrantToken"]}));
    assert!(
        client
            .rejected("Encrypt", encrypt)
            .starts_with("AccessDeniedException: ")
    );
}

#[test]
fn another_account_needs_the_policy_of_the_key() {
    let mut client = Client::new();
    let id = client.key(json!({}));
    let arn = format!("arn:aws:kms:us-east-1:111111111111:key/{id}");
    let encrypt = json!({"KeyId": arn, "Plaintext": encoded(b"a")});
    let owner = client.cx.clone();
    let statement = |account: &str| {
        let root = format!("arn:aws:iam::{account}:root");
        json!({"Effect": "Allow", "Principal": {"AWS": root}, "Action": "kms:*", "Resource": "*"})
    };
    let statements = [statement("111111111111"), statement("222222222222")];
    let policy = json!({"Version": "2012-10-17", "Statement": statements}).to_string();

    client.become_caller(Caller::root(account("2")));
    let rejected = client.rejected("Encrypt", encrypt.clone());
    assert!(
        rejected.starts_with("AccessDeniedException: "),
        "{rejected}"
    );
    let other = std::mem::replace(&mut client.cx, owner);
    client.ok("PutKeyPolicy", json!({"KeyId": id, "Policy": policy}));
    client.cx = other;
    let blob = client.ok("Encrypt", encrypt)["CiphertextBlob"].clone();
    let read = client.ok("Decrypt", json!({"CiphertextBlob": blob}));
    assert_eq!(
        (&read["KeyId"], &read["Plaintext"]),
        (&arn.into(), &encoded(b"a"))
    );
}

#[test]
fn a_grantee_grants_only_operations_of_its_own_grant() {
    let mut client = Client::new();
    let id = client.key(json!({}));
    let user = |name: &str| format!("arn:aws:iam::111111111111:user/{name}");
    let grant = |name: &str, operation: &str| {
        let operations = ["CreateGrant", operation];
        json!({"KeyId": id, "GranteePrincipal": user(name), "Operations": operations})
    };
    client.ok("CreateGrant", grant("alice", "Decrypt"));
    client.become_user(&account("1"), "alice");
    client.ok("CreateGrant", grant("bob", "Decrypt"));
    let rejected = client.rejected("CreateGrant", grant("alice", "Encrypt"));
    assert!(
        rejected.starts_with("AccessDeniedException: "),
        "{rejected}"
    );
}

#[test]
fn another_account_creates_no_keys_of_services() {
    let mut client = Client::new();
    let owner = client.cx.clone();
    client.become_caller(Caller::root(account("2")));
    let alias = "arn:aws:kms:us-east-1:111111111111:alias/aws/ssm";
    let rejected = client.rejected("DescribeKey", json!({"KeyId": alias}));
    assert!(rejected.starts_with("NotFoundException: "), "{rejected}");
    client.cx = owner;
    assert_eq!(client.ok("ListKeys", json!({}))["Keys"], json!([]));
}
