//! The responses to the challenges of a sign-in: `RespondToAuthChallenge`.

use hearth_kit::{Answer, Context, Error, Found, Members, Running};

use crate::documents::{Secrets, Status, User};
use crate::home::{invalid, unauthorized};
use crate::model::{InitiateAuthResponse, RespondToAuthChallengeRequest, codes};
use crate::signin::{Attempt, Parameters, Session, needed, parts_of, session_of, wrong};
use crate::users::Claiming;
use crate::{apps, attributes, custom, passwords};

impl Attempt {
    /// Returns the user of a session. The session is not valid for a later user with the same name.
    pub(crate) async fn user_of(&self, session: &Session) -> Result<Found<User>, Error> {
        let found = self.home.cx.get::<User>(&session.user).await?;
        let user = found.filter(|user| user.value.attribute("sub") == session.sub);
        let user = user.ok_or_else(wrong)?;
        match user.value.is_disabled {
            true => Err(unauthorized("User is disabled.")),
            false => Ok(user),
        }
    }

    /// Accepts the new password of a user with a temporary one.
    async fn new_password(
        &self,
        user: &Found<User>,
        given: &Parameters,
    ) -> Result<InitiateAuthResponse, Error> {
        if user.value.status != Status::ForceChangePassword {
            return Err(unauthorized("Invalid session for the user."));
        }
        let password = needed(given, "NEW_PASSWORD")?;
        passwords::check(&passwords::policy(&self.home), password)?;
        let values = given.iter().filter_map(|(name, value)| {
            let name = name.strip_prefix("userAttributes.")?;
            Some((name.to_owned(), value.clone()))
        });
        let values: Parameters = values.collect();
        attributes::check_writable(&self.app, &values)?;
        attributes::check(self.home.settings(), &values, Some(&user.value))?;
        let sealed = passwords::sealed(&self.home, &user.value.username, password).await?;
        let change = |user: &mut User, secrets: &mut Secrets| {
            attributes::apply(user, &values);
            attributes::check_whole(self.home.settings(), &user.attributes)?;
            user.status = Status::Confirmed;
            passwords::set(secrets, sealed.clone(), None);
            Ok(())
        };
        self.home.change(&user.name, Claiming::Free, change).await?;
        let changed = self.home.cx.get::<User>(&user.name).await?;
        let changed = changed.ok_or_else(wrong)?;
        let source = "TokenGeneration_NewPasswordChallenge";
        self.second(&changed, source).await
    }

    /// Checks the response to a challenge, and continues.
    pub(crate) async fn respond(
        &self,
        challenge: &str,
        (session, given): (&str, &Parameters),
    ) -> Result<InitiateAuthResponse, Error> {
        if challenge == "PASSWORD_VERIFIER" {
            return self.prove(given).await;
        }
        let (_, sealed) = parts_of(session);
        let session = session_of(self, challenge, &sealed)?;
        let user = self.user_of(&session).await?;
        let source = "TokenGeneration_Authentication";
        match challenge {
            "NEW_PASSWORD_REQUIRED" => self.new_password(&user, given).await,
            "CUSTOM_CHALLENGE" => custom::answer(self, (&session, &user), given).await,
            "SOFTWARE_TOKEN_MFA" => {
                self.check_failures(&user)?;
                let code = needed(given, "SOFTWARE_TOKEN_MFA_CODE")?;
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
pub(crate) fn respond<'a>(
    cx: &'a Context,
    operation: &'static str,
    members: Members,
) -> Running<'a> {
    Box::pin(async move {
        // Only the admin operation has this member. Its input also has all the other members used
        // here.
        let pool = members
            .named
            .get("UserPoolId")
            .and_then(serde_json::Value::as_str)
            .map(str::to_owned);
        let input: RespondToAuthChallengeRequest = members.into_input()?;
        let is_admin = operation.starts_with("Admin");
        let pool = pool.as_deref().filter(|_| is_admin);
        let place = (pool, input.client_id.as_str());
        let attempt = Attempt::of(cx, place, input.client_metadata).await?;
        let challenge = input.challenge_name;
        let given = input.challenge_responses.unwrap_or_default();
        let session = input.session.unwrap_or_default();
        let hash = given.get("SECRET_HASH").map(String::as_str);
        attempt
            .app
            .check_hash(hash, &[needed(&given, "USERNAME")?])?;
        Answer::of(&attempt.respond(&challenge, (&session, &given)).await?)
    })
}
