//! The responses to the challenges of a sign-in: `RespondToAuthChallenge`.

use hearth_kit::{Context, Error, HandlerResult, InputMembers, SerializedOutput, StoredDocument};

use crate::documents::{User, UserSecrets, UserState};
use crate::model::{InitiateAuthResponse, RespondToAuthChallengeRequest, codes};
use crate::pool_context::{invalid, unauthorized};
use crate::signin::{
    AuthParams, ChallengeSession, SignInAttempt, required_param, session_of, split_session,
    wrong_password,
};
use crate::users::AliasClaimMode;
use crate::{apps, attributes, custom, passwords};

impl SignInAttempt {
    /// Returns the user of a sign-in session. If that user was deleted, the session is not valid
    /// for a new user with the same name.
    pub(crate) async fn user_of(
        &self,
        session: &ChallengeSession,
    ) -> Result<StoredDocument<User>, Error> {
        let found = self.home.cx.get::<User>(&session.user).await?;
        let user = found.filter(|user| user.value.attribute("sub") == session.sub);
        let user = user.ok_or_else(wrong_password)?;
        if user.value.is_disabled {
            Err(unauthorized("User is disabled."))
        } else {
            Ok(user)
        }
    }

    /// Sets the new password that a user chose to replace a temporary password.
    async fn new_password(
        &self,
        user: &StoredDocument<User>,
        params: &AuthParams,
    ) -> Result<InitiateAuthResponse, Error> {
        if user.value.status != UserState::ForceChangePassword {
            return Err(unauthorized("Invalid session for the user."));
        }
        let password = required_param(params, "NEW_PASSWORD")?;
        passwords::check(&passwords::policy(&self.home), password)?;
        let values = params.iter().filter_map(|(name, value)| {
            let name = name.strip_prefix("userAttributes.")?;
            Some((name.to_owned(), value.clone()))
        });
        let values: AuthParams = values.collect();
        attributes::check_writable(&self.app, &values)?;
        attributes::check(self.home.settings(), &values, Some(&user.value))?;
        let encrypted =
            passwords::hash_password(&self.home, &user.value.username, password).await?;
        let change = |user: &mut User, secrets: &mut UserSecrets| {
            attributes::apply(user, &values);
            attributes::check_required(self.home.settings(), &user.attributes)?;
            user.status = UserState::Confirmed;
            passwords::set(secrets, encrypted.clone(), None);
            Ok(())
        };
        self.home
            .change(&user.name, AliasClaimMode::Free, change)
            .await?;
        let changed = self.home.cx.get::<User>(&user.name).await?;
        let changed = changed.ok_or_else(wrong_password)?;
        let source = "TokenGeneration_NewPasswordChallenge";
        self.require_second_factor(&changed, source).await
    }

    /// Checks the response to a challenge, and continues.
    pub(crate) async fn respond(
        &self,
        challenge: &str,
        session: &str,
        params: &AuthParams,
    ) -> Result<InitiateAuthResponse, Error> {
        if challenge == "PASSWORD_VERIFIER" {
            return self.prove(params).await;
        }
        let (_, encrypted) = split_session(session);
        let session = session_of(self, challenge, &encrypted)?;
        let user = self.user_of(&session).await?;
        let source = "TokenGeneration_Authentication";
        match challenge {
            "NEW_PASSWORD_REQUIRED" => self.new_password(&user, params).await,
            "CUSTOM_CHALLENGE" => custom::verify_answer(self, &session, &user, params).await,
            "SOFTWARE_TOKEN_MFA" => {
                self.check_failures(&user)?;
                let code = required_param(params, "SOFTWARE_TOKEN_MFA_CODE")?;
                apps::check(&self.home, &user, code).await?;
                self.finish(&user, source).await
            }
            "MFA_SETUP" if session.state["verified"] == true => self.finish(&user, source).await,
            "MFA_SETUP" => {
                let text = "The authenticator app is not verified.";
                Err(Error::new(codes::SOFTWARE_TOKEN_MFA_NOT_FOUND, text))
            }
            other => Err(invalid(format!(
                "Hearth does not have the challenge {other}."
            ))),
        }
    }
}

/// `RespondToAuthChallenge` and `AdminRespondToAuthChallenge`.
pub(crate) async fn respond(cx: &Context, operation: &str, members: InputMembers) -> HandlerResult {
    // Only the admin operation has `UserPoolId`. The other members used here exist in the
    // inputs of both operations.
    let pool = members
        .named
        .get("UserPoolId")
        .and_then(serde_json::Value::as_str)
        .map(str::to_owned);
    let input: RespondToAuthChallengeRequest = members.into_input()?;
    let is_admin = operation.starts_with("Admin");
    let pool = pool.as_deref().filter(|_| is_admin);
    let attempt =
        SignInAttempt::for_client(cx, pool, input.client_id.as_str(), input.client_metadata)
            .await?;
    let challenge = input.challenge_name;
    let params = input.challenge_responses.unwrap_or_default();
    let session = input.session.unwrap_or_default();
    let hash = params.get("SECRET_HASH").map(String::as_str);
    attempt
        .app
        .check_hash(hash, &[required_param(&params, "USERNAME")?])?;
    SerializedOutput::from_output(&attempt.respond(&challenge, &session, &params).await?)
}
