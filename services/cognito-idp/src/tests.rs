//! Tests of the handlers on the in-memory platform, called with JSON as clients call them.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use hearth_kit::testing::{call, fake_service, merged};
use hearth_kit::{Context, InMemoryPlatform, InvocationOutput, Service, run};
use http::{Request, Response};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::apps;
use crate::documents::{User, UserSecrets};

const START_MS: u64 = 1_768_464_000_000;
const FUNCTION: &str = "arn:aws:lambda:us-east-1:123456789012:function:f";
const PASSWORD: &str = "Passw0rd!";

/// The lines that were written to log groups.
type LoggedLines = Arc<Mutex<Vec<String>>>;

/// Returns a fake service that records the lines of `PutLogEvents`.
fn logs(lines: &LoggedLines) -> Service {
    let lines = Arc::clone(lines);
    fake_service("logs", "PutLogEvents", &["logEvents"], move |input| {
        let line = input["logEvents"][0]["message"].as_str();
        lines.lock().push(line.unwrap().to_owned());
        Ok(json!({}))
    })
}

/// A pool with a client.
struct TestPool {
    memory: Arc<InMemoryPlatform>,
    service: Service,
    cx: Context,
    lines: LoggedLines,
    pool: String,
    client: String,
}

impl TestPool {
    fn new(pool: Value, client: Value) -> Self {
        hearth_node::blocking::run_inline();
        let lines = LoggedLines::default();
        let services = vec![crate::service(), logs(&lines)];
        let missing = |_: &str, _: Request<Bytes>| Response::new(Bytes::new());
        let memory = InMemoryPlatform::serving(START_MS, services, missing);
        let mut world = Self {
            service: crate::service(),
            cx: memory.context(&"123456789012".parse().unwrap()),
            memory,
            lines,
            pool: String::new(),
            client: String::new(),
        };
        let created = world.ok("CreateUserPool", merged(&json!({ "PoolName": "p" }), pool));
        world.pool = text(&created["UserPool"]["Id"]);
        let flows = [
            "ALLOW_USER_PASSWORD_AUTH",
            "ALLOW_REFRESH_TOKEN_AUTH",
            "ALLOW_CUSTOM_AUTH",
        ];
        let input = json!({ "ClientName": "c", "ExplicitAuthFlows": flows });
        let created = world.ok("CreateUserPoolClient", merged(&input, client));
        world.client = text(&created["UserPoolClient"]["ClientId"]);
        world
    }

    /// Returns the response, or the code and message of the error. The pool and the client are
    /// added to inputs that can have them.
    fn call(&self, operation: &str, mut input: Value) -> Result<Value, String> {
        let known = self.service.model.operation(operation).unwrap();
        for (name, value) in [("UserPoolId", &self.pool), ("ClientId", &self.client)] {
            let members = known.input.unwrap().members();
            if members.iter().any(|member| member.name == name) && input[name].is_null() {
                input[name] = value.as_str().into();
            }
        }
        let response = call(&self.service, &self.cx, operation, input);
        response.map_err(|(code, message)| format!("{}: {message}", code.name))
    }

    fn ok(&self, operation: &str, input: Value) -> Value {
        let response = self.call(operation, input);
        response.unwrap_or_else(|error| panic!("{operation}: {error}"))
    }

    fn rejected(&self, operation: &str, input: Value) -> String {
        self.call(operation, input).unwrap_err()
    }

    /// Returns the code in the last message.
    fn code(&self) -> String {
        let lines = self.lines.lock();
        let line: Value = serde_json::from_str(lines.last().unwrap()).unwrap();
        let digits = text(&line["message"]);
        digits.chars().filter(char::is_ascii_digit).collect()
    }

    fn sign_in(&self, username: &str, password: &str) -> Result<Value, String> {
        let parameters = json!({ "USERNAME": username, "PASSWORD": password });
        let input = json!({ "AuthFlow": "USER_PASSWORD_AUTH", "AuthParameters": parameters });
        self.call("InitiateAuth", input)
    }

    /// Returns the access token of a user who signs in.
    fn token(&self, username: &str) -> Value {
        let signed_in = self.sign_in(username, PASSWORD).unwrap();
        signed_in["AuthenticationResult"]["AccessToken"].clone()
    }

    /// Creates a user with a permanent password.
    fn user(&self, username: &str) {
        let email = json!({ "Name": "email", "Value": format!("{username}@example.com") });
        let verified = json!({ "Name": "email_verified", "Value": "true" });
        let input = json!({ "Username": username, "UserAttributes": [email, verified],
            "MessageAction": "SUPPRESS" });
        self.ok("AdminCreateUser", input);
        let input = json!({ "Username": username, "Password": PASSWORD, "Permanent": true });
        self.ok("AdminSetUserPassword", input);
    }

    /// Sends a request to the pool's HTTP endpoints.
    fn serve(&self, method: &str, uri: &str, body: &str) -> Response<Bytes> {
        let request = Request::builder().method(method).uri(uri);
        let request = request.header("host", "shop.auth.us-east-1.localhost:9000");
        let request = request.body(Bytes::from(body.to_owned())).unwrap();
        let frontend = self.service.frontend().unwrap();
        run((frontend.serve)(&self.cx, request))
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

fn claims(token: &Value) -> Value {
    let payload = token.as_str().unwrap().split('.').nth(1).unwrap();
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).unwrap()).unwrap()
}

#[test]
fn a_user_registers_and_signs_in() {
    let pool = json!({ "UsernameAttributes": ["email"], "AutoVerifiedAttributes": ["email"] });
    let world = TestPool::new(pool, json!({}));
    let login = "anna@example.com";
    let weak = json!({ "Username": login, "Password": "password" });
    assert!(
        world
            .rejected("SignUp", weak)
            .starts_with("InvalidPasswordException")
    );
    let input = json!({ "Username": login, "Password": PASSWORD });
    let created = world.ok("SignUp", input.clone());
    assert_eq!(created["CodeDeliveryDetails"]["Destination"], "a***@e***");
    assert!(
        world
            .rejected("SignUp", input)
            .starts_with("UsernameExistsException")
    );
    let rejected = world.sign_in(login, PASSWORD).unwrap_err();
    assert_eq!(
        rejected,
        "UserNotConfirmedException: User is not confirmed."
    );
    let confirm = |code: &str| json!({ "Username": login, "ConfirmationCode": code });
    let rejected = world.rejected("ConfirmSignUp", confirm("x"));
    assert!(rejected.starts_with("CodeMismatchException"), "{rejected}");
    world.ok("ConfirmSignUp", confirm(&world.code()));

    let tokens = world.sign_in(login, PASSWORD).unwrap()["AuthenticationResult"].clone();
    let (id, access) = (claims(&tokens["IdToken"]), claims(&tokens["AccessToken"]));
    assert_eq!(id["email"], login);
    assert_eq!(id["email_verified"], true);
    assert_eq!(id["aud"], world.client.as_str());
    assert_eq!(id["sub"], created["UserSub"]);
    assert_eq!(access["scope"], "aws.cognito.signin.user.admin");
    let issuer = format!("https://cognito-idp.us-east-1.amazonaws.com/{}", world.pool);
    assert_eq!(access["iss"], issuer);
    let bearer = json!({ "AccessToken": tokens["AccessToken"] });
    assert_eq!(
        world.ok("GetUser", bearer.clone())["Username"],
        created["UserSub"]
    );

    let refresh = json!({ "AuthFlow": "REFRESH_TOKEN_AUTH",
        "AuthParameters": { "REFRESH_TOKEN": tokens["RefreshToken"] } });
    assert!(
        world.ok("InitiateAuth", refresh.clone())["AuthenticationResult"]["IdToken"].is_string()
    );
    world.memory.advance(1);
    world.ok("GlobalSignOut", bearer.clone());
    for rejected in [
        world.rejected("GetUser", bearer),
        world.rejected("InitiateAuth", refresh),
    ] {
        assert!(rejected.contains("has been revoked"), "{rejected}");
    }
    world.memory.advance(1);
    assert!(world.sign_in(login, PASSWORD).is_ok());
    let list = json!({ "Filter": "email ^= \"anna\"" });
    assert_eq!(
        world.ok("ListUsers", list)["Users"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
}

#[test]
fn wrong_passwords_make_the_user_wait() {
    let world = TestPool::new(
        json!({}),
        json!({ "PreventUserExistenceErrors": "ENABLED" }),
    );
    world.user("anna");
    let wrong = "NotAuthorizedException: Incorrect username or password.";
    assert_eq!(world.sign_in("nobody", PASSWORD).unwrap_err(), wrong);
    for _ in 0..5 {
        assert_eq!(world.sign_in("anna", "wrong").unwrap_err(), wrong);
    }
    let rejected = world.sign_in("anna", PASSWORD).unwrap_err();
    assert_eq!(
        rejected,
        "NotAuthorizedException: Password attempts exceeded"
    );
    world.memory.advance(1_000);
    assert!(world.sign_in("anna", PASSWORD).is_ok());
}

#[test]
fn a_temporary_password_must_be_replaced() {
    let world = TestPool::new(json!({}), json!({}));
    let input = json!({ "Username": "anna", "TemporaryPassword": PASSWORD });
    assert_eq!(
        world.ok("AdminCreateUser", input)["User"]["UserStatus"],
        "FORCE_CHANGE_PASSWORD"
    );
    let request = world.sign_in("anna", PASSWORD).unwrap();
    assert_eq!(request["ChallengeName"], "NEW_PASSWORD_REQUIRED");
    let respond = json!({ "ChallengeName": "NEW_PASSWORD_REQUIRED", "Session": request["Session"],
        "ChallengeResponses": { "USERNAME": "anna", "NEW_PASSWORD": "N3w-Password" } });
    let done = world.ok("RespondToAuthChallenge", respond.clone());
    assert!(done["AuthenticationResult"]["AccessToken"].is_string());
    // The session cannot change the password a second time.
    let rejected = world.rejected("RespondToAuthChallenge", respond);
    assert!(rejected.starts_with("NotAuthorizedException"), "{rejected}");
    assert!(world.sign_in("anna", PASSWORD).is_err());
    assert!(world.sign_in("anna", "N3w-Password").is_ok());
}

#[test]
fn a_new_group_has_no_members_of_a_deleted_one() {
    let world = TestPool::new(json!({}), json!({}));
    world.user("anna");
    let groups = || {
        let tokens = world.sign_in("anna", PASSWORD).unwrap();
        claims(&tokens["AuthenticationResult"]["AccessToken"])["cognito:groups"].clone()
    };
    let group = json!({ "GroupName": "admins" });
    world.ok("CreateGroup", group.clone());
    world.ok(
        "AdminAddUserToGroup",
        json!({ "GroupName": "admins", "Username": "anna" }),
    );
    assert_eq!(groups(), json!(["admins"]));
    world.ok("DeleteGroup", group.clone());
    world.ok("CreateGroup", group.clone());
    assert_eq!(groups(), Value::Null);
    assert_eq!(world.ok("ListUsersInGroup", group)["Users"], json!([]));
}

#[test]
fn functions_choose_the_challenges_and_change_the_claims() {
    let triggers = [
        "DefineAuthChallenge",
        "CreateAuthChallenge",
        "VerifyAuthChallengeResponse",
    ];
    let mut functions = BTreeMap::from(triggers.map(|trigger| (trigger, FUNCTION)));
    functions.insert("PreTokenGeneration", FUNCTION);
    let world = TestPool::new(json!({ "LambdaConfig": functions }), json!({}));
    world.memory.function(FUNCTION, |payload| {
        let mut event: Value = serde_json::from_slice(payload).unwrap();
        let (source, request) = (text(&event["triggerSource"]), event["request"].clone());
        let passed = request["session"][0]["challengeResult"] == true;
        event["response"] = match source.split('_').next().unwrap() {
            "DefineAuthChallenge" if passed => json!({ "issueTokens": true }),
            "DefineAuthChallenge" => json!({ "challengeName": "CUSTOM_CHALLENGE" }),
            "CreateAuthChallenge" => json!({ "publicChallengeParameters": { "question": "1+1" },
                "privateChallengeParameters": { "answer": "2" } }),
            "VerifyAuthChallengeResponse" => {
                let right = &request["privateChallengeParameters"]["answer"];
                json!({ "answerCorrect": request["challengeAnswer"] == *right })
            }
            _ => json!({ "claimsOverrideDetails": { "claimsToAddOrOverride": { "plan": "gold" },
                "claimsToSuppress": ["email"] } }),
        };
        InvocationOutput {
            payload: event.to_string().into(),
            is_error: false,
        }
    });
    world.user("anna");
    let begin = json!({ "AuthFlow": "CUSTOM_AUTH", "AuthParameters": { "USERNAME": "anna" } });
    let challenge = world.ok("InitiateAuth", begin);
    assert_eq!(challenge["ChallengeParameters"]["question"], "1+1");
    assert!(!challenge.to_string().contains("\"2\""), "{challenge}");
    let respond = json!({ "ChallengeName": "CUSTOM_CHALLENGE", "Session": challenge["Session"],
        "ChallengeResponses": { "USERNAME": "anna", "ANSWER": "2" } });
    let done = world.ok("RespondToAuthChallenge", respond);
    let id = claims(&done["AuthenticationResult"]["IdToken"]);
    assert_eq!((&id["plan"], &id["email"]), (&json!("gold"), &Value::Null));
}

#[test]
fn a_page_gives_an_application_a_code_for_tokens() {
    let client = json!({
        "GenerateSecret": true, "AllowedOAuthFlowsUserPoolClient": true,
        "AllowedOAuthFlows": ["code"], "AllowedOAuthScopes": ["openid", "email"],
        "CallbackURLs": ["https://a.example/back"],
    });
    let world = TestPool::new(json!({}), client);
    world.ok("CreateUserPoolDomain", json!({ "Domain": "shop" }));
    world.user("anna");
    let query = |uri: &str| {
        format!(
            "/login?client_id={}&response_type=code&state=s&redirect_uri={uri}",
            world.client
        )
    };
    let other = world.serve("GET", &query("https://b.example"), "");
    assert_eq!(other.status(), 400);
    let login = query("https%3A%2F%2Fa.example%2Fback");
    assert_eq!(world.serve("GET", &login, "").status(), 200);
    let wrong = world.serve("POST", &login, "username=anna&password=wrong");
    assert_eq!(wrong.status(), 200);
    let right = world.serve("POST", &login, "username=anna&password=Passw0rd%21");
    let location = right.headers()["location"].to_str().unwrap();
    let code = location
        .strip_prefix("https://a.example/back?code=")
        .unwrap();
    let code = code.strip_suffix("&state=s").unwrap();
    let secret =
        world.ok("DescribeUserPoolClient", json!({}))["UserPoolClient"]["ClientSecret"].clone();
    let form = format!(
        "grant_type=authorization_code&client_id={}&client_secret={}&code={code}&redirect_uri=https://a.example/back",
        world.client,
        text(&secret)
    );
    let response = world.serve("POST", "/oauth2/token", &form);
    let tokens: Value = serde_json::from_slice(response.body()).unwrap();
    assert_eq!(
        claims(&tokens["access_token"])["scope"],
        "openid email",
        "{tokens}"
    );
    assert_eq!(claims(&tokens["id_token"])["cognito:username"], "anna");
    let again = world.serve("POST", "/oauth2/token", &form);
    assert_eq!(&again.body()[..], br#"{"error":"invalid_grant"}"#);
}

#[test]
fn the_keys_of_a_pool_check_its_tokens_without_the_network() {
    let world = TestPool::new(json!({}), json!({}));
    let issuer = format!("https://cognito-idp.us-east-1.amazonaws.com/{}", world.pool);
    let send_request = |uri: &str| {
        let (parts, ()) = Request::get(uri).body(()).unwrap().into_parts();
        let response = crate::issuer_response(world.cx.platform.mirror(), &parts);
        response.map(|response| serde_json::from_slice::<Value>(response.body()).unwrap())
    };
    let configuration =
        send_request(&format!("{issuer}/.well-known/openid-configuration")).unwrap();
    assert_eq!(configuration["issuer"], issuer);
    let keys = send_request(configuration["jwks_uri"].as_str().unwrap()).unwrap();
    let modulus = URL_SAFE_NO_PAD
        .decode(keys["keys"][0]["n"].as_str().unwrap())
        .unwrap();
    assert!(modulus.len() == 256 && modulus[0] >= 0x80);
    assert!(
        send_request(
            "https://cognito-idp.us-east-1.amazonaws.com/us-east-1_other/.well-known/jwks.json"
        )
        .is_none()
    );
    assert!(
        send_request(&format!(
            "https://a.example/{}/.well-known/jwks.json",
            world.pool
        ))
        .is_none()
    );
    world.ok("DeleteUserPool", json!({}));
}

/// A correct password must not reset the count of failed attempts. Otherwise an attacker who has
/// the password could guess authenticator codes without limit.
#[test]
fn a_right_password_gives_no_new_guesses_at_the_second_factor() {
    let world = TestPool::new(json!({ "MfaConfiguration": "OPTIONAL" }), json!({}));
    world.user("anna");
    let token = world.token("anna");
    world.ok("AssociateSoftwareToken", json!({ "AccessToken": token }));
    let name = format!("{}/anna", world.pool);
    let user = run(world.cx.get::<User>(&name)).unwrap().unwrap();
    let secret = UserSecrets::from_document(&user).unwrap().new_app.unwrap();
    let code = apps::code(&secret, START_MS / 30_000);
    let input = json!({ "AccessToken": token, "UserCode": code });
    world.ok("VerifySoftwareToken", input);
    let setting = json!({ "Enabled": true });
    let input = json!({ "AccessToken": token, "SoftwareTokenMfaSettings": setting });
    world.ok("SetUserMFAPreference", input);
    for _ in 0..5 {
        let request = world.sign_in("anna", PASSWORD).unwrap();
        let guess = json!({ "USERNAME": "anna", "SOFTWARE_TOKEN_MFA_CODE": "000000" });
        let respond = json!({ "ChallengeName": request["ChallengeName"], "Session": request["Session"],
            "ChallengeResponses": guess });
        let rejected = world.rejected("RespondToAuthChallenge", respond);
        assert!(rejected.starts_with("CodeMismatchException"), "{rejected}");
    }
    let rejected = world.sign_in("anna", PASSWORD).unwrap_err();
    assert!(
        rejected.ends_with("Password attempts exceeded"),
        "{rejected}"
    );
}

#[test]
fn a_code_proves_no_later_address() {
    let world = TestPool::new(json!({}), json!({}));
    world.user("anna");
    let token = world.token("anna");
    let input = json!({ "AccessToken": token, "AttributeName": "email" });
    world.ok("GetUserAttributeVerificationCode", input);
    let email = json!({ "Name": "email", "Value": "b@example.com" });
    let input = json!({ "AccessToken": token, "UserAttributes": [email] });
    world.ok("UpdateUserAttributes", input);
    let input = json!({ "AccessToken": token, "AttributeName": "email", "Code": world.code() });
    let rejected = world.rejected("VerifyUserAttribute", input);
    assert!(rejected.starts_with("ExpiredCodeException"), "{rejected}");
}

#[test]
fn domains_get_the_requests_to_their_own_hosts_alone() {
    let world = TestPool::new(json!({}), json!({}));
    for domain in ["localhost", "auth.example.com"] {
        world.ok("CreateUserPoolDomain", json!({ "Domain": domain }));
    }
    for (host, is_own) in [
        ("localhost:9000", false),
        ("localhost.auth.us-east-1.example.com", true),
        ("localhost.auth.example.com", false),
        ("auth.example.com", true),
        ("example.com", false),
    ] {
        let request = Request::get("/login").header("host", host);
        let (parts, ()) = request.body(()).unwrap().into_parts();
        let frontend = world.service.frontend().unwrap();
        let owner = (frontend.owner)(world.cx.platform.mirror(), &parts);
        assert_eq!(owner.is_some(), is_own, "{host}");
    }
}

#[test]
fn only_the_configured_factors_are_reported() {
    let world = TestPool::new(json!({}), json!({}));
    let factors = || world.ok("GetUserPoolMfaConfig", json!({}));
    assert_eq!(factors(), json!({ "MfaConfiguration": "OFF" }));
    for factor in ["EmailMfaConfiguration", "EmailMagicLinkMfaConfiguration"] {
        let by_email = json!({ "MfaConfiguration": "ON", factor: { "Subject": "s" } });
        let rejected = world.rejected("SetUserPoolMfaConfig", by_email.clone());
        assert!(rejected.contains("authenticator app"), "{rejected}");
        let app = json!({ "SoftwareTokenMfaConfiguration": { "Enabled": true } });
        let both = merged(&by_email, app);
        world.ok("SetUserPoolMfaConfig", both.clone());
        world.ok("UpdateUserPool", json!({ "MfaConfiguration": "ON" }));
        assert_eq!(factors(), both);
    }
}

#[test]
fn protections_that_do_not_exist_are_rejected() {
    let world = TestPool::new(json!({}), json!({}));
    for input in [
        json!({ "Policies": { "PasswordPolicy": { "PasswordHistorySize": 3 } } }),
        json!({ "Policies": { "SignInPolicy": { "AllowedFirstAuthFactors": ["WEB_AUTHN"] } } }),
        json!({ "UserPoolAddOns": { "AdvancedSecurityMode": "ENFORCED" } }),
    ] {
        let rejected = world.rejected("UpdateUserPool", input);
        assert!(rejected.starts_with("InvalidParameter"), "{rejected}");
    }
    let zero = json!({ "Policies": { "PasswordPolicy": { "PasswordHistorySize": 0 } } });
    world.ok("UpdateUserPool", zero);
}
