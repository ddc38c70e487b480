//! Issues new tokens for a session in exchange for its refresh token.

use hearth_kit::Error;

use crate::documents::User;
use crate::model::{AuthenticationResultType, InitiateAuthResponse};
use crate::pool_context::unauthorized;
use crate::signin::{AuthParams, SignInAttempt, required_param};
use crate::tokens::{RefreshClaims, TokenGrant};

impl SignInAttempt {
    /// Returns the session of a refresh token, and its user.
    pub(crate) async fn refreshed(&self, token: &str) -> Result<(RefreshClaims, User), Error> {
        let refresh = RefreshClaims::read(&self.home, token)?;
        let refresh = refresh.ok_or_else(|| unauthorized("Invalid Refresh Token"))?;
        let user = self.user_in(&refresh).await?;
        Ok((refresh, user))
    }

    /// Returns the user of a session that is not revoked.
    pub(crate) async fn user_in(&self, refresh: &RefreshClaims) -> Result<User, Error> {
        let rejected = || unauthorized("Invalid Refresh Token");
        if refresh.client != self.app.id() {
            return Err(rejected());
        }
        if refresh.until_s <= self.home.now_ms() / 1_000 {
            return Err(unauthorized("Refresh Token has expired"));
        }
        let user = self.home.cx.get::<User>(&refresh.user).await?;
        let user = user.filter(|user| user.value.attribute("sub") == refresh.sub);
        let user = user.ok_or_else(rejected)?.value;
        if user.ended.is_revoked(&refresh.session) {
            return Err(unauthorized("Refresh Token has been revoked"));
        }
        if user.is_disabled {
            return Err(unauthorized("User is disabled."));
        }
        Ok(user)
    }

    /// Issues new tokens for a session.
    pub(crate) async fn renew(
        &self,
        refresh: RefreshClaims,
        user: &User,
    ) -> Result<AuthenticationResultType, Error> {
        let grant = TokenGrant {
            home: &self.home,
            app: &self.app,
            user,
            source: "TokenGeneration_RefreshTokens",
            metadata: &self.metadata,
            session: refresh.session,
            signed_in_s: refresh.signed_in_s,
            scopes: refresh.scopes,
            nonce: None,
        };
        grant.issue(false).await
    }

    /// Issues new tokens for the flow `REFRESH_TOKEN_AUTH`.
    pub(crate) async fn by_refresh(
        &self,
        params: &AuthParams,
    ) -> Result<InitiateAuthResponse, Error> {
        let (refresh, user) = self
            .refreshed(required_param(params, "REFRESH_TOKEN")?)
            .await?;
        // The client may have computed `SECRET_HASH` over any of these attributes, or over the
        // username.
        let names = ["sub", "email", "phone_number", "preferred_username"];
        let mut names = names.map(|name| user.attribute(name)).to_vec();
        names.push(&user.username);
        let hash = params.get("SECRET_HASH").map(String::as_str);
        self.app.check_hash(hash, &names)?;
        Ok(InitiateAuthResponse {
            authentication_result: Some(self.renew(refresh, &user).await?),
            challenge_parameters: Some(AuthParams::new()),
            ..InitiateAuthResponse::default()
        })
    }
}
