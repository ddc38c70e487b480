"""Point-in-time recovery, backups, exports and imports of tables, as clients of several accounts use them."""

import base64
import gzip
import hashlib
import json
import math
import random
import time

import pytest

from support.accounts import accounts, create_account
from support.errors import refused
from support.harness import hearth, until
from support.principals import allow, create_user, is_denied
from support.resources import create_table
from support.stacks import Services, Stack
from support.storage_role import selected_cluster

KEYS = {
    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    "BillingMode": "PAY_PER_REQUEST",
}
ON_TARGET = [f"dynamodb:{name}" for name in "BatchWriteItem DeleteItem GetItem PutItem Query Scan UpdateItem".split()]
# `printf 'id,n\nz,1\n' | zstd`
ZSTD = b"\x28\xb5\x2f\xfd\x20\x09\x49\x00\x00id,n\nz,1\n"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with selected_cluster()(tmp_path_factory.mktemp("recovery")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def member(cluster):
    return create_account(cluster, "member")


@pytest.fixture(params=["management", "member"])
def owner(request, cluster, member):
    return cluster if request.param == "management" else member


@pytest.fixture
def db(owner):
    return owner.client(service="dynamodb")


def item(id, **attributes):
    return {"id": {"S": str(id)}, **{name: {"S": text} for name, text in attributes.items()}}


def items(db, name):
    until(lambda: db.describe_table(TableName=name)["Table"]["TableStatus"] == "ACTIVE", f"{name} is active")
    pages = db.get_paginator("scan").paginate(TableName=name)
    return {one["id"]["S"]: one for page in pages for one in page["Items"]}


def create_recoverable(db, name, *contents, **members):
    arn = create_table(db, name, **members)["TableDescription"]["TableArn"]
    db.update_continuous_backups(TableName=name, PointInTimeRecoverySpecification={"PointInTimeRecoveryEnabled": True})
    for one in contents:
        db.put_item(TableName=name, Item=one)
    return arn


def next_second():
    second = math.ceil(time.time())
    until(lambda: time.time() > second + 0.002, "the next second")
    return second


def available(db, arn):
    status = lambda: db.describe_backup(BackupArn=arn)["BackupDescription"]["BackupDetails"]["BackupStatus"]
    until(lambda: status() == "AVAILABLE", "the backup")
    return arn


def ended(describe, status):
    return until(lambda: (found := describe())[status] != "IN_PROGRESS" and found, "the end of the transfer")


def export(db, arn, bucket, **members):
    started = db.export_table_to_point_in_time(TableArn=arn, S3Bucket=bucket, **members)["ExportDescription"]
    return ended(lambda: db.describe_export(ExportArn=started["ExportArn"])["ExportDescription"], "ExportStatus")


def start_import(db, name, bucket, prefix, format="DYNAMODB_JSON", **members):
    source, table = {"S3Bucket": bucket, "S3KeyPrefix": prefix}, {"TableName": name, **KEYS}
    started = db.import_table(S3BucketSource=source, InputFormat=format, TableCreationParameters=table, **members)
    return started["ImportTableDescription"]["ImportArn"]


def import_table(db, *arguments, **members):
    arn = start_import(db, *arguments, **members)
    return ended(lambda: db.describe_import(ImportArn=arn)["ImportTableDescription"], "ImportStatus")


def exported_lines(s3, export):
    """Reads an export through its manifests, and checks their sums."""
    read = lambda key: s3.get_object(Bucket=export["S3Bucket"], Key=key)["Body"].read()
    summary, lines = json.loads(read(export["ExportManifest"])), []
    assert (summary["exportArn"], summary["tableArn"]) == (export["ExportArn"], export["TableArn"])
    for key in export["ExportManifest"], summary["manifestFilesS3Key"]:
        assert read(key.replace(".json", ".md5")).decode() == hashlib.md5(read(key)).hexdigest()
    for file in map(json.loads, read(summary["manifestFilesS3Key"]).splitlines()):
        content = read(file["dataFileS3Key"])
        assert base64.b64decode(file["md5Checksum"]) == hashlib.md5(content).digest()
        assert len(own := gzip.decompress(content).splitlines()) == file["itemCount"]
        lines += own
    assert len(lines) == summary["itemCount"] == export["ItemCount"]
    return lines


def test_a_mistake_is_undone_and_a_deleted_table_comes_back(db, name):
    arn = create_recoverable(db, name, item("a", v="right"), item("b"), stream="NEW_IMAGE")
    before, second = items(db, name), next_second()
    db.put_item(TableName=name, Item=item("a", v="wrong"))
    db.delete_item(TableName=name, Key=item("b"))
    db.restore_table_to_point_in_time(SourceTableArn=arn, TargetTableName=f"{name}-2", RestoreDateTime=second)
    assert items(db, f"{name}-2") == before
    restored = db.describe_table(TableName=f"{name}-2")["Table"]
    summary = restored["RestoreSummary"]
    assert (summary["SourceTableArn"], summary["RestoreDateTime"].timestamp()) == (arn, second)
    assert "StreamSpecification" not in restored

    restore = lambda **members: refused(db.restore_table_to_point_in_time, SourceTableName=name, **members).code
    for outside in second - 60, second + 600:
        assert restore(TargetTableName="other", RestoreDateTime=outside) == "InvalidRestoreTimeException"
    assert restore(TargetTableName=f"{name}-2", UseLatestRestorableTime=True) == "TableAlreadyExistsException"

    last = items(db, name)
    db.delete_table(TableName=name)
    (backup,) = db.list_backups(TableName=name, BackupType="SYSTEM")["BackupSummaries"]
    assert (backup["BackupName"], backup["TableArn"]) == (f"{name}$DeletedTableBackup", arn)
    db.restore_table_from_backup(BackupArn=backup["BackupArn"], TargetTableName=name)
    assert items(db, name) == last


def test_a_restored_table_has_no_policy_of_an_earlier_one_and_its_source_keeps_its_own(cluster, name):
    db = cluster.client(service="dynamodb")
    source, target = create_recoverable(db, name), create_recoverable(db, f"{name}-2")
    for arn in source, target:
        statement = {**allow("dynamodb:GetItem", arn), "Principal": {"AWS": arn.split(":")[4]}}
        db.put_resource_policy(ResourceArn=arn, Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    db.delete_table(TableName=f"{name}-2")
    db.restore_table_to_point_in_time(SourceTableArn=source, TargetTableName=f"{name}-2", UseLatestRestorableTime=True)
    assert items(db, f"{name}-2") == {} and db.get_resource_policy(ResourceArn=source)["Policy"]
    assert refused(db.get_resource_policy, ResourceArn=target).code == "PolicyNotFoundException"


def test_backups_are_listed_in_pages_and_deleted(db, name):
    create_table(db, name)
    arns = [db.create_backup(TableName=name, BackupName=f"b-{n}")["BackupDetails"]["BackupArn"] for n in range(3)]
    pages = db.get_paginator("list_backups").paginate(TableName=name, PaginationConfig={"PageSize": 2})
    assert [[one["BackupArn"] for one in page["BackupSummaries"]] for page in pages] == [arns[:2], arns[2:]]
    deleted = db.delete_backup(BackupArn=available(db, arns[0]))["BackupDescription"]
    assert (deleted["BackupDetails"]["BackupStatus"], deleted["SourceTableDetails"]["TableName"]) == ("DELETED", name)
    for arn in arns[0], arns[1].replace(name, "other"):
        assert refused(db.describe_backup, BackupArn=arn).code == "BackupNotFoundException"


@pytest.mark.parametrize("format", ["DYNAMODB_JSON", "ION"])
def test_an_export_is_imported_as_an_equal_table(owner, db, name, format):
    s3 = owner.client(service="s3")
    s3.create_bucket(Bucket=name)
    nested = {"m": {"M": {"a b": {"L": [{"N": "1.5"}, {"NULL": True}, {"BS": [b"\0"]}]}}}}
    arn = create_recoverable(db, name, item("é\n"), {**item("nested"), **nested})
    done = export(db, arn, name, S3Prefix="out", ExportFormat=format)
    assert done["ExportStatus"] == "COMPLETED" and len(exported_lines(s3, done)) == 2

    prefix = done["ExportManifest"].replace("manifest-summary.json", "data/")
    imported = import_table(db, f"{name}-2", name, prefix, format, InputCompressionType="GZIP")
    assert (imported["ImportStatus"], imported["ImportedItemCount"]) == ("COMPLETED", 2)
    assert items(db, f"{name}-2") == items(db, name)
    assert [one["ExportArn"] for one in db.list_exports(TableArn=arn)["ExportSummaries"]] == [done["ExportArn"]]
    assert len(db.list_imports(TableArn=imported["TableArn"])["ImportSummaryList"]) == 1


def test_an_incremental_export_has_the_first_and_the_last_state_of_changed_items(cluster, s3, name):
    db = cluster.client(service="dynamodb")
    s3.create_bucket(Bucket=name)
    arn = create_recoverable(db, name, item("same"), item("changed", v="1"), item("deleted"))
    start = next_second()
    for one in item("changed", v="2"), item("changed", v="3"), item("new"), item("brief"):
        db.put_item(TableName=name, Item=one)
    for id in "deleted", "brief":
        db.delete_item(TableName=name, Key=item(id))
    period = {"ExportFromTime": start, "ExportToTime": next_second()}
    db.put_item(TableName=name, Item=item("changed", v="4"))

    done = export(db, arn, name, ExportType="INCREMENTAL_EXPORT", IncrementalExportSpecification=period)
    records = map(json.loads, exported_lines(s3, done))
    assert {one["Keys"]["id"]["S"]: (one.get("OldImage"), one.get("NewImage")) for one in records} == {
        "changed": (item("changed", v="1"), item("changed", v="3")),
        "new": (None, item("new")),
        "deleted": (item("deleted"), None),
    }


def test_an_import_skips_invalid_records_and_leaves_no_table_if_it_cannot_read(cluster, s3, name):
    db = cluster.client(service="dynamodb")
    s3.create_bucket(Bucket=name)
    for key, body in {"csv/": b"", "csv/a b+.csv": b"id,n\na,1\n,2\n", "csv/c": b"id,n\na,3\nb,\n", "z": ZSTD}.items():
        s3.put_object(Bucket=name, Key=key, Body=body)
    done = import_table(db, name, name, "csv/", "CSV", ClientToken=name)
    assert (done["FailureCode"], done["ErrorCount"], done["ProcessedItemCount"]) == ("ItemValidationError", 1, 4)
    assert "record 3 of csv/a b+.csv" in done["FailureMessage"]
    assert items(db, name) == {"a": item("a", n="3"), "b": item("b")}
    assert start_import(db, name, name, "csv/", "CSV", ClientToken=name) == done["ImportArn"]
    assert refused(start_import, db, name, name, "z", "CSV", ClientToken=name).code == "ImportConflictException"
    assert import_table(db, f"{name}-z", name, "z", "CSV", InputCompressionType="ZSTD")["ImportedItemCount"] == 1
    s3.put_object(Bucket=name, Key="array", Body=json.dumps([item("a")]))
    assert import_table(db, f"{name}-a", name, "array")["ErrorCount"] == 1

    for bucket, code in (name, "S3NoSuchKey"), ("missing", "S3NoSuchBucket"):
        assert import_table(db, f"{name}-2", bucket, "other")["FailureCode"] == code
        assert refused(db.describe_table, TableName=f"{name}-2").code == "ResourceNotFoundException"


def test_each_copy_needs_the_permissions_for_its_source_and_its_target(cluster, s3, name):
    db, key = cluster.client(service="dynamodb"), cluster.client(service="kms").create_key()["KeyMetadata"]["Arn"]
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="k", Body=json.dumps({"Item": item("a")}))
    arn = create_recoverable(db, name, SSESpecification={"Enabled": True, "SSEType": "KMS", "KMSMasterKeyId": key})
    backup = available(db, db.create_backup(TableName=name, BackupName="one")["BackupDetails"]["BackupArn"])
    for number, (operation, source) in enumerate(
        [
            ("restore_table_to_point_in_time", {"SourceTableName": name, "UseLatestRestorableTime": True}),
            ("restore_table_from_backup", {"BackupArn": backup}),
        ]
    ):
        members = {**source, "TargetTableName": f"{name}-{number}", "SSESpecificationOverride": {"Enabled": False}}
        needed = [
            allow("dynamodb:Restore*", [arn, backup]),
            allow([*ON_TARGET, "dynamodb:RestoreTableFromBackup"], f"{arn}-{number}"),
            allow("kms:Decrypt", key),
        ]
        for missing in needed:
            user = create_user(cluster, *(one for one in needed if one is not missing))
            assert is_denied(getattr(user.dynamodb, operation), **members), (operation, missing)
        getattr(create_user(cluster, *needed).dynamodb, operation)(**members)

    without_s3 = create_user(cluster, allow(["dynamodb:*", "kms:*"])).dynamodb
    assert export(without_s3, arn, name)["FailureCode"] == "S3AccessDenied"
    assert import_table(without_s3, f"{name}-3", name, "k")["FailureCode"] == "S3AccessDenied"
    assert is_denied(
        create_user(cluster, allow("dynamodb:*")).dynamodb.export_table_to_point_in_time, TableArn=arn, S3Bucket=name
    )


def test_accounts_see_only_their_own_copies_which_go_with_the_account(cluster, name, tmp_path):
    other, own = create_account(cluster, name), cluster.client(service="dynamodb")
    db, secret = other.client("dynamodb"), random.randbytes(16).hex()
    arn = create_recoverable(db, name, item("a", text=secret))
    backup = available(db, db.create_backup(TableName=name, BackupName="one")["BackupDetails"]["BackupArn"])
    export_arn = export(db, arn, "missing")["ExportArn"]
    assert backup not in [one["BackupArn"] for one in own.list_backups()["BackupSummaries"]]
    assert export_arn not in [one["ExportArn"] for one in own.list_exports()["ExportSummaries"]]
    assert is_denied(own.describe_export, ExportArn=export_arn) and is_denied(own.delete_backup, BackupArn=backup)
    assert is_denied(own.restore_table_from_backup, BackupArn=backup, TargetTableName=name)
    for source in {"SourceTableArn": arn}, {"SourceTableName": f"acct-{other.id}.{name}"}:
        assert is_denied(
            own.restore_table_to_point_in_time, **source, TargetTableName=name, UseLatestRestorableTime=True
        )

    def is_stored(file):
        hearth(cluster, "backup", tmp_path / file)
        return secret.encode() in (tmp_path / file).read_bytes()

    assert is_stored("before.tar")
    accounts(cluster, "delete", name, "--confirm", name)
    files = (f"{number}.tar" for number in range(1_000))
    until(lambda: not is_stored(next(files)), "the account's items are deleted")


def test_a_stack_imports_a_table_and_turns_recovery_on_and_off(cluster, s3, name):
    db, stack = cluster.client(service="dynamodb"), Stack(Services(cluster), name)
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="k", Body=json.dumps({"Item": item("a")}))

    def template(**recovery):
        setting = {"PointInTimeRecoverySpecification": recovery} if recovery else {}
        source = {"S3BucketSource": {"S3Bucket": name}, "InputFormat": "DYNAMODB_JSON"}
        table = {**KEYS, **setting, "ImportSourceSpecification": source, "Tags": [{"Key": "k", "Value": "v"}]}
        table |= {"StreamSpecification": {"StreamViewType": "NEW_IMAGE"}, "DeletionProtectionEnabled": bool(recovery)}
        shared = {**KEYS, "Replicas": [{"Region": "us-east-1", **setting}]}
        kinds = {"Table": table, "GlobalTable": shared}
        return {"Resources": {k: {"Type": f"AWS::DynamoDB::{k}", "Properties": v} for k, v in kinds.items()}}

    def periods():
        found = [db.describe_continuous_backups(TableName=id) for id in stack.ids().values()]
        found = [one["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"] for one in found]
        return [one.get("RecoveryPeriodInDays") for one in found]

    stack.expect(template(PointInTimeRecoveryEnabled=True, RecoveryPeriodInDays="7"), "CREATE_COMPLETE")
    assert (periods(), stack.drift()) == ([7, 7], {})
    assert items(db, stack.ids()["Table"]) == {"a": item("a")}
    stack.expect(template(PointInTimeRecoveryEnabled="true"), "UPDATE_COMPLETE")
    assert periods() == [35, 35]
    stack.expect(template(), "UPDATE_COMPLETE")
    assert periods() == [None, None]


@pytest.mark.slow
@pytest.mark.long
def test_large_transfers_survive_a_power_cut(tmp_path, name):
    with selected_cluster()(tmp_path) as cluster:
        clients = lambda: [cluster.client(service=service) for service in ("dynamodb", "s3")]
        db, s3 = clients()
        s3.create_bucket(Bucket=name)
        expected = {str(n): item(n, text=random.randbytes(1_500).hex()) for n in range(8_000)}
        s3.put_object(
            Bucket=name, Key="in", Body="".join(json.dumps({"Item": one}) + "\n" for one in expected.values())
        )

        arn = start_import(db, name, name, "in")
        describe = lambda: db.describe_import(ImportArn=arn)["ImportTableDescription"]
        assert until(lambda: describe()["ImportedItemCount"], "the first items") < len(expected)
        cluster.kill_everything()
        cluster.start()
        db, s3 = clients()
        assert refused(db.scan, TableName=name).code == "ResourceNotFoundException"
        done = until(lambda: (found := describe())["ImportStatus"] != "IN_PROGRESS" and found, "the import", 120)
        assert (done["ImportStatus"], done["ImportedItemCount"]) == ("COMPLETED", len(expected))

        setting = {"PointInTimeRecoveryEnabled": True}
        db.update_continuous_backups(TableName=name, PointInTimeRecoverySpecification=setting)
        lines = exported_lines(s3, export(db, done["TableArn"], name))
        assert {one["id"]["S"]: one for one in (json.loads(line)["Item"] for line in lines)} == expected
        assert s3.list_objects_v2(Bucket=name, Prefix="AWSDynamoDB")["KeyCount"] > 6, "it has several files"


@pytest.mark.slow
@pytest.mark.long
def test_endless_imports_leave_turns_for_other_transfers(cluster, s3, name):
    db = cluster.client(service="dynamodb")
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="blank", Body=gzip.compress(b"\n" * 10_000_000) * 100)
    for number in range(2):
        start_import(db, f"{name}-{number}", name, "blank", InputCompressionType="GZIP")
    try:
        assert export(db, create_recoverable(db, name, item("a")), name)["ExportStatus"] == "COMPLETED"
    finally:
        for number in range(2):
            db.delete_table(TableName=f"{name}-{number}")
