//! Sign-in in which the client proves that it knows the password without sending it (SRP). `srp`
//! has the arithmetic.

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_kit::Error;
use serde_json::json;

use crate::documents::{UserSecrets, read_setting, text_of};
use crate::model::InitiateAuthResponse;
use crate::pool_context::invalid;
use crate::signin::{
    AuthParams, SignInAttempt, challenge, required_param, session_of, wrong_password,
};
use crate::users::no_user;
use crate::{custom, passwords, srp};

/// Returns 16 bytes in the form of a random UUID.
fn uuid(bytes: &[u8]) -> String {
    let digits = hex::encode(bytes);
    let (third, fourth) = (&digits[13..16], &digits[17..20]);
    format!(
        "{}-{}-4{third}-a{fourth}-{}",
        &digits[..8],
        &digits[8..12],
        &digits[20..]
    )
}

impl SignInAttempt {
    /// Starts a Secure Remote Password (SRP) sign-in, in which the client proves that it knows the
    /// password. If `is_custom` is set, the pool's Lambda triggers choose the steps that follow.
    pub(crate) async fn by_srp(
        &self,
        parameters: &AuthParams,
        is_custom: bool,
    ) -> Result<InitiateAuthResponse, Error> {
        let login = required_param(parameters, "USERNAME")?;
        let client = required_param(parameters, "SRP_A")?;
        let even = if client.len() % 2 == 1 { "0" } else { "" };
        let client = hex::decode(format!("{even}{client}"));
        let client = client.map_err(|_| invalid("SRP_A is invalid"))?;
        let found = self.user(login, None).await?;
        if found.is_none() && !self.app.hides_missing_users() {
            return Err(no_user());
        }
        // "Amazon Cognito returns the same salt and internal user id in UUID format for the same
        // user name", if the user does not exist.
        let invented = self.home.simulated_bytes(login)?;
        let names: Vec<String> = read_setting(self.home.settings(), "UsernameAttributes");
        let missing = if names.is_empty() {
            login.to_owned()
        } else {
            uuid(&invented[16..])
        };
        let (username, password) = match &found {
            Some(found) => {
                self.check_failures(found)?;
                self.pre_authentication(&found.value).await?;
                let username = found.value.username.as_str();
                (username, UserSecrets::from_document(found)?.password)
            }
            None => (&*missing, None),
        };
        let (salt, verifier) = match password {
            Some(password) => (password.salt.to_vec(), password.verifier.to_vec()),
            None => {
                let mut salt = invented[..16].to_vec();
                salt[0] = (salt[0] & 0x3f) | 0x40;
                (salt.clone(), salt)
            }
        };
        let mut secret = [0; 32];
        self.home.cx.platform.fill_random(&mut secret);
        let server =
            passwords::run_blocking(&self.home.cx, move || srp::public(&verifier, &secret));
        let server = hex::encode(srp::positive(&server.await?));
        let state = json!({
            "a": hex::encode(client), "b": hex::encode(secret), "B": server, "custom": is_custom,
        });
        let session = self.session("PASSWORD_VERIFIER", found.as_ref(), state)?;
        let parameters = json!({
            "SALT": hex::encode(salt), "SECRET_BLOCK": STANDARD.encode(session),
            "SRP_B": server.trim_start_matches("00"), "USERNAME": username,
            "USER_ID_FOR_SRP": username,
        });
        Ok(challenge("PASSWORD_VERIFIER", None, parameters))
    }

    /// Checks the proof that the client knows the password.
    // Harmless: a value that cannot be decoded is empty, which fails the proof.
    pub(crate) async fn prove(&self, provided: &AuthParams) -> Result<InitiateAuthResponse, Error> {
        let sent = required_param(provided, "PASSWORD_CLAIM_SECRET_BLOCK")?;
        let block = STANDARD.decode(sent).unwrap_or_else(|_| Vec::new());
        let claim = STANDARD.decode(required_param(provided, "PASSWORD_CLAIM_SIGNATURE")?);
        let time = required_param(provided, "TIMESTAMP")?;
        let session = session_of(self, "PASSWORD_VERIFIER", &block)?;
        let user = self.user_of(&session).await?;
        self.check_failures(&user)?;
        let number =
            |name: &str| hex::decode(text_of(&session.state[name])).unwrap_or_else(|_| Vec::new());
        let (client, secret, server) = (number("a"), number("b"), number("B"));
        let verifier = UserSecrets::from_document(&user)?
            .password
            .map(|password| password.verifier);
        let verifier = verifier.ok_or_else(wrong_password)?;
        let key = passwords::run_blocking(&self.home.cx, move || {
            srp::key(&client, &server, &secret, &verifier)
        });
        let key = key.await?.ok_or_else(|| invalid("SRP_A is invalid"))?;
        let identity = passwords::srp_identity(&self.home, &user.value.username);
        let message = [identity.as_bytes(), &block, time.as_bytes()].concat();
        let claim = claim.unwrap_or_else(|_| Vec::new());
        let is_right = hmac::verify(&key, &message, &claim).is_ok();
        if session.state["custom"] != true || !is_right {
            return self.continue_sign_in(&user, is_right).await;
        }
        passwords::record_attempt(&self.home, &user, true).await?;
        self.check_state(&user)?;
        let passed = |name: &str| json!({ "challengeName": name, "challengeResult": true, "challengeMetadata": null });
        let history = vec![passed("SRP_A"), passed("PASSWORD_VERIFIER")];
        custom::next(self, &user, history).await
    }
}
