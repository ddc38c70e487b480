"""S3 for browsers: upload forms, public objects and static websites."""

import http.client
import json
import os
import subprocess
import urllib.parse
import urllib.request

import pytest
import urllib3
from botocore.config import Config

from support.harness import until
from support.principals import ACCOUNT, Principal, allow, create_user, deny, error_of, policy

PAGE = "https://app.example.com"


@pytest.fixture
def bucket(s3, name):
    s3.create_bucket(Bucket=name)
    return name


def request(cluster, method, path, body=None, **headers):
    """Sends a request without a signature. The response has its body in `data`."""
    connection = http.client.HTTPConnection(urllib.parse.urlsplit(cluster.info["endpoint"]).netloc, timeout=60)
    connection.request(method, path, body, {name.replace("_", "-"): value for name, value in headers.items()})
    response = connection.getresponse()
    response.data = response.read()
    connection.close()
    return response


def post(cluster, form, content=b"picture", **fields):
    body, content_type = urllib3.encode_multipart_formdata(
        {**form["fields"], **fields, "file": ("cat.png", content), "submit": "Upload"}
    )
    return request(
        cluster, "POST", urllib.parse.urlsplit(form["url"]).path, body, Content_Type=content_type, Origin=PAGE
    )


def signer(cluster, version, *statements):
    keys = create_user(cluster, *statements).credentials
    return Principal.session.client(
        "s3",
        endpoint_url=cluster.info["endpoint"],
        region_name=cluster.info["region"],
        config=Config(signature_version=version),
        aws_access_key_id=keys["AccessKeyId"],
        aws_secret_access_key=keys["SecretAccessKey"],
    )


def publish(s3, bucket, *statements):
    s3.delete_public_access_block(Bucket=bucket)
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(*({**statement, "Principal": "*"} for statement in statements)))


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_a_form_uploads_only_what_its_policy_and_its_signer_allow(cluster, s3, bucket, version):
    client = signer(cluster, version, allow("s3:PutObject", f"arn:aws:s3:::{bucket}/up/*"))
    conditions = [
        ["starts-with", "$Content-Type", "image/"],
        ["content-length-range", 2, 10],
        {"x-amz-meta-by": "form"},
    ]
    fields = {"Content-Type": "image/png", "x-amz-meta-by": "form"}
    form = client.generate_presigned_post(bucket, "up/${filename}", fields, conditions)
    for response, status, text in [
        (post(cluster, form, b"1"), 400, b"EntityTooSmall"),
        (post(cluster, form, bytes(11)), 400, b"EntityTooLarge"),
        (post(cluster, form, key="other/cat.png"), 403, b"Policy Condition failed"),
        (post(cluster, form, **{"Content-Type": "text/html"}), 403, b"Policy Condition failed"),
        (post(cluster, form, acl="public-read"), 403, b"Extra input fields: acl"),
        (
            post(cluster, form, policy=client.generate_presigned_post(bucket, "up/any")["fields"]["policy"]),
            403,
            b"SignatureDoesNotMatch",
        ),
        (post(cluster, client.generate_presigned_post(bucket, "up/late", ExpiresIn=-1)), 403, b"Policy expired"),
        (post(cluster, client.generate_presigned_post(bucket, "private")), 403, b"AccessDenied"),
        (post(cluster, {**form, "fields": {"key": "up/unsigned"}}), 403, b"AccessDenied"),
    ]:
        assert (response.status, text in response.data) == (status, True), response.data
    assert "Contents" not in s3.list_objects_v2(Bucket=bucket)
    response = post(cluster, form)
    stored = s3.get_object(Bucket=bucket, Key="up/cat.png")
    assert (response.status, response.headers["ETag"]) == (204, stored["ETag"])
    assert (stored["Body"].read(), stored["ContentType"], stored["Metadata"]) == (
        b"picture",
        "image/png",
        {"by": "form"},
    )


def test_a_form_has_an_event_cors_headers_and_the_response_that_it_asks_for(cluster, s3, bucket):
    sqs, arn = cluster.client(service="sqs"), f"arn:aws:sqs:{cluster.info['region']}:{ACCOUNT}:{bucket}"
    url = sqs.create_queue(
        QueueName=bucket, Attributes={"Policy": policy(allow("sqs:SendMessage", arn, Principal="*"))}
    )["QueueUrl"]
    s3.put_bucket_notification_configuration(
        Bucket=bucket,
        NotificationConfiguration={"QueueConfigurations": [{"QueueArn": arn, "Events": ["s3:ObjectCreated:*"]}]},
    )
    s3.put_bucket_cors(
        Bucket=bucket, CORSConfiguration={"CORSRules": [{"AllowedOrigins": [PAGE], "AllowedMethods": ["POST"]}]}
    )
    assert request(cluster, "OPTIONS", f"/{bucket}", Origin=PAGE, Access_Control_Request_Method="POST").status == 200
    form = lambda key, **fields: s3.generate_presigned_post(
        bucket, key, fields, [{name: value} for name, value in fields.items()]
    )
    response = post(cluster, form("small", success_action_status="201"))
    assert (response.status, response.headers["Access-Control-Allow-Origin"], b"<Key>small</Key>" in response.data) == (
        201,
        PAGE,
        True,
    )
    large = os.urandom(9 << 20)
    response = post(cluster, form("large", success_action_redirect=PAGE), large)
    assert response.status == 303 and response.headers["Location"].startswith(
        f"{PAGE}?bucket={bucket}&key=large&etag=%22"
    )
    assert s3.get_object(Bucket=bucket, Key="large")["Body"].read() == large
    records = []

    def receive():
        for message in sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10).get("Messages", []):
            records.extend(json.loads(message["Body"]).get("Records", []))
        return len(records) >= 2

    until(receive, "both events")
    events = sorted((record["eventName"], record["s3"]["object"]["size"]) for record in records)
    assert events == [("ObjectCreated:Post", 7), ("ObjectCreated:Post", len(large))]


def test_all_fields_of_a_form_may_have_the_name_of_the_file(cluster, s3, bucket):
    def upload(**fields):
        conditions = [["starts-with", f"${name}", ""] for name in fields]
        return post(cluster, s3.generate_presigned_post(bucket, "k", fields, conditions))

    fields = {"x-amz-meta-name": "${filename}", "Content-Disposition": "inline; filename=Ü${filename}", "Expires": "0"}
    assert upload(**fields, success_action_status="200").status == 200
    with urllib.request.urlopen(s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "k"})) as response:
        stored = [response.headers[name].encode("latin-1").decode() for name in fields]
    assert stored == ["cat.png", "inline; filename=Ücat.png", "0"]
    location = upload(redirect=PAGE + "/?name=${filename}#top").headers["Location"]
    assert location.startswith(f"{PAGE}/?name=cat.png&bucket={bucket}&key=k&etag=%22") and location.endswith("%22#top")
    assert upload(success_action_redirect=f"{PAGE}/\n", success_action_status="404").status == 204
    assert b"MaxPostPreDataLengthExceeded" in upload(**{f"x-ignore-{n}": "${filename}" * 1500 for n in "ab"}).data


def test_anonymous_clients_get_what_the_bucket_policy_allows_to_everybody(cluster, s3, bucket):
    for key in ("open/a", "open/secret", "private"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"content")
    status = lambda method, path, **headers: request(cluster, method, f"/{bucket}{path}", **headers).status
    assert status("GET", "/open/a") == 403
    arn = f"arn:aws:s3:::{bucket}"
    publish(
        s3,
        bucket,
        allow("s3:GetObject", f"{arn}/open/*"),
        deny("s3:GetObject", f"{arn}/open/secret"),
        allow("s3:PutObject", f"{arn}/drop/*"),
        allow("s3:*BucketPolicy", arn),
    )
    assert request(cluster, "GET", "/open/a", Host=f"{bucket}.s3.localhost").data == b"content"
    assert [status("GET", "/open/a"), status("PUT", "/drop/a")] == [200, 200]
    assert post(cluster, {"url": f"/{bucket}", "fields": {"key": "drop/b"}}).status == 204
    for method, path in [
        ("GET", "/open/secret"),
        ("GET", "/private"),
        ("GET", ""),
        ("GET", "/open/a?acl"),
        ("PUT", "/open/a"),
        ("DELETE", "/open/a"),
        ("GET", "?policy"),
        ("DELETE", "?policy"),
    ]:
        assert status(method, path) == 403, (method, path)
    # The key does not exist, which the client may not know, or it is rejected for an external server.
    assert status("GET", "/open/../private") in (400, 403)
    assert status("GET", "/open/a?response-content-type=text/html") == 400
    assert status("PUT", "/drop/copy", x_amz_copy_source=f"{bucket}/private") == 403
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration={"RestrictPublicBuckets": True})
    assert status("GET", "/open/a") == 403


def test_the_status_of_a_policy_says_whether_it_is_public(s3, bucket):
    assert not s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"]["IsPublic"]
    publish(s3, bucket, allow("s3:GetObject", f"arn:aws:s3:::{bucket}/*"))
    assert s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"]["IsPublic"]


def test_a_website_serves_index_and_error_documents_and_redirects(cluster, s3, bucket):
    page = lambda path, **headers: request(cluster, "GET", path, Host=f"{bucket}.s3-website.localhost", **headers)
    assert (page("/").status, b"NoSuchWebsiteConfiguration" in page("/").data) == (404, True)
    for key in ("index.html", "docs/index.html", "error.html"):
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode(), ContentType="text/html")
    s3.put_object(Bucket=bucket, Key="moved", WebsiteRedirectLocation="/docs/")
    rule = {"Condition": {"KeyPrefixEquals": "old/"}, "Redirect": {"ReplaceKeyPrefixWith": "docs/"}}
    s3.put_bucket_website(
        Bucket=bucket,
        WebsiteConfiguration={
            "IndexDocument": {"Suffix": "index.html"},
            "ErrorDocument": {"Key": "error.html"},
            "RoutingRules": [rule],
        },
    )
    assert page("/").status == 403
    publish(s3, bucket, allow("s3:GetObject", f"arn:aws:s3:::{bucket}/*"))
    for path, status, body in [
        ("/", 200, b"index.html"),
        ("/docs/?from=mail", 200, b"docs/index.html"),
        ("/missing", 404, b"error.html"),
    ]:
        response = page(path)
        assert (response.status, response.data, response.headers["Content-Type"]) == (status, body, "text/html")
    for path, status, location in [
        ("/docs", 302, "/docs/"),
        ("/moved", 301, "/docs/"),
        ("/old/a", 301, f"http://{bucket}.s3-website.localhost/docs/a"),
    ]:
        response = page(path)
        assert (response.status, response.headers["Location"]) == (status, location)
    assert page("/", If_None_Match=page("/").headers["ETag"]).status == 304


@pytest.mark.parametrize("key", ["./out/a", "out/../a", "..", "out/."])
def test_dots_in_a_key_are_ordinary_characters(s3, bucket, key):
    s3.put_object(Bucket=bucket, Key=key, Body=b"dots")
    s3.copy_object(Bucket=bucket, Key="copy", CopySource={"Bucket": bucket, "Key": key})
    assert {one["Key"] for one in s3.list_objects_v2(Bucket=bucket)["Contents"]} == {key, "copy"}
    assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == b"dots"
    s3.delete_object(Bucket=bucket, Key=key)
    assert error_of(s3.get_object, Bucket=bucket, Key=key)[0] == "NoSuchKey"


def test_idle_forms_hold_no_memory(cluster, s3, bucket):
    publish(s3, bucket, allow("s3:PutObject", f"arn:aws:s3:::{bucket}/*"))
    part = lambda name: f'--b\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n'
    idle = [http.client.HTTPConnection(urllib.parse.urlsplit(cluster.info["endpoint"]).netloc) for _ in range(200)]
    for number, connection in enumerate(idle):
        start = part("key") + ("k\r\n" + part("file") if number % 2 else "")
        connection.request(
            "POST", f"/{bucket}", start, {"Content-Type": "multipart/form-data; boundary=b", "Content-Length": "1000"}
        )
    assert post(cluster, {"url": f"/{bucket}", "fields": {"key": "k"}}).status == 204
    for connection in idle:
        connection.close()


def test_a_presigned_url_works_over_http2(s3, bucket):
    s3.put_object(Bucket=bucket, Key="a", Body=b"content")
    url = s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "a"})
    command = ["curl", "--silent", "--noproxy", "*", "--http2-prior-knowledge", "--write-out", " %{http_version}", url]
    assert subprocess.run(command, capture_output=True, timeout=60, check=True).stdout == b"content 2"


def test_a_rejection_names_the_region_of_the_bucket(cluster, s3, bucket):
    for method, path, host in [
        ("HEAD", f"/{bucket}", {}),
        ("GET", f"/{bucket}", {}),
        ("HEAD", "/", {"Host": f"{bucket}.s3.localhost"}),
    ]:
        response = request(cluster, method, path, **host)
        assert (response.status, response.headers["x-amz-bucket-region"]) == (403, s3.meta.region_name)


def test_responses_to_head_have_no_body_over_http2(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="a", Body=b"content")

    def head(url):
        command = ["curl", "--silent", "--noproxy", "*", "--http2-prior-knowledge", "--head", url]
        return subprocess.run(command, capture_output=True, timeout=60, check=True).stdout

    assert b"content-length: 7\r\n" in head(s3.generate_presigned_url("head_object", {"Bucket": bucket, "Key": "a"}))
    assert head(f"{cluster.info['endpoint']}/{bucket}/a").startswith(b"HTTP/2 403")
    assert head(f"{cluster.info['endpoint']}/2015-03-31/functions").startswith(b"HTTP/2 4")


def control_client(cluster, credentials):
    """Returns a client of S3 Control. It signs the host `ACCOUNT.localhost`, and connects without DNS."""
    port = urllib.parse.urlsplit(cluster.info["endpoint"]).port
    client = Principal.session.client(
        "s3control",
        endpoint_url=f"http://localhost:{port}",
        region_name=cluster.info["region"],
        aws_access_key_id=credentials["AccessKeyId"],
        aws_secret_access_key=credentials["SecretAccessKey"],
    )

    def connect_directly(request, **_):
        url = urllib.parse.urlsplit(request.url)
        request.headers["Host"] = url.netloc
        request.url = url._replace(netloc=f"127.0.0.1:{port}").geturl()

    client.meta.events.register("before-send", connect_directly)
    return client


def test_create_bucket_and_s3_control_set_the_tags_of_a_bucket(cluster, s3, name):
    tags = lambda **pairs: [{"Key": key, "Value": value} for key, value in pairs.items()]
    is_prod = {"StringEquals": {"aws:RequestTag/env": "prod"}}
    user = create_user(cluster, allow("s3:*"), deny("s3:*", Condition=is_prod))
    create = lambda client, **pairs: error_of(
        client.create_bucket, Bucket=name, CreateBucketConfiguration={"Tags": tags(**pairs)}
    )
    assert create(user.s3, env="prod")[0] == "AccessDenied"
    assert "s3:TagResource" in create(create_user(cluster, allow("s3:CreateBucket")).s3, env="test")[1]
    assert create(user.s3, env="test", team="a") == ("", "")
    assert s3.get_bucket_tagging(Bucket=name)["TagSet"] == tags(env="test", team="a")

    control = control_client(cluster, user.credentials)
    target = {"AccountId": ACCOUNT, "ResourceArn": f"arn:aws:s3:::{name}"}
    control.tag_resource(**target, Tags=tags(team="b", tier="1"))
    assert control.list_tags_for_resource(**target)["Tags"] == tags(env="test", team="b", tier="1")
    assert error_of(control.tag_resource, **target, Tags=tags(env="prod"))[0] == "AccessDenied"
    control.untag_resource(**target, TagKeys=["env", "team", "tier"])
    assert control.list_tags_for_resource(**target)["Tags"] == []
    for client, changed, code in [
        (control, {"ResourceArn": f"arn:aws:s3:::{name}-missing"}, "NoSuchResource"),
        (control, {"AccountId": "999999999999"}, "AccessDenied"),
        (control_client(cluster, create_user(cluster, allow("s3:Get*")).credentials), {}, "AccessDenied"),
    ]:
        assert error_of(client.list_tags_for_resource, **{**target, **changed})[0] == code


def test_public_acls_grant_reading_where_the_bucket_allows_them(cluster, s3, bucket):
    status = lambda path, method="GET": request(cluster, method, f"/{bucket}{path}").status
    put = lambda key, **members: error_of(s3.put_object, Bucket=bucket, Key=key, Body=b"content", **members)[0]
    own = lambda value: s3.put_bucket_ownership_controls(
        Bucket=bucket, OwnershipControls={"Rules": [{"ObjectOwnership": value}]}
    )
    assert [put("private", ACL="private"), put("owned", ACL="bucket-owner-full-control")] == ["", ""]
    begin = lambda: error_of(s3.create_multipart_upload, Bucket=bucket, Key="parts", ACL="public-read")[0]
    assert put("put", ACL="public-read") == begin() == "AccessControlListNotSupported"
    own("ObjectWriter")
    assert put("put", ACL="public-read") == begin() == "AccessDenied"
    s3.delete_public_access_block(Bucket=bucket)

    public = {"Bucket": bucket, "ACL": "public-read"}
    assert [put("put", ACL="public-read"), put("signed", ACL="authenticated-read"), put("later")] == ["", "", ""]
    assert put("granted", GrantRead='uri="http://acs.amazonaws.com/groups/global/AllUsers"') == ""
    s3.put_object_acl(**public, Key="later")
    s3.copy_object(**public, Key="copy", CopySource=f"{bucket}/private")
    s3.copy_object(Bucket=bucket, Key="private-copy", CopySource=f"{bucket}/put")
    upload = {
        "Bucket": bucket,
        "Key": "parts",
        "UploadId": s3.create_multipart_upload(**public, Key="parts")["UploadId"],
    }
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"content")["ETag"]}
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    acl = {"acl": "public-read"}
    assert post(cluster, s3.generate_presigned_post(bucket, "form", acl, [acl]), b"content").status == 204
    for key in ("put", "granted", "later", "copy", "parts", "form"):
        assert request(cluster, "GET", f"/{bucket}/{key}").data == b"content", key
    for path in ("", "/private", "/owned", "/signed", "/private-copy", "/missing", "/put?acl", "/put?tagging"):
        assert status(path) == 403, path
    assert [status("/put", method) for method in ("HEAD", "PUT", "DELETE")] == [200, 403, 403]
    assert create_user(cluster).s3.get_object(Bucket=bucket, Key="signed")["Body"].read() == b"content"
    assert error_of(create_user(cluster, deny("s3:*")).s3.get_object, Bucket=bucket, Key="put")[0] == "AccessDenied"

    s3.put_bucket_acl(**public)
    assert [status(""), status("?list-type=2"), status("/private"), status("?acl")] == [200, 200, 403, 403]
    s3.put_object_acl(Bucket=bucket, Key="later", ACL="private")
    assert put("copy") == ""
    s3.put_bucket_policy(
        Bucket=bucket, Policy=policy(deny("s3:GetObject", f"arn:aws:s3:::{bucket}/form", Principal="*"))
    )
    assert [status("/later"), status("/copy"), status("/form"), status("/put")] == [403, 403, 403, 200]
    for block, expected in [({"IgnorePublicAcls": True}, 403), ({"BlockPublicAcls": True}, 200)]:
        s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=block)
        assert [status("/put"), status("")] == [expected] * 2
    s3.put_bucket_acl(Bucket=bucket, ACL="private")
    own("BucketOwnerEnforced")
    assert [status("/put"), status("")] == [403, 403]


def test_a_page_that_the_cors_rules_allow_can_read_a_denial(cluster, s3, bucket):
    rule = {"AllowedOrigins": [PAGE], "AllowedMethods": ["GET"]}
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]})
    for method, origin, allowed in [("GET", PAGE, PAGE), ("GET", "https://other", None), ("PUT", PAGE, None)]:
        response = request(cluster, method, f"/{bucket}/private", Origin=origin)
        assert (response.status, response.getheader("Access-Control-Allow-Origin")) == (403, allowed)
    assert request(cluster, "OPTIONS", f"/{bucket}/private").status == 400
