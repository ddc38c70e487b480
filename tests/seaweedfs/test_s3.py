"""`hearth up` on one of the three hosts, with SeaweedFS as its S3. The imported tests also run on the embedded server."""

# ruff: noqa: F401, F811

import io
import json
import os
import urllib.request

import pytest

from e2e.cloudformation.test_deployment_tools import test_custom_resources_of_cdk
from e2e.cloudformation.test_stack_updates import BASE, FIRST, SECOND, template
from e2e.sdks.test_tools import test_sam
from e2e.storage.test_embedded import (
    test_a_page_may_send_what_the_rules_of_the_bucket_allow,
)
from e2e.storage.test_object_events import (
    test_a_function_gets_the_events_of_its_prefix,
    test_a_queue_gets_a_test_event_and_then_the_events,
)
from e2e.storage.test_public_buckets import (
    bucket,
    publish,
    request,
    test_a_form_has_an_event_cors_headers_and_the_response_that_it_asks_for,
    test_a_form_uploads_only_what_its_policy_and_its_signer_allow,
    test_a_website_serves_index_and_error_documents_and_redirects,
    test_anonymous_clients_get_what_the_bucket_policy_allows_to_everybody,
)
from e2e.storage.test_storage_access import (
    signed,
    test_a_presigned_upload_does_not_become_a_copy,
    test_a_public_policy_is_blocked_until_the_bucket_allows_it,
    test_condition_keys_of_s3,
)
from seaweed import ENDPOINT, URL, s3_client
from support.harness import Cluster
from support.principals import allow, create_user, deny, error_of
from support.stack_cases import CASES
from support.stacks import Services, Stack, create_shared
from support.tools import SAM, node_modules, venv


@pytest.fixture(scope="module")
def cluster(hosts, tmp_path_factory):
    # The hosts cannot reach a package registry.
    venv(SAM)
    node_modules("cdk")
    options = f'[gateway]\ns3_events_token = "of-the-server"\n[gateway.endpoints.s3]\n{ENDPOINT}'
    with hosts.inside("A"):
        with Cluster(tmp_path_factory.mktemp("cluster"), options=options) as cluster:
            yield cluster


@pytest.fixture(scope="module")
def s3(cluster):
    s3 = cluster.client(service="s3")
    for name in ("incoming", "queued"):
        s3.create_bucket(Bucket=name)
    return s3


def code(call, **arguments):
    return error_of(call, **arguments)[0]


def encryption(algorithm, **key):
    return {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": algorithm, **key}}]}


def test_each_property_of_a_bucket_is_set_changed_and_removed_without_drift(cluster):
    api = Services(cluster)
    create_shared(api)
    stack = Stack(api, "buckets")
    for state, status in [(FIRST, "CREATE_COMPLETE"), (SECOND, "UPDATE_COMPLETE"), (BASE, "UPDATE_COMPLETE")]:
        stack.expect(template(CASES["S3::Bucket"], state), status)
        assert not stack.drift()
    assert stack.delete() == "DELETE_COMPLETE", stack.failures()


def test_parts_versions_and_presigned_urls(s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    place, content = {"Bucket": bucket, "Key": "dir/ü +&?"}, os.urandom(20 << 20)
    s3.upload_fileobj(io.BytesIO(content), **place)
    first = s3.head_object(**place)
    assert first["ETag"].endswith('-3"')
    url = s3.generate_presigned_url("put_object", place)
    urllib.request.urlopen(urllib.request.Request(url, b"second", {"Content-Type": ""}, method="PUT")).close()
    assert s3.get_object(**place)["Body"].read() == b"second"
    s3.delete_object(**place)
    url = s3.generate_presigned_url("get_object", {**place, "VersionId": first["VersionId"]})
    assert urllib.request.urlopen(url).read() == content
    # SeaweedFS itself would delete the bucket with its versions.
    assert code(s3.delete_bucket, Bucket=bucket) == "BucketNotEmpty"
    found = s3.list_object_versions(Bucket=bucket)
    for version in found["Versions"] + found["DeleteMarkers"]:
        s3.delete_object(**place, VersionId=version["VersionId"])
    s3.delete_bucket(Bucket=bucket)


def test_no_request_for_a_setting_deletes_or_lists_the_bucket(s3, bucket):
    s3.put_object(Bucket=bucket, Key="private", Body=b"1")
    settings = "accelerate acl analytics&id=a cors encryption intelligent-tiering&id=a inventory&id=a lifecycle location logging metadataTable metrics&id=a notification object-lock ownershipControls policy policyStatus publicAccessBlock replication requestPayment tagging uploads versioning versions website website&cors"
    for setting in settings.split():
        signed(s3, "DELETE", f"/{bucket}?{setting}", {})
        assert s3.head_object(Bucket=bucket, Key="private"), setting
        if setting not in ("metadataTable", "versions"):
            assert b"private" not in signed(s3, "GET", f"/{bucket}?{setting}", {})[1], setting
    assert code(s3.delete_bucket, Bucket=bucket) == "BucketNotEmpty"


def test_a_write_creates_no_bucket_and_no_spelling_of_a_key_avoids_a_denial(cluster, s3, bucket):
    assert code(s3.put_object, Bucket="missing", Key="k") == "NoSuchBucket"
    assert code(s3.head_bucket, Bucket="missing") == "404"
    s3.put_object(Bucket=bucket, Key="hide/it", Body=b"1")
    user = create_user(cluster, allow("s3:*"), deny("s3:*", f"arn:aws:s3:::{bucket}/hide/it")).s3
    for key in ("/hide/it", "hide//it", "hide\\it", "hide/./it", "hide/it.versions/v"):
        assert code(user.get_object, Bucket=bucket, Key=key) == "ValidationError", key
        assert code(user.copy_object, Bucket=bucket, Key="copy", CopySource=f"{bucket}/{key}") == "ValidationError", key
    assert code(user.get_object, Bucket=bucket, Key="hide/it") == "AccessDenied"
    assert code(s3.list_objects_v2, Bucket=bucket, ExpectedBucketOwner="111111111111").startswith("AccessDenied")


@pytest.mark.parametrize("is_deleted_at_server", [False, True])
def test_settings_stay_with_hearth_and_go_with_the_bucket(cluster, s3, bucket, is_deleted_at_server):
    place, server = {"Bucket": bucket}, s3_client(URL)
    publish(s3, bucket, allow("s3:GetObject", f"arn:aws:s3:::{bucket}/*", Principal="*"))
    s3.put_bucket_tagging(**place, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    s3.put_bucket_metrics_configuration(**place, Id="all", MetricsConfiguration={"Id": "all"})
    assert s3.list_bucket_metrics_configurations(**place)["MetricsConfigurationList"] == [{"Id": "all"}]
    assert s3.get_bucket_policy_status(**place)["PolicyStatus"]["IsPublic"]
    assert json.loads(s3.get_bucket_policy(**place)["Policy"])["Statement"][0]["Principal"] == "*"
    assert code(server.get_bucket_policy, **place) == "NoSuchBucketPolicy"

    (server if is_deleted_at_server else s3).delete_bucket(**place)
    if not is_deleted_at_server:
        assert code(s3.get_bucket_tagging, **place) == "NoSuchBucket"
    (s3 if is_deleted_at_server else server).create_bucket(**place)
    s3.put_object(**place, Key="k", Body=b"1")
    assert request(cluster, "GET", f"/{bucket}/k").status == 403
    assert code(s3.get_bucket_tagging, **place) == "NoSuchTagSet"
    assert code(s3.get_bucket_metrics_configuration, **place, Id="all") == "NoSuchConfiguration"
    assert all(s3.get_public_access_block(**place)["PublicAccessBlockConfiguration"].values())


def test_a_protection_is_enforced_or_rejected(cluster, s3, bucket):
    place = {"Bucket": bucket}
    assert code(s3.put_object, **place, Key="k", ACL="public-read") == "AccessControlListNotSupported"
    s3.put_bucket_ownership_controls(**place, OwnershipControls={"Rules": [{"ObjectOwnership": "ObjectWriter"}]})
    assert code(s3.put_bucket_acl, **place, ACL="public-read") == "AccessDenied"
    s3.delete_public_access_block(**place)
    s3.put_object(**place, Key="k", ACL="public-read")

    rule = {"Status": "Enabled", "Prefix": "", "Destination": {"Bucket": "arn:aws:s3:::other"}}
    replication = {"Role": "arn:aws:iam::000000000000:role/r", "Rules": [rule]}
    assert code(s3.put_bucket_replication, **place, ReplicationConfiguration=replication) == "NotImplemented"
    payment = {"Payer": "Requester"}
    assert code(s3.put_bucket_request_payment, **place, RequestPaymentConfiguration=payment) == "NotImplemented"

    key = cluster.client(service="kms").create_key()["KeyMetadata"]["Arn"]
    own = encryption("aws:kms", KMSMasterKeyID=key)
    assert code(s3.put_bucket_encryption, **place, ServerSideEncryptionConfiguration=own) == "InvalidArgument"
    assert code(s3.put_object, **place, Key="k", ServerSideEncryption="aws:kms", SSEKMSKeyId=key) == "InvalidArgument"
    s3.put_bucket_encryption(**place, ServerSideEncryptionConfiguration=encryption("aws:kms"))
    assert s3.get_bucket_encryption(**place)["ServerSideEncryptionConfiguration"] == encryption("aws:kms")
    assert s3.put_object(**place, Key="k", Body=b"1")["ServerSideEncryption"] == "AES256"


def test_the_server_gets_lifecycle_rules_without_transitions(s3, bucket):
    expires = {"ID": "a", "Status": "Enabled", "Filter": {"Prefix": "old/"}, "Expiration": {"Days": 90}}
    rules = [{**expires, "Transitions": [{"Days": 30, "StorageClass": "GLACIER"}]}]
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == rules
    assert s3_client(URL).get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == [expires]
