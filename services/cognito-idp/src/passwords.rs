//! Passwords: the pool's policy, the slow hash, and the lockout after wrong passwords.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use hearth_aws_protocol::types::Blob;
use hearth_core::Backoff;
use hearth_kit::{Context, Error, StoredDocument};
use hearth_node::blocking;
use hearth_node::slots::Slots;
use scrypt::Params;

use crate::documents::{
    FailedAttempts, StoredPassword, User, UserSecrets, internal_error, read_setting,
};
use crate::model::{PasswordPolicyType, UserPoolPolicyType, codes};
use crate::pool_context::{PoolContext, SMALL, random, unauthorized};
use crate::srp;

/// The cost of the hash: 16 MiB of memory (2^14 blocks of 1 KiB).
const LOG_N: u8 = 14;
const BLOCK: u32 = 8;
const HASH_LEN: usize = 32;
const SALT_LEN: usize = 16;
/// The number of passwords that a gateway hashes concurrently. Others wait.
const AT_A_TIME: usize = 8;

/// The number of wrong passwords before a lockout: "After five failed sign-in attempts ... locks
/// out your user for one second. The lockout duration then doubles after each additional one failed
/// attempt, up to a maximum of approximately 15 minutes."
const FREE_FAILURES: u32 = 5;
const LOCKOUT: Backoff = Backoff::from_millis(1_000, 900_000);

/// The characters that count as symbols.
const SYMBOLS: &str = "^$*.[]{}()?\"!@#%&/\\,><':;|_~`=+- ";

/// The permits that limit concurrent password hashing on a gateway.
#[derive(Debug)]
pub(crate) struct HashPermits(Slots);

impl Default for HashPermits {
    fn default() -> Self {
        Self(Slots::new(AT_A_TIME))
    }
}

/// Runs slow work on a blocking thread.
pub(crate) async fn run_blocking<T: Send + 'static>(
    cx: &Context,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    let permit = cx
        .part::<HashPermits>()
        .0
        .acquire(cx.account().as_str())
        .await;
    // The blocking task owns the permit, so that the concurrency limit holds even if the client
    // disconnects before the task completes.
    let done = blocking::run(move || {
        let done = work();
        drop(permit);
        done
    });
    done.await
        .map_err(|_| internal_error("The password cannot be checked."))
}

// Harmless: the parameters are valid constants, and the caller reports `None`.
fn hash(password: &str, salt: &[u8]) -> Option<Vec<u8>> {
    let params = Params::new(LOG_N, BLOCK, 1).ok()?;
    let mut hash = vec![0; HASH_LEN];
    scrypt::scrypt(password.as_bytes(), salt, &params, &mut hash).ok()?;
    Some(hash)
}

/// Returns the policy of a pool.
pub(crate) fn policy(home: &PoolContext) -> PasswordPolicyType {
    let policies: UserPoolPolicyType = read_setting(home.settings(), "Policies");
    policies.password_policy.unwrap_or_default()
}

/// Validates a password against the pool's policy.
pub(crate) fn check(policy: &PasswordPolicyType, password: &str) -> Result<(), Error> {
    // Harmless: the API model rejects negative lengths.
    let least = usize::try_from(policy.minimum_length.unwrap_or(8)).unwrap_or(0);
    let lacks = |required: Option<bool>, is_one: fn(char) -> bool| {
        required == Some(true) && !password.chars().any(is_one)
    };
    let why = if password.chars().count() < least {
        "Password not long enough"
    } else if lacks(policy.require_uppercase, |one| one.is_ascii_uppercase()) {
        "Password must have uppercase characters"
    } else if lacks(policy.require_lowercase, |one| one.is_ascii_lowercase()) {
        "Password must have lowercase characters"
    } else if lacks(policy.require_numbers, |one| one.is_ascii_digit()) {
        "Password must have numeric characters"
    } else if lacks(policy.require_symbols, |one| SYMBOLS.contains(one)) {
        "Password must have symbol characters"
    } else {
        return Ok(());
    };
    let text = format!("Password did not conform with policy: {why}");
    Err(Error::new(codes::INVALID_PASSWORD, text))
}

/// Generates a password that satisfies any policy that requires at most 20 characters.
pub(crate) fn temporary(home: &PoolContext) -> String {
    // Harmless: the API model rejects negative lengths.
    let least = usize::try_from(policy(home).minimum_length.unwrap_or(8)).unwrap_or(0);
    let rest = random(&home.cx, SMALL, least.max(20) - 4);
    format!(
        "{}{rest}{}",
        random(&home.cx, "ABCDEFGHJKLMNPQRSTUVWXYZ", 2),
        "7!"
    )
}

/// Returns the stored forms of a password.
pub(crate) async fn hash_password(
    home: &PoolContext,
    username: &str,
    password: &str,
) -> Result<StoredPassword, Error> {
    let mut salt = [0; SALT_LEN];
    home.cx.platform.fill_random(&mut salt);
    // SRP clients parse the salt as a big integer. Make the first byte non-zero with its top bit
    // clear, so that the integer's encoding has the same bytes as the salt.
    salt[0] = (salt[0] & 0x3f) | 0x40;
    let identity = srp_identity(home, username);
    let password = password.to_owned();
    let generated = run_blocking(&home.cx, move || {
        let verifier = srp::verifier(&identity, &password, &salt);
        let hash = hash(&password, &salt)?;
        Some((hash, verifier))
    });
    let (hash, verifier) = generated
        .await?
        .ok_or_else(|| internal_error("The password cannot be stored."))?;
    Ok(StoredPassword {
        salt: salt.to_vec().into(),
        hash: hash.into(),
        verifier: verifier.into(),
    })
}

/// Returns the identity of a user in SRP: the pool's name without the region, and the username.
pub(crate) fn srp_identity(home: &PoolContext, username: &str) -> String {
    let pool = home.id().split_once('_').map_or("", |(_, name)| name);
    format!("{pool}{username}")
}

/// Whether a password matches the stored one. It computes the slow hash even if no password is
/// stored, so that the response time does not reveal that.
pub(crate) async fn is_correct(
    cx: &Context,
    stored: Option<&StoredPassword>,
    password: &str,
) -> Result<bool, Error> {
    let salt = stored.map_or_else(Blob::default, |stored| stored.salt.clone());
    let password = password.to_owned();
    let hashed = run_blocking(cx, move || hash(&password, &salt)).await?;
    let expected = stored.map_or(&[][..], |stored| &stored.hash.0[..]);
    let hashed = hashed.unwrap_or_default();
    Ok(verify_slices_are_equal(&hashed, expected).is_ok())
}

/// Whether the user is locked out after wrong passwords.
pub(crate) fn is_locked_out(failures: FailedAttempts, now_ms: u64) -> bool {
    let more = failures.count.saturating_sub(FREE_FAILURES);
    let wait_ms = LOCKOUT.delay_ms(more);
    failures.count >= FREE_FAILURES && now_ms < failures.last_ms.saturating_add(wait_ms)
}

/// Rejects a password from a user who is locked out.
pub(crate) fn check_attempts(failures: FailedAttempts, now_ms: u64) -> Result<(), Error> {
    if is_locked_out(failures, now_ms) {
        Err(unauthorized("Password attempts exceeded"))
    } else {
        Ok(())
    }
}

/// Returns the error for too many attempts with verification codes.
pub(crate) fn too_many() -> Error {
    let text = "Attempt limit exceeded, please try after some time.";
    Error::new(codes::LIMIT_EXCEEDED, text)
}

/// Rejects a code from a user who is locked out.
pub(crate) fn check_wait(failures: FailedAttempts, now_ms: u64) -> Result<(), Error> {
    if is_locked_out(failures, now_ms) {
        Err(too_many())
    } else {
        Ok(())
    }
}

impl FailedAttempts {
    /// Returns the failures after one more wrong password or code.
    pub(crate) fn incremented(self, now_ms: u64) -> Self {
        Self {
            count: self.count.saturating_add(1),
            last_ms: now_ms,
        }
    }
}

/// Records a user's wrong credential. Also rejects a correct one if the user is locked out by now,
/// so that concurrent guesses cannot bypass the lockout. A correct credential does not reset the
/// count, because guesses at the next factor may follow. [`clear_failures`] does that when the
/// sign-in completes.
pub(crate) async fn record_attempt(
    home: &PoolContext,
    user: &StoredDocument<User>,
    is_right: bool,
) -> Result<(), Error> {
    let now_ms = home.now_ms();
    if is_right {
        let found = home.cx.get::<User>(&user.name).await?;
        let failures = found.map(|found| found.value.failures);
        return check_attempts(failures.unwrap_or_default(), now_ms);
    }
    let noted = home
        .cx
        .update(&user.name, |found: &mut StoredDocument<User>| {
            check_attempts(found.value.failures, now_ms)?;
            found.value.failures = found.value.failures.incremented(now_ms);
            Ok(())
        });
    noted.await.map(drop)
}

/// Clears the failed attempts of a user who has signed in.
pub(crate) async fn clear_failures(
    home: &PoolContext,
    user: &StoredDocument<User>,
) -> Result<(), Error> {
    if user.value.failures.count == 0 {
        return Ok(());
    }
    let forgotten = home
        .cx
        .update(&user.name, |found: &mut StoredDocument<User>| {
            found.value.failures = FailedAttempts::default();
            Ok(())
        });
    forgotten.await.map(drop)
}

/// Sets a user's password.
pub(crate) fn set(secrets: &mut UserSecrets, password: StoredPassword, until_ms: Option<u64>) {
    secrets.password = Some(password);
    secrets.password_until_ms = until_ms;
    secrets.codes.remove("password");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_follow_the_policy() {
        let policy = PasswordPolicyType {
            minimum_length: Some(8),
            require_uppercase: Some(true),
            require_lowercase: Some(true),
            require_numbers: Some(true),
            require_symbols: Some(true),
            ..PasswordPolicyType::default()
        };
        for (password, lack) in [
            ("Passw0rd!", ""),
            ("Pa0!", "long enough"),
            ("passw0rd!", "uppercase"),
            ("PASSW0RD!", "lowercase"),
            ("Password!", "numeric"),
            ("Passw0rds", "symbol"),
        ] {
            let checked = check(&policy, password).map_err(|error| error.to_string());
            let is_reported = checked.map_or_else(|text| text.contains(lack), |()| lack.is_empty());
            assert!(is_reported, "{password}");
        }
    }

    #[test]
    fn the_wait_after_wrong_passwords_doubles() {
        for (count, wait_ms) in [(4, 0), (5, 1_000), (6, 2_000), (40, 900_000)] {
            let failures = FailedAttempts { count, last_ms: 10 };
            assert!(!is_locked_out(failures, 10 + wait_ms), "{count}");
            assert_eq!(is_locked_out(failures, 9 + wait_ms), wait_ms > 0, "{count}");
        }
    }
}
