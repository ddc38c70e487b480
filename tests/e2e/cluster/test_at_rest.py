"""The replicated store and the message log: all their data is encrypted on disk and in backups, and no service can fill
the store."""

import base64
import hashlib
import json
import secrets
import shutil
import urllib.parse
import urllib.request

import pytest
from botocore.exceptions import ClientError

from support.at_rest import restored
from support.harness import Cluster, create, hearth, invoke, run_hearth, until
from support.principals import create_role
from support.stacks import ended

APP = {"app.py": "def handler(event, context):\n    return 'ok'\n"}
# It does not repeat itself, so compression in a database would not hide it.
MARKER = "m" + hashlib.sha256(b"at rest").hexdigest()[:29]
FAR_FUTURE = {"ScheduleExpression": "at(2099-01-01T00:00:00)", "FlexibleTimeWindow": {"Mode": "OFF"}}


def forms(marker):
    """The marker, and its base64 at each of the three alignments."""
    length = (len(marker) - 2) // 3 * 3
    return [marker.encode()] + [base64.b64encode(marker[skip : skip + length].encode()) for skip in range(3)]


def holders(marker, *places):
    files = [file for place in places for file in ([place] if place.is_file() else place.rglob("*")) if file.is_file()]
    contents = ((file, file.read_bytes()) for file in files)
    return [str(file) for file, content in contents if any(form in content for form in forms(marker))]


def user_pool(cluster):
    cognito = cluster.client(service="cognito-idp")
    pool = cognito.create_user_pool(PoolName="open")["UserPool"]["Id"]
    return (
        cognito,
        pool,
        cognito.create_user_pool_client(UserPoolId=pool, ClientName="web")["UserPoolClient"]["ClientId"],
    )


def write_markers(cluster):
    functions, sqs, sns = (cluster.client(service=name) for name in ("lambda", "sqs", "sns"))
    function = create(functions, "f", APP, Description=MARKER, Tags={"tag": MARKER})["FunctionArn"]
    target = {"Arn": function, "RoleArn": create_role(cluster, "scheduler"), "Input": json.dumps({"password": MARKER})}
    cluster.client(service="scheduler").create_schedule(Name="s", Target=target, **FAR_FUTURE)
    topic = sns.create_topic(Name="t")["TopicArn"]
    sns.subscribe(TopicArn=topic, Protocol="https", Endpoint=f"https://user:{MARKER}@hooks.invalid/")
    queue = sqs.create_queue(QueueName="q")["QueueUrl"]
    sqs.send_message(
        QueueUrl=queue, MessageBody=MARKER, MessageAttributes={"a": {"DataType": "String", "StringValue": MARKER}}
    )
    invoke(functions, "f", {"event": MARKER}, InvocationType="Event")
    cluster.client(service="ssm").put_parameter(Name=f"/{MARKER}", Value=MARKER, Type="String")
    cognito, _, app = user_pool(cluster)
    cognito.sign_up(ClientId=app, Username=MARKER, Password="Passw0rd!Passw0rd")
    # A large input is a blob beside the execution's documents.
    create(functions, "durable", APP, role=create_role(cluster, "lambda"), DurableConfig={"ExecutionTimeout": 60})
    large = {"input": MARKER * 3_000}
    execution = invoke(functions, "durable:$LATEST", large, InvocationType="Event")[0]["DurableExecutionArn"]
    assert json.loads(functions.get_durable_execution(DurableExecutionArn=execution)["InputPayload"]) == large


def test_no_controller_and_no_backup_has_tenants_data_in_plain_text(tmp_path):
    with Cluster(tmp_path / "c", options="[controller.raft]\nsnapshot_every = 10\n") as cluster:
        file, data = tmp_path / "backup.tar", cluster.data
        write_markers(cluster)
        until(lambda: list(data.glob("controller-*/raft/snapshots/*.snap")), "a snapshot is written")
        hearth(cluster, "backup", file)
    controller = data / "controller-1"
    cluster_id = json.loads((data / "cluster.json").read_text())["cluster_id"]
    assert holders(cluster_id, file) and holders(cluster_id, controller), "the search finds plain text"
    assert holders(MARKER, controller, file) == []

    cluster.start()
    try:
        sqs = cluster.client(service="sqs", retries=4)
        queue = sqs.get_queue_url(QueueName="q")["QueueUrl"]
        assert until(lambda: sqs.receive_message(QueueUrl=queue).get("Messages"), "the message")[0]["Body"] == MARKER
    finally:
        cluster.stop()

    # A start without the key fails, and leaves the directory ready for a start with it.
    new = tmp_path / "restored"
    run_hearth("restore", file, "--data-dir", new)
    assert holders(MARKER, new) == []
    with pytest.raises(SystemExit, match="encrypted with another key"):
        restored(new, tmp_path)
    shutil.copy(data / "master.key", new)
    with restored(new, tmp_path) as again:
        assert MARKER in again.client(service="scheduler", retries=4).get_schedule(Name="s")["Target"]["Input"]
    assert holders(MARKER, new / "controller-1") == []


def test_open_sign_up_does_not_stop_deployments_or_deletions(tmp_path):
    with Cluster(tmp_path / "c", options='[controller.raft]\nstate_bytes = "1MiB"\n') as cluster:
        cognito, pool, app = user_pool(cluster)
        names = ("name", "given_name", "family_name", "middle_name", "nickname", "profile", "picture", "website")
        attributes = [{"Name": name, "Value": "x" * 2_000} for name in names]

        def sign_up(name):
            cognito.sign_up(ClientId=app, Username=name, Password="Passw0rd!Passw0rd", UserAttributes=attributes)

        with pytest.raises(ClientError, match="LimitExceededException.*service cognito in account 000000000000"):
            for number in range(30):
                sign_up(f"user-{number}")
        create_role(cluster, "lambda")
        create(cluster.client(), "f", APP)
        formation = cluster.client(service="cloudformation")
        formation.create_stack(
            StackName="s", TemplateBody=json.dumps({"Resources": {"Queue": {"Type": "AWS::SQS::Queue"}}})
        )
        until(
            lambda: formation.describe_stacks(StackName="s")["Stacks"][0]["StackStatus"] == "CREATE_COMPLETE",
            "the stack",
        )
        for number in range(3):
            cognito.admin_delete_user(UserPoolId=pool, Username=f"user-{number}")
        sign_up("later")


def test_stack_operations_end_in_a_full_share(tmp_path):
    handle = {"Handle": {"Type": "AWS::CloudFormation::WaitConditionHandle"}}
    wait = {"Type": "AWS::CloudFormation::WaitCondition", "Properties": {"Handle": {"Ref": "Handle"}, "Timeout": 600}}
    invalid = {"Type": "AWS::SQS::Queue", "DependsOn": "Wait", "Properties": {"QueueName": "not a name"}}
    # The outputs, and the names in the reason of the rollback, each add 4 kB to their stack.
    outputs = {f"Output{number}": {"Value": "x" * 200} for number in range(20)}
    failing = {f"Queue{number}".ljust(200, "x"): invalid for number in range(20)}
    templates = {
        "CREATE_COMPLETE": {"Resources": {**handle, "Wait": wait}, "Outputs": outputs},
        "ROLLBACK_COMPLETE": {"Resources": {**handle, "Wait": wait, **failing}},
    }
    names = {status: status.replace("_", "-") for status in templates}
    with Cluster(tmp_path / "c", options='[controller.raft]\nstate_bytes = "8MiB"\n') as cluster:
        formation = cluster.client(service="cloudformation")
        for status, template in templates.items():
            formation.create_stack(StackName=names[status], TemplateBody=json.dumps(template))
        for size in (24_000, 2_000, 1):
            with pytest.raises(ClientError, match="Storage limit exceeded"):
                for number in range(500):
                    filler = {"Metadata": {"Padding": secrets.token_hex(size)}, "Resources": handle}
                    formation.create_stack(StackName=f"filler-{size}-{number}", TemplateBody=json.dumps(filler))

        signal = json.dumps({"Status": "SUCCESS", "UniqueId": "1", "Reason": "", "Data": ""}).encode()
        for status, name in names.items():
            resource = formation.describe_stack_resource(StackName=name, LogicalResourceId="Handle")
            path = urllib.parse.urlsplit(resource["StackResourceDetail"]["PhysicalResourceId"]).path
            url = formation.meta.endpoint_url + path
            urllib.request.urlopen(urllib.request.Request(url, signal, method="PUT"), timeout=30)
            ended(formation, name, status)
        for name in names.values():
            stack_id = formation.describe_stacks(StackName=name)["Stacks"][0]["StackId"]
            formation.delete_stack(StackName=name)
            ended(formation, stack_id, "DELETE_COMPLETE")
