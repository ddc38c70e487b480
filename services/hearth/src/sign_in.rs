//! One-time codes, which move a session from the command line into a browser.
//!
//! A code has three parts: the account, a tag of its creator, and a random secret. Its document is
//! named by the tag and the code's digest, and is encrypted with the code. So the store and its
//! backups cannot be used to sign in.

use hearth_kit::{Caller, Context, DocumentType, Error, Identity, NewDocument, too_many_writers};
use hearth_node::credentials::Vault;
use hearth_node::random::SharedRandom;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// The lifetime of a code, which is that of AWS's sign-in tokens.
pub const CODE_LIFETIME_MS: u64 = 15 * 60_000;
/// The unused codes that one user or role may have. A new code replaces the oldest.
const CODES_MAX: u32 = 32;
/// The expired codes that one run of the periodic task deletes.
const DELETED_MAX: usize = 200;
const ACCOUNT_CHARS: usize = 12;
const TAG_CHARS: usize = 8;
const SECRET_BYTES: usize = 16;
const PURPOSE: &str = "console sign-in";

#[derive(Serialize, Deserialize)]
struct SignInCode {
    expires_ms: u64,
    encrypted: String,
}

impl DocumentType for SignInCode {
    const KIND: &'static str = "hearth/sign-in";
}

/// Returns the tag under which a caller's codes are counted. It ignores the names of sessions,
/// because the caller chooses them.
fn creator_tag(caller: &Caller) -> String {
    let id = match &caller.identity {
        Identity::User { id, .. } | Identity::Role { id, .. } => id,
        Identity::Federated { user, .. } => user.as_deref().unwrap_or("*"),
        Identity::Root | Identity::Anonymous | Identity::Service { .. } => "",
    };
    hex::encode(&Sha256::digest(id)[..TAG_CHARS / 2])
}

fn document_name(tag: &str, code: &str) -> String {
    format!("{tag}/{}", hex::encode(Sha256::digest(code)))
}

/// Stores `content` until `expires_ms`, and returns its code.
///
/// # Errors
/// The controllers do not respond.
pub async fn create(
    cx: &Context,
    content: &[u8],
    expires_ms: u64,
    random: &SharedRandom,
) -> Result<String, Error> {
    let tag = creator_tag(&cx.caller);
    let secret = hex::encode(random.bytes(SECRET_BYTES));
    let code = format!("{}{tag}{secret}", cx.account());
    let encrypted = Vault::new([&*code], "").encrypt(PURPOSE, content, random);
    let encrypted =
        encrypted.ok_or_else(|| Error::internal_failure("The session cannot be encrypted."))?;
    let mut unused = Vec::new();
    cx.each::<SignInCode>(&tag, |found| unused.push(found))
        .await?;
    unused.sort_by_key(|found| std::cmp::Reverse(found.revision));
    let mut plan = cx.plan();
    for old in unused.iter().skip(CODES_MAX as usize - 1) {
        plan.delete(old);
    }
    if unused.len() < CODES_MAX as usize {
        plan.require_fewer_than::<SignInCode>(&tag, CODES_MAX, too_many_writers());
    }
    plan.create(NewDocument::new(
        &document_name(&tag, &code),
        &SignInCode {
            expires_ms,
            encrypted,
        },
    ))?;
    cx.commit(plan)
        .await?
        .then_some(code)
        .ok_or_else(too_many_writers)
}

/// Deletes a code and returns its content. Returns `None` if it is unknown, used or expired. Of
/// concurrent requests, only one commits the deletion.
///
/// # Errors
/// The controllers do not respond.
pub async fn redeem(cx: &Context, code: &str) -> Result<Option<Vec<u8>>, Error> {
    if !code.is_ascii() || code.len() != ACCOUNT_CHARS + TAG_CHARS + 2 * SECRET_BYTES {
        return Ok(None);
    }
    let (account, rest) = code.split_at(ACCOUNT_CHARS);
    let Ok(account) = account.parse() else {
        return Ok(None);
    };
    let cx = cx.in_account(&account);
    let name = document_name(&rest[..TAG_CHARS], code);
    let Some(found) = cx.get::<SignInCode>(&name).await? else {
        return Ok(None);
    };
    let mut plan = cx.plan();
    plan.delete(&found);
    if found.value.expires_ms <= cx.platform.unix_ms() || !cx.commit(plan).await? {
        return Ok(None);
    }
    Ok(Vault::new([code], "").open(PURPOSE, &found.value.encrypted))
}

pub(crate) async fn delete_expired(cx: &Context) -> Result<(), Error> {
    let (codes, _) = cx.scan::<SignInCode>("", None, DELETED_MAX).await?;
    let now_ms = cx.platform.unix_ms();
    for expired in codes.iter().filter(|code| code.value.expires_ms <= now_ms) {
        let mut plan = cx.plan();
        plan.delete(expired);
        cx.commit(plan).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use hearth_kit::{InMemoryPlatform, run};
    use hearth_node::NodeEnv;

    use super::*;

    fn code(cx: &Context, lifetime_ms: u64) -> String {
        let expires_ms = cx.platform.unix_ms() + lifetime_ms;
        run(create(
            cx,
            b"session",
            expires_ms,
            &NodeEnv::system().random,
        ))
        .unwrap()
    }

    #[test]
    fn an_expired_code_is_rejected_and_then_deleted() {
        let cx = InMemoryPlatform::new(1).context(&"123456789012".parse().unwrap());
        let (expired, valid) = (code(&cx, 0), code(&cx, CODE_LIFETIME_MS));
        assert_eq!(run(redeem(&cx, &expired)).unwrap(), None);
        run(delete_expired(&cx)).unwrap();
        assert_eq!(run(redeem(&cx, &valid)).unwrap().unwrap(), b"session");
        assert!(
            run(cx.scan::<SignInCode>("", None, 9))
                .unwrap()
                .0
                .is_empty()
        );
    }

    #[test]
    fn a_new_code_replaces_the_oldest() {
        let cx = InMemoryPlatform::new(1).context(&"123456789012".parse().unwrap());
        let codes: Vec<_> = (0..=CODES_MAX)
            .map(|_| code(&cx, CODE_LIFETIME_MS))
            .collect();
        assert!(run(redeem(&cx, &codes[0])).unwrap().is_none());
        assert!(run(redeem(&cx, &codes[1])).unwrap().is_some());
    }
}
