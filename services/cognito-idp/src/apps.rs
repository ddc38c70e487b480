//! Authenticator apps: time-based codes (RFC 6238), which AWS calls software tokens.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::hmac;
use hearth_kit::{Context, Error, StoredDocument};
use serde_json::json;

use crate::documents::{User, UserSecrets};
use crate::model::{
    AdminSetUserMFAPreferenceRequest, AdminSetUserMFAPreferenceResponse,
    AssociateSoftwareTokenRequest, AssociateSoftwareTokenResponse, SetUserMFAPreferenceRequest,
    SetUserMFAPreferenceResponse, SoftwareTokenMfaSettingsType, VerifySoftwareTokenRequest,
    VerifySoftwareTokenResponse, codes,
};
use crate::pool_context::{PoolContext, invalid, unauthorized};
use crate::signin::{
    AuthParams, ChallengeSession, SESSION, SignInAttempt, session_of, split_session,
};
use crate::tokens::TokenBearer;
use crate::users::AliasClaimMode;
use crate::{encryption, passwords};

const SECRET_LEN: usize = 20;
const STEP_MS: u64 = 30_000;
const SETUP: &str = "MFA_SETUP";
/// The base32 alphabet (RFC 4648).
const DIGITS: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

/// Encodes a secret in base32, the form that authenticator apps accept. Five bytes become eight
/// characters.
fn encode_secret(secret: &[u8]) -> String {
    let letters = secret.as_chunks::<5>().0.iter().flat_map(|chunk| {
        let number = chunk
            .iter()
            .fold(0_u64, |all, byte| (all << 8) | u64::from(*byte));
        (0..8_u32).rev().map(move |position| {
            // Harmless: five bits always fit.
            let digit = usize::try_from((number >> (5 * position)) & 31).unwrap_or(0);
            char::from(DIGITS[digit])
        })
    });
    letters.collect()
}

/// Returns the code for a 30-second time step.
pub(crate) fn code(secret: &[u8], step: u64) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret);
    let tag = hmac::sign(&key, &step.to_be_bytes());
    let tag = tag.as_ref();
    let position = usize::from(tag[tag.len() - 1] & 0xf);
    let digits = tag[position..position + 4].iter();
    let number = digits.fold(0_u32, |all, byte| (all << 8) | u32::from(*byte));
    format!("{:06}", (number & 0x7fff_ffff) % 1_000_000)
}

/// Returns the 30-second time step for which the code `provided` is valid. Only steps after `used`
/// count, so that a code cannot be reused. The app's clock may be off by one step.
fn step(secret: &[u8], provided: &str, now_ms: u64, used: u64) -> Option<u64> {
    let now = now_ms / STEP_MS;
    let is_provided = |step: &u64| {
        verify_slices_are_equal(code(secret, *step).as_bytes(), provided.as_bytes()).is_ok()
    };
    let mut steps = now.saturating_sub(1)..=now + 1;
    steps.find(|step| *step > used && is_provided(step))
}

/// Checks the code of a user's app.
pub(crate) async fn check(
    home: &PoolContext,
    user: &StoredDocument<User>,
    provided: &str,
) -> Result<(), Error> {
    let now_ms = home.now_ms();
    let change = |user: &mut User, secrets: &mut UserSecrets| {
        passwords::check_wait(user.failures, now_ms)?;
        let secret = secrets.app.clone().unwrap_or_default();
        let step = step(&secret, provided, now_ms, secrets.app_step);
        let step = step.filter(|_| !secret.is_empty());
        secrets.app_step = step.unwrap_or(secrets.app_step);
        if step.is_none() {
            user.failures = user.failures.incremented(now_ms);
        }
        Ok(step.is_some())
    };
    if home
        .change(&user.name, AliasClaimMode::Free, change)
        .await?
    {
        Ok(())
    } else {
        Err(Error::new(
            codes::CODE_MISMATCH,
            "Invalid code received for user",
        ))
    }
}

/// The user who sets up an authenticator app, identified by an access token or by the session of a
/// sign-in in progress.
enum TotpEnrollee {
    Bearer(Box<TokenBearer>),
    Session(Box<(SignInAttempt, StoredDocument<User>)>),
}

impl TotpEnrollee {
    async fn of(cx: &Context, token: Option<&str>, session: Option<&str>) -> Result<Self, Error> {
        let Some(session) = session else {
            return Ok(Self::Bearer(Box::new(
                TokenBearer::for_self_service(cx, token.unwrap_or_default()).await?,
            )));
        };
        let (pool, encrypted) = split_session(session);
        let home = PoolContext::from_any_account(cx, pool).await?;
        let read = encryption::open::<ChallengeSession>(&home, SESSION, &encrypted)?;
        let client = read.ok_or_else(|| unauthorized("Invalid session for the user."))?;
        let app = home.client(&client.client).await?;
        let attempt = SignInAttempt {
            home,
            app,
            metadata: AuthParams::new(),
            validation: AuthParams::new(),
            is_at_page: false,
        };
        let session = session_of(&attempt, SETUP, &encrypted)?;
        let user = attempt.user_of(&session).await?;
        Ok(Self::Session(Box::new((attempt, user))))
    }

    fn home(&self) -> (&PoolContext, &str) {
        match self {
            Self::Bearer(bearer) => (&bearer.home, &bearer.user.name),
            Self::Session(both) => (&both.0.home, &both.1.name),
        }
    }

    /// Returns the session for the next step of a sign-in.
    fn next(&self, is_verified: bool) -> Result<Option<String>, Error> {
        let Self::Session(both) = self else {
            return Ok(None);
        };
        let (attempt, user) = &**both;
        Ok(attempt
            .issue_challenge(SETUP, user, json!({}), json!({ "verified": is_verified }))?
            .session)
    }
}

pub(crate) async fn associate_software_token(
    cx: &Context,
    input: AssociateSoftwareTokenRequest,
) -> Result<AssociateSoftwareTokenResponse, Error> {
    let (token, session) = (input.access_token.as_deref(), input.session.as_deref());
    let owner = TotpEnrollee::of(cx, token, session).await?;
    let (home, user) = owner.home();
    let mut secret = [0; SECRET_LEN];
    cx.platform.fill_random(&mut secret);
    let change = |user: &mut User, secrets: &mut UserSecrets| {
        // Reject a sign-in session if the user has set up an authenticator app since it was issued.
        // Otherwise the old session could replace that app.
        if user.has_mfa && session.is_some() {
            return Err(unauthorized("Invalid session for the user."));
        }
        secrets.new_app = Some(secret.to_vec().into());
        Ok(())
    };
    home.change(user, AliasClaimMode::Free, change).await?;
    Ok(AssociateSoftwareTokenResponse {
        secret_code: Some(encode_secret(&secret)),
        session: owner.next(false)?,
    })
}

pub(crate) async fn verify_software_token(
    cx: &Context,
    input: VerifySoftwareTokenRequest,
) -> Result<VerifySoftwareTokenResponse, Error> {
    let (token, session) = (input.access_token.as_deref(), input.session.as_deref());
    let owner = TotpEnrollee::of(cx, token, session).await?;
    let is_session = session.is_some();
    let (home, user) = owner.home();
    let now_ms = home.now_ms();
    let provided = input.user_code;
    let change = |user: &mut User, secrets: &mut UserSecrets| {
        let secret = secrets.new_app.clone();
        let secret = secret.ok_or_else(|| invalid("The user has no new authenticator app."))?;
        let step = step(&secret, &provided, now_ms, 0)
            .ok_or_else(|| Error::new(codes::ENABLE_SOFTWARE_TOKEN_MFA, "Code mismatch"))?;
        secrets.app_step = step;
        secrets.app = secrets.new_app.take();
        user.has_mfa |= is_session;
        Ok(())
    };
    home.change(user, AliasClaimMode::Free, change).await?;
    Ok(VerifySoftwareTokenResponse {
        status: Some("SUCCESS".to_owned()),
        session: owner.next(true)?,
    })
}

async fn prefer(
    home: &PoolContext,
    user: &str,
    settings: Option<SoftwareTokenMfaSettingsType>,
) -> Result<(), Error> {
    let is_on = settings.and_then(|settings| settings.enabled);
    let change = |user: &mut User, secrets: &mut UserSecrets| {
        if is_on == Some(true) && secrets.app.is_none() {
            return Err(invalid("User has not verified software token mfa"));
        }
        user.has_mfa = is_on.unwrap_or(user.has_mfa);
        Ok(())
    };
    home.change(user, AliasClaimMode::Free, change).await
}

/// Rejects a request to use SMS or e-mail as the second factor.
fn check_kinds(are_enabled: [Option<bool>; 3]) -> Result<(), Error> {
    if are_enabled.contains(&Some(true)) {
        Err(invalid(
            "Hearth supports only authenticator apps as a second factor.",
        ))
    } else {
        Ok(())
    }
}

pub(crate) async fn set_user_mfa_preference(
    cx: &Context,
    input: SetUserMFAPreferenceRequest,
) -> Result<SetUserMFAPreferenceResponse, Error> {
    check_kinds([
        input.sms_mfa_settings.and_then(|one| one.enabled),
        input.email_mfa_settings.and_then(|one| one.enabled),
        input
            .email_magic_link_mfa_settings
            .and_then(|one| one.enabled),
    ])?;
    let bearer = TokenBearer::for_self_service(cx, &input.access_token).await?;
    let settings = input.software_token_mfa_settings;
    prefer(&bearer.home, &bearer.user.name, settings).await?;
    Ok(SetUserMFAPreferenceResponse::default())
}

pub(crate) async fn admin_set_user_mfa_preference(
    cx: &Context,
    input: AdminSetUserMFAPreferenceRequest,
) -> Result<AdminSetUserMFAPreferenceResponse, Error> {
    check_kinds([
        input.sms_mfa_settings.and_then(|one| one.enabled),
        input.email_mfa_settings.and_then(|one| one.enabled),
        input
            .email_magic_link_mfa_settings
            .and_then(|one| one.enabled),
    ])?;
    let home = PoolContext::from_account(cx, &input.user_pool_id).await?;
    let user = home.user(&input.username).await?;
    prefer(&home, &user.name, input.software_token_mfa_settings).await?;
    Ok(AdminSetUserMFAPreferenceResponse::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values are the test vectors of RFC 6238 and RFC 4648.
    #[test]
    fn codes_are_those_of_the_standard() {
        let secret = b"12345678901234567890";
        assert_eq!(encode_secret(secret), "GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ");
        for (seconds, expected) in [(59, "287082"), (1_111_111_109, "081804")] {
            assert_eq!(code(secret, seconds / 30), expected);
            let now_ms = seconds * 1_000;
            assert_eq!(step(secret, expected, now_ms, 0), Some(seconds / 30));
            assert_eq!(step(secret, expected, now_ms, seconds / 30), None);
            assert_eq!(step(secret, expected, now_ms + 90_000, 0), None);
        }
    }
}
