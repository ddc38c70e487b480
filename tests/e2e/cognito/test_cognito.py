"""User pools with boto3: registration, both ways to sign in, and an HTTP API that lets the pool's users in."""

import base64
import datetime
import hashlib
import hmac
import json
import secrets
import urllib.parse

import jwt
import pytest

from support.apigateway import prefix
from support.harness import create, permit_service, until
from support.urls import ask

PASSWORD = "Passw0rd!"
APP = "def handler(event, context):\n    return event['requestContext']['authorizer']['jwt']['claims']\n"

# The group of RFC 3526 with 3,072 bits: 2^3072 - 2^3008 - 1 + 2^64 * ([2^2942 pi] + 1690314).
PRIME = int(
    "FFFFFFFFFFFFFFFFC90FDAA22168C234C4C6628B80DC1CD129024E088A67CC74020BBEA63B139B22514A08798E3404DDEF9519B3CD3A431B302B0A6DF25F1437"
    "4FE1356D6D51C245E485B576625E7EC6F44C42E9A637ED6B0BFF5CB6F406B7EDEE386BFB5A899FA5AE9F24117C4B1FE649286651ECE45B3DC2007CB8A163BF05"
    "98DA48361C55D39A69163FA8FD24CF5F83655D23DCA3AD961C62F356208552BB9ED529077096966D670C354E4ABC9804F1746C08CA18217C32905E462E36CE3B"
    "E39E772C180E86039B2783A2EC07A28FB5C55DF06F4C52C9DE2BCBF6955817183995497CEA956AE515D2261898FA051015728E5A8AAAC42DAD33170D04507A33"
    "A85521ABDF1CBA64ECFB850458DBEF0A8AEA71575D060C7DB3970F85A6E1E4C7ABF5AE8CDB0933D71E8C94E04A25619DCEE3D2261AD2EE6BF12FFA06D98A0864"
    "D87602733EC86A64521F2B18177B200CBBE117577A615D6C770988C0BAD946E208E24FA074E5AB3143DB5BFCE0FD108E4B82D120A93AD2CAFFFFFFFFFFFFFFFF",
    16,
)


def padded(number):
    """The bytes of a number as `pycognito` and `amazon-cognito-identity-js` hash them."""
    return number.to_bytes(number.bit_length() // 8 + 1, "big")


def digest(*parts):
    return int.from_bytes(hashlib.sha256(b"".join(parts)).digest(), "big")


def sign_in_by_srp(cognito, pool, client, username, password):
    """Signs in as AWS's clients do, without sending the password."""
    secret = secrets.randbits(256)
    public = pow(2, secret, PRIME)
    asked = cognito.initiate_auth(
        ClientId=client, AuthFlow="USER_SRP_AUTH", AuthParameters={"USERNAME": username, "SRP_A": f"{public:x}"}
    )
    assert asked["ChallengeName"] == "PASSWORD_VERIFIER"
    given = asked["ChallengeParameters"]
    server, identity, name = int(given["SRP_B"], 16), given["USER_ID_FOR_SRP"], pool.split("_")[1]
    scrambling = digest(padded(public), padded(server))
    inner = hashlib.sha256(f"{name}{identity}:{password}".encode()).digest()
    exponent = digest(padded(int(given["SALT"], 16)), inner)
    base = server - digest(padded(PRIME), b"\2") * pow(2, exponent, PRIME)
    shared = pow(base % PRIME, secret + scrambling * exponent, PRIME)
    extracted = hmac.digest(padded(scrambling), padded(shared), "sha256")
    key = hmac.digest(extracted, b"Caldera Derived Key\1", "sha256")[:16]
    now = datetime.datetime.now(datetime.UTC)
    time = f"{now:%a %b} {now.day} {now:%H:%M:%S UTC %Y}"
    message = f"{name}{identity}".encode() + base64.b64decode(given["SECRET_BLOCK"]) + time.encode()
    claim = base64.b64encode(hmac.digest(key, message, "sha256")).decode()
    done = cognito.respond_to_auth_challenge(
        ClientId=client,
        ChallengeName="PASSWORD_VERIFIER",
        ChallengeResponses={
            "TIMESTAMP": time,
            "USERNAME": identity,
            "PASSWORD_CLAIM_SECRET_BLOCK": given["SECRET_BLOCK"],
            "PASSWORD_CLAIM_SIGNATURE": claim,
        },
    )
    return done["AuthenticationResult"]


@pytest.fixture(scope="module")
def cognito(cluster):
    return cluster.client(service="cognito-idp")


@pytest.fixture(scope="module")
def pool(cognito):
    return cognito.create_user_pool(PoolName="shop", UsernameAttributes=["email"], AutoVerifiedAttributes=["email"])[
        "UserPool"
    ]["Id"]


def test_a_user_registers_signs_in_and_calls_an_api(cluster, cognito, pool):
    client = cognito.create_user_pool_client(
        UserPoolId=pool, ClientName="web", ExplicitAuthFlows=["ALLOW_USER_SRP_AUTH", "ALLOW_USER_PASSWORD_AUTH"]
    )
    client, login = client["UserPoolClient"]["ClientId"], "anna@example.com"
    cognito.sign_up(ClientId=client, Username=login, Password=PASSWORD)
    # Without a function that sends messages, the code is in the pool's log group.
    logs = cluster.client(service="logs")
    events = until(
        lambda: logs.filter_log_events(logGroupName=f"/aws/cognito/userpools/{pool}")["events"], "the message"
    )
    code = "".join(one for one in json.loads(events[0]["message"])["message"] if one.isdigit())
    cognito.confirm_sign_up(ClientId=client, Username=login, ConfirmationCode=code)
    by_password = cognito.initiate_auth(
        ClientId=client, AuthFlow="USER_PASSWORD_AUTH", AuthParameters={"USERNAME": login, "PASSWORD": PASSWORD}
    )["AuthenticationResult"]
    by_srp = sign_in_by_srp(cognito, pool, client, login, PASSWORD)
    with pytest.raises(cognito.exceptions.NotAuthorizedException):
        sign_in_by_srp(cognito, pool, client, login, "wrong")
    attributes = cognito.get_user(AccessToken=by_srp["AccessToken"])["UserAttributes"]
    assert {"Name": "email", "Value": login} in attributes

    issuer = f"https://cognito-idp.us-east-1.amazonaws.com/{pool}"
    keys = jwt.PyJWKClient(f"{cluster.info['endpoint']}/{pool}/.well-known/jwks.json")
    key = keys.get_signing_key_from_jwt(by_password["IdToken"])
    assert (
        jwt.decode(by_password["IdToken"], key, algorithms=["RS256"], audience=client, issuer=issuer)["email"] == login
    )

    function = create(cluster.client(), "cognito-claims", {"app.py": APP})["FunctionArn"]
    permit_service(cluster.client(), "cognito-claims", "apigateway")
    apis = cluster.client(service="apigatewayv2")
    api = apis.create_api(Name="users", ProtocolType="HTTP")["ApiId"]
    target = apis.create_integration(
        ApiId=api, IntegrationType="AWS_PROXY", IntegrationUri=function, PayloadFormatVersion="2.0"
    )
    authorizer = apis.create_authorizer(
        ApiId=api,
        Name="pool",
        AuthorizerType="JWT",
        IdentitySource=["$request.header.Authorization"],
        JwtConfiguration={"Issuer": issuer, "Audience": [client]},
    )["AuthorizerId"]
    apis.create_route(
        ApiId=api,
        RouteKey="GET /me",
        AuthorizationType="JWT",
        AuthorizerId=authorizer,
        Target=f"integrations/{target['IntegrationId']}",
    )
    apis.create_stage(ApiId=api, StageName="$default", AutoDeploy=True)

    def me(token):
        return ask(prefix(cluster, api), "/me", headers={"authorization": f"Bearer {token}"})

    response = until(lambda: (found := me(by_srp["AccessToken"])).status == 200 and found, "an answer")
    assert response.json()["client_id"] == client
    forged = by_srp["AccessToken"][:-8] + "AAAAAAAA"
    assert [me(forged).status, me("").status] == [401, 401]


def test_an_application_gets_a_token_for_itself(cluster, cognito, pool):
    cognito.create_resource_server(
        UserPoolId=pool,
        Identifier="orders",
        Name="Orders",
        Scopes=[{"ScopeName": "read", "ScopeDescription": "Read orders"}],
    )
    client = cognito.create_user_pool_client(
        UserPoolId=pool,
        ClientName="job",
        GenerateSecret=True,
        AllowedOAuthFlowsUserPoolClient=True,
        AllowedOAuthFlows=["client_credentials"],
        AllowedOAuthScopes=["orders/read"],
    )["UserPoolClient"]
    cognito.create_user_pool_domain(Domain="shop-of-tests", UserPoolId=pool)
    form = urllib.parse.urlencode(
        {"grant_type": "client_credentials", "client_id": client["ClientId"], "client_secret": client["ClientSecret"]}
    )

    def token(path, **headers):
        headers["content-type"] = "application/x-www-form-urlencoded"
        return ask(cluster.info["endpoint"], path, "POST", form.encode(), headers=headers)

    response = until(
        lambda: (found := token("/_aws/cognito-idp/shop-of-tests/oauth2/token")).status == 200 and found, "a token"
    )
    claims = jwt.decode(response.json()["access_token"], options={"verify_signature": False})
    assert (claims["scope"], claims["sub"]) == ("orders/read", client["ClientId"])
    host = "shop-of-tests.auth.us-east-1.amazoncognito.com"
    assert token("/oauth2/token", host=host).status == 200
