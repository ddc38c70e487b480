"""A host name has one owner: every kind of host against every way to name another account's content."""

import json
import urllib.parse

import boto3
import pytest
from botocore.config import Config

from support.accounts import create_account
from support.apigateway import uri
from support.harness import Cluster, create, until
from support.principals import allow, error_of, policy
from support.urls import ask

DOMAIN, ALIAS, REGION = "hearth.example.com", "lb.example.org", "us-east-1"
PAGE = "def handler(event, context):\n    return {{'statusCode': 200, 'body': {!r}}}\n"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(
        tmp_path_factory.mktemp("hosts"), extra=["--domain", DOMAIN], options=f'[gateway]\nnames = ["{ALIAS}"]\n'
    ) as cluster:
        yield cluster


class Site:
    """An account that has a resource of every kind with a host name. Each response contains `mark`."""

    def __init__(self, cluster, name):
        self.account = create_account(cluster, name)
        self.name, self.mark, self.zone = name, f"{name}-content", f"{name}.test"
        self.hosts, self.paths = {}, []
        self.add_apis(self.add_function())
        self.add_bucket()
        self.add_user_pool()

    def add_hosts(self, labels, path, suffixes=(DOMAIN, "localhost", "amazonaws.com", ALIAS, "wildcard-dns.test")):
        self.hosts.update({f"{labels}.{suffix}": path for suffix in suffixes})

    def add_function(self):
        functions = self.account.client()
        arn = create(functions, "page", {"app.py": PAGE.format(self.mark)}, role=self.account.role)["FunctionArn"]
        grant = {"FunctionName": "page", "Principal": "*"}
        functions.add_permission(
            **grant, StatementId="a", Action="lambda:InvokeFunctionUrl", FunctionUrlAuthType="NONE"
        )
        functions.add_permission(**grant, StatementId="b", Action="lambda:InvokeFunction")
        url = functions.create_function_url_config(FunctionName="page", AuthType="NONE")["FunctionUrl"]
        url_id = urllib.parse.urlsplit(url).hostname.split(".")[0]
        self.add_hosts(f"{url_id}.lambda-url.{REGION}", "/")
        self.paths.append(f"/_hearth/url/{url_id}/")
        return arn

    def add_apis(self, function):
        http, rest = self.account.client("apigatewayv2"), self.account.client("apigateway")
        http_api = http.create_api(Name="a", ProtocolType="HTTP", Target=function)["ApiId"]
        for domain in (f"shop.{self.zone}", f"*.any.{self.zone}"):
            http.create_domain_name(DomainName=domain)
            http.create_api_mapping(DomainName=domain, ApiId=http_api, Stage="$default")
        method = {"x-amazon-apigateway-integration": {"type": "aws_proxy", "httpMethod": "POST", "uri": uri(function)}}
        paths = {path: {"x-amazon-apigateway-any-method": method} for path in ("/", "/{proxy+}")}
        definition = {"openapi": "3.0.1", "info": {"title": "a", "version": "1"}, "paths": paths}
        rest_api = rest.import_rest_api(body=json.dumps(definition))["id"]
        rest.create_deployment(restApiId=rest_api, stageName="dev")
        rest.create_domain_name(domainName=f"rest.{self.zone}")
        rest.create_base_path_mapping(domainName=f"rest.{self.zone}", restApiId=rest_api, stage="dev")
        self.add_hosts(f"{http_api}.execute-api.{REGION}", "/")
        self.add_hosts(f"{rest_api}.execute-api.{REGION}", "/dev/")
        self.hosts.update({f"{label}.{self.zone}": "/" for label in ("shop", "x.any", "rest")})
        self.paths += [f"/_aws/execute-api/{http_api}/", f"/_aws/execute-api/{rest_api}/dev/"]

    def add_bucket(self):
        s3, bucket = self.account.client("s3"), f"{self.name}-site"
        s3.create_bucket(Bucket=bucket)
        s3.delete_public_access_block(Bucket=bucket)
        s3.put_bucket_policy(
            Bucket=bucket, Policy=policy(allow("s3:GetObject", f"arn:aws:s3:::{bucket}/*", Principal="*"))
        )
        s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}})
        s3.put_object(Bucket=bucket, Key="index.html", Body=self.mark, ContentType="text/html")
        self.add_hosts(f"{bucket}.s3-website", "/")
        self.add_hosts(f"{bucket}.s3", "/index.html")
        self.add_hosts(bucket, "/index.html", (DOMAIN, "localhost"))
        self.object_path = f"/{bucket}/index.html"

    def add_user_pool(self):
        cognito = self.account.client("cognito-idp")
        pool = cognito.create_user_pool(PoolName="p")["UserPool"]["Id"]
        client = cognito.create_user_pool_client(
            UserPoolId=pool,
            ClientName="c",
            CallbackURLs=["https://a.test/"],
            LogoutURLs=[f"https://{self.mark}.test/"],
            AllowedOAuthFlows=["code"],
            AllowedOAuthScopes=["openid"],
            AllowedOAuthFlowsUserPoolClient=True,
        )["UserPoolClient"]["ClientId"]
        for domain in (self.name, f"login.{self.zone}"):
            cognito.create_user_pool_domain(Domain=domain, UserPoolId=pool)
        logout = f"/logout?client_id={client}&logout_uri=https://{self.mark}.test/"
        self.add_hosts(f"{self.name}.auth.{REGION}", logout)
        self.hosts[f"login.{self.zone}"] = logout
        self.paths.append(f"/_aws/cognito-idp/{self.name}{logout}")
        self.pool = pool

    def presigned_paths(self, host):
        """The path of the page, signed for `host` with both versions of signatures."""
        for version in ("s3", "s3v4"):
            s3 = boto3.client(
                "s3",
                endpoint_url=f"http://{host}",
                region_name=REGION,
                aws_access_key_id=self.account.keys["AccessKeyId"],
                aws_secret_access_key=self.account.keys["SecretAccessKey"],
                config=Config(signature_version=version, s3={"addressing_style": "path"}),
            )
            url = s3.generate_presigned_url("get_object", {"Bucket": f"{self.name}-site", "Key": "index.html"})
            yield url.removeprefix(f"http://{host}")

    def serves(self, host, path):
        response = ask(self.account.info["endpoint"], path, headers={"Host": host})
        is_marked = self.mark in response.body.decode() + response.headers.get("location", "")
        return response.status < 400 and (is_marked or self.pool.encode() in response.body)


@pytest.fixture(scope="module")
def red(cluster):
    return Site(cluster, "red")


@pytest.fixture(scope="module")
def blue(cluster):
    return Site(cluster, "blue")


def test_each_host_serves_its_owner(red, blue):
    for site in (red, blue):
        until(lambda site=site: site.serves(f"login.{site.zone}", site.hosts[f"login.{site.zone}"]), "all is known")
        assert [host for host, path in site.hosts.items() if not site.serves(host, path)] == []


def test_only_the_clusters_own_names_serve_path_forms(red):
    for host in (DOMAIN, ALIAS, "127.0.0.1:9100", "localhost", "gateway", f"sqs.{REGION}.amazonaws.com"):
        paths = [*red.paths, red.object_path, *red.presigned_paths(host)]
        assert [path for path in paths if not red.serves(host, path)] == [], host
    for path in red.paths:
        response = ask(red.account.info["endpoint"], path, headers={"Host": "not-listed.test"})
        assert response.status == 421 and "`names`" in response.json()["message"]


def test_no_host_of_blue_serves_any_path_of_red(red, blue):
    paths = [*red.paths, red.object_path, *set(red.hosts.values()), f"/{red.pool}/.well-known/openid-configuration"]
    spellings = [spelling for host in blue.hosts for spelling in (host, f"{host.upper()}.:443")]
    assert [(host, path) for host in spellings for path in paths if red.serves(host, path)] == []
    for host in (f"shop.{blue.zone}", f"blue-site.{DOMAIN}", next(iter(blue.hosts))):
        assert [path for path in red.presigned_paths(host) if red.serves(host, path)] == [], host


def test_red_serves_nothing_below_a_host_of_blue(red, blue):
    labels = {host.removesuffix("localhost"): path for host, path in red.hosts.items() if host.endswith(".localhost")}
    nested = [(label + host, path) for label, path in labels.items() for host in blue.hosts]
    # An unlisted suffix has no owner, so only the cluster's own domains are protected.
    protected = [(host, path) for host, path in nested if not host.endswith("wildcard-dns.test")]
    assert [host for host, path in protected if red.serves(host, path)] == []
    for host in (f"x.shop.{blue.zone}", f"a.b.any.{blue.zone}"):
        assert [path for path in (red.object_path, *red.presigned_paths(host)) if red.serves(host, path)] == [], host


def test_a_cache_cannot_be_made_to_store_an_object_of_red_for_a_domain_of_blue(red, blue):
    for host, status in ((ALIAS, 200), (f"shop.{blue.zone}", 421)):
        for path in red.presigned_paths(host):
            headers = {"Host": host, "smithy-protocol": "x"}
            assert ask(red.account.info["endpoint"], path, headers=headers).status == status, host


def test_red_cannot_create_a_domain_for_a_name_of_blue_or_the_cluster(red, blue):
    http, rest, cognito = (red.account.client(name) for name in ("apigatewayv2", "apigateway", "cognito-idp"))
    pool = cognito.create_user_pool(PoolName="other")["UserPool"]["Id"]
    generated = [host for host in blue.hosts if not host.endswith(blue.zone)]
    wildcards = {"*." + host.split(".", 1)[1] for host in generated}
    for name in (*blue.hosts, *wildcards, DOMAIN, ALIAS, f"unused.{DOMAIN}", f"*.{blue.zone}", f"a.b.any.{blue.zone}"):
        assert error_of(http.create_domain_name, DomainName=name)[0], name
        assert error_of(rest.create_domain_name, domainName=name)[0], name
        assert error_of(cognito.create_user_pool_domain, Domain=name, UserPoolId=pool)[0], name


def test_no_domain_of_red_disables_a_name_of_blue_at_a_public_wildcard_dns_service(red, blue):
    http = red.account.client("apigatewayv2")
    for name in ("nip.io", "*.nip.io", "10.0.0.1.nip.io", "*.10.0.0.1.nip.io"):
        assert error_of(http.create_domain_name, DomainName=name)[0], name
    for name in ("0.1.nip.io", "*.0.0.1.nip.io"):
        http.create_domain_name(DomainName=name)
    below = {"Host": "y.x.0.0.1.nip.io"}
    until(lambda: ask(red.account.info["endpoint"], "/", headers=below).status == 421, "the gateway knows the domains")
    labelled = {host: path for host, path in blue.hosts.items() if host.endswith(".wildcard-dns.test")}
    hosts = {host.replace("wildcard-dns.test", "10.0.0.1.nip.io"): path for host, path in labelled.items()}
    assert hosts and [host for host, path in hosts.items() if not blue.serves(host, path)] == []
