"""The S3, DynamoDB and Kinesis servers of `hearth up`, through the gateway's one endpoint, by clients that know nothing
of them."""

import base64
import contextlib
import functools
import hashlib
import http.client
import json
import re
import select
import socket
import urllib.error
import urllib.parse
import urllib.request
import zlib

import boto3
import botocore.config
import pytest
from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from support.harness import Cluster, until

PART = 8 << 20


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(
        tmp_path_factory.mktemp("embedded"), extra=["--region", "eu-central-1", "--account-id", "123456789012"]
    ) as cluster:
        yield cluster


def code(call, **members):
    """The error of a call: its code and the status."""
    with pytest.raises(ClientError) as caught:
        call(**members)
    response = caught.value.response
    return response["Error"]["Code"], response["ResponseMetadata"]["HTTPStatusCode"]


def make(s3, name):
    s3.create_bucket(Bucket=name, CreateBucketConfiguration={"LocationConstraint": "eu-central-1"})


def upload_in_parts(s3, place, pieces, **options):
    """Returns the response of the completion."""
    upload = {**place, "UploadId": s3.create_multipart_upload(**place, **options)["UploadId"]}
    algorithm = {name: value for name, value in options.items() if name == "ChecksumAlgorithm"}
    parts = []
    for number, piece in enumerate(pieces, 1):
        sent = s3.upload_part(**upload, **algorithm, PartNumber=number, Body=piece)
        checksum = {f"Checksum{name}": sent[f"Checksum{name}"] for name in algorithm.values()}
        parts.append({"PartNumber": number, "ETag": sent["ETag"], **checksum})
    return s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})


def bucket_policy(effect, principal, action, resource):
    statement = {"Effect": effect, "Principal": {"AWS": principal}, "Action": action, "Resource": resource}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def test_objects_are_written_read_listed_and_deleted(s3):
    make(s3, "objects")
    assert code(s3.create_bucket, Bucket="objects") == ("BucketAlreadyOwnedByYou", 409)
    assert s3.get_bucket_location(Bucket="objects")["LocationConstraint"] == "eu-central-1"
    keys = ["a/1", "a/2", "a/ü +&?#%.txt", "b", "c/d/e"]
    for key in keys:
        s3.put_object(
            Bucket="objects",
            Key=key,
            Body=key.encode(),
            ContentType="text/plain",
            Metadata={"who": "me"},
            Tagging="x=1&y=2",
        )
    read = s3.get_object(Bucket="objects", Key=keys[2])
    assert read["Body"].read().decode() == keys[2]
    assert (read["ContentType"], read["Metadata"], read["TagCount"]) == ("text/plain", {"who": "me"}, 2)
    assert read["ETag"] == f'"{hashlib.md5(keys[2].encode()).hexdigest()}"'
    part = s3.get_object(Bucket="objects", Key="c/d/e", Range="bytes=2-3")
    assert (part["Body"].read(), part["ContentRange"]) == (b"d/", "bytes 2-3/5")
    etag = s3.head_object(Bucket="objects", Key="b")["ETag"]
    for read in (s3.get_object, s3.head_object):
        with pytest.raises(ClientError) as caught:
            read(Bucket="objects", Key="b", IfNoneMatch=etag)
        head = caught.value.response["ResponseMetadata"]
        assert (head["HTTPStatusCode"], head["HTTPHeaders"]["etag"]) == (304, etag)
    assert code(s3.put_object, Bucket="objects", Key="b", Body=b"", IfNoneMatch="*") == ("PreconditionFailed", 412)
    assert code(s3.get_object, Bucket="objects", Key="none") == ("NoSuchKey", 404)
    assert code(s3.head_object, Bucket="none-such", Key="none")[1] == 404

    pages = s3.get_paginator("list_objects_v2").paginate(Bucket="objects", PaginationConfig={"PageSize": 2})
    assert [found["Key"] for page in pages for found in page["Contents"]] == keys
    for listed in (s3.list_objects_v2, s3.list_objects):
        page = listed(Bucket="objects", Delimiter="/", MaxKeys=2)
        assert [prefix["Prefix"] for prefix in page["CommonPrefixes"]] == ["a/"]
        assert [found["Key"] for found in page["Contents"]] == ["b"]
        assert page["IsTruncated"]
        assert "Delimiter" not in listed(Bucket="objects", Delimiter="")
    rest = s3.list_objects(Bucket="objects", Delimiter="/", Marker="a/")
    assert [prefix["Prefix"] for prefix in rest["CommonPrefixes"]] == ["c/"]

    s3.copy_object(Bucket="objects", Key="copy", CopySource={"Bucket": "objects", "Key": keys[2]})
    assert s3.get_object_tagging(Bucket="objects", Key="copy")["TagSet"] == [
        {"Key": "x", "Value": "1"},
        {"Key": "y", "Value": "2"},
    ]
    copy = {"Bucket": "objects", "Key": "copy", "CopySource": {"Bucket": "objects", "Key": keys[0]}}
    assert code(s3.copy_object, IfNoneMatch="*", **copy) == ("PreconditionFailed", 412)
    assert s3.head_object(Bucket="objects", Key="copy")["TagCount"] == 2
    with pytest.raises(s3.exceptions.ClientError) as refused:
        s3.put_object(Bucket="objects", Key="class", StorageClass="OUTPOSTS")
    assert refused.value.response["Error"]["StorageClassRequested"] == "OUTPOSTS"
    assert code(s3.delete_bucket, Bucket="objects") == ("BucketNotEmpty", 409)
    deleted = s3.delete_objects(Bucket="objects", Delete={"Objects": [{"Key": key} for key in [*keys, "copy", "none"]]})
    assert len(deleted["Deleted"]) == 7 and "Errors" not in deleted
    s3.delete_bucket(Bucket="objects")
    assert "objects" not in [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]


@pytest.mark.parametrize("size", [2, PART])
def test_a_rejected_upload_is_read_to_its_end_and_keeps_its_connection(s3, size):
    url = urllib.parse.urlsplit(s3.generate_presigned_url("put_object", {"Bucket": "missing", "Key": "k"}))
    with contextlib.closing(http.client.HTTPConnection(url.netloc)) as connection:
        for _ in range(2):
            connection.request("PUT", f"{url.path}?{url.query}", b"x", {"Content-Length": size})
            assert not select.select([connection.sock], [], [], 0.2)[0], "the response came before the body's end"
            connection.send(bytes(size - 1))
            response = connection.getresponse()
            assert b"NoSuchBucket" in response.read() and not response.will_close


def test_a_large_object_is_sent_in_parts_and_read_by_a_presigned_url(cluster, s3, tmp_path):
    make(s3, "large")
    content = hashlib.shake_128(b"x").digest(1 << 20) * 50
    (tmp_path / "sent").write_bytes(content)
    config = boto3.s3.transfer.TransferConfig(multipart_threshold=PART, multipart_chunksize=PART)
    s3.upload_file(str(tmp_path / "sent"), "large", "dir/object", Config=config)
    assert s3.head_object(Bucket="large", Key="dir/object")["ETag"].endswith('-7"')
    url = s3.generate_presigned_url("get_object", {"Bucket": "large", "Key": "dir/object"}, ExpiresIn=60)
    with urllib.request.urlopen(url) as response:
        assert response.read() == content
    url = s3.generate_presigned_url("put_object", {"Bucket": "large", "Key": "put"}, ExpiresIn=60)
    urllib.request.urlopen(urllib.request.Request(url, data=b"by URL", method="PUT")).close()
    assert s3.get_object(Bucket="large", Key="put")["Body"].read() == b"by URL"

    upload = s3.create_multipart_upload(Bucket="large", Key="left")["UploadId"]
    s3.upload_part(Bucket="large", Key="left", UploadId=upload, PartNumber=1, Body=b"part")
    assert [found["Key"] for found in s3.list_multipart_uploads(Bucket="large")["Uploads"]] == ["left"]
    s3.abort_multipart_upload(Bucket="large", Key="left", UploadId=upload)
    assert code(s3.list_parts, Bucket="large", Key="left", UploadId=upload) == ("NoSuchUpload", 404)


def test_the_completion_of_an_upload_can_be_repeated_until_its_object_is_replaced(s3):
    make(s3, "repeated")
    s3.put_bucket_versioning(Bucket="repeated", VersioningConfiguration={"Status": "Enabled"})
    place = {"Bucket": "repeated", "Key": "k"}
    upload = {**place, "UploadId": s3.create_multipart_upload(**place)["UploadId"]}
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"part")["ETag"]}

    def complete(**changed):
        response = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{**part, **changed}]})
        return response["ETag"], response["VersionId"]

    assert complete() == complete()
    assert len(s3.list_object_versions(Bucket="repeated")["Versions"]) == 1
    assert code(complete, ETag="0" * 32) == ("NoSuchUpload", 404)
    s3.put_object(**place, Body=b"newer")
    assert code(complete) == ("NoSuchUpload", 404)


def test_system_headers_are_returned_as_they_were_sent(s3, name):
    make(s3, name)
    place, disposition = {"Bucket": name, "Key": "k"}, 'attachment; filename="Ü %41.txt"'
    options = {"ContentDisposition": disposition, "ContentType": "text/plain; name=Ü"}

    def header(wanted, key="k", read=s3.head_object, **more):
        return read(Bucket=name, Key=key, **more)["ResponseMetadata"]["HTTPHeaders"][wanted].encode("latin-1")

    s3.put_object(**place, **options)
    upload_in_parts(s3, {**place, "Key": "parts"}, [b"part"], **options)
    s3.copy_object(Bucket=name, Key="kept", CopySource=place)
    s3.copy_object(Bucket=name, Key="replaced", CopySource=place, MetadataDirective="REPLACE", **options)
    for read in (s3.get_object, s3.head_object):
        for key in ("k", "parts", "kept", "replaced"):
            assert header("content-disposition", key, read) == disposition.encode()
            assert header("content-type", key, read) == options["ContentType"].encode()
        assert header("content-disposition", read=read, ResponseContentDisposition="Ü") == "Ü".encode()

    # Browsers send Latin-1, and boto3 cannot send an `Expires` that is not a date.
    headers = {"Content-Disposition": disposition.encode("latin-1"), "Expires": "0"}
    url = s3.generate_presigned_url("put_object", place)
    urllib.request.urlopen(urllib.request.Request(url, headers=headers, method="PUT")).close()
    with urllib.request.urlopen(s3.generate_presigned_url("get_object", place)) as response:
        assert (response.headers["Content-Disposition"], response.headers["Expires"]) == (disposition, "0")


def test_the_location_of_a_completed_upload_is_a_url(cluster, s3, name):
    make(s3, name)
    completed = upload_in_parts(s3, {"Bucket": name, "Key": "a/ü &.txt"}, [b"part"])
    assert completed["Location"] == f"{cluster.info['endpoint']}/{name}/a%2F%C3%BC%20%26.txt"


@pytest.mark.parametrize("kind", ["FULL_OBJECT", "COMPOSITE"])
def test_the_checksums_of_an_upload_in_parts_are_verified(s3, name, kind):
    make(s3, name)
    place, pieces = {"Bucket": name, "Key": "k"}, [bytes(range(256)) * (PART // 256), b"the end"]
    crc = lambda data: zlib.crc32(data).to_bytes(4, "big")
    text = lambda digest: base64.b64encode(digest).decode()
    whole = text(crc(b"".join(pieces if kind == "FULL_OBJECT" else map(crc, pieces))))
    place["UploadId"] = s3.create_multipart_upload(**place, ChecksumAlgorithm="CRC32", ChecksumType=kind)["UploadId"]
    parts = []
    for number, piece in enumerate(pieces, 1):
        etag = s3.upload_part(**place, PartNumber=number, Body=piece, ChecksumAlgorithm="CRC32")["ETag"]
        parts.append({"PartNumber": number, "ETag": etag, "ChecksumCRC32": text(crc(piece))})

    def complete(parts, checksum):
        listed = {"MultipartUpload": {"Parts": parts}, "ChecksumType": kind, "ChecksumCRC32": checksum}
        return s3.complete_multipart_upload(**place, **listed)["ChecksumCRC32"]

    assert code(lambda: complete(parts, "AAAAAA==")) == ("BadDigest", 400)
    assert code(lambda: complete([parts[0], {**parts[1], "ChecksumCRC32": "AAAAAA=="}], whole)) == ("InvalidPart", 400)
    assert code(lambda: complete([parts[0], {**parts[1], "ChecksumMD5": "AA=="}], whole)) == ("InvalidRequest", 400)
    assert complete(parts, whole) == (whole if kind == "FULL_OBJECT" else f"{whole}-2")
    assert s3.get_object(Bucket=name, Key="k")["Body"].read() == b"".join(pieces)
    assert code(s3.put_object, Bucket=name, Key="k", Body=b"", ContentMD5="MTIz") == ("InvalidDigest", 400)
    assert code(s3.create_multipart_upload, Bucket=name, Key="a\x01") == ("InvalidArgument", 400)


@pytest.mark.parametrize("kind", ["FULL_OBJECT", "COMPOSITE"])
def test_a_part_is_read_with_its_own_checksum(s3, name, kind):
    make(s3, name)
    place, pieces = {"Bucket": name, "Key": "k"}, [bytes(PART), b"the end"]
    crcs = [base64.b64encode(zlib.crc32(piece).to_bytes(4, "big")).decode() for piece in pieces]
    upload_in_parts(s3, place, pieces, ChecksumAlgorithm="CRC32", ChecksumType=kind)
    for read in (s3.get_object, s3.head_object):
        part = read(**place, PartNumber=2, ChecksumMode="ENABLED")
        assert (part.get("ChecksumCRC32"), part.get("ChecksumType"), part["PartsCount"]) == (crcs[1], kind, 2)
    assert "ChecksumCRC32" not in s3.head_object(**place, Range="bytes=0-1", ChecksumMode="ENABLED")
    listed = s3.get_object_attributes(**place, ObjectAttributes=["ObjectParts"], PartNumberMarker=1)["ObjectParts"]
    described = [{"PartNumber": 2, "Size": 7, "ChecksumCRC32": crcs[1]}] if kind == "COMPOSITE" else None
    assert (listed["TotalPartsCount"], listed.get("Parts")) == (2, described)
    assert code(s3.get_object, **place, PartNumber=0) == ("InvalidArgument", 400)
    assert code(s3.get_object_attributes, **place, ObjectAttributes=["Color"]) == ("InvalidArgument", 400)


def test_a_checksum_after_the_body_is_verified(cluster, name):
    s3 = cluster.client(service="s3")
    make(s3, name)
    place = {"Bucket": name, "Key": "k"}
    upload = s3.create_multipart_upload(**place)["UploadId"]

    def use_trailer(request_algorithm, **_):
        request_algorithm["in"] = "trailer"

    # boto3 does this by itself over TLS.
    s3.meta.events.register("before-call.s3", lambda context, **_: use_trailer(**context["checksum"]))
    sent = {**place, "Body": b"text", "ChecksumAlgorithm": "SHA256"}
    for response in (s3.put_object(**sent), s3.upload_part(**sent, UploadId=upload, PartNumber=1)):
        assert response.get("ChecksumSHA256") == base64.b64encode(hashlib.sha256(b"text").digest()).decode()

    def corrupt(request, **_):
        request.body = request.body.read().replace(b"next", b"nest")
        request.headers["Content-Length"] = str(len(request.body))
        del request.headers["Transfer-Encoding"]

    s3.meta.events.register("before-send.s3.PutObject", corrupt)
    for algorithm in ("CRC32", "SHA1", "SHA256"):
        assert code(s3.put_object, **place, Body=b"next", ChecksumAlgorithm=algorithm) == ("BadDigest", 400)
    assert cluster.client(service="s3").get_object(**place)["Body"].read() == b"text"


def put_signed_chunks(cluster, path, chunks, length, forged=None):
    """Uploads as the SDK for Java does without TLS, with a wrong signature for the chunk `forged`. Returns the response."""
    info = cluster.info
    headers = {"Content-Encoding": "aws-chunked", "x-amz-content-sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"}
    if length is not None:
        headers["x-amz-decoded-content-length"] = str(length)
    s3 = cluster.client(service="s3")
    request = AWSRequest("PUT", s3.meta.endpoint_url + path, headers)
    signer = SigV4Auth(Credentials(info["access_key_id"], info["secret_access_key"]), "s3", s3.meta.region_name)
    signer.add_auth(request)

    body, signature = b"", request.headers["Authorization"].rpartition("=")[2]
    for index, chunk in enumerate([*chunks, b""]):
        digests = [hashlib.sha256(data).hexdigest() for data in (b"", chunk + b"x" * (index == forged))]
        scope = [request.context["timestamp"], signer.credential_scope(request)]
        signature = signer.signature("\n".join(["AWS4-HMAC-SHA256-PAYLOAD", *scope, signature, *digests]), request)
        body += f"{len(chunk):x};chunk-signature={signature}\r\n".encode() + chunk + b"\r\n"
    with contextlib.closing(http.client.HTTPConnection(urllib.parse.urlsplit(request.url).netloc)) as connection:
        connection.request("PUT", path, body, dict(request.headers))
        response = connection.getresponse()
        return response.status, "".join(re.findall("<Code>(.*)</Code>", response.read().decode()))


@pytest.mark.parametrize("gateways", [1, 2], ids=["in the gateway", "in its own process"])
def test_a_chunked_upload_is_stored_only_after_all_checks(tmp_path, gateways):
    with Cluster(tmp_path, gateways=gateways) as cluster:
        s3, put = cluster.client(service="s3"), functools.partial(put_signed_chunks, cluster, "/chunks/k")
        s3.create_bucket(Bucket="chunks")
        for chunks in ([], [b"ab", b"cd"]):
            assert put(chunks, 2 * len(chunks)) == (200, "")
            assert s3.get_object(Bucket="chunks", Key="k")["Body"].read() == b"".join(chunks)

        for forged in range(3):
            assert put([b"12", b"34"], 4, forged) == (403, "SignatureDoesNotMatch")
        assert put([], 0, forged=0) == (403, "SignatureDoesNotMatch")
        for length in (0, 2, 3, 5):
            assert put([b"12", b"34"], length) == (400, "IncompleteBody")
        assert put([b"12", b"34"], None) == (411, "MissingContentLength")
        assert s3.get_object(Bucket="chunks", Key="k")["Body"].read() == b"abcd"


def test_a_checksum_that_cannot_be_verified_is_rejected(s3, name):
    make(s3, name)
    checksum = base64.b64encode(hashlib.sha512(b"other").digest()).decode()
    assert code(s3.put_object, Bucket=name, Key="k", Body=b"text", ChecksumSHA512=checksum) == ("InvalidRequest", 400)


def test_a_composite_checksum_needs_consecutive_parts(s3, name):
    make(s3, name)
    place = {"Bucket": name, "Key": "k", "ChecksumAlgorithm": "CRC32"}
    upload = {"Bucket": name, "Key": "k", "UploadId": s3.create_multipart_upload(**place)["UploadId"]}
    sent = s3.upload_part(**upload, PartNumber=2, Body=b"part")
    listed = {"Parts": [{"PartNumber": 2, "ETag": sent["ETag"], "ChecksumCRC32": sent["ChecksumCRC32"]}]}
    assert code(s3.complete_multipart_upload, **upload, MultipartUpload=listed) == ("InvalidPartOrder", 400)
    assert code(s3.create_multipart_upload, **place, ChecksumType="OTHER") == ("InvalidRequest", 400)


def test_an_index_key_that_is_too_large_is_rejected(cluster, name):
    db = cluster.client(service="dynamodb")
    keys = [{"AttributeName": "id", "KeyType": "HASH"}, {"AttributeName": "sort", "KeyType": "RANGE"}]
    db.create_table(
        TableName=name,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=keys[:1],
        AttributeDefinitions=[{"AttributeName": one, "AttributeType": "S"} for one in ("id", "sort")],
        GlobalSecondaryIndexes=[{"IndexName": "sorted", "KeySchema": keys, "Projection": {"ProjectionType": "ALL"}}],
    )
    put = lambda length: db.put_item(TableName=name, Item={"id": {"S": "a"}, "sort": {"S": "x" * length}})
    put(1024)
    assert code(put, length=1025) == ("ValidationException", 400)
    assert [len(item["sort"]["S"]) for item in db.scan(TableName=name, IndexName="sorted")["Items"]] == [1024]


def test_a_bucket_may_be_part_of_the_host(cluster, s3, monkeypatch):
    make(s3, "by-host")
    # Not every resolver knows the names below localhost.
    resolve = socket.getaddrinfo
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda host, *more, **named: resolve(host.removeprefix("by-host."), *more, **named)
    )
    port = cluster.info["endpoint"].rsplit(":", 1)[1]
    by_host = cluster.client(f"http://localhost:{port}", "s3", s3={"addressing_style": "virtual"})
    by_host.put_object(Bucket="by-host", Key="k", Body=b"v")
    assert s3.get_object(Bucket="by-host", Key="k")["Body"].read() == b"v"
    completed = upload_in_parts(by_host, {"Bucket": "by-host", "Key": "parts"}, [b"v"])
    assert completed["Location"] == f"http://by-host.localhost:{port}/parts"


def test_a_page_may_send_what_the_rules_of_the_bucket_allow(s3):
    make(s3, "pages")
    rule = {"AllowedMethods": ["PUT"], "AllowedOrigins": ["https://*.example"], "AllowedHeaders": ["content-type"]}
    s3.put_bucket_cors(Bucket="pages", CORSConfiguration={"CORSRules": [rule]})
    url = s3.generate_presigned_url("put_object", {"Bucket": "pages", "Key": "k"}, ExpiresIn=60)

    def send(method, origin, **headers):
        request = urllib.request.Request(url, method=method, headers={"Origin": origin, **headers})
        try:
            with urllib.request.urlopen(request) as response:
                return response.status, response.headers["Access-Control-Allow-Origin"]
        except urllib.error.HTTPError as error:
            return error.code, error.headers["Access-Control-Allow-Origin"]

    page = "https://a.example"
    asks = {"Access-Control-Request-Method": "PUT", "Access-Control-Request-Headers": "content-type"}
    assert send("OPTIONS", page, **asks) == (200, page)
    assert send("OPTIONS", "https://elsewhere", **asks) == (403, None)
    assert send("PUT", page) == (200, page)


def test_versions_are_kept_where_a_bucket_has_them(s3):
    make(s3, "versions")
    s3.put_object(Bucket="versions", Key="k", Body=b"0")
    s3.put_bucket_versioning(Bucket="versions", VersioningConfiguration={"Status": "Enabled"})
    first = s3.put_object(Bucket="versions", Key="k", Body=b"1")["VersionId"]
    s3.put_object(Bucket="versions", Key="k", Body=b"2")
    marker = s3.delete_object(Bucket="versions", Key="k")
    assert marker["DeleteMarker"]
    assert code(s3.get_object, Bucket="versions", Key="k") == ("NoSuchKey", 404)
    assert "Contents" not in s3.list_objects_v2(Bucket="versions")
    read = {
        version: s3.get_object(Bucket="versions", Key="k", VersionId=version)["Body"].read()
        for version in (first, "null")
    }
    assert read == {first: b"1", "null": b"0"}
    pages = s3.get_paginator("list_object_versions").paginate(Bucket="versions", PaginationConfig={"PageSize": 1})
    pages = list(pages)
    assert [found["IsLatest"] for page in pages for found in page.get("DeleteMarkers", [])] == [True]
    found = [found["VersionId"] for page in pages for found in page.get("Versions", [])]
    assert len(found) == 3 and found[1:] == [first, "null"]
    s3.delete_object(Bucket="versions", Key="k", VersionId=marker["VersionId"])
    assert s3.get_object(Bucket="versions", Key="k")["Body"].read() == b"2"
    # The place where a page ended is known after its versions are gone.
    for page in s3.get_paginator("list_object_versions").paginate(Bucket="versions", PaginationConfig={"PageSize": 1}):
        for version in page["Versions"]:
            s3.delete_object(Bucket="versions", Key="k", VersionId=version["VersionId"])
    s3.delete_bucket(Bucket="versions")


def test_a_read_of_a_deleted_object_names_its_marker(s3, name):
    make(s3, name)
    s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    place = {"Bucket": name, "Key": "k"}
    marker = s3.delete_object(**place)["VersionId"]
    for version, status in [({}, 404), ({"VersionId": marker}, 405)]:
        with pytest.raises(ClientError) as caught:
            s3.head_object(**place, **version)
        head = caught.value.response["ResponseMetadata"]
        named = [head["HTTPHeaders"].get(f"x-amz-{name}") for name in ("delete-marker", "version-id")]
        assert (head["HTTPStatusCode"], named) == (status, ["true", marker])
    s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Suspended"})
    assert "VersionId" not in upload_in_parts(s3, place, [b"part"])


def test_each_object_of_a_deletion_may_have_a_condition(s3, name):
    make(s3, name)
    etag = [s3.put_object(Bucket=name, Key=key, Body=b"1")["ETag"] for key in ("any", "other", "same")][0]
    conditions = {"any": "*", "other": "0" * 32, "same": etag, "none": "*"}
    objects = [{"Key": key, "ETag": condition} for key, condition in conditions.items()]
    errors = s3.delete_objects(Bucket=name, Delete={"Objects": objects}).get("Errors", [])
    assert {one["Key"]: one["Code"] for one in errors} == {"other": "PreconditionFailed", "none": "NoSuchKey"}
    assert [found["Key"] for found in s3.list_objects_v2(Bucket=name)["Contents"]] == ["other"]


def test_a_customers_key_and_a_lock_protect_an_object(s3):
    region = {"LocationConstraint": "eu-central-1"}
    s3.create_bucket(Bucket="locked", CreateBucketConfiguration=region, ObjectLockEnabledForBucket=True)
    place, key = {"Bucket": "locked", "Key": "k"}, {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    put = s3.put_object(**place, **key, Body=b"secret", ObjectLockLegalHoldStatus="ON")
    assert put["SSECustomerAlgorithm"] == "AES256" and "ServerSideEncryption" not in put
    assert s3.get_object(**place, **key, Range="bytes=1-2")["Body"].read() == b"ec"
    assert code(s3.get_object, **place) == ("InvalidRequest", 400)
    version = {**place, "VersionId": put["VersionId"]}
    assert code(s3.delete_object, **version) == ("AccessDenied", 403)
    s3.put_object_legal_hold(**version, LegalHold={"Status": "OFF"})
    s3.delete_object(**version)
    assert s3.put_object(**place, Body=b"")["ServerSideEncryption"] == "AES256"


def test_only_a_bypass_changes_the_mode_of_a_retention(s3, name):
    s3.create_bucket(
        Bucket=name, ObjectLockEnabledForBucket=True, CreateBucketConfiguration={"LocationConstraint": "eu-central-1"}
    )
    place, end = {"Bucket": name, "Key": "k"}, "2100-01-01T00:00:00Z"
    s3.put_object(**place, ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=end)
    change = {**place, "Retention": {"Mode": "COMPLIANCE", "RetainUntilDate": end}}
    assert code(s3.put_object_retention, **change) == ("AccessDenied", 403)
    s3.put_object_retention(**change, BypassGovernanceRetention=True)


def test_settings_of_buckets_are_read_back(s3):
    make(s3, "settings")
    place = {"Bucket": "settings"}
    assert s3.get_public_access_block(**place)["PublicAccessBlockConfiguration"]["BlockPublicAcls"]
    assert s3.get_bucket_ownership_controls(**place)["OwnershipControls"]["Rules"] == [
        {"ObjectOwnership": "BucketOwnerEnforced"}
    ]
    assert s3.get_bucket_acl(**place)["Grants"][0]["Permission"] == "FULL_CONTROL"
    [encryption] = s3.get_bucket_encryption(**place)["ServerSideEncryptionConfiguration"]["Rules"]
    assert encryption["ApplyServerSideEncryptionByDefault"] == {"SSEAlgorithm": "AES256"}
    for read, missing in [
        (s3.get_bucket_policy, "NoSuchBucketPolicy"),
        (s3.get_bucket_cors, "NoSuchCORSConfiguration"),
        (s3.get_bucket_lifecycle_configuration, "NoSuchLifecycleConfiguration"),
        (s3.get_bucket_tagging, "NoSuchTagSet"),
        (s3.get_bucket_website, "NoSuchWebsiteConfiguration"),
        (s3.get_bucket_replication, "ReplicationConfigurationNotFoundError"),
    ]:
        assert code(read, **place) == (missing, 404)
    rules = [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]
    s3.put_bucket_cors(**place, CORSConfiguration={"CORSRules": rules})
    assert s3.get_bucket_cors(**place)["CORSRules"] == rules
    tags = [{"Key": "stage", "Value": "test"}]
    s3.put_bucket_tagging(**place, Tagging={"TagSet": tags})
    assert s3.get_bucket_tagging(**place)["TagSet"] == tags
    lifecycle = [{"ID": "old", "Status": "Enabled", "Filter": {"Prefix": ""}, "Expiration": {"Days": 3}}]
    s3.put_bucket_lifecycle_configuration(**place, LifecycleConfiguration={"Rules": lifecycle})
    assert s3.get_bucket_lifecycle_configuration(**place)["Rules"] == lifecycle
    policy = bucket_policy("Allow", "arn:aws:iam::123456789012:root", "s3:GetObject", "arn:aws:s3:::settings/*")
    s3.put_bucket_policy(**place, Policy=policy)
    assert s3.get_bucket_policy(**place)["Policy"] == policy
    assert code(s3.put_bucket_policy, **place, Policy="no JSON") == ("MalformedPolicy", 400)
    assert s3.get_bucket_notification_configuration(**place).keys() == {"ResponseMetadata"}
    s3.delete_bucket_cors(**place)
    assert code(s3.get_bucket_cors, **place) == ("NoSuchCORSConfiguration", 404)


def test_lifecycle_rules_have_unique_ids(s3, name):
    make(s3, name)
    rule = {"Status": "Enabled", "Filter": {"Prefix": ""}, "Expiration": {"Days": 3}}
    put = lambda rules: s3.put_bucket_lifecycle_configuration(Bucket=name, LifecycleConfiguration={"Rules": rules})
    at_noon = {**rule, "Transitions": [{"Date": "2030-01-01T12:00:00Z", "StorageClass": "GLACIER"}]}
    for rules in ([{**rule, "ID": "x" * 256}], [{**rule, "ID": "same"}] * 2, [at_noon]):
        assert code(put, rules=rules) == ("InvalidArgument", 400)
    put([rule, {**rule, "ID": "own"}, rule])
    ids = [stored["ID"] for stored in s3.get_bucket_lifecycle_configuration(Bucket=name)["Rules"]]
    assert (ids[1], len(set(ids))) == ("own", 3)


def test_a_user_reaches_the_bucket_of_its_policy_alone(cluster, s3):
    for name in ("mine", "theirs"):
        make(s3, name)
    iam = cluster.client(service="iam")
    iam.create_user(UserName="reader")
    arns = ["arn:aws:s3:::mine", "arn:aws:s3:::mine/*"]
    policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": arns}]}
    iam.put_user_policy(UserName="reader", PolicyName="mine", PolicyDocument=json.dumps(policy))
    key = iam.create_access_key(UserName="reader")["AccessKey"]
    user = boto3.client(
        "s3",
        endpoint_url=cluster.info["endpoint"],
        region_name="eu-central-1",
        aws_access_key_id=key["AccessKeyId"],
        aws_secret_access_key=key["SecretAccessKey"],
        config=botocore.config.Config(retries={"max_attempts": 0}),
    )
    until(lambda: user.put_object(Bucket="mine", Key="k", Body=b"v"), "the policy is known")
    assert user.list_objects_v2(Bucket="mine")["KeyCount"] == 1
    assert code(user.put_object, Bucket="theirs", Key="k", Body=b"v") == ("AccessDenied", 403)
    assert code(user.list_objects_v2, Bucket="theirs") == ("AccessDenied", 403)

    # The policy of a bucket allows more than those of the user, and denies what they allow.
    reader = "arn:aws:iam::123456789012:user/reader"
    s3.put_bucket_policy(
        Bucket="theirs", Policy=bucket_policy("Allow", reader, "s3:PutObject", "arn:aws:s3:::theirs/*")
    )
    user.put_object(Bucket="theirs", Key="k", Body=b"v")
    assert code(user.list_objects_v2, Bucket="theirs") == ("AccessDenied", 403)
    s3.put_bucket_policy(Bucket="mine", Policy=bucket_policy("Deny", "*", "s3:PutObject", "arn:aws:s3:::mine/*"))
    assert code(user.put_object, Bucket="mine", Key="k", Body=b"v") == ("AccessDenied", 403)
    s3.delete_bucket_policy(Bucket="mine")
    user.put_object(Bucket="mine", Key="k", Body=b"v")


def test_tables_have_this_clusters_arns_and_a_stream(cluster):
    tables = cluster.client(service="dynamodb")
    key = [{"AttributeName": "id", "KeyType": "HASH"}, {"AttributeName": "at", "KeyType": "RANGE"}]
    tables.create_table(
        TableName="orders",
        KeySchema=key,
        BillingMode="PAY_PER_REQUEST",
        AttributeDefinitions=[
            {"AttributeName": "id", "AttributeType": "S"},
            {"AttributeName": "at", "AttributeType": "N"},
        ],
        StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"},
    )
    tables.get_waiter("table_exists").wait(TableName="orders", WaiterConfig={"Delay": 1})
    table = tables.describe_table(TableName="orders")["Table"]
    assert table["TableArn"] == "arn:aws:dynamodb:eu-central-1:123456789012:table/orders"
    tables.tag_resource(ResourceArn=table["TableArn"], Tags=[{"Key": "stage", "Value": "test"}])
    assert tables.list_tags_of_resource(ResourceArn=table["TableArn"])["Tags"] == [{"Key": "stage", "Value": "test"}]

    def item(at):
        return {"id": {"S": "a"}, "at": {"N": str(at)}, "TableArn": {"S": table["TableArn"]}}

    for at in range(3):
        tables.put_item(TableName="orders", Item=item(at))
    assert tables.get_item(TableName="orders", Key={"id": {"S": "a"}, "at": {"N": "1"}})["Item"] == item(1)
    found = tables.query(
        TableName="orders",
        KeyConditionExpression="id = :id AND #at > :at",
        ExpressionAttributeNames={"#at": "at"},
        ExpressionAttributeValues={":id": {"S": "a"}, ":at": {"N": "0"}},
    )
    assert found["Items"] == [item(1), item(2)]
    put = {"TableName": "orders", "Item": item(1), "ConditionExpression": "attribute_not_exists(id)"}
    assert code(tables.put_item, **put) == ("ConditionalCheckFailedException", 400)

    streams = cluster.client(service="dynamodbstreams")
    arn = table["LatestStreamArn"]
    assert arn.startswith(table["TableArn"] + "/stream/")
    assert [stream["StreamArn"] for stream in streams.list_streams(TableName="orders")["Streams"]] == [arn]
    [shard] = streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]
    iterator = streams.get_shard_iterator(StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON")[
        "ShardIterator"
    ]
    records = streams.get_records(ShardIterator=iterator)["Records"]
    assert [record["dynamodb"]["NewImage"] for record in records] == [item(at) for at in range(3)]
    assert {record["awsRegion"] for record in records} == {"eu-central-1"}


def test_records_of_kinesis_are_read_in_the_order_of_their_keys(cluster):
    kinesis = cluster.client(service="kinesis")
    kinesis.create_stream(StreamName="clicks", ShardCount=2)
    kinesis.get_waiter("stream_exists").wait(StreamName="clicks", WaiterConfig={"Delay": 1, "MaxAttempts": 180})
    put = kinesis.put_records(
        StreamName="clicks", Records=[{"Data": f"{at}".encode(), "PartitionKey": "a"} for at in range(3)]
    )
    assert put["FailedRecordCount"] == 0
    [shard] = {record["ShardId"] for record in put["Records"]}
    iterator = kinesis.get_shard_iterator(StreamName="clicks", ShardId=shard, ShardIteratorType="TRIM_HORIZON")[
        "ShardIterator"
    ]
    found = kinesis.get_records(ShardIterator=iterator, Limit=2)
    assert [record["Data"] for record in found["Records"]] == [b"0", b"1"]
    rest = kinesis.get_records(ShardIterator=found["NextShardIterator"])["Records"]
    assert [(record["Data"], record["SequenceNumber"]) for record in rest] == [
        (b"2", put["Records"][2]["SequenceNumber"])
    ]
    arn = kinesis.describe_stream_summary(StreamName="clicks")["StreamDescriptionSummary"]["StreamARN"]
    assert arn == "arn:aws:kinesis:eu-central-1:123456789012:stream/clicks"
    consumer = kinesis.register_stream_consumer(StreamARN=arn, ConsumerName="c")["Consumer"]["ConsumerARN"]
    events = kinesis.subscribe_to_shard(ConsumerARN=consumer, ShardId=shard, StartingPosition={"Type": "LATEST"})[
        "EventStream"
    ]
    kinesis.put_record(StreamName="clicks", Data=b"3", PartitionKey="a")
    assert next(record["Data"] for event in events for record in event["SubscribeToShardEvent"]["Records"]) == b"3"
    events.close()


def test_everything_is_there_after_a_restart(cluster, s3):
    make(s3, "kept")
    s3.put_object(Bucket="kept", Key="k", Body=b"kept")
    tables = cluster.client(service="dynamodb")
    key = {"id": {"S": "a"}, "at": {"N": "1"}}
    before = tables.get_item(TableName="orders", Key=key)["Item"]
    cluster.kill_everything()
    cluster.start()
    assert cluster.client(service="s3").get_object(Bucket="kept", Key="k")["Body"].read() == b"kept"
    assert cluster.client(service="dynamodb").get_item(TableName="orders", Key=key)["Item"] == before
    assert cluster.client(service="kinesis").list_streams()["StreamNames"] == ["clicks"]


def test_encryption_that_does_not_apply_is_rejected(cluster, s3, name):
    make(s3, name)
    place = {"Bucket": name, "Key": "k"}
    assert code(s3.put_object, **place, ServerSideEncryption="aes:kms") == ("InvalidArgument", 400)
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256", "KMSMasterKeyID": "alias/aws/s3"}}
    setting = {"Bucket": name, "ServerSideEncryptionConfiguration": {"Rules": [rule]}}
    assert code(s3.put_bucket_encryption, **setting) == ("InvalidArgument", 400)
    s3.put_object(**place, ServerSideEncryption="AES256")
    reader, header = cluster.client(service="s3"), {"x-amz-server-side-encryption": "AES256"}
    reader.meta.events.register("before-call.s3", lambda params, **_: params["headers"].update(header))
    assert code(reader.get_object, **place) == ("InvalidArgument", 400)


def test_a_key_with_a_control_character_does_not_fail_a_list(cluster, s3, name):
    make(s3, name)
    s3.put_object(Bucket=name, Key="a\x01b")
    # boto3 would ask for URL-encoded keys, which most clients do not.
    request = AWSRequest("GET", f"{cluster.info['endpoint']}/{name}?list-type=2")
    S3SigV4Auth(s3._get_credentials(), "s3", cluster.info["region"]).add_auth(request)
    with urllib.request.urlopen(urllib.request.Request(request.url, headers=dict(request.headers))) as response:
        assert b"<KeyCount>1</KeyCount>" in response.read()


def test_a_bucket_can_block_customer_keys(s3, name):
    def block(kind):
        rule = {
            "ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"},
            "BlockedEncryptionTypes": {"EncryptionType": [kind]},
        }
        s3.put_bucket_encryption(Bucket=name, ServerSideEncryptionConfiguration={"Rules": [rule]})

    make(s3, name)
    upload = {"Bucket": name, "Key": "k", "SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    block("SSE-C")
    assert code(s3.put_object, **upload) == ("AccessDenied", 403)
    assert code(block, kind="SSE-X") == ("MalformedXML", 400)
    block("NONE")
    assert s3.put_object(**upload)["SSECustomerAlgorithm"] == "AES256"


def test_a_table_returns_the_throughput_settings_of_its_indexes(cluster, name):
    dynamodb, key = cluster.client(service="dynamodb"), [{"AttributeName": "p", "KeyType": "HASH"}]
    dynamodb.create_table(
        TableName=name,
        AttributeDefinitions=[{"AttributeName": "p", "AttributeType": "S"}],
        KeySchema=key,
        BillingMode="PAY_PER_REQUEST",
        GlobalSecondaryIndexes=[{"IndexName": "index", "KeySchema": key, "Projection": {"ProjectionType": "ALL"}}],
    )
    limit = {"IndexName": "index", "OnDemandThroughput": {"MaxReadRequestUnits": 5}}
    dynamodb.update_table(TableName=name, GlobalSecondaryIndexUpdates=[{"Update": limit}])
    dynamodb.update_table(TableName=name, WarmThroughput={"ReadUnitsPerSecond": 13000})
    table = dynamodb.describe_table(TableName=name)["Table"]
    assert table["WarmThroughput"] == {"ReadUnitsPerSecond": 13000, "WriteUnitsPerSecond": 4000, "Status": "ACTIVE"}
    [index] = table["GlobalSecondaryIndexes"]
    assert (index["OnDemandThroughput"], index["WarmThroughput"]["Status"]) == (limit["OnDemandThroughput"], "ACTIVE")
    dynamodb.delete_table(TableName=name)


def test_an_object_with_the_aws_managed_key_says_so(cluster, s3, name):
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="plain")
    s3.put_object(Bucket=name, Key="asked", ServerSideEncryption="aws:kms")
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms"}}
    s3.put_bucket_encryption(Bucket=name, ServerSideEncryptionConfiguration={"Rules": [rule]})
    s3.put_object(Bucket=name, Key="default")
    found = [s3.get_object(Bucket=name, Key=key) for key in ("plain", "asked", "default")]
    account = cluster.client(service="sts").get_caller_identity()["Account"]
    managed = ("aws:kms", f"arn:aws:kms:{cluster.info['region']}:{account}:alias/aws/s3")
    assert [(one["ServerSideEncryption"], one.get("SSEKMSKeyId")) for one in found] == [
        ("AES256", None),
        managed,
        managed,
    ]
